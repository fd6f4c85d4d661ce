/** The partitions, members and rebalances of a group. */

import { duration, integer, ratio } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Action } from "../../ui/dialog.js";
import { Section } from "../../ui/page.js";
import { localPage, Table, useList } from "../../ui/table.js";
import { Badge, Bar, Integer, Time, Unknown } from "../../ui/value.js";
import { skipAction } from "./changes.js";
import { Absent, keepsUp, Lag, TimeLag } from "./summary.js";

/** @typedef {import("../group.js").Details} Details */

const ROWS_MAX = 25;
/** Shorter pauses between two commits are normal. */
const STALLED_MS = 30_000;

const big = (/** @type {string | null} */ value) => (value === null ? null : BigInt(value));
const isStalled = (/** @type {Api.PartitionView} */ row) => Number(row.stalled_ms) >= STALLED_MS;
const keyOf = (/** @type {Api.PartitionView} */ row) => `${row.topic}-${row.partition}`;

/** @type {(topic: string, partition: number, offset: string) => string} */
export const recordLink = (topic, partition, offset) =>
  href(["topics", topic, "records"], { partition, offset });

/**
 * The link to a partition, with a badge if it stops the group and a note if its commits stall.
 * @param {Api.PartitionView} row
 * @param {Api.Diagnosis} diagnosis
 */
function partitionName(row, diagnosis) {
  const link = html`<a href=${href(["topics", row.topic])}>${keyOf(row)}</a>`;

  const badgeText = row.open_transaction ? "Blocked" : "Stuck";
  const badge = isProblem(row, diagnosis) && html` <${Badge} tone="bad">${badgeText}<//>`;

  const stallText = isStalled(row) && `No commit progress for ${duration(row.stalled_ms ?? 0)}`;
  const stallNote = stallText && html`<small>${stallText}</small>`;
  return html`${link}${badge}${stallNote}`;
}

/** Pads the partition number with zeros, so that the keys sort correctly as text. */
const partitionSortKey = (/** @type {Api.PartitionView} */ row) =>
  `${row.topic} ${String(row.partition).padStart(10, "0")}`;

function nextRecord(/** @type {Api.PartitionView} */ row) {
  const offset = row.first_unread ?? row.offset;
  if (offset === null) return html`<span class="soft">no commit</span>`;
  if (row.lag === "0") return html`<${Integer} value=${offset} />`;
  return html`<a href=${recordLink(row.topic, row.partition, offset)}
    title="Open the next unread record">${integer(offset)}</a>`;
}

/**
 * Returns whether a partition is among those that have stopped the group.
 * @param {Api.PartitionView} row
 * @param {Api.Diagnosis} diagnosis
 */
function isProblem(row, diagnosis) {
  if (diagnosis.verdict !== "stuck" && diagnosis.verdict !== "blocked") return false;
  if (keyOf(row) === `${diagnosis.topic}-${diagnosis.partition}`) return true;

  // The diagnosis names only one of the stuck partitions.
  const hasOthers = diagnosis.verdict === "stuck" && diagnosis.stuck_partitions > 1;
  return hasOthers && isStalled(row) && !row.open_transaction;
}

/**
 * The lag of a partition, as a bar whose full length is the `largest` lag of the group.
 * @param {{row: Api.PartitionView, largest: bigint, diagnosis: Api.Diagnosis}} props
 */
function LagBar({ row, largest, diagnosis }) {
  const tone = isProblem(row, diagnosis) ? "bad" : undefined;
  if (row.lag === null)
    return html`<${Bar} ratio=${null} tone=${tone}><${Unknown} reason=${row.lag_error} /><//>`;

  return html`<${Bar} ratio=${ratio(row.lag, largest)} tone=${tone}>
    <${Lag} value=${row.lag} isCompacted=${row.is_compacted} />
  <//>`;
}

/** @param {{row: Api.PartitionView, offset: string, denied: Denial}} props */
const SkipButton = ({ row, offset, denied }) =>
  html`<${Action} id=${skipAction(row.topic, row.partition, offset)} kind="quiet" icon="skip"
    label="Skip the next record of ${keyOf(row)}" denied=${denied} />`;

const timeLag = (/** @type {Api.PartitionView} */ row) =>
  html`<${TimeLag} ms=${row.time_lag_ms} reason=${row.time_lag_error ?? row.lag_error} />`;

/** @returns {Column<Api.PartitionView>} */
function memberColumn(/** @type {Api.MemberView[]} */ members) {
  const membersById = new Map(members.map((member) => [member.id, member]));
  const clientId = (/** @type {Api.PartitionView} */ row) =>
    membersById.get(row.member ?? "")?.client_id ?? null;

  return {
    label: "Member",
    sort: "member",
    isOptional: true,
    value: clientId,
    cell: (row) => clientId(row) ?? html`<${Absent} />`,
  };
}

/**
 * @param {Api.PartitionView[]} partitions
 * @param {Api.Diagnosis} diagnosis
 * @returns {Column<Api.PartitionView>}
 */
function lagColumn(partitions, diagnosis) {
  const lags = partitions.map(({ lag }) => big(lag) ?? 0n);
  const largest = lags.reduce((a, b) => (a > b ? a : b), 0n);

  return {
    label: "Lag",
    sort: "lag",
    isNumeric: true,
    value: (row) => big(row.lag),
    cell: (row) => html`<${LagBar} row=${row} largest=${largest} diagnosis=${diagnosis} />`,
  };
}

/** @returns {Column<Api.PartitionView>} */
const skipColumn = (/** @type {Denial} */ denied) => ({
  label: "Skip",
  isAction: true,
  cell: (row) =>
    row.first_unread !== null &&
    html`<${SkipButton} row=${row} offset=${row.first_unread} denied=${denied} />`,
});

/** @param {Details & {denied: string | false}} details */
function partitionColumns({ group: { diagnosis }, partitions, members, denied }) {
  /** @type {Column<Api.PartitionView>[]} */
  const columns = [
    {
      label: "Partition",
      sort: "partition",
      value: partitionSortKey,
      cell: (row) => partitionName(row, diagnosis),
    },
  ];

  const hasAssignments = partitions.some(({ member }) => member !== null);
  if (hasAssignments) columns.push(memberColumn(members));

  columns.push(
    { label: "Next offset", isNumeric: true, cell: nextRecord },
    {
      label: "End offset",
      isNumeric: true,
      isOptional: true,
      cell: (row) => html`<${Integer} value=${row.end} />`,
    },
    lagColumn(partitions, diagnosis),
    {
      label: "Time lag",
      sort: "time_lag",
      isNumeric: true,
      value: (row) => big(row.time_lag_ms),
      cell: timeLag,
    },
  );

  // The offsets of a group can be changed only while it has no members.
  if (members.length === 0) columns.push(skipColumn(denied));
  return columns;
}

/** @param {Details & {denied: string | false}} props */
export function Partitions(props) {
  const { group, partitions } = props;

  // The order by lag would change with each commit of a current group.
  const isBehind = !keepsUp(group) && group.diagnosis.verdict !== "unknown";
  const list = useList({
    sort: isBehind ? "lag" : "partition",
    order: isBehind ? "desc" : "asc",
    limit: ROWS_MAX,
  });
  const columns = partitionColumns(props);

  return html`<${Section} title="Partitions">
    <${Table} caption="Partitions" columns=${columns} rowKey=${keyOf} list=${list}
      page=${localPage(list, partitions, columns)} />
  <//>`;
}

/** The client id of a member, above its member id or its static instance id. */
function client(/** @type {Api.MemberView} */ { id, instance_id: instance, client_id: clientId }) {
  const identity = instance === null ? id : `Static member ${instance}`;
  return html`
    <a href=${href(["clients"], { client_id: clientId })}>${clientId || "(no client id)"}</a>
    <small>${identity}</small>`;
}

/**
 * The ids of those Kafka Streams `tasks` that are assigned to a member.
 * @param {Api.MemberView} member
 * @param {NonNullable<Details["tasks"]>} tasks
 */
function taskIds(member, tasks) {
  const assigned = tasks.filter((task) => task.member === member.id);
  const ids = assigned.flatMap(({ subtopology, partitions }) =>
    partitions.map((index) => `${subtopology}_${index}`),
  );
  if (ids.length === 0) return html`<${Absent} />`;

  const chips = ids.map((id) => html`<span class="chip">${id}</span>`);
  return html`<span class="chips">${chips}</span>`;
}

/** @param {Details} props */
export function Members({ members, tasks }) {
  const list = useList({ sort: "client", prefix: "members_", limit: ROWS_MAX });
  if (members.length === 0) return null;

  /** @type {Column<Api.MemberView>[]} */
  const columns = [
    { label: "Client", sort: "client", value: (member) => member.client_id, cell: client },
    { label: "Host", cell: (member) => member.host },
    { label: "Partitions", isNumeric: true, cell: (member) => integer(member.partitions) },
  ];
  if (tasks) {
    const active = tasks.filter(({ role }) => role === "active");
    const passive = tasks.filter(({ role }) => role !== "active");
    columns.push({
      label: "Active tasks",
      isWide: true,
      cell: (member) => taskIds(member, active),
    });
    columns.push({
      label: "Standby and warm-up tasks",
      isWide: true,
      cell: (member) => taskIds(member, passive),
    });
  }

  return html`<${Section} title="Members">
    <${Table} caption="Members" columns=${columns} rowKey=${(member) => member.id} list=${list}
      page=${localPage(list, members, columns)} />
  <//>`;
}

/** @param {Details} props */
export function Rebalances({ rebalances }) {
  if (rebalances.length === 0) return null;

  /** @type {Column<Api.Rebalance>[]} */
  const columns = [
    { label: "Time", cell: (row) => html`<${Time} ms=${row.time_ms} />` },
    { label: "Reason", isWide: true, cell: (row) => row.reason },
  ];
  const rows = rebalances.map((row, index) => ({ ...row, index }));
  return html`<${Section} title="Last rebalances">
    <${Table} caption="Last rebalances" columns=${columns} rowKey=${(row) => row.index}
      rows=${rows} />
  <//>`;
}
