/** The list of groups, with the most urgent verdicts first. */

import { integer } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { useRoute } from "../lib/route.js";
import { Command, Segmented } from "../ui/button.js";
import { Empty, Loaded } from "../ui/feedback.js";
import { PageHeader } from "../ui/page.js";
import { Filter, useList } from "../ui/table.js";
import { Badge } from "../ui/value.js";
import { GroupTable } from "./group/summary.js";

const TYPES = [
  { value: "", label: "All" },
  { value: "classic", label: "Classic" },
  { value: "consumer", label: "Consumer" },
  { value: "share", label: "Share" },
  { value: "streams", label: "Streams" },
];

/** @param {{type?: string}} props */
function NoGroups({ type }) {
  if (type) return html`<${Empty} icon="group" title="No ${type} groups" />`;

  return html`<${Empty} icon="group" title="No groups yet">
    <p>
      A group appears here when a consumer joins it, if you may describe it. To start a consumer:
    </p>
    <${Command} text="ottla consume orders --group billing" />
  <//>`;
}

export default function Groups() {
  const type = useRoute().query.type || undefined;
  const list = useList({ sort: "verdict" });
  const groups = useApi("groups", { ...list.query, type }, { everyMs: 5000 });
  const { data, isLoading } = groups;

  const total = data && html`<${Badge}>${integer(data.total)}<//>`;
  const empty = html`<${NoGroups} type=${type} />`;
  const table = (/** @type {Api.Output<"groups">} */ page) =>
    html`<${GroupTable} list=${list} page=${page} isLoading=${isLoading} empty=${empty} />`;

  return html`
    <${PageHeader} title="Groups" status=${total} />
    <div class="toolbar">
      <${Filter} list=${list} label="Filter groups" />
      <${Segmented} label="Type" options=${TYPES} value=${type ?? ""}
        onChange=${(type) => list.set({ type })} />
    </div>
    <${Loaded} resource=${groups}>${table}<//>`;
}
