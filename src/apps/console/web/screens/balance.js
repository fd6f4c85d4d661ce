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
import { Automate, KINDS, Pause, BalanceNow, Stop } from "./balance/changes.js";
import { Brokers, Planned, Running } from "./balance/tables.js";
import { brokerHref } from "./cluster/findings.js";
import { useCluster } from "./cluster/summary.js";

/** Each response is a new plan, which takes seconds in a cluster with more partitions. */
const SMALL_PARTITIONS_MAX = 10_000;

/**
 * Tone and title of each reason. `bad` means that waiting does not help.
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

function affected(/** @type {Api.Obstacle} */ { partitions, examples }) {
  if (partitions === 0) return "";
  const names = examples.join(", ");
  const isComplete = partitions === examples.length;
  const subject = isComplete ? names : `${plural(partitions, "partition")}, such as ${names}`;
  return ` This concerns ${subject}.`;
}

/** @returns {Problem[]} */
function findings(/** @type {Api.Balance} */ { driver, driver_error: error, blocked }) {
  const ofDriver = {
    href: driver === null ? href(["cluster"]) : brokerHref(driver),
    area: "Broker",
  };
  /** @type {Lookup<string, typeof ofDriver>} */
  const links = {
    "foreign-move": { href: href(["cluster", "reassignments"]), area: "Reassignments" },
    rejected: ofDriver,
  };

  const obstacles = blocked.items.filter(({ reason }) => reason !== "paused");
  const problems = obstacles.map((obstacle) => {
    const [tone, title] = REASONS[obstacle.reason] ?? ["warn", obstacle.reason];
    const cause = html`<${Doc} text=${obstacle.message} />${affected(obstacle)}`;
    return {
      tone,
      title,
      cause,
      ...(links[obstacle.reason] ?? { href: href(["cluster"]), area: "Cluster" }),
    };
  });

  const title =
    driver === null ? "No broker runs the balancer" : `The balancer on broker ${driver} fails`;
  /** @type {Problem} */
  const failure = { tone: "bad", title, cause: error, ...ofDriver };
  return error ? [failure, ...problems] : problems;
}

/** @param {{balance: Api.Balance}} props */
function State({ balance }) {
  if (balance.driver_error) return html`<${Badge} tone="bad">Failing<//>`;
  if (balance.is_paused) return html`<${Badge} tone="warn">Paused<//>`;
  if (balance.remaining_moves > 0) return html`<${Badge} tone="info">Moving<//>`;
  if (findings(balance).some(({ tone }) => tone === "bad"))
    return html`<${Badge} tone="bad">Blocked<//>`;
  return balance.is_idle
    ? html`<${Badge} tone="good">Idle<//>`
    : html`<${Badge} tone="warn">Waiting<//>`;
}

/** @param {{balance: Api.Balance, denied: Denial}} props */
function Figures({ balance, denied }) {
  const { remaining_moves: moves, duration_ms: ms, automation, driver } = balance;
  const isUneven = Math.round(balance.deviation_percent) > balance.tolerance_percent;
  const time = ms >= 1000 ? `, at least ${duration(ms)}` : "";
  const enabled = automation.map((kind) => KINDS[kind]?.[0] ?? kind).join(", ");
  const automate = html`<${Action} id="automate" kind="quiet" icon="edit"
    label="Edit the automation" denied=${denied}>
    <${Automate} enabled=${automation} />
  <//>`;
  const evenness = isUneven
    ? `Above the tolerance of ${balance.tolerance_percent}%`
    : "The brokers are even";

  return html`<${Stats}>
    <${Stat} label="Largest deviation" tone=${isUneven ? "warn" : undefined} detail=${evenness}>
      ${integer(Math.round(balance.deviation_percent))}%
    <//>
    <${Stat} label="Remaining moves"
      detail=${moves ? `${bytes(balance.remaining_bytes)} to copy${time}` : "Nothing to copy"}>
      ${integer(moves)}
    <//>
    <${Stat} label="Automation" detail=${enabled || "Nothing moves without a request"}
      action=${automate}>
      ${automation.length ? "On" : "Off"}
    <//>
    <${Stat} label="Runs on" tone=${driver === null ? "bad" : undefined}
      detail=${driver === null ? "Only commands execute moves" : "Executes the moves"}>
      ${driver === null ? "No broker" : `Broker ${driver}`}
    <//>
  <//>`;
}

/** @param {Api.Drained} props */
function Drained({ broker, log_dir: path, steps }) {
  const title = path ? `${path} of broker ${broker} is empty.` : `Broker ${broker} is empty.`;
  return html`<${Notice} tone="good" title=${title}>
    ${steps.length > 1 ? html`<ol>${steps.map((step) => html`<li>${step}</li>`)}</ol>` : steps[0]}
  <//>`;
}

/** @param {{balance: Api.Balance, denied: Denial}} props */
function Content({ balance, denied }) {
  const { requests, blocked } = balance;
  const problems = findings(balance);
  const omitted = blocked.total - blocked.items.length;

  const paused =
    balance.is_paused &&
    html`<${Notice} tone="warn" title="Paused.">No move starts. Running moves continue.<//>`;
  const more =
    omitted > 0 &&
    html`<li>
      <p>And ${integer(omitted)} more. <code>ottla balance status</code> lists all.</p>
    </li>`;
  const warnings = balance.warnings.map(
    (warning) => html`<${Notice} tone="warn"><${Doc} text=${warning} /><//>`,
  );

  return html`
    <${Figures} balance=${balance} denied=${denied} />
    ${paused}
    ${requests.length > 0 && html`<${Notice} title="Requested:">${requests.join("; ")}<//>`}
    ${balance.drained.map((drained) => html`<${Drained} ...${drained} />`)}
    ${problems.length > 0 && html`<${Problems} problems=${problems}>${more}<//>`}
    ${warnings}
    <${Brokers} balance=${balance} />
    ${balance.running.total > 0 && html`<${Running} moves=${balance.running} />`}
    ${balance.planned.total > 0 && html`<${Planned} moves=${balance.planned} />`}`;
}

/** @param {{isPaused: boolean, denied: Denial}} props */
const Controls = ({ isPaused, denied }) => html`
  <${Action} id="stop" icon="stop" text="Stop" denied=${denied}><${Stop} /><//>
  <${Action} id=${isPaused ? "resume" : "pause"} icon=${isPaused ? "play" : "pause"}
    text=${isPaused ? "Resume" : "Pause"} denied=${denied}>
    <${Pause} isPaused=${!isPaused} />
  <//>
  <${Action} id="balance" kind="primary" icon="balance" text="Balance now" denied=${denied}>
    <${BalanceNow} />
  <//>`;

export default function Balance() {
  const { cluster, deniedBalancing: denied } = useCluster();
  const isLarge = Number(cluster.data?.partitions) > SMALL_PARTITIONS_MAX;
  const resource = useApi("balance", {}, { everyMs: isLarge ? 15_000 : 3000 });
  const balance = resource.data;
  // If the status is unavailable, the user must still be able to pause and stop.
  const isForbidden = resource.error?.code === "forbidden";
  const isPaused = balance?.is_paused ?? false;

  return html`
    <${PageHeader} title="Balance" status=${balance && html`<${State} balance=${balance} />`}>
      ${!isForbidden && html`<${Controls} isPaused=${isPaused} denied=${denied} />`}
    <//>
    <${Loaded} resource=${resource}>
      ${(balance) => html`<${Content} balance=${balance} denied=${denied} />`}
    <//>`;
}
