/** The dialogs that change topics. */

import { parseSetting, parseTime, plural, settingHint } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html, useState } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Notice } from "../../ui/feedback.js";
import { Checkbox, Field, IntegerField, Select, TextArea, TimeField } from "../../ui/form.js";
import { Doc, SettingValue } from "../../ui/value.js";

/** @typedef {{topic: Api.TopicSummary}} Props */

const CLEANUP_POLICIES = [
  { value: "", label: "Cluster default" },
  { value: "delete", label: "Delete" },
  { value: "compact", label: "Compact" },
  { value: "compact,delete", label: "Compact and delete" },
];
const TRIM_MODES = [
  { value: "time", label: "Before a time" },
  { value: "offset", label: "Before an offset" },
  { value: "end", label: "All records" },
];
const BOOLEANS = ["true", "false"].map((value) => ({ value, label: value }));

const optionalNumber = (/** @type {string} */ text) => (text ? Number(text) : null);

/** Parses a line of `key=value`, and throws an error for the user if it has another form. */
function parseSettingLine(/** @type {string} */ line) {
  const match = /^\s*([^=\s]+)\s*=(.*)$/.exec(line);
  if (!match) throw new Error(`Write the setting “${line.trim()}” as key=value.`);

  const [, name, value] = match;
  return [name, parseSetting(name, value)];
}

/** Parses one setting per line, and ignores blank lines. */
function parseSettingLines(/** @type {string} */ text) {
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(lines.map(parseSettingLine));
}

/** Returns the settings of a new topic. A line under "More settings" overrides the other fields. */
function initialSettings(/** @type {Fields} */ { retention, cleanup, settings }) {
  /** @type {Record<string, string>} */
  const fromFields = {};
  if (retention) fromFields["retention.ms"] = parseSetting("retention.ms", retention);
  if (cleanup) fromFields["cleanup.policy"] = cleanup;

  return { ...fromFields, ...parseSettingLines(settings) };
}

export function CreateTopic() {
  const change = (/** @type {Fields} */ fields) => ({
    topic: fields.topic.trim(),
    partitions: optionalNumber(fields.partitions),
    replication_factor: optionalNumber(fields.replication_factor),
    settings: initialSettings(fields),
  });

  return html`<${ChangeDialog} name="create-topic" title="Create topic" change=${change}
    done=${({ topic }) => `Created topic ${topic}.`}
    onApplied=${({ topic }) => navigate(href(["topics", topic]))}>
    <${Field} label="Name" name="topic" required maxlength="249" placeholder="orders" />
    <div class="pair">
      <${Field} label="Partitions" name="partitions" type="number" min="1" max="2147483647"
        placeholder="Cluster default" />
      <${Field} label="Replication factor" name="replication_factor" type="number" min="1"
        max="32767" placeholder="Cluster default" />
      <${Field} label="Retention" name="retention" placeholder="Cluster default"
        hint="For example 12h or 7d." />
      <${Select} label="Cleanup policy" name="cleanup" options=${CLEANUP_POLICIES} />
    </div>
    <details>
      <summary>More settings</summary>
      <${TextArea} label="Settings" name="settings" isCode placeholder="min.insync.replicas=2"
        hint="One key=value per line." />
    </details>
  <//>`;
}

/** @param {Props} props */
export const DeleteTopic = ({ topic: { name } }) =>
  html`<${ChangeDialog} name="delete-topic" title="Delete topic" change=${() => ({ topic: name })}
    done="Deleted topic ${name}."
    onApplied=${() => navigate(href(["topics"]), { replace: true })} />`;

/** @param {Props} props */
export const AddPartitions = ({ topic: { name, partitions } }) =>
  html`<${ChangeDialog} name="add-partitions" title="Add partitions"
    done=${({ total }) => `${name} now has ${total} partitions.`}
    change=${({ total }) => ({ topic: name, total: Number(total) })}>
    <${Field} label="New total" name="total" type="number" required min=${partitions + 1}
      max="2147483647"
      hint="The topic has ${plural(partitions, "partition")}. The number can only grow." />
  <//>`;

/**
 * Returns the position before which the records are deleted.
 * @param {string} mode A value of `TRIM_MODES`.
 * @param {Fields} fields
 * @returns {Api.Change<"trim-topic">["before"]}
 */
function trimPosition(mode, { time, offset }) {
  if (mode === "time") return { time_ms: parseTime(time) };
  if (mode === "offset") return { offset };
  return "end";
}

/** @param {Props} props */
export function TrimTopic({ topic: { name, partitions } }) {
  const [mode, setMode] = useState("time");

  /** @type {(fields: Fields) => Api.Change<"trim-topic">} */
  const change = (fields) => ({
    topic: name,
    partition: optionalNumber(fields.partition),
    before: trimPosition(mode, fields),
  });
  const offsetField = html`<${IntegerField} label="Offset" name="offset" required
    hint="The record at this offset is kept." />`;

  return html`<${ChangeDialog} name="trim-topic" title="Trim topic" submit="Delete records"
    change=${change} done="Trimmed topic ${name}.">
    <div class="pair">
      <${Select} label="Records to delete" options=${TRIM_MODES} value=${mode}
        onInput=${(event) => setMode(event.currentTarget.value)} />
      <${Field} label="Partition" name="partition" type="number" min="0" max=${partitions - 1}
        placeholder="All" />
    </div>
    ${mode === "time" && html`<${TimeField} label="Time" name="time" required />`}
    ${mode === "offset" && offsetField}
  <//>`;
}

/**
 * The input for the value of a setting. It is a text field if the setting is unknown.
 * @param {{name: string, setting?: Api.TopicSetting, initial: string, disabled: boolean}} props
 */
function ValueField({ name, setting, initial, disabled }) {
  const field = { label: "Value", name: "value", defaultValue: initial, disabled };
  if (setting?.type === "boolean") return html`<${Select} ...${field} options=${BOOLEANS} />`;

  const type = setting?.is_sensitive ? "password" : "text";
  return html`<${Field} ...${field} isCode type=${type} hint=${settingHint(name)}
    onFocus=${(event) => event.currentTarget.select()} />`;
}

/**
 * Offers to remove the topic's own value. Renders nothing if the topic inherits the setting.
 * @param {{setting?: Api.TopicSetting, isReset: boolean,
 *   onChange: (isReset: boolean) => void}} props
 */
function ResetField({ setting, isReset, onChange }) {
  if (setting?.source !== "topic") return null;

  const defaultValue = html`<${SettingValue} name=${setting.name} value=${setting.default} />`;
  const label = html`Reset to the default: ${defaultValue}`;
  return html`<${Checkbox} label=${label} checked=${isReset}
    onInput=${(event) => onChange(event.currentTarget.checked)} />`;
}

/** @param {{error: Error}} props */
const UnknownValueNotice = ({ error }) =>
  html`<${Notice} tone="warn" title="The current value is unknown.">${error.message}<//>`;

/** @param {{text: string}} props */
const Documentation = ({ text }) => html`<p class="soft"><${Doc} text=${text} /></p>`;

/**
 * Edits or resets one setting. The user can enter a value even if the current one fails to load.
 * @param {object} props
 * @param {string} props.topic
 * @param {string} props.name
 * @param {string} [props.entered] Replaces the current value in the field.
 */
export function EditSetting({ topic, name, entered }) {
  const { data, error } = useApi("topic/settings", { topic });
  const [isReset, setReset] = useState(false);
  if (!data && !error) return null;

  /** @type {Api.TopicSetting | undefined} */
  const setting = data?.settings.find((candidate) => candidate.name === name);
  // A sensitive value is unknown to the page, so an empty field leaves it unchanged.
  const currentValue = setting?.value ?? "";

  const change = (/** @type {Fields} */ fields) => {
    if (isReset) return settingChange(topic, name, null);

    const newValue = parseSetting(name, fields.value);
    if (newValue === currentValue) return null;
    return settingChange(topic, name, newValue);
  };

  return html`<${ChangeDialog} name="edit-topic-settings" title="Edit ${name}" submit="Apply"
    change=${change} done="Changed ${name} of ${topic}.">
    ${error && html`<${UnknownValueNotice} error=${error} />`}
    ${setting?.doc && html`<${Documentation} text=${setting.doc} />`}
    <${ValueField} name=${name} setting=${setting} initial=${entered ?? currentValue}
      disabled=${isReset} />
    <${ResetField} setting=${setting} isReset=${isReset} onChange=${setReset} />
  <//>`;
}

/**
 * Returns the change that sets one setting of a topic, or resets it if `value` is null.
 * @param {string} topic
 * @param {string} name
 * @param {string | null} value
 */
function settingChange(topic, name, value) {
  return { topic, settings: { [name]: value } };
}
