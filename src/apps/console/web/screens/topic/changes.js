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

const optionalNumber = (/** @type {string} */ text) => (text ? Number(text) : null);

/** Parses lines of `key=value`. */
function parseSettings(/** @type {string} */ text) {
  const entries = text
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^\s*([^=\s]+)\s*=(.*)$/.exec(line) ?? [];
      if (!name) throw new Error(`Write the setting “${line.trim()}” as key=value.`);
      return [name, parseSetting(name, value)];
    });
  return Object.fromEntries(entries);
}

/** Returns the settings of a new topic. A line under "More settings" overrides the other fields. */
function initialSettings(/** @type {Fields} */ { retention, cleanup, settings }) {
  /** @type {Record<string, string>} */
  const fromFields = {};
  if (retention) fromFields["retention.ms"] = parseSetting("retention.ms", retention);
  if (cleanup) fromFields["cleanup.policy"] = cleanup;

  return { ...fromFields, ...parseSettings(settings) };
}

export function CreateTopic() {
  const change = (/** @type {Fields} */ fields) => ({
    topic: fields.topic.trim(),
    partitions: optionalNumber(fields.partitions),
    replication_factor: optionalNumber(fields.replication_factor),
    settings: initialSettings(fields),
  });
  const policies = [
    { value: "", label: "Cluster default" },
    { value: "delete", label: "Delete" },
    { value: "compact", label: "Compact" },
    { value: "compact,delete", label: "Compact and delete" },
  ];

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
      <${Select} label="Cleanup policy" name="cleanup" options=${policies} />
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
 * @param {string} mode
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
  const modes = [
    { value: "time", label: "Before a time" },
    { value: "offset", label: "Before an offset" },
    { value: "end", label: "All records" },
  ];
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
      <${Select} label="Records to delete" options=${modes} value=${mode}
        onInput=${(event) => setMode(event.currentTarget.value)} />
      <${Field} label="Partition" name="partition" type="number" min="0" max=${partitions - 1}
        placeholder="All" />
    </div>
    ${mode === "time" && html`<${TimeField} label="Time" name="time" required />`}
    ${mode === "offset" && offsetField}
  <//>`;
}

/**
 * Edits or resets one setting.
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
  const setting = data?.settings.find((setting) => setting.name === name);
  // A sensitive value is unknown to the page, so an empty field leaves it unchanged.
  const current = setting?.value ?? "";
  const change = (/** @type {Fields} */ { value }) => {
    const next = isReset ? null : parseSetting(name, value);
    return next === current ? null : { topic, settings: { [name]: next } };
  };

  const field = {
    label: "Value",
    name: "value",
    defaultValue: entered ?? current,
    disabled: isReset,
  };
  const booleans = ["true", "false"].map((value) => ({ value, label: value }));
  const valueField =
    setting?.type === "boolean"
      ? html`<${Select} ...${field} options=${booleans} />`
      : html`<${Field} ...${field} isCode type=${setting?.is_sensitive ? "password" : "text"}
          hint=${settingHint(name)} onFocus=${(event) => event.currentTarget.select()} />`;
  const defaultValue = setting && html`<${SettingValue} name=${name} value=${setting.default} />`;
  const resetLabel = html`Reset to the default: ${defaultValue}`;
  const resetField = html`<${Checkbox} label=${resetLabel} checked=${isReset}
    onInput=${(event) => setReset(event.currentTarget.checked)} />`;
  const warning =
    error &&
    html`<${Notice} tone="warn" title="The current value is unknown.">${error.message}<//>`;

  return html`<${ChangeDialog} name="edit-topic-settings" title="Edit ${name}" submit="Apply"
    change=${change} done="Changed ${name} of ${topic}.">
    ${warning}
    ${setting?.doc && html`<p class="soft"><${Doc} text=${setting.doc} /></p>`}
    ${valueField}
    ${setting?.source === "topic" && resetField}
  <//>`;
}
