/** Types, requests and cells that the screens of the cluster and of a broker share. */

import { bytes, percent, plural } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { Badge, Bar, Status, Unknown } from "../../ui/value.js";
import { diskTone, diskUsage } from "./findings.js";

/**
 * @typedef {object} TabProps
 * @property {Resource<Api.Brokers>} cluster
 * @property {(operation: string) => string | null} denied
 *   Why the user may not perform an operation on the cluster.
 * @property {string | null} deniedBalancing
 *   Why the user may not control the balancer or begin a maintenance.
 */

/** @type {Record<string, string>} */
const PERMISSIONS = { alter: "Alter", alter_configs: "AlterConfigs" };
const PRODUCTS = { ottla: "Ottla", apache_kafka: "Apache Kafka" };

/** @returns {TabProps} */
export function useCluster() {
  const cluster = useApi("cluster", {}, { everyMs: 5000 });
  // Without the list of operations, the preview of a change names the missing permission.
  const denied = (/** @type {string} */ operation) =>
    cluster.data?.operations.includes(operation) === false
      ? `You lack the permission ${PERMISSIONS[operation]} on the cluster.`
      : null;
  return { cluster, denied, deniedBalancing: denied("alter") ?? denied("alter_configs") };
}

export const useHealth = () => useApi("cluster/health", {}, { everyMs: 10_000 });

/** @param {string} [broker] All brokers by default. */
export const useReports = (broker) => useApi("cluster/reports", { broker }, { everyMs: 15_000 });

/**
 * Shows that a value is being loaded, or that it is unknown.
 * @param {{resource: Resource<unknown>}} props
 */
export const Pending = ({ resource }) =>
  resource.isLoading
    ? html`<span class="soft">…</span>`
    : html`<${Unknown} reason=${resource.error?.message} />`;

/** Returns "Ottla 0.1.0" or "Apache Kafka 4.3", or null if the broker has not responded. */
export const productName = (/** @type {Api.BrokerReport | undefined} */ report) =>
  report?.product ? [PRODUCTS[report.product], report.version].filter(Boolean).join(" ") : null;

/**
 * Returns whether a node is stopped or catching up during its maintenance, while its partitions are
 * available.
 */
const isRestarting = (/** @type {number} */ id, /** @type {Api.Health | undefined} */ health) =>
  health?.problems.some(({ kind, nodes }) => kind === "restarting" && nodes.includes(id));

const isUnresponsive = (/** @type {number} */ id, /** @type {Api.Health | undefined} */ health) =>
  health?.unresponsive_brokers.includes(id);

/** @param {{broker: Api.Broker, health?: Api.Health}} props */
export function BrokerState({ broker, health }) {
  if (isRestarting(broker.id, health)) return html`<${Badge} tone="info">Restarting<//>`;
  if (broker.state === "fenced") return html`<${Badge} tone="bad">Fenced<//>`;
  if (broker.state === "stopping") return html`<${Badge} tone="warn">Stopping<//>`;
  if (isUnresponsive(broker.id, health)) return html`<${Badge} tone="bad">No response<//>`;
  if (broker.out_of_sync) return html`<${Badge} tone="warn">${broker.out_of_sync} out of sync<//>`;
  if (broker.directives?.is_draining) return html`<${Badge} tone="info">Decommissioning<//>`;
  if (broker.directives?.maintenance_until_ms) return html`<${Badge} tone="info">Maintenance<//>`;
  return html`<${Status} tone="good">Active<//>`;
}

/**
 * Answers "safe to stop?" like `ottla cluster health --can-stop`.
 * @returns {{answer: string, tone?: "good" | "warn", reason: string}}
 */
export function stopVerdict(
  /** @type {number} */ id,
  /** @type {Api.Health} */ { required_nodes: required, unchecked, problems },
) {
  const reason = required.find((node) => node.id === id)?.reason;
  if (reason) {
    return { answer: "No", tone: "warn", reason: `${reason[0].toUpperCase()}${reason.slice(1)}.` };
  }
  if (unchecked.length) return { answer: "Unknown", reason: `Not checked: ${unchecked[0]}.` };
  if (problems.length) {
    const count = plural(problems.length, "problem");
    return { answer: "Not now", tone: "warn", reason: `The cluster has ${count}.` };
  }

  return { answer: "Yes", tone: "good", reason: "All partitions and the quorum remain available." };
}

/** @param {{disk: Api.Directory}} props */
export function DiskBar({ disk }) {
  const usage = diskUsage(disk);
  if (usage === null) return html`<${Unknown} />`;
  return html`<${Bar} ratio=${usage} tone=${diskTone(disk)}>
    <span title="${bytes(disk.free_bytes ?? 0)} free">${percent(usage)}</span><//>`;
}
