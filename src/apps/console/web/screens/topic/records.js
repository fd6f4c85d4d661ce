/**
 * The records of a topic: the search box and its options, above the results or the live tail.
 *
 * The query parameters of the URL define the search and its current page; see `records/query.js`.
 * The list sends its request when it is mounted, so a new `key` makes it start again.
 */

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

  // This counter is part of both keys below, so that an unchanged search can run again.
  const [restartCount, setRestartCount] = useState(0);
  const search = readSearch(topic.name, url);
  // The selected records outlast a change of the page, but the list does not.
  const selectionKey = JSON.stringify([search, url.live, restartCount]);
  const listKey = JSON.stringify([search, url.cursor, url.back, restartCount]);

  const selection = useSelection(selectionKey);
  const navigation = useNavigation(selection);

  const restartSearch = (/** @type {Query} */ changes) => {
    changeSearch(changes);
    setRestartCount((count) => count + 1);
  };
  // `all` has extended the previous search for a key to all partitions. A new filter drops it.
  const searchFor = (/** @type {string} */ filter) =>
    restartSearch({ q: filter || null, all: null });
  const refresh = () => {
    // The live tail receives new records by itself, and so needs no restart.
    if (url.live) selection.clear();
    else restartSearch({});
  };

  const produceButton = html`<${Action} id="produce" kind="primary" icon="send" text="Produce"
    denied=${denied("write")}>
    <${Produce} topic=${topic} onApplied=${refresh} />
  <//>`;
  if (denied("read")) {
    return html`<${Empty} icon="lock" title="Permission denied">
      <p>${denied("read")}</p>
      ${produceButton}
    <//>`;
  }

  const RecordList = url.live ? Tail : Results;
  const recordList = html`<${RecordList} key=${listKey} search=${search} selection=${selection}
    onList=${navigation.onList} onRefresh=${refresh} />`;
  const detail = html`<${Detail} topic=${topic} denied=${denied} navigation=${navigation}
    onApplied=${refresh} />`;

  return html`
    <div class="stack records">
      <${Toolbar} url=${url} search=${search} selection=${selection} onSearch=${searchFor}>
        ${produceButton}
      <//>
      <${Options} url=${url} partitions=${partitions} />
      <div class="record-split">
        <div class="stack">${recordList}</div>
        ${navigation.isOpen && detail}
      </div>
    </div>`;
}

/**
 * @param {object} props
 * @param {Fields} props.url
 * @param {import("./records/query.js").Search} props.search
 * @param {ReturnType<typeof useSelection>} props.selection
 * @param {(filter: string) => void} props.onSearch
 * @param {Children} props.children Further buttons.
 */
function Toolbar({ url, search, selection, onSearch, children }) {
  const { features } = useSession();
  const toggleLive = () => changeSearch({ live: !url.live });

  return html`<div class="row record-toolbar">
    <${SearchBox} value=${url.q ?? ""} onSearch=${onSearch} />
    <${Button} icon="play" aria-pressed=${Boolean(url.live)} onClick=${toggleLive}>Live<//>
    ${features.export && html`<${Export} search=${search} selected=${selection.records} />`}
    ${children}
  </div>`;
}
