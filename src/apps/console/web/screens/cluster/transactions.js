/** Open transactions, and hanging ones that no coordinator will end. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded, Notice } from "../../ui/feedback.js";
import { Section } from "../../ui/page.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge, Duration, Integer, Status, Time } from "../../ui/value.js";
import { brokerHref, listed } from "./findings.js";

const PARTITIONS_SHOWN_MAX = 3;
/** A transaction that is open for longer gets a warning, because it delays consumers noticeably. */
const LONG_MS = 60_000;

const topicLink = (/** @type {Api.Partition} */ { topic, partition }) =>
  html`<a href=${href(["topics", topic])}>${topic}-${partition}</a>`;

function partitions(/** @type {Api.TransactionRow} */ { partitions }) {
  if (partitions.length === 0) return html`<span class="soft">–</span>`;

  const links = partitions.slice(0, PARTITIONS_SHOWN_MAX).map(topicLink);
  const omitted = partitions.length - PARTITIONS_SHOWN_MAX;
  const more = omitted > 0 && ` and ${omitted} more`;
  return html`${listed(links)}${more}`;
}

function state(/** @type {Api.TransactionRow} */ { state, open_for_ms: ms }) {
  const label = { Ongoing: "Open", PrepareCommit: "Committing" }[state] ?? "Aborting";
  return Number(ms) > LONG_MS
    ? html`<${Badge} tone="warn">${label}<//>`
    : html`<${Status} tone="good">${label}<//>`;
}

const abort = (/** @type {Api.TransactionRow} */ { transactional_id: id, may_abort: mayAbort }) =>
  html`<${Action} id="abort:${id}" kind="quiet" text="Abort" label="Abort the transaction of ${id}"
    denied=${!mayAbort && `You lack the permission Write on transactional id ${id}.`}>
    <${ChangeDialog} name="abort-transaction" title="Abort transaction"
      change=${() => ({ transactional_id: id })} done="Aborted the transaction of ${id}." />
  <//>`;

/** @type {Column<Api.TransactionRow>[]} */
const OPEN_COLUMNS = [
  {
    label: "Transactional id",
    cell: (row) => html`${row.transactional_id}<small>Producer ${row.producer_id}</small>`,
  },
  { label: "State", cell: state },
  {
    label: "Open for",
    isNumeric: true,
    cell: (row) => html`<${Duration} value=${row.open_for_ms} />`,
  },
  {
    label: "Timeout",
    isNumeric: true,
    cell: (row) => html`<${Duration} value=${row.timeout_ms} />`,
  },
  { label: "Partitions", isWide: true, cell: partitions },
  {
    label: "Coordinator",
    isOptional: true,
    cell: ({ coordinator }) => html`<a href=${brokerHref(coordinator)}>Broker ${coordinator}</a>`,
  },
  { label: "Actions", isAction: true, cell: abort },
];

const hangingKey = (/** @type {Api.HangingTransaction} */ row) =>
  `${row.topic}-${row.partition}@${row.start_offset}`;

/** @type {(row: Api.HangingTransaction, denied: Denial) => Children} */
function abortHanging(row, denied) {
  const { topic, partition, start_offset } = row;
  return html`<${Action} id="abort-hanging:${hangingKey(row)}" kind="quiet" text="Abort"
    denied=${denied} label="Abort the transaction in ${topic}-${partition}">
    <${ChangeDialog} name="abort-hanging-transaction" title="Abort hanging transaction"
      done="Aborted the transaction." change=${() => ({ topic, partition, start_offset })} />
  <//>`;
}

/** @returns {Column<Api.HangingTransaction>[]} */
const hangingColumns = (/** @type {Denial} */ denied) => [
  { label: "Partition", cell: topicLink },
  {
    label: "Start offset",
    isNumeric: true,
    cell: (row) => html`<${Integer} value=${row.start_offset} />`,
  },
  { label: "Producer", cell: (row) => row.producer_id },
  { label: "Last record", isWide: true, cell: (row) => html`<${Time} ms=${row.last_record_ms} />` },
  { label: "Actions", isAction: true, cell: (row) => abortHanging(row, denied) },
];

/** @param {{isComplete: boolean}} props Whether the response has no omissions. */
function NoOpenTransactions({ isComplete }) {
  const icon = isComplete ? "good" : "search";
  const title = isComplete
    ? "No transaction is open"
    : "The responding brokers have no open transaction";

  return html`<${Empty} icon=${icon} level="3" title=${title}>
    <p>This list covers the transactional ids that you may describe.</p>
  <//>`;
}

const transactionalId = (/** @type {Api.TransactionRow} */ row) => row.transactional_id;

/**
 * @param {{data: Api.Output<"cluster/transactions">, list: import("../../ui/table.js").List}} props
 */
function OpenTable({ data: { transactions, omissions }, list }) {
  const page = localPage(list, transactions, OPEN_COLUMNS, transactionalId);
  const empty = html`<${NoOpenTransactions} isComplete=${omissions.length === 0} />`;

  return html`<${Table} caption="Open transactions" columns=${OPEN_COLUMNS}
    rowKey=${transactionalId} list=${list} page=${page} empty=${empty} />`;
}

function Open() {
  const list = useList();
  const resource = useApi("cluster/transactions", {}, { everyMs: 5000 });
  const filter = html`<${Filter} list=${list} label="Filter by id" />`;

  return html`<${Section} title="Open transactions" actions=${filter}
    description="Consumers with read_committed wait at the first record of an open transaction.">
    <${Loaded} resource=${resource}>
      ${(data) => html`<${OpenTable} data=${data} list=${list} />`}
    <//>
  <//>`;
}

/** @param {{data: Api.Output<"cluster/transactions/hanging">, denied: Denial}} props */
function HangingTable({ data: { transactions, omissions }, denied }) {
  if (transactions.length > 0) {
    return html`<${Table} caption="Hanging transactions" columns=${hangingColumns(denied)}
      rows=${transactions} rowKey=${hangingKey} />`;
  }

  // An incomplete response does not prove that no transaction hangs.
  if (omissions.length > 0) return null;
  return html`<${Notice} tone="good">No transaction hangs in the topics that you may read.<//>`;
}

/** @param {{denied: Denial}} props */
function Hanging({ denied }) {
  const resource = useApi("cluster/transactions/hanging", {}, { everyMs: 60_000 });
  const description =
    "Open in a partition for more than 15 minutes, but unknown to their coordinator. Only an " +
    "abort ends them.";

  return html`<${Section} title="Hanging transactions" description=${description}>
    <${Loaded} resource=${resource}>
      ${(data) => html`<${HangingTable} data=${data} denied=${denied} />`}
    <//>
  <//>`;
}

/** @param {import("./summary.js").TabProps} props */
export default function Transactions({ denied }) {
  return html`<${Open} /><${Hanging} denied=${denied("alter")} />`;
}
