/** Cells and the table that all screens with groups share. */

import { compact, duration, integer, plural, rate } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Table } from "../../ui/table.js";
import { Badge, Count, Duration, Sparkline, Status, Unknown } from "../../ui/value.js";

/** @typedef {{group: Api.GroupSummary}} Props */

/**
 * The tone applies unless the group is a problem.
 * @type {Record<Api.Diagnosis["verdict"], {label: string, tone?: Tone}>}
 */
const VERDICTS = {
  stuck: { label: "Stuck", tone: "info" },
  failed: { label: "Failed", tone: "info" },
  blocked: { label: "Blocked", tone: "info" },
  records_deleted: { label: "Records deleted", tone: "info" },
  late: { label: "Late", tone: "info" },
  throttled: { label: "Throttled", tone: "info" },
  rebalancing: { label: "Rebalancing", tone: "info" },
  waiting: { label: "Waiting", tone: "info" },
  behind: { label: "Behind", tone: "info" },
  current: { label: "Current", tone: "good" },
  no_members: { label: "No members" },
  unknown: { label: "Unknown" },
};

/** Unread records that expire sooner than this get a warning. */
const EXPIRY_WARNING_MS = 24 * 60 * 60 * 1000;
const TOPICS_SHOWN_MAX = 2;

/** @returns {{label: string, tone?: Tone}} */
export function verdictOf(/** @type {Api.GroupSummary} */ { diagnosis }) {
  if (!diagnosis) return VERDICTS.unknown;

  const { label, tone } = VERDICTS[diagnosis.verdict];
  if (diagnosis.severity) return { label, tone: diagnosis.severity === "error" ? "bad" : "warn" };
  return { label: diagnosis.allowed_delay === "muted" ? `${label}, muted` : label, tone };
}

/** Returns whether the lag of a group only reflects its commit interval. */
export const keepsUp = (/** @type {Api.GroupSummary} */ group) => verdictOf(group).tone === "good";

/** @param {{value: string | null, isCompacted: boolean}} props */
export function Lag({ value, isCompacted }) {
  const isUpperBound = isCompacted && Number(value) > 0;
  const prefix = isUpperBound && html`<span class="soft">up to </span>`;
  return html`${prefix}<${Count} value=${value} />`;
}

/**
 * Returns false for a group without offsets and assignments, such as that of Kafka Connect's
 * workers. After an error, the topics are unknown, so the group is assumed to have some.
 */
export const hasTopics = (/** @type {Api.GroupSummary} */ group) =>
  group.topics.length > 0 || group.error !== null;

export const expiresSoon = (/** @type {Api.GroupSummary} */ { deleted, expires_in_ms: inMs }) =>
  Number(deleted) > 0 || (inMs !== null && Number(inMs) < EXPIRY_WARNING_MS);

/** A value that does not exist, as opposed to one that is unknown. */
export const Absent = () =>
  html`<span class="soft" aria-hidden="true">–</span><span class="sr-only">none</span>`;

/** @param {Props} props */
export function Verdict({ group }) {
  const { label, tone } = verdictOf(group);
  if (group.diagnosis?.verdict === "unknown" && !hasTopics(group))
    return html`<${Status}>No offsets<//>`;
  if (!tone || tone === "good") return html`<${Status} tone=${tone}>${label}<//>`;
  return html`<${Badge} tone=${tone} title=${group.diagnosis?.explanation}>${label}<//>`;
}

/** @param {{ms: string | null, reason?: string | null}} props */
export function TimeLag({ ms, reason }) {
  if (ms === null) return html`<${Unknown} reason=${reason} />`;
  if (Number(ms) >= 1000) return html`<${Duration} value=${ms} />`;

  const text = ms === "0" ? "0" : "< 1 second";
  return html`<span class="number">${text}</span>`;
}

/**
 * The change of the lag.
 * @param {Props} props
 */
export function LagChange({ group }) {
  const trend = group.diagnosis?.trend;
  if (group.members === 0 || !hasTopics(group)) return html`<${Absent} />`;
  if (keepsUp(group) || trend?.lag_change_per_second === 0)
    return html`<span class="soft">steady</span>`;
  if (!trend)
    return html`<${Unknown} reason="The coordinator has too few samples of this group" />`;

  const change = trend.lag_change_per_second;
  const sign = change > 0 ? "+" : "−";
  return html`<span class="number">${sign}${rate(Math.max(0.1, Math.abs(change)))}</span>`;
}

/** Says when retention deletes unread records. Returns false if no limit is known. */
function expiryText(/** @type {Api.GroupSummary} */ group) {
  const inMs = group.expires_in_ms;
  if (inMs === "0") return "May expire now";

  const limits = [];
  if (group.has_size_limit) limits.push("by size");
  if (inMs) limits.push(`in ${duration(inMs)}`);
  return limits.length > 0 && `Expires ${limits.join(" or ")}`;
}

/** Returns the time to catch up or the effect of retention, whichever matters. */
function outlook(/** @type {Api.GroupSummary} */ group) {
  const { deleted, diagnosis } = group;
  if (Number(deleted) > 0)
    return html`<${Badge} tone="bad">${compact(deleted ?? 0)} lost to retention<//>`;
  if (keepsUp(group)) return html`<${Absent} />`;

  const expiry = expiryText(group);
  if (expiresSoon(group)) return html`<${Badge} tone="warn">${expiry}<//>`;

  const catchUpMs = diagnosis?.catch_up_ms;
  const text = catchUpMs ? `Catches up in ${duration(catchUpMs)}` : expiry;
  if (!text) return html`<${Absent} />`;
  return html`<span class="soft">${text}</span>`;
}

/** Names the first topics, and counts the others. */
function topicsText(/** @type {string[]} */ topics) {
  const names = topics.slice(0, TOPICS_SHOWN_MAX).join(", ");
  const omitted = topics.length - TOPICS_SHOWN_MAX;
  return omitted > 0 ? `${names} and ${plural(omitted, "other")}` : names;
}

/** The link to a group, above its type and its topics or its error. */
function name(/** @type {Api.GroupSummary} */ group) {
  const topics = topicsText(group.topics);
  const type = group.protocol === "connect" ? "Connect workers" : group.type;
  return html`<a href=${href(["groups", group.name])}>${group.name}</a>
    <small>${[type, group.error ?? topics].filter(Boolean).join(" · ")}</small>`;
}

function trend(/** @type {Api.GroupSummary} */ group) {
  const { tone } = verdictOf(group);
  const isDrawn = group.recent_lags.length > 1 && !keepsUp(group);
  const sparkline =
    isDrawn &&
    html`<${Sparkline} values=${group.recent_lags} label="Lag of the last 10 minutes"
      tone=${tone} />`;
  return html`<span class="trend">${sparkline}<span><${LagChange} group=${group} /></span></span>`;
}

function lag(/** @type {Api.GroupSummary} */ group) {
  if (!hasTopics(group)) return html`<${Absent} />`;
  return html`<${Lag} value=${group.lag} isCompacted=${group.has_compacted_lag} />`;
}

function timeLag(/** @type {Api.GroupSummary} */ group) {
  if (!hasTopics(group)) return html`<${Absent} />`;
  return html`<${TimeLag} ms=${group.time_lag_ms} />`;
}

/** @type {Column<Api.GroupSummary>[]} */
const COLUMNS = [
  { label: "Group", sort: "name", cell: name },
  {
    label: "Status",
    sort: "verdict",
    isBesideName: true,
    cell: (group) => html`<${Verdict} group=${group} />`,
  },
  {
    label: "Members",
    sort: "members",
    isNumeric: true,
    isOptional: true,
    cell: ({ members }) => (members === null ? html`<${Unknown} />` : integer(members)),
  },
  { label: "Lag", sort: "lag", isNumeric: true, cell: lag },
  { label: "Time lag", isNumeric: true, cell: timeLag },
  { label: "Trend", sort: "trend", isNumeric: true, cell: trend },
  { label: "Outlook", isOptional: true, cell: outlook },
];

/**
 * @param {object} props
 * @param {List} props.list
 * @param {import("../../lib/api.js").Page<Api.GroupSummary>} props.page
 * @param {boolean} props.isLoading
 * @param {Children} props.empty
 */
export const GroupTable = (props) =>
  html`<${Table} caption="Groups" columns=${COLUMNS} rowKey=${(group) => group.name}
    ...${props} />`;
