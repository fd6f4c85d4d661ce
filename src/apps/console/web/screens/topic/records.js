/** The records of a topic: the search box and its options, above the results or the live tail. */

import { html, stylesheet, useState } from "../../lib/preact.js";
import { useRoute } from "../../lib/route.js";
import { useSession } from "../../lib/session.js";
import { Button } from "../../ui/button.js";
import { Action } from "../../ui/dialog.js";
import { Empty } from "../../ui/feedback.js";
import { Produce } from "./records/produce.js";
import { Options, SearchBox } from "./records/controls.js";
import { Detail } from "./records/detail.js";
import { Export } from "./records/export.js";
import { useNavigation, useSelection } from "./records/navigation.js";
import { changeSearch, readSearch } from "./records/query.js";
import { Results } from "./records/results.js";
import { Tail } from "./records/tail.js";

await stylesheet(import.meta.resolve("./records/records.css"));

/** @param {import("../topic.js").TabProps} props */
export default function Records({ topic, partitions, denied }) {
  const url = useRoute().query;
  const { features } = useSession();
  const [attempt, setAttempt] = useState(0);
  const search = readSearch(topic.name, url);
  const selection = useSelection(JSON.stringify([search, url.live, attempt]));
  const navigation = useNavigation(selection);

  const restart = (changes = {}) => {
    changeSearch(changes);
    setAttempt((n) => n + 1);
  };
  const refresh = () => (url.live ? selection.clear() : restart());

  const produce = html`<${Action} id="produce" kind="primary" icon="send" text="Produce"
    denied=${denied("write")}>
    <${Produce} topic=${topic} onApplied=${refresh} />
  <//>`;
  if (denied("read")) {
    return html`<${Empty} icon="lock" title="Permission denied">
      <p>${denied("read")}</p>
      ${produce}
    <//>`;
  }

  const key = JSON.stringify([search, url.cursor, url.back, attempt]);
  const list = { search, selection, onList: navigation.onList, onRefresh: refresh };
  const List = url.live ? Tail : Results;
  const detail = html`<${Detail} topic=${topic} denied=${denied} navigation=${navigation}
    onApplied=${refresh} />`;

  return html`
    <div class="stack records">
      <div class="row record-toolbar">
        <${SearchBox} value=${url.q ?? ""}
          onSearch=${(q) => restart({ q: q || null, all: null })} />
        <${Button} icon="play" aria-pressed=${Boolean(url.live)}
          onClick=${() => changeSearch({ live: !url.live })}>Live<//>
        ${features.export && html`<${Export} search=${search} selected=${selection.records} />`}
        ${produce}
      </div>
      <${Options} url=${url} partitions=${partitions} />
      <div class="record-split">
        <div class="stack"><${List} key=${key} ...${list} /></div>
        ${navigation.isOpen && detail}
      </div>
    </div>`;
}
