/** The partitions that are being moved, with the progress of their copies. */

import { percent, ratio } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Bar, Bytes, Unknown } from "../../ui/value.js";
import { brokerLinks } from "./findings.js";

const brokers = (/** @type {number[]} */ ids) =>
  ids.length ? brokerLinks(ids) : html`<span class="soft">–</span>`;

function progress(/** @type {Api.Reassignment} */ { size_bytes: size, copied_bytes: copied }) {
  if (size === null || copied === null) return html`<${Unknown} />`;
  const part = size === "0" ? 1 : Math.min(1, ratio(copied, size));
  return html`<${Bar} ratio=${part}>${percent(part)}<//>`;
}

/** @param {{topic: string | null}} props Null cancels the moves of all topics. */
function Cancel({ topic }) {
  const title = topic ? `Cancel the moves of ${topic}` : "Cancel all moves";
  return html`<${ChangeDialog} name="cancel-reassignment" title=${title} submit="Stop moving"
    change=${() => ({ topic })} done="Cancelled the moves." />`;
}

/** @type {(move: Api.Reassignment, denied: Denial) => Children} */
const cancelAction = ({ topic, partition }, denied) =>
  html`<${Action} id="cancel:${topic}-${partition}" kind="quiet" icon="close"
    label="Cancel the moves of ${topic}" denied=${denied}>
    <${Cancel} topic=${topic} />
  <//>`;

/** @returns {Column<Api.Reassignment>[]} */
const moveColumns = (/** @type {Denial} */ denied) => [
  {
    label: "Partition",
    cell: ({ topic, partition }) =>
      html`<a href=${href(["topics", topic, "partitions"])}>${topic}-${partition}</a>`,
  },
  { label: "Adding", cell: ({ adding }) => brokers(adding) },
  { label: "Removing", cell: ({ removing }) => brokers(removing) },
  { label: "Size", isNumeric: true, cell: (row) => html`<${Bytes} value=${row.size_bytes} />` },
  { label: "Copied", isNumeric: true, cell: progress },
  {
    label: "Actions",
    isAction: true,
    cell: (move) => cancelAction(move, denied),
  },
];

const NONE = html`<${Empty} icon="good" title="No partition is being moved">
  <p>Moves appear here while the balancer or another tool copies replicas.</p>
<//>`;

/** @typedef {import("../../ui/table.js").List} List */

/** @param {{list: List, denied: Denial}} props */
const Toolbar = ({ list, denied }) =>
  html`<div class="toolbar spread">
    <${Filter} list=${list} label="Filter by topic" />
    <${Action} id="cancel" icon="close" text="Cancel all" denied=${denied}>
      <${Cancel} topic=${null} />
    <//>
  </div>`;

/** @param {{moves: Api.Reassignment[], list: List, denied: Denial}} props */
function Moves({ moves, list, denied }) {
  const columns = moveColumns(denied);
  const page = localPage(list, moves, columns, ({ topic }) => topic);

  return html`
    ${moves.length > 0 && html`<${Toolbar} list=${list} denied=${denied} />`}
    <${Table} caption="Reassignments" columns=${columns} list=${list} page=${page} empty=${NONE}
      rowKey=${({ topic, partition }) => `${topic}-${partition}`} />`;
}

/** @param {import("./summary.js").TabProps} props */
export default function Reassignments({ denied }) {
  const list = useList();
  const resource = useApi("cluster/reassignments", {}, { everyMs: 3000 });

  return html`<${Loaded} resource=${resource}>
    ${({ moves }) => html`<${Moves} moves=${moves} list=${list} denied=${denied("alter")} />`}
  <//>`;
}
