/** Problems of brokers and partitions, from the routes `cluster/health` and `cluster/reports`. */

import { bytes, duration, plural, ratio } from "../../lib/format.js";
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

/** Separates the items with commas. */
export const listed = (/** @type {Children[]} */ items) =>
  items.flatMap((item, index) => (index ? [", ", item] : [item]));

export const brokerLinks = (/** @type {number[]} */ ids) =>
  listed(ids.map((id) => html`<a href=${brokerHref(id)}>${id}</a>`));

/**
 * The wording of each problem of partitions. The list of brokers follows `cause`.
 * @type {Record<string, {tone: Problem["tone"], state: string, cause: string}>}
 */
const PARTITION_KINDS = {
  offline: {
    tone: "bad",
    state: "offline",
    cause: "No reads and writes, because no in-sync replica is available on",
  },
  under_min_isr: {
    tone: "bad",
    state: "below min.insync.replicas",
    cause: "Writes with acks=all fail. Replicas are out of sync on",
  },
  under_replicated: {
    tone: "warn",
    state: "under-replicated",
    cause: "Replicas are out of sync on",
  },
};

/**
 * Returns the tone and the title of each problem of a node.
 * @type {Record<string, (id?: number) => [tone: Problem["tone"], title: string]>}
 */
const NODE_KINDS = {
  no_controller: () => ["bad", "The cluster has no active controller"],
  controller: (id) => [
    "warn",
    id === undefined ? "A controller is unreachable" : `Controller ${id} is not in sync`,
  ],
  fenced: (id) => ["bad", `Broker ${id} is fenced`],
  unresponsive: (id) => ["bad", `Broker ${id} does not respond`],
  unwritable_dir: (id) => ["bad", `A disk of broker ${id} accepts no writes`],
  hanging_dir: (id) => ["bad", `A disk of broker ${id} hangs`],
  replica_limit: (id) => ["warn", `Broker ${id} is at its replica limit`],
  damaged_replica: (id) => ["bad", `A replica on broker ${id} is damaged`],
  lost_records: (id) => ["bad", `Records on broker ${id} are damaged on every replica`],
  stalled_replica: (id) => ["bad", `A replica on broker ${id} cannot catch up`],
  remote_storage: (id) => ["bad", `Tiered storage fails on broker ${id}`],
  remote_wait: (id) => ["warn", `Tiered storage is delayed on broker ${id}`],
  scrub_overdue: (id) => ["warn", `The scrub of broker ${id} is overdue`],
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
 * Describes one consequence of a broker's problem, on a line of its own. It concerns either
 * partitions, or the controller that runs on the same node.
 */
function effect(/** @type {Api.ProblemRow} */ row) {
  if (row.kind in PARTITION_KINDS) return html`<br />${partitionsTitle(row)}: ${topicLinks(row)}.`;
  return html`<br />Its controller is down too.`;
}

/** @returns {Finding} */
function partitionFinding(/** @type {Api.ProblemRow} */ row) {
  const { kind, nodes, topics } = row;
  const { tone, cause: explanation } = PARTITION_KINDS[kind];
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
function nodeFinding(/** @type {Api.ProblemRow} */ { kind, nodes, message, effects }) {
  const [tone, title] = NODE_KINDS[kind](nodes[0]);
  const isQuorum = kind === "controller" || kind === "no_controller";
  const page = isQuorum ? href(["cluster", "quorum"]) : brokerHref(nodes[0]);
  return {
    tone,
    title,
    nodes,
    cause: [message, ...effects.map(effect)],
    href: page,
    area: isQuorum ? "Quorum" : "Broker",
  };
}

/** Lists the problems of nodes first, because they usually cause those of partitions. */
export const healthFindings = (/** @type {Api.Health} */ { problems }) => [
  ...problems.filter(({ kind }) => kind in NODE_KINDS).map(nodeFinding),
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

/**
 * Returns whether two log directories appear to be on the same disk. Brokers on one machine can
 * share a disk, but measure its free space at slightly different times, so the usage may differ by
 * half a percentage point.
 */
const isAlike = (/** @type {Api.Directory} */ a, /** @type {Api.Directory} */ b) =>
  a.total_bytes === b.total_bytes &&
  diskTone(a) === diskTone(b) &&
  Math.abs(Number(diskUsage(a)) - Number(diskUsage(b))) < 0.005;

/**
 * Names the brokers of a finding: "broker 1" or "brokers 1, 2".
 * @param {number[]} ids
 */
const brokerNames = (ids) => (ids.length === 1 ? `broker ${ids[0]}` : `brokers ${ids.join(", ")}`);

/**
 * @param {Api.Directory} disk
 * @param {number[]} nodes The brokers that have this disk or a similar one.
 * @param {number} otherPaths The number of similar disks.
 */
function describeLowDisk(disk, nodes, otherPaths) {
  const space = `${bytes(disk.free_bytes ?? 0)} of ${bytes(disk.total_bytes ?? 0)}`;
  const others = otherPaths > 0 ? `, like ${plural(otherPaths, "other path")}` : "";
  const cause = `${disk.path} has ${space} available${others}.`;
  const owner = brokerNames(nodes);
  if (disk.full_in_ms === null) return { title: `Disk space is low on ${owner}`, cause };

  return {
    title: `Disk space runs out in ${duration(disk.full_in_ms)} on ${owner}`,
    cause: `${cause} The estimate follows the trend of the last 24 hours.`,
  };
}

/** @typedef {{broker: number, disk: Api.Directory}} BrokerDisk */

/**
 * Reports the disks that are low on space. Disks with the same size and usage are one problem.
 * @param {Api.BrokerReport[]} reports
 * @returns {Finding[]}
 */
function diskFindings(reports) {
  /** @type {BrokerDisk[]} */
  const allDisks = reports.flatMap(({ broker, disks }) =>
    (disks ?? []).map((disk) => ({ broker, disk })),
  );

  const findings = [];
  let unreported = allDisks;
  for (const candidate of allDisks) {
    const { broker, disk } = candidate;
    const tone = diskTone(disk);
    if (!tone || diskUsage(disk) === null) continue;
    if (!unreported.includes(candidate)) continue;

    const covered = unreported.filter((other) => isAlike(disk, other.disk));
    unreported = unreported.filter((other) => !covered.includes(other));

    const nodes = [...new Set(covered.map((other) => other.broker))];
    const { title, cause } = describeLowDisk(disk, nodes, covered.length - 1);
    findings.push({ tone, title, cause, nodes, href: brokerHref(broker), area: "Broker" });
  }
  return findings;
}

/**
 * Returns the certificate of a broker that expires first, if it has any.
 * @param {Api.BrokerReport} report
 * @returns {Api.Certificate | undefined}
 */
function firstToExpire({ certificates }) {
  const byExpiry = [...(certificates ?? [])];
  byExpiry.sort((a, b) => certificateLeftMs(a) - certificateLeftMs(b));
  return byExpiry[0];
}

/**
 * Reports certificates that expire soon. Only the earliest of each broker counts, because its
 * listeners often share one certificate. Brokers with the same certificate have one problem.
 * @param {Api.BrokerReport[]} reports
 * @returns {Finding[]}
 */
function certificateFindings(reports) {
  /** @type {Map<string, {certificate: Api.Certificate, nodes: number[]}>} */
  const distinct = new Map();
  for (const report of reports) {
    const certificate = firstToExpire(report);
    if (!certificate) continue;

    const key = `${certificate.expiry_ms} ${certificate.subject}`;
    const entry = distinct.get(key);
    if (entry) entry.nodes.push(report.broker);
    else distinct.set(key, { certificate, nodes: [report.broker] });
  }

  const findings = [];
  for (const { certificate, nodes } of distinct.values()) {
    const tone = certificateTone(certificate);
    if (!tone) continue;

    const leftMs = certificateLeftMs(certificate);
    const state = leftMs > 0 ? `expires in ${duration(leftMs)}` : "has expired";
    const title = `A certificate of ${brokerNames(nodes)} ${state}`;
    const name = `${certificate.subject} on listener ${certificate.listener}`;
    const cause = `${name}. The broker reloads a replaced key store.`;
    findings.push({ tone, title, cause, nodes, href: brokerHref(nodes[0]), area: "Broker" });
  }
  return findings;
}

/** @returns {Finding[]} */
export const reportFindings = (/** @type {Api.Reports} */ { reports }) => [
  ...diskFindings(reports),
  ...certificateFindings(reports),
];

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
