/** Cells and columns that the screens about clients share. */

import { bytes, compact, duration, integer, plural } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Notice } from "../../ui/feedback.js";
import { bytesPerSecond } from "../../ui/history.js";
import { Badge, Status, Unknown } from "../../ui/value.js";

const HINTS = {
  weak_acks: "Weak acks",
  no_batching: "No batching",
  connection_per_record: "Connection per record",
  producer_id_per_record: "Producer id per record",
  constant_rebalances: "Constant rebalances",
};

/** An error is a problem for this long. The order of the list uses the same period. */
const RECENT_MS = 10 * 60_000;

export const None = () => html`<span class="soft">none</span>`;

/**
 * A client id for display. Null is the sum of the clients that did not fit into the table of a
 * broker.
 */
export const clientName = (/** @type {string | null} */ id) =>
  id === null ? "(other)" : id || "(no client id)";

/** Joins elements with commas. */
export const commas = (/** @type {Children[]} */ items) =>
  items.flatMap((item, index) => (index ? [", ", item] : [item]));

/** @param {{topic: string | null, tab?: string}} props */
export const TopicLink = ({ topic, tab }) =>
  topic === null
    ? html`<span class="soft">(other or deleted)</span>`
    : html`<a href=${href(tab ? ["topics", topic, tab] : ["topics", topic])}>${topic}</a>`;

/** The link to an application, above its principal. */
export const application = (
  /** @type {Api.ApplicationRow | Api.Producer} */ { principal, client_id },
) =>
  html`${
    principal === null || client_id === null
      ? clientName(client_id)
      : html`<a href=${href(["clients"], { principal, client_id })}>${clientName(client_id)}</a>`
  }<small>${principal ?? "(other principals)"}</small>`;

/** The client libraries of an application, above the number of its instances. */
export const software = (
  /** @type {Api.ApplicationRow | Api.Producer} */ { software, instances },
) =>
  html`${software.length ? software.slice(0, 2).join(", ") : html`<${Unknown} reason="The client does not send it." />`}
    ${software.length > 2 && ` and ${software.length - 2} more`}<small>${plural(instances, "instance")}</small>`;

/**
 * The age of a time, with the time itself as the tooltip.
 * @param {{ms: string | null}} props
 */
export function Ago({ ms }) {
  if (ms === null) return html`<${Unknown} />`;
  const [age, iso] = [Date.now() - Number(ms), new Date(Number(ms)).toJSON()];
  const unit = age < 36e5 ? 6e4 : 36e5;
  return html`<time datetime=${iso} title=${iso}>
    ${age < 6e4 ? "just now" : `${duration(Math.floor(age / unit) * unit)} ago`}</time>`;
}

/**
 * Badges for everything that is wrong with a client. Retries and earlier errors are grey.
 * @param {{row: Api.ApplicationRow | Api.Writes | Api.Reads, throttleMs?: number, hints?: Api.Hint[]}} props
 */
export function Problems({ row, throttleMs = 0, hints = [] }) {
  const isRecent = Date.now() - Number(row.last_error_ms) < RECENT_MS;
  const counts =
    typeof row.errors === "number"
      ? row.errors
        ? [plural(row.errors, "error")]
        : []
      : errorCounts(row.errors);
  const retries =
    typeof row.retries === "number"
      ? row.retries
      : Object.values(row.retries).reduce((a, b) => a + b, 0);
  const reason =
    typeof row.retries === "number"
      ? "Usual after a leader change"
      : errorCounts(row.retries).join(", ");
  const kinds = new Map(hints.map((hint) => [hint.kind, hint.evidence]));
  const badges = [
    ...("is_refused" in row && row.is_refused ? [html`<${Badge} tone="bad">Refused<//>`] : []),
    ...counts.map((text) =>
      isRecent ? html`<${Badge} tone="bad">${text}<//>` : html`<${Badge}>${text} earlier<//>`,
    ),
    ...(throttleMs
      ? [html`<${Badge} tone="warn" title="For ${duration(throttleMs)} in total">Throttled<//>`]
      : []),
    ...[...kinds].map(
      ([kind, evidence]) =>
        html`<${Badge} tone="warn" title=${evidence}>${HINTS[kind] ?? kind}<//>`,
    ),
  ];
  return html`${badges.length ? html`<span class="chips">${badges}</span>` : html`<${Status} tone="good">None<//>`}
    ${retries > 0 && html`<small title=${reason}>${compact(retries)} ${retries === 1 ? "retry" : "retries"}</small>`}`;
}

const errorCounts = (/** @type {Record<string, number>} */ errors) =>
  Object.entries(errors).map(([name, count]) => `${compact(count)} ${name}`);

/** @param {{hints: Api.Hint[], prefix?: string}} props */
export const Hints = ({ hints, prefix = "" }) =>
  hints.map(
    ({
      kind,
      evidence,
      advice,
    }) => html`<${Notice} tone="warn" title="${prefix}${HINTS[kind] ?? kind}:">
      ${evidence}. ${advice}<//>`,
  );

const rate = (/** @type {number} */ perSecond) =>
  perSecond > 0 && perSecond < 0.1 ? "< 0.1" : compact(Math.round(perSecond * 10) / 10);

export const throughput = (/** @type {number} */ perSecond) => bytesPerSecond(Math.ceil(perSecond));

function settings(
  /** @type {Api.Writes} */ { acks, compression, is_transactional, is_idempotent },
) {
  if (acks.length === 0) return html`<${Unknown} reason="No batch was written." />`;
  const codecs = compression.map((codec) => (codec === "none" ? "uncompressed" : codec));
  const guarantee = is_transactional
    ? "transactional"
    : is_idempotent
      ? "idempotent"
      : "not idempotent";
  return html`acks=${acks.map((value) => (value < 0 ? "all" : value)).join("/")}, ${codecs.join("/")}
    <small>${guarantee}</small>`;
}

function batches(/** @type {Api.Writes} */ { batches, records, bytes: size, duplicates }) {
  if (batches === 0) return html`<${None} />`;
  const repeated = duplicates ? `, ${integer(duplicates)} sent again` : "";
  return html`${bytes(Math.round(size / batches))}
    <small>${plural(Math.round(records / batches), "record")}${repeated}</small>`;
}

/**
 * Columns for rows whose field `writes` has the writes of an application to a topic.
 * @type {Column<Partial<Api.Producer> & {writes: Api.Writes}>[]}
 */
export const WRITE_COLUMNS = [
  {
    label: "Rate",
    sort: "rate",
    isNumeric: true,
    value: ({ writes }) => writes.bytes_per_second,
    cell: ({ writes }) => html`${throughput(writes.bytes_per_second)}
      <small>${rate(writes.records_per_second)} records/s</small>`,
  },
  { label: "Mean batch", isNumeric: true, isOptional: true, cell: ({ writes }) => batches(writes) },
  { label: "Settings", cell: ({ writes }) => settings(writes) },
  {
    label: "Last write",
    sort: "last",
    order: "desc",
    isOptional: true,
    value: ({ writes }) => Number(writes.last_seen_ms),
    cell: ({ writes }) => html`<${Ago} ms=${writes.last_seen_ms} />`,
  },
  {
    label: "Problems",
    isWide: true,
    cell: ({ writes, throttle_ms, hints }) =>
      html`<${Problems} row=${writes} throttleMs=${throttle_ms} hints=${hints} />`,
  },
];
