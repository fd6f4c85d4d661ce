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
const KINDS = {
  "new-brokers": ["New brokers", "Fill a broker some minutes after it has joined."],
  "dead-brokers": ["Dead brokers", "Replace the replicas of a broker or disk that stays offline."],
  disks: ["Disks", "Move replicas off a disk that is almost full."],
  racks: ["Racks", "Spread the replicas of each partition over the racks."],
  leaders: ["Leaders", "Even out the leaders."],
  load: ["Load", "Even out disk usage, traffic and replicas."],
};

/** Returns the name of a kind of automation for display. An unknown kind is shown as it is. */
export function automationName(/** @type {string} */ kind) {
  if (!KINDS[kind]) return kind;
  const [name] = KINDS[kind];
  return name;
}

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
 * @param {string} problem The message of the error if `text` is invalid.
 */
function parseAmount(suffix, text, problem) {
  const value = parseSetting(suffix, text);
  if (!/^\d{1,18}$/.test(value)) throw new Error(problem);
  return value;
}

/** Returns the bytes per second in `RateField`, or null if the field is empty. */
function rateOf(/** @type {Fields} */ { rate = "" }) {
  if (!rate.trim()) return null;
  const size = rate.replace(/\/s\s*$/, "");
  return parseAmount(".bytes", size, "Enter a rate such as 100MiB.");
}

const RateField = () =>
  html`<${Field} label="Maximum rate" name="rate" placeholder="Default"
    hint="Per broker and second, such as 100MiB. It applies until all requests are complete." />`;

const BrokersField = () =>
  html`<${Field} label="Brokers" name="brokers" required
    pattern="[0-9]{1,9}([, ]+[0-9]{1,9})*[, ]*"
    hint="Ids such as 7, 8. Replicas move only to these brokers." />`;

/** Returns the distinct ids in a text such as "7, 8". */
function parseBrokerIds(/** @type {string} */ text) {
  const ids = text.match(/\d+/g) ?? [];
  return [...new Set(ids.map(Number))];
}

/** Returns the request for the form of `BalanceNow`, or null while it lacks the brokers to fill. */
function balanceRequest(/** @type {Fields} */ fields) {
  if (fields.scope === "fill" && !fields.brokers) return null;

  // The form has the field `brokers` only for the scope `fill`.
  const scope = fields.brokers
    ? { fill: parseBrokerIds(fields.brokers) }
    : /** @type {"all" | "leaders"} */ (fields.scope);
  return { scope, rate_bytes_per_s: rateOf(fields) };
}

export function BalanceNow() {
  const [scope, setScope] = useState("all");

  return html`<${ChangeDialog} name="balance" title="Balance the brokers" submit="Start"
    done="Requested the moves." change=${balanceRequest}>
    <${Select} label="Goal" name="scope" options=${SCOPES}
      onInput=${(event) => setScope(event.currentTarget.value)} />
    ${scope === "fill" && html`<${BrokersField} />`}
    ${scope !== "leaders" && html`<${RateField} />`}
  <//>`;
}

export const Pause = () =>
  html`<${ChangeDialog} name="pause-balancer" title="Pause the balancer" submit="Pause"
    change=${() => ({ is_paused: true })} done="Paused the balancer." />`;

export const Resume = () =>
  html`<${ChangeDialog} name="pause-balancer" title="Resume the balancer" submit="Resume"
    change=${() => ({ is_paused: false })} done="Resumed the balancer." />`;

export const Stop = () =>
  html`<${ChangeDialog} name="stop-balancer" title="Stop the balancer" submit="Stop"
    change=${() => ({})} done="Stopped the balancer." />`;

/** @param {{enabled: string[]}} props */
export function Automate({ enabled }) {
  const checkboxes = Object.entries(KINDS).map(([kind, [name, effect]]) => {
    const label = html`<strong>${name}.</strong> ${effect}`;
    return html`<${Checkbox} name="kind" value=${kind} defaultChecked=${enabled.includes(kind)}
      label=${label} />`;
  });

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
    const lacksUnit = /^[\d\s]*$/.test(fields.duration);
    if (lacksUnit) throw new Error(problem);

    return {
      broker,
      duration_ms: parseAmount(".ms", fields.duration, problem),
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
