/** The dialogs of the balancer: its requests and controls, and the maintenance of a broker. */

import { parseSetting, plural } from "../../lib/format.js";
import { html, useState } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Checkbox, Field, Select } from "../../ui/form.js";

/**
 * Name and effect of each kind of automation.
 * @type {Record<string, [string, string]>}
 */
export const KINDS = {
  "new-brokers": ["New brokers", "Fill a broker some minutes after it has joined."],
  "dead-brokers": ["Dead brokers", "Replace the replicas of a broker or disk that stays offline."],
  disks: ["Disks", "Move replicas off a disk that is almost full."],
  racks: ["Racks", "Spread the replicas of each partition over the racks."],
  leaders: ["Leaders", "Even out the leaders."],
  load: ["Load", "Even out disk usage, traffic and replicas."],
};

const SCOPES = [
  { value: "all", label: "Even out replicas and leaders" },
  { value: "leaders", label: "Even out only the leaders, without copies" },
  { value: "fill", label: "Fill selected brokers" },
];

const showProgress = () => navigate(href(["balance"]));

/**
 * Converts text with a unit to its number. `suffix` is `.ms` or `.bytes`.
 * @param {string} suffix
 * @param {string} text
 * @param {string} problem
 */
function amount(suffix, text, problem) {
  const value = parseSetting(suffix, text);
  if (!/^\d{1,18}$/.test(value)) throw new Error(problem);
  return value;
}

const rateOf = (/** @type {Fields} */ { rate = "" }) =>
  rate.trim()
    ? amount(".bytes", rate.replace(/\/s\s*$/, ""), "Enter a rate such as 100MiB.")
    : null;

const RateField = () =>
  html`<${Field} label="Maximum rate" name="rate" placeholder="Default"
    hint="Per broker and second, such as 100MiB. It applies until all requests are complete." />`;

export function BalanceNow() {
  const [scope, setScope] = useState("all");
  const change = (/** @type {Fields} */ fields) => ({
    scope: fields.brokers
      ? { fill: [...new Set(fields.brokers.match(/\d+/g)?.map(Number))] }
      : /** @type {"all" | "leaders"} */ (fields.scope),
    rate_bytes_per_s: rateOf(fields),
  });
  const brokersField =
    scope === "fill" &&
    html`<${Field} label="Brokers" name="brokers" required
      pattern="[0-9]{1,9}([, ]+[0-9]{1,9})*[, ]*"
      hint="Ids such as 7, 8. Replicas move only to these brokers." />`;

  return html`<${ChangeDialog} name="balance" title="Balance the brokers" submit="Start"
    done="Requested the moves."
    change=${(fields) => (fields.scope === "fill" && !fields.brokers ? null : change(fields))}>
    <${Select} label="Goal" name="scope" options=${SCOPES}
      onInput=${(event) => setScope(event.currentTarget.value)} />
    ${brokersField}
    ${scope !== "leaders" && html`<${RateField} />`}
  <//>`;
}

/** @param {{isPaused: boolean}} props The state after the change. */
export const Pause = ({ isPaused }) =>
  html`<${ChangeDialog} name="pause-balancer" title="${isPaused ? "Pause" : "Resume"} the balancer"
    submit=${isPaused ? "Pause" : "Resume"} change=${() => ({ is_paused: isPaused })}
    done="${isPaused ? "Paused" : "Resumed"} the balancer." />`;

export const Stop = () =>
  html`<${ChangeDialog} name="stop-balancer" title="Stop the balancer" submit="Stop"
    change=${() => ({})} done="Stopped the balancer." />`;

/** @param {{enabled: string[]}} props */
export function Automate({ enabled }) {
  const checkboxes = Object.entries(KINDS).map(
    ([kind, [name, effect]]) =>
      html`<${Checkbox} name="kind" value=${kind} defaultChecked=${enabled.includes(kind)}
        label=${html`<strong>${name}.</strong> ${effect}`} />`,
  );

  return html`<${ChangeDialog} name="automate-balancer" title="Automation" submit="Apply"
    done="Changed the automation."
    change=${(_, form) => ({ kinds: form.getAll("kind").map(String) })}>
    <div class="choices" role="group" aria-label="Work that starts without a request">
      ${checkboxes}
    </div>
  <//>`;
}

/** @param {{broker: number, path?: string}} props */
export function Decommission({ broker, path }) {
  const change = (/** @type {Fields} */ fields) => ({
    broker,
    log_dir: path ?? null,
    relaxes_racks: "relax" in fields,
    rate_bytes_per_s: rateOf(fields),
  });

  return html`<${ChangeDialog} name="decommission"
    title="Decommission ${path ? "log directory" : "broker"}" submit="Decommission"
    change=${change} done="Requested the decommission." onApplied=${showProgress}>
    <${RateField} />
    <${Checkbox} name="relax" label="Let replicas share a rack if no other rack has room" />
  <//>`;
}

/** @param {{broker: number, path?: string}} props */
export const CancelDecommission = ({ broker, path }) =>
  html`<${ChangeDialog} name="cancel-decommission" title="Cancel the decommission"
    submit="Keep it in use" change=${() => ({ broker, log_dir: path ?? null })}
    done="Cancelled the decommission." />`;

/** @param {{broker: number}} props */
export function BeginMaintenance({ broker }) {
  const problem = "Enter a duration such as 30min or 8h.";
  const change = (/** @type {Fields} */ fields) => {
    if (/^[\d\s]*$/.test(fields.duration)) throw new Error(problem);
    return {
      broker,
      duration_ms: amount(".ms", fields.duration, problem),
      allows_unavailable: "allow" in fields,
    };
  };

  return html`<${ChangeDialog} name="begin-maintenance" title="Begin maintenance" submit="Begin"
    change=${change} done="Broker ${broker} can be stopped.">
    <${Field} label="Duration" name="duration" required defaultValue="1h"
      hint="Such as 30min or 8h. The maintenance then ends by itself." />
    <${Checkbox} name="allow"
      label="Accept an interruption of partitions or a quorum with too few members" />
  <//>`;
}

/** @param {{broker: number}} props */
export const EndMaintenance = ({ broker }) =>
  html`<${ChangeDialog} name="end-maintenance" title="End maintenance" change=${() => ({ broker })}
    done="Ended the maintenance of broker ${broker}." />`;

/** @param {{topic: Api.TopicSummary}} props */
export function SetReplicationFactor({ topic: { name, replication_factor: current } }) {
  const change = (/** @type {Fields} */ fields) => ({
    topic: name,
    replication_factor: Number(fields.factor),
    rate_bytes_per_s: rateOf(fields),
  });

  return html`<${ChangeDialog} name="set-replication-factor" title="Change the replication factor"
    submit="Apply" change=${change} done="Requested the change of ${name}."
    onApplied=${showProgress}>
    <${Field} label="Replication factor" name="factor" type="number" required min="1" max="32767"
      hint="Each partition has ${plural(current, "replica")}." />
    <${RateField} />
  <//>`;
}
