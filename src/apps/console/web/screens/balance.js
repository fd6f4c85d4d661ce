/** The balancer: its state and controls, the obstacles, the load of the brokers, and the moves. */

import { bytes, duration, integer, plural } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { Action } from "../ui/dialog.js";
import { Loaded, Notice } from "../ui/feedback.js";
import { PageHeader, Stat, Stats } from "../ui/page.js";
import { Problems } from "../ui/problems.js";
import { Badge, Doc } from "../ui/value.js";
import { Automate, automationName, BalanceNow, Pause, Resume, Stop } from "./balance/changes.js";
import { Brokers, Planned, Running } from "./balance/tables.js";
import { brokerHref } from "./cluster/findings.js";
import { useCluster } from "./cluster/summary.js";

/**
 * Above this number of partitions, the screen refreshes less often. Each request makes the node
 * compute a new plan, which takes seconds in such a cluster.
 */
const SMALL_PARTITIONS_MAX = 10_000;
const SMALL_CLUSTER_REFRESH_MS = 3000;
const LARGE_CLUSTER_REFRESH_MS = 15_000;

/**
 * Tone and title of each reason why moves are blocked. `bad` means that waiting does not help.
 * @type {Lookup<string, [Problem["tone"], string]>}
 */
const REASONS = {
  "too-few-brokers": ["bad", "Too few brokers"],
  racks: ["bad", "No broker in a suitable rack"],
  "no-space": ["bad", "Not enough disk space"],
  "replica-limit": ["bad", "Brokers are at their replica limit"],
  cordoned: ["bad", "Log directories are cordoned"],
  "min-isr": ["bad", "Too few replicas for min.insync.replicas"],
  "no-leader": ["bad", "Partitions have no leader"],
  "foreign-move": ["warn", "Another tool is moving partitions"],
  "write-rate": ["bad", "Producers write faster than the copies"],
  "too-many-failures": ["bad", "Too many brokers are offline"],
  rejected: ["bad", "The cluster rejects moves"],
  waiting: ["warn", "Moves are waiting"],
};

/** Returns a sentence that names the partitions of an obstacle, with a leading space. */
function affectedPartitions(/** @type {Api.Obstacle} */ { partitions, examples }) {
  if (partitions === 0) return "";
  const names = examples.join(", ");
  const isComplete = partitions === examples.length;
  const subject = isComplete ? names : `${plural(partitions, "partition")}, such as ${names}`;
  return ` This concerns ${subject}.`;
}

/** Links to the driver, which is the broker that runs the balancer, or else to the cluster. */
function driverLink(/** @type {number | null} */ driver) {
  if (driver === null) return { href: href(["cluster"]), area: "Broker" };
  return { href: brokerHref(driver), area: "Broker" };
}

/**
 * Links to the screen on which the user can investigate an obstacle.
 * @param {Api.Obstacle} obstacle
 * @param {number | null} driver
 */
function obstacleLink({ reason }, driver) {
  if (reason === "rejected") return driverLink(driver);
  if (reason === "foreign-move") {
    return { href: href(["cluster", "reassignments"]), area: "Reassignments" };
  }
  return { href: href(["cluster"]), area: "Cluster" };
}

/**
 * @param {Api.Obstacle} obstacle
 * @param {number | null} driver
 * @returns {Problem}
 */
function obstacleProblem(obstacle, driver) {
  const [tone, title] = REASONS[obstacle.reason] ?? ["warn", obstacle.reason];
  const cause = html`<${Doc} text=${obstacle.message} />${affectedPartitions(obstacle)}`;
  const link = obstacleLink(obstacle, driver);
  return { tone, title, cause, href: link.href, area: link.area };
}

/** @returns {Problem} */
function driverProblem(/** @type {Api.Balance} */ { driver, driver_error: error }) {
  const title =
    driver === null ? "No broker runs the balancer" : `The balancer on broker ${driver} fails`;
  const link = driverLink(driver);
  return { tone: "bad", title, cause: error, href: link.href, area: link.area };
}

/** Lists what prevents moves: first a failure of the balancer itself, then the obstacles. */
function findings(/** @type {Api.Balance} */ balance) {
  const problems = [];
  if (balance.driver_error) problems.push(driverProblem(balance));

  for (const obstacle of balance.blocked.items) {
    // A pause has its own notice.
    if (obstacle.reason !== "paused") problems.push(obstacleProblem(obstacle, balance.driver));
  }
  return problems;
}

/** @param {{balance: Api.Balance}} props */
function State({ balance }) {
  if (balance.driver_error) return html`<${Badge} tone="bad">Failing<//>`;
  if (balance.is_paused) return html`<${Badge} tone="warn">Paused<//>`;
  if (balance.remaining_moves > 0) return html`<${Badge} tone="info">Moving<//>`;

  const isBlocked = findings(balance).some(({ tone }) => tone === "bad");
  if (isBlocked) return html`<${Badge} tone="bad">Blocked<//>`;
  if (balance.is_idle) return html`<${Badge} tone="good">Idle<//>`;
  return html`<${Badge} tone="warn">Waiting<//>`;
}

/** @param {{balance: Api.Balance}} props */
function LargestDeviation({ balance }) {
  const deviation = Math.round(balance.deviation_percent);
  const isUneven = deviation > balance.tolerance_percent;
  const tone = isUneven ? "warn" : undefined;
  const detail = isUneven
    ? `Above the tolerance of ${balance.tolerance_percent}%`
    : "The brokers are even";

  return html`<${Stat} label="Largest deviation" tone=${tone} detail=${detail}>
    ${integer(deviation)}%
  <//>`;
}

/** Describes the bytes that remain to be copied, and the time if it is at least a second. */
function remainingWork(/** @type {Api.Balance} */ balance) {
  if (!balance.remaining_moves) return "Nothing to copy";

  const toCopy = `${bytes(balance.remaining_bytes)} to copy`;
  if (balance.duration_ms >= 1000) return `${toCopy}, at least ${duration(balance.duration_ms)}`;
  return toCopy;
}

/**
 * Shows which kinds of work the balancer starts without a request.
 * @param {{kinds: string[], denied: Denial}} props
 */
function Automation({ kinds, denied }) {
  const isOn = kinds.length > 0;
  const state = isOn ? "On" : "Off";
  const detail = isOn ? kinds.map(automationName).join(", ") : "Nothing moves without a request";
  const edit = html`<${Action} id="automate" kind="quiet" icon="edit"
    label="Edit the automation" denied=${denied}>
    <${Automate} enabled=${kinds} />
  <//>`;

  return html`<${Stat} label="Automation" detail=${detail} action=${edit}>${state}<//>`;
}

/** @param {{driver: number | null}} props */
function RunsOn({ driver }) {
  if (driver === null) {
    return html`<${Stat} label="Runs on" tone="bad" detail="Only commands execute moves">
      No broker
    <//>`;
  }
  return html`<${Stat} label="Runs on" detail="Executes the moves">Broker ${driver}<//>`;
}

/** @param {{balance: Api.Balance, denied: Denial}} props */
const Figures = ({ balance, denied }) =>
  html`<${Stats}>
    <${LargestDeviation} balance=${balance} />
    <${Stat} label="Remaining moves" detail=${remainingWork(balance)}>
      ${integer(balance.remaining_moves)}
    <//>
    <${Automation} kinds=${balance.automation} denied=${denied} />
    <${RunsOn} driver=${balance.driver} />
  <//>`;

/**
 * Announces that a broker or log directory is empty, with the steps that remain for the operator.
 * @param {Api.Drained} props
 */
function Drained({ broker, log_dir: path, steps }) {
  const title = path ? `${path} of broker ${broker} is empty.` : `Broker ${broker} is empty.`;
  if (steps.length <= 1) return html`<${Notice} tone="good" title=${title}>${steps[0]}<//>`;

  const items = steps.map((step) => html`<li>${step}</li>`);
  return html`<${Notice} tone="good" title=${title}><ol>${items}</ol><//>`;
}

/**
 * The problems, and the number of obstacles that the response omits.
 * @param {{balance: Api.Balance}} props
 */
function Obstacles({ balance }) {
  const problems = findings(balance);
  if (problems.length === 0) return null;

  const omitted = balance.blocked.total - balance.blocked.items.length;
  const more =
    omitted > 0 &&
    html`<li>
      <p>And ${integer(omitted)} more. <code>ottla balance status</code> lists all.</p>
    </li>`;
  return html`<${Problems} problems=${problems}>${more}<//>`;
}

const PausedNotice = () =>
  html`<${Notice} tone="warn" title="Paused.">No move starts. Running moves continue.<//>`;

/** @param {{balance: Api.Balance, denied: Denial}} props */
function Content({ balance, denied }) {
  const { requests, running, planned } = balance;
  const drainedNotices = balance.drained.map((drained) => html`<${Drained} ...${drained} />`);
  const warnings = balance.warnings.map(
    (warning) => html`<${Notice} tone="warn"><${Doc} text=${warning} /><//>`,
  );

  return html`
    <${Figures} balance=${balance} denied=${denied} />
    ${balance.is_paused && html`<${PausedNotice} />`}
    ${requests.length > 0 && html`<${Notice} title="Requested:">${requests.join("; ")}<//>`}
    ${drainedNotices}
    <${Obstacles} balance=${balance} />
    ${warnings}
    <${Brokers} balance=${balance} />
    ${running.total > 0 && html`<${Running} moves=${running} />`}
    ${planned.total > 0 && html`<${Planned} moves=${planned} />`}`;
}

/** @param {{isPaused: boolean, denied: Denial}} props */
function PauseOrResume({ isPaused, denied }) {
  if (isPaused) {
    return html`<${Action} id="resume" icon="play" text="Resume" denied=${denied}>
      <${Resume} />
    <//>`;
  }
  return html`<${Action} id="pause" icon="pause" text="Pause" denied=${denied}><${Pause} /><//>`;
}

/** @param {{isPaused: boolean, denied: Denial}} props */
const Controls = ({ isPaused, denied }) => html`
  <${Action} id="stop" icon="stop" text="Stop" denied=${denied}><${Stop} /><//>
  <${PauseOrResume} isPaused=${isPaused} denied=${denied} />
  <${Action} id="balance" kind="primary" icon="balance" text="Balance now" denied=${denied}>
    <${BalanceNow} />
  <//>`;

export default function Balance() {
  const { cluster, deniedBalancing: denied } = useCluster();
  const isLarge = Number(cluster.data?.partitions) > SMALL_PARTITIONS_MAX;
  const everyMs = isLarge ? LARGE_CLUSTER_REFRESH_MS : SMALL_CLUSTER_REFRESH_MS;
  const resource = useApi("balance", {}, { everyMs });
  const balance = resource.data;

  // Only a lack of permission hides the controls. If the status is unavailable for another reason,
  // the user must still be able to pause and stop.
  const isForbidden = resource.error?.code === "forbidden";
  const isPaused = balance?.is_paused ?? false;
  const controls = !isForbidden && html`<${Controls} isPaused=${isPaused} denied=${denied} />`;
  const status = balance && html`<${State} balance=${balance} />`;

  return html`
    <${PageHeader} title="Balance" status=${status}>${controls}<//>
    <${Loaded} resource=${resource}>
      ${(balance) => html`<${Content} balance=${balance} denied=${denied} />`}
    <//>`;
}
