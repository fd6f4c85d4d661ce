/** The producers of a topic, its refusals and its throughput. */

import { plural } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { bytesPerSecond, History, perSecond } from "../../ui/history.js";
import { Icon } from "../../ui/icon.js";
import { Section } from "../../ui/page.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge, Time } from "../../ui/value.js";
import { application, None, software, WRITE_COLUMNS } from "../clients/cells.js";
import { RefusalTable } from "../clients/refusals.js";

/** @type {import("../../ui/history.js").Chart[]} */
const CHARTS = [
  {
    title: "Throughput",
    metrics: { topic_bytes_in: "Written", topic_bytes_out: "Read" },
    format: bytesPerSecond,
  },
  { title: "Records", metrics: { topic_records_in: "Written" }, format: perSecond },
];

/** @type {Column<Api.Producer>[]} */
const COLUMNS = [
  { label: "Client id", sort: "name", value: (row) => row.client_id, cell: application },
  { label: "Software", cell: software },
  ...WRITE_COLUMNS.map((column) => ({ ...column, isWide: false })),
];

function transactionState(/** @type {Api.ProducerId} */ row) {
  if (!row.has_open_transaction) return html`<${None} />`;
  return html`<${Badge} tone="info">Open<//>`;
}

/** @type {Column<Api.ProducerId>[]} */
const ID_COLUMNS = [
  { label: "Producer id", cell: (row) => row.producer_id },
  { label: "Partitions", isWide: true, cell: (row) => row.partitions.join(", ") },
  { label: "Last record", cell: (row) => html`<${Time} ms=${row.last_timestamp_ms} />` },
  { label: "Transaction", cell: transactionState },
];

/** @param {{isComplete: boolean}} props */
function NoProducers({ isComplete }) {
  const title = isComplete ? "No producers" : "No known producers";
  const brokers = isComplete ? "The brokers" : "The brokers with client data";
  return html`<${Empty} icon="send" title=${title}>
    <p>${brokers} have seen no write since their start or in the last 24 hours.</p>
  <//>`;
}

/** @param {{ids: Api.ProducerId[], partitions: number}} props */
function ProducerIds({ ids, partitions }) {
  const list = useList({ limit: 10, prefix: "ids_" });
  const description =
    `For ${plural(partitions, "partition")} without client data, ` +
    "only idempotent producers are known.";

  return html`<${Section} title="Producer ids" description=${description}>
    <${Table} caption="Producer ids" columns=${ID_COLUMNS} rowKey=${(row) => row.producer_id}
      list=${list} page=${localPage(list, ids, ID_COLUMNS)} />
  <//>`;
}

/** @typedef {{topic: string, list: List, data: Api.Output<"topic/producers">}} Props */

const searchableText = (/** @type {Api.Producer} */ row) =>
  [row.client_id, row.principal, ...row.software].join(" ");

const keyOf = (/** @type {Api.Producer} */ row) => JSON.stringify([row.principal, row.client_id]);

/** @param {Props} props */
function ProducerTable({ topic, list, data }) {
  const page = localPage(list, data.producers, COLUMNS, searchableText);
  const empty = html`<${NoProducers} isComplete=${data.unobserved_partitions === 0} />`;

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter producers" />
      <a class="button" href=${href(["lineage"], { topic })}><${Icon} name="lineage" />Lineage</a>
    </div>
    <${Table} caption="Producers" columns=${COLUMNS} rowKey=${keyOf} list=${list} page=${page}
      empty=${empty} />`;
}

/**
 * The sections of the tab. The table and the charts need the permission to see client data.
 * @param {Props} props
 */
function Sections({ topic, list, data }) {
  const { refusals, producer_ids, unobserved_partitions, omissions } = data;
  const isDenied = omissions.some(
    (omission) => omission.subject === "client data" && omission.code === "forbidden",
  );

  const refusalSection = html`<${Section} title="Refusals">
    <${RefusalTable} rows=${refusals} />
  <//>`;
  const ids = html`<${ProducerIds} ids=${producer_ids} partitions=${unobserved_partitions} />`;

  return html`
    ${!isDenied && html`<${ProducerTable} topic=${topic} list=${list} data=${data} />`}
    ${refusals.length > 0 && refusalSection}
    ${producer_ids.length > 0 && ids}
    ${!isDenied && html`<${History} charts=${CHARTS} subject=${topic} hidesOmissions />`}`;
}

/** @param {import("../topic.js").TabProps} props */
export default function Producers({ topic }) {
  const list = useList({ sort: "rate", order: "desc", limit: 20 });
  const resource = useApi("topic/producers", { topic: topic.name }, { everyMs: 5000 });

  return html`<${Loaded} resource=${resource}>
    ${(data) => html`<${Sections} topic=${topic.name} list=${list} data=${data} />`}
  <//>`;
}
