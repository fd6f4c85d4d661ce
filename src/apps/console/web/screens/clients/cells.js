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

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
/**
 * Errors are red for this long after the last one, and grey afterwards. The list of applications
 * uses the same period when it is sorted by problems.
 */
const RECENT_MS = 10 * MINUTE_MS;

export const None = () => html`<span class="soft">none</span>`;

/**
 * A client id for display. A broker tracks a limited number of clients, and sums up the rest in one
 * row whose id is null.
 */
export function clientName(/** @type {string | null} */ id) {
  if (id === null) return "(other)";
  if (id === "") return "(no client id)";
  return id;
}

/** Joins elements with commas. */
export const commas = (/** @type {Children[]} */ items) =>
  items.flatMap((item, index) => (index ? [", ", item] : [item]));

/** @param {{topic: string | null, tab?: string}} props */
export function TopicLink({ topic, tab }) {
  if (topic === null) return html`<span class="soft">(other or deleted)</span>`;

  const segments = tab ? ["topics", topic, tab] : ["topics", topic];
  return html`<a href=${href(segments)}>${topic}</a>`;
}

/** The link to an application, above its principal. */
export function application(
  /** @type {Api.ApplicationRow | Api.Producer} */ { principal, client_id },
) {
  const name =
    principal === null || client_id === null
      ? clientName(client_id)
      : html`<a href=${href(["clients"], { principal, client_id })}>${clientName(client_id)}</a>`;
  return html`${name}<small>${principal ?? "(other principals)"}</small>`;
}

/** The client libraries of an application, above the number of its instances. */
export function software(/** @type {Api.ApplicationRow | Api.Producer} */ { software, instances }) {
  const names = software.length
    ? software.slice(0, 2).join(", ")
    : html`<${Unknown} reason="The client does not send it." />`;
  const more = software.length > 2 && ` and ${software.length - 2} more`;
  return html`${names}${more}<small>${plural(instances, "instance")}</small>`;
}

/**
 * The age of a time, with the time itself as the tooltip.
 * @param {{ms: string | null}} props
 */
export function Ago({ ms }) {
  if (ms === null) return html`<${Unknown} />`;

  const ageMs = Date.now() - Number(ms);
  const iso = new Date(Number(ms)).toJSON();
  return html`<time datetime=${iso} title=${iso}>${ageText(ageMs)}</time>`;
}

/** Rounds an age down to whole minutes, or to whole hours from one hour on. */
function ageText(/** @type {number} */ ageMs) {
  if (ageMs < MINUTE_MS) return "just now";

  const unitMs = ageMs < HOUR_MS ? MINUTE_MS : HOUR_MS;
  return `${duration(Math.floor(ageMs / unitMs) * unitMs)} ago`;
}

/** Returns a text for each error, with its count and its name. */
const errorCounts = (/** @type {Record<string, number>} */ errors) =>
  Object.entries(errors).map(([name, count]) => `${compact(count)} ${name}`);

/** Describes errors that are given as a total or by name. */
function errorTexts(/** @type {number | Record<string, number>} */ errors) {
  if (typeof errors !== "number") return errorCounts(errors);
  return errors ? [plural(errors, "error")] : [];
}

/** Shows the number of retries, which are given as a total or by the name of the error. */
function retryNote(/** @type {number | Record<string, number>} */ retries) {
  const isTotal = typeof retries === "number";
  const count = isTotal ? retries : Object.values(retries).reduce((a, b) => a + b, 0);
  if (count === 0) return null;

  const reason = isTotal ? "Usual after a leader change" : errorCounts(retries).join(", ");
  const noun = count === 1 ? "retry" : "retries";
  return html`<small title=${reason}>${compact(count)} ${noun}</small>`;
}

function errorBadges(/** @type {Api.ApplicationRow | Api.Writes | Api.Reads} */ row) {
  const texts = errorTexts(row.errors);
  const isRecent = Date.now() - Number(row.last_error_ms) < RECENT_MS;
  if (isRecent) return texts.map((text) => html`<${Badge} tone="bad">${text}<//>`);
  return texts.map((text) => html`<${Badge}>${text} earlier<//>`);
}

/** Returns one badge for each kind of hint. Its tooltip is the evidence of the last such hint. */
function hintBadges(/** @type {Api.Hint[]} */ hints) {
  const evidenceByKind = new Map(hints.map((hint) => [hint.kind, hint.evidence]));
  return [...evidenceByKind].map(
    ([kind, evidence]) => html`<${Badge} tone="warn" title=${evidence}>${HINTS[kind] ?? kind}<//>`,
  );
}

/**
 * Badges for everything that is wrong with a client. Retries and earlier errors are grey.
 * @param {object} props
 * @param {Api.ApplicationRow | Api.Writes | Api.Reads} props.row
 * @param {number} [props.throttleMs]
 * @param {Api.Hint[]} [props.hints]
 */
export function Problems({ row, throttleMs = 0, hints = [] }) {
  const badges = [];
  if ("is_refused" in row && row.is_refused) badges.push(html`<${Badge} tone="bad">Refused<//>`);
  badges.push(...errorBadges(row));
  if (throttleMs) {
    const title = `For ${duration(throttleMs)} in total`;
    badges.push(html`<${Badge} tone="warn" title=${title}>Throttled<//>`);
  }
  badges.push(...hintBadges(hints));

  const summary = badges.length
    ? html`<span class="chips">${badges}</span>`
    : html`<${Status} tone="good">None<//>`;
  return html`${summary}${retryNote(row.retries)}`;
}

/** @param {{hints: Api.Hint[], prefix?: string}} props */
export function Hints({ hints, prefix = "" }) {
  return hints.map(({ kind, evidence, advice }) => {
    const title = `${prefix}${HINTS[kind] ?? kind}:`;
    return html`<${Notice} tone="warn" title=${title}>${evidence}. ${advice}<//>`;
  });
}

const rate = (/** @type {number} */ perSecond) =>
  perSecond > 0 && perSecond < 0.1 ? "< 0.1" : compact(Math.round(perSecond * 10) / 10);

export const throughput = (/** @type {number} */ perSecond) => bytesPerSecond(Math.ceil(perSecond));

function settings(
  /** @type {Api.Writes} */ { acks, compression, is_transactional, is_idempotent },
) {
  if (acks.length === 0) return html`<${Unknown} reason="No batch was written." />`;

  const levels = acks.map((value) => (value < 0 ? "all" : value));
  const codecs = compression.map((codec) => (codec === "none" ? "uncompressed" : codec));
  const idempotence = is_idempotent ? "idempotent" : "not idempotent";
  const guarantee = is_transactional ? "transactional" : idempotence;
  return html`acks=${levels.join("/")}, ${codecs.join("/")}<small>${guarantee}</small>`;
}

/** The rate in bytes, above the rate in records. */
const writeRate = (/** @type {Api.Writes} */ writes) =>
  html`${throughput(writes.bytes_per_second)}
    <small>${rate(writes.records_per_second)} records/s</small>`;

/** The mean size of a batch, above its mean number of records. */
function meanBatch(/** @type {Api.Writes} */ { batches, records, bytes: size, duplicates }) {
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
    cell: ({ writes }) => writeRate(writes),
  },
  {
    label: "Mean batch",
    isNumeric: true,
    isOptional: true,
    cell: ({ writes }) => meanBatch(writes),
  },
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
