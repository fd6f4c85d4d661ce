/** Problems of brokers and partitions, from the routes `cluster/health` and `cluster/reports`. */

import { bytes, duration, plural, ratio } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";

/** @typedef {Problem & {nodes: number[]}} Finding */

const DAY_MS = 864e5;
const DISK_LIMITS = {
  bad: { usage: 0.97, leftMs: DAY_MS },
  warn: { usage: 0.9, leftMs: 7 * DAY_MS },
};
const CERTIFICATE_LIMITS_MS = { bad: 7 * DAY_MS, warn: 30 * DAY_MS };

export const brokerHref = (/** @type {number} */ id, /** @type {string[]} */ ...tab) =>
  href(["cluster", "brokers", id, ...tab]);

/** Separates the items with commas. */
export const listed = (/** @type {Children[]} */ items) =>
  items.flatMap((item, index) => (index ? [", ", item] : [item]));

export const brokerLinks = (/** @type {number[]} */ ids) =>
  listed(ids.map((id) => html`<a href=${brokerHref(id)}>${id}</a>`));

/** @type {Record<string, [Problem["tone"], string, string]>} */
const PARTITION_KINDS = {
  offline: ["bad", "offline", "No reads and writes, because no in-sync replica is available on"],
  under_min_isr: [
    "bad",
    "below min.insync.replicas",
    "Writes with acks=all fail. Replicas are out of sync on",
  ],
  under_replicated: ["warn", "under-replicated", "Replicas are out of sync on"],
};

/** @type {Record<string, (id?: number) => [Problem["tone"], string]>} */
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

const link = (/** @type {string} */ topic) =>
  href(["topics", topic, "partitions"], { problems: true });

function partitionsTitle(/** @type {Api.ProblemRow} */ { kind, partitions }) {
  const [, state] = PARTITION_KINDS[kind];
  return `${plural(partitions, "partition")} ${partitions === 1 ? "is" : "are"} ${state}`;
}

const topicLinks = (/** @type {Api.ProblemRow} */ { topics, more_topics: more }) => [
  ...listed(topics.map((topic) => html`<a href=${link(topic)}>${topic}</a>`)),
  more > 0 && ` and ${plural(more, "other topic")}`,
];

const effect = (/** @type {Api.ProblemRow} */ row) =>
  row.kind in PARTITION_KINDS
    ? html`<br />${partitionsTitle(row)}: ${topicLinks(row)}.`
    : html`<br />Its controller is down too.`;

/** @returns {Finding} */
function ofPartitions(/** @type {Api.ProblemRow} */ row) {
  const { kind, nodes, topics } = row;
  const [tone, , cause] = PARTITION_KINDS[kind];
  const isOneTopic = topics.length === 1;
  return {
    tone,
    nodes,
    title: partitionsTitle(row),
    cause: html`${cause} ${nodes.length === 1 ? "broker" : "brokers"} ${brokerLinks(nodes)}.${" "}
      Affects ${topicLinks(row)}.`,
    href: isOneTopic
      ? link(topics[0])
      : href(["topics"], { sort: "under_replicated", order: "desc", internal: true }),
    area: isOneTopic ? "Topic" : "Topics",
  };
}

/** @returns {Finding} */
function ofNode(/** @type {Api.ProblemRow} */ { kind, nodes, message, effects }) {
  const [tone, title] = NODE_KINDS[kind](nodes[0]);
  const isQuorum = kind.endsWith("controller");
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
  ...problems.filter(({ kind }) => kind in NODE_KINDS).map(ofNode),
  ...problems.filter(({ kind }) => kind in PARTITION_KINDS).map(ofPartitions),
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
 * Brokers on one machine can share a disk. They measure its free space at slightly different times.
 */
const isAlike = (/** @type {Api.Directory} */ a, /** @type {Api.Directory} */ b) =>
  a.total_bytes === b.total_bytes &&
  diskTone(a) === diskTone(b) &&
  Math.abs(Number(diskUsage(a)) - Number(diskUsage(b))) < 0.005;

/**
 * Reports disks with the same size and usage as one problem.
 * @param {Api.BrokerReport[]} reports
 * @returns {Finding[]}
 */
function ofDisks(reports) {
  const remaining = new Set(
    reports.flatMap(({ broker, disks }) => (disks ?? []).map((disk) => ({ broker, disk }))),
  );

  const findings = [];
  for (const { broker, disk } of remaining) {
    const tone = diskTone(disk);
    if (!tone || disk.free_bytes === null || disk.total_bytes === null) continue;

    const alike = [...remaining].filter((other) => isAlike(disk, other.disk));
    for (const other of alike) remaining.delete(other);
    const nodes = [...new Set(alike.map((other) => other.broker))];

    const owner = nodes.length === 1 ? `broker ${broker}` : `brokers ${nodes.join(", ")}`;
    const state = disk.full_in_ms === null ? "is low" : `runs out in ${duration(disk.full_in_ms)}`;
    const trend =
      disk.full_in_ms === null ? "" : " The estimate follows the trend of the last 24 hours.";
    const others = alike.length > 1 ? `, like ${plural(alike.length - 1, "other path")}` : "";
    const space = `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)}`;
    const cause = `${disk.path} has ${space} available${others}.${trend}`;
    const title = `Disk space ${state} on ${owner}`;
    findings.push({ tone, title, cause, nodes, href: brokerHref(broker), area: "Broker" });
  }
  return findings;
}

/**
 * Reports only the certificate of a broker that expires first, because its listeners often share
 * one. Brokers with the same certificate have one problem.
 * @param {Api.BrokerReport[]} reports
 * @returns {Finding[]}
 */
function ofCertificates(reports) {
  const earliest = reports.flatMap(({ broker, certificates }) => {
    const [first] = [...(certificates ?? [])].sort(
      (a, b) => certificateLeftMs(a) - certificateLeftMs(b),
    );
    return first ? { broker, first, key: `${first.expiry_ms} ${first.subject}` } : [];
  });

  return earliest.flatMap(({ broker, first, key }) => {
    const nodes = earliest.filter((other) => other.key === key).map((other) => other.broker);
    const tone = certificateTone(first);
    const leftMs = certificateLeftMs(first);
    if (!tone || broker !== nodes[0]) return [];

    const owner = nodes.length === 1 ? `broker ${broker}` : `brokers ${nodes.join(", ")}`;
    const state = leftMs > 0 ? `expires in ${duration(leftMs)}` : "has expired";
    const title = `A certificate of ${owner} ${state}`;
    const certificate = `${first.subject} on listener ${first.listener}`;
    const cause = `${certificate}. The broker reloads a replaced key store.`;
    return { tone, title, cause, nodes, href: brokerHref(broker), area: "Broker" };
  });
}

/** @returns {Finding[]} */
export const reportFindings = (/** @type {Api.Reports} */ { reports }) => [
  ...ofDisks(reports),
  ...ofCertificates(reports),
];
