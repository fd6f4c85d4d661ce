/** The committed offsets of a connector. */

import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Integer } from "../../ui/value.js";
import { EditOffset, Operate } from "./changes.js";

/** Links to the next record that the sink reads. */
function nextRecord(/** @type {Api.SinkPosition} */ { topic, partition, offset, lag }) {
  const value = html`<${Integer} value=${offset} />`;
  if (offset === null || lag === "0") return value;
  return html`<a href=${href(["topics", topic, "records"], { partition, offset })}>${value}</a>`;
}

/** @type {Column<Api.OffsetView>[]} */
const SINK_COLUMNS = [
  {
    label: "Topic",
    cell: ({ sink }) => sink && html`<a href=${href(["topics", sink.topic])}>${sink.topic}</a>`,
  },
  { label: "Partition", isNumeric: true, cell: ({ sink }) => sink?.partition },
  { label: "Offset", isNumeric: true, cell: ({ sink }) => sink && nextRecord(sink) },
  { label: "Lag", isNumeric: true, cell: ({ sink }) => html`<${Integer} value=${sink?.lag} />` },
];
/** @type {Column<Api.OffsetView>[]} */
const SOURCE_COLUMNS = [
  { label: "Source partition", cell: ({ partition }) => html`<code>${partition}</code>` },
  { label: "Offset", isWide: true, cell: ({ offset }) => html`<code>${offset}</code>` },
];

const NoOffsets = () => html`<${Empty} icon="clock" title="No committed offsets">
  <p>
    A worker commits offsets once per <code>offset.flush.interval.ms</code>, by default each minute.
  </p>
<//>`;

/** @param {{list: List, rows: Api.OffsetView[], columns: Column<Api.OffsetView>[]}} props */
function OffsetTable({ list, rows, columns }) {
  const page = localPage(list, rows, columns, (row) => row.partition);
  const empty = html`<${NoOffsets} />`;
  return html`<${Table} caption="Offsets" columns=${columns} rowKey=${(row) => row.partition}
    list=${list} page=${page} empty=${empty} />`;
}

/** @param {import("../connector.js").TabProps} props */
export default function Offsets({ connector, instances, offsets, operate_denied }) {
  const list = useList();
  const isStopped = instances[0]?.state === "stopped";
  const denied =
    operate_denied ?? (isStopped ? null : "Stop the connector before you change its offsets.");

  const edit = (/** @type {Api.OffsetView} */ row) =>
    html`<${EditOffset} connector=${connector} row=${row} denied=${denied} />`;
  const columns = [
    ...(connector.type === "sink" ? SINK_COLUMNS : SOURCE_COLUMNS),
    { label: "Actions", isAction: true, cell: edit },
  ];

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter partitions" />
      <${Operate} connector=${connector} action="reset_offsets" denied=${denied} />
    </div>
    <${Loaded} resource=${offsets}>
      ${({ items }) => html`<${OffsetTable} list=${list} rows=${items} columns=${columns} />`}
    <//>`;
}
