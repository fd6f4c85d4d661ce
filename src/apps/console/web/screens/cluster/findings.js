/** Problems of brokers and partitions, from the routes `cluster/health` and `cluster/reports`. */

import { plural, ratio } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";

/** @typedef {Problem & {nodes: number[]}} Finding */

const DAY_MS = 24 * 60 * 60 * 1000;
/** A disk gets a tone if it reaches `usage`, or is estimated to be full within `leftMs`. */
const DISK_LIMITS = {
  bad: { usage: 0.97, leftMs: DAY_MS },
  warn: { usage: 0.9, leftMs: 7 * DAY_MS },
};
/** A certificate gets a tone if it expires within this time. */
const CERTIFICATE_LIMITS_MS = { bad: 7 * DAY_MS, warn: 30 * DAY_MS };

export const brokerHref = (/** @type {number} */ id, /** @type {string[]} */ ...tab) =>
  href(["cluster", "brokers", id, ...tab]);

/** @returns {Problem["tone"]} */
export const toneOf = (/** @type {Api.ProblemRow} */ { severity }) =>
  severity === "error" ? "bad" : "warn";

/** Separates the items with commas. */
export const listed = (/** @type {Children[]} */ items) =>
  items.flatMap((item, index) => (index ? [", ", item] : [item]));

export const brokerLinks = (/** @type {number[]} */ ids) =>
  listed(ids.map((id) => html`<a href=${brokerHref(id)}>${id}</a>`));

/**
 * The wording of each problem of partitions. The list of brokers follows `cause`.
 * @type {Record<string, {state: string, cause: string}>}
 */
const PARTITION_KINDS = {
  offline: {
    state: "offline",
    cause: "No reads and writes, because no in-sync replica is available on",
  },
  under_min_isr: {
    state: "below min.insync.replicas",
    cause: "Writes with acks=all fail. Replicas are out of sync on",
  },
  under_replicated: {
    state: "under-replicated",
    cause: "Replicas are out of sync on",
  },
};

/**
 * Returns the title of each problem of a node that has none of its own.
 * @type {Record<string, (id?: number) => string>}
 */
const NODE_KINDS = {
  no_controller: () => "The cluster has no active controller",
  controller: (id) =>
    id === undefined ? "A controller is unreachable" : `Controller ${id} is not in sync`,
  fenced: (id) => `Broker ${id} is fenced`,
  unresponsive: (id) => `Broker ${id} does not respond`,
  unwritable_dir: (id) => `A disk of broker ${id} accepts no writes`,
  hanging_dir: (id) => `A disk of broker ${id} hangs`,
  replica_limit: (id) => `Broker ${id} is at its replica limit`,
  damaged_replica: (id) => `A replica on broker ${id} is damaged`,
  lost_records: (id) => `Records on broker ${id} are damaged on every replica`,
  stalled_replica: (id) => `A replica on broker ${id} cannot catch up`,
  remote_storage: (id) => `Tiered storage fails on broker ${id}`,
  remote_wait: (id) => `Tiered storage is delayed on broker ${id}`,
  scrub_overdue: (id) => `The scrub of broker ${id} is overdue`,
};

const partitionsHref = (/** @type {string} */ topic) =>
  href(["topics", topic, "partitions"], { problems: true });

function partitionsTitle(/** @type {Api.ProblemRow} */ { kind, partitions }) {
  const { state } = PARTITION_KINDS[kind];
  return `${plural(partitions, "partition")} ${partitions === 1 ? "is" : "are"} ${state}`;
}

/** Links to the affected topics, and counts the topics that the response omits. */
function topicLinks(/** @type {Api.ProblemRow} */ { topics, more_topics: more }) {
  const links = listed(topics.map((topic) => html`<a href=${partitionsHref(topic)}>${topic}</a>`));
  if (more > 0) links.push(` and ${plural(more, "other topic")}`);
  return links;
}

/**
 * Describes one consequence of a problem, on a line of its own. It concerns partitions, the
 * controller that runs on the same node, or a broker that cannot be fenced.
 */
function effect(/** @type {Api.ProblemRow} */ row) {
  if (row.kind in PARTITION_KINDS) return html`<br />${partitionsTitle(row)}: ${topicLinks(row)}.`;
  if (row.kind === "controller") return html`<br />Its controller is down too.`;
  return html`<br />${row.message}`;
}

/** @returns {Finding} */
function partitionFinding(/** @type {Api.ProblemRow} */ row) {
  const { kind, nodes, topics } = row;
  const tone = toneOf(row);
  const explanation = PARTITION_KINDS[kind].cause;
  const title = partitionsTitle(row);
  const noun = nodes.length === 1 ? "broker" : "brokers";
  const cause = html`${explanation} ${noun} ${brokerLinks(nodes)}. Affects ${topicLinks(row)}.`;

  if (topics.length === 1) {
    return { tone, nodes, title, cause, href: partitionsHref(topics[0]), area: "Topic" };
  }
  const topicsHref = href(["topics"], { sort: "under_replicated", order: "desc", internal: true });
  return { tone, nodes, title, cause, href: topicsHref, area: "Topics" };
}

/** @returns {Finding} */
function nodeFinding(/** @type {Api.ProblemRow} */ row) {
  const { kind, nodes, message, effects } = row;
  const isQuorum = ["controller", "no_controller", "no_majority"].includes(kind);
  const page = isQuorum ? href(["cluster", "quorum"]) : brokerHref(nodes[0]);
  return {
    tone: toneOf(row),
    title: row.title ?? NODE_KINDS[kind](nodes[0]),
    nodes,
    cause: [message, ...effects.map(effect)],
    href: page,
    area: isQuorum ? "Quorum" : "Broker",
  };
}

/** Lists the problems of nodes first, because they usually cause those of partitions. */
export const healthFindings = (/** @type {Api.Health} */ { problems }) => [
  ...problems.filter(({ kind, title }) => title || kind in NODE_KINDS).map(nodeFinding),
  ...problems.filter(({ kind }) => kind in PARTITION_KINDS).map(partitionFinding),
];

/** Returns the used part of a disk from 0 to 1, or null if it is unknown. */
export const diskUsage = (/** @type {Api.Directory} */ { free_bytes: free, total_bytes: total }) =>
  free === null || total === null ? null : 1 - ratio(free, total);

/** @returns {"bad" | "warn" | undefined} */
export function diskTone(/** @type {Api.Directory} */ disk) {
  const exceeds = (/** @type {typeof DISK_LIMITS.bad} */ { usage, leftMs }) =>
    (diskUsage(disk) ?? 0) >= usage || Number(disk.full_in_ms ?? Infinity) < leftMs;
  if (exceeds(DISK_LIMITS.bad)) return "bad";
  if (exceeds(DISK_LIMITS.warn)) return "warn";
  return undefined;
}

/** @returns {Api.Directory | undefined} */
export const fullestDisk = (/** @type {Api.Directory[]} */ disks) =>
  disks
    .filter((disk) => diskUsage(disk) !== null)
    .sort((a, b) => Number(diskUsage(b)) - Number(diskUsage(a)))[0];

export const certificateLeftMs = (/** @type {Api.Certificate} */ { expiry_ms: expiryMs }) =>
  Number(expiryMs) - Date.now();

/** @returns {"bad" | "warn" | undefined} */
export function certificateTone(/** @type {Api.Certificate} */ certificate) {
  const leftMs = certificateLeftMs(certificate);
  if (leftMs < CERTIFICATE_LIMITS_MS.bad) return "bad";
  if (leftMs < CERTIFICATE_LIMITS_MS.warn) return "warn";
  return undefined;
}

/** @returns {Finding[]} */
export const reportFindings = (/** @type {Api.Reports} */ { problems }) =>
  problems.map(nodeFinding);

/**
 * Lists the problems in the responses that have arrived so far.
 * @param {Api.Health | undefined} health
 * @param {Api.Reports | undefined} reports
 */
export function clusterFindings(health, reports) {
  const findings = [];
  if (health) findings.push(...healthFindings(health));
  if (reports) findings.push(...reportFindings(reports));
  return findings;
}
