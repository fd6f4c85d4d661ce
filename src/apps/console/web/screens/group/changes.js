/** The dialogs that change groups. */

import { parseTime, plural } from "../../lib/format.js";
import { html, useState } from "../../lib/preact.js";
import { href, navigate, useRoute } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Notice } from "../../ui/feedback.js";
import { Field, IntegerField, Select, TimeField } from "../../ui/form.js";

/** @typedef {{group: Api.GroupSummary}} Props */

const POSITIONS = [
  { value: "time", label: "A time" },
  { value: "start", label: "The start" },
  { value: "end", label: "The end" },
  { value: "offset", label: "An offset" },
  { value: "shift", label: "Records back or forward" },
];

/**
 * Returns the position to which the offsets move.
 * @param {string} mode A value of `POSITIONS`.
 * @param {Fields} fields
 * @returns {Api.Change<"reset-offsets">["to"]}
 */
function targetPosition(mode, { time, offset, shift }) {
  if (mode === "time") return { time_ms: parseTime(time) };
  if (mode === "offset") return { offset };
  if (mode === "shift") return { shift };
  return /** @type {"start" | "end"} */ (mode);
}

/** Returns the field for a value of `POSITIONS`. The start and the end need none. */
function positionFieldFor(/** @type {string} */ mode) {
  switch (mode) {
    case "time":
      return html`<${TimeField} label="Time" name="time" required />`;
    case "offset":
      return html`<${IntegerField} label="Offset" name="offset" required />`;
    case "shift":
      return html`<${Field} label="Records" name="shift" required pattern="[+\\-]?[0-9]{1,18}"
        placeholder="-100" title="A number, negative to go back" />`;
    default:
      return null;
  }
}

/** @param {Props} props */
export function ResetOffsets({ group }) {
  const [mode, setMode] = useState("time");
  const [topic, setTopic] = useState(group.topics.length === 1 ? group.topics[0] : "");
  const topics = [
    { value: "", label: "All" },
    ...group.topics.map((name) => ({ value: name, label: name })),
  ];

  const change = (/** @type {Fields} */ fields) => ({
    group: group.name,
    topic: topic || null,
    partition: fields.partition ? Number(fields.partition) : null,
    to: targetPosition(mode, fields),
  });

  const positionField = positionFieldFor(mode);
  const activeWarning = html`<${Notice} tone="warn"
    title="The group has ${plural(group.members ?? 0, "member")}.">
    Offsets can change only while its consumers are stopped.
  <//>`;

  return html`<${ChangeDialog} name="reset-offsets" title="Reset offsets" change=${change}
    retryKey=${group.members} done="Reset the offsets of ${group.name}.">
    ${Boolean(group.members) && activeWarning}
    <${Select} label="Move to" options=${POSITIONS} value=${mode}
      onInput=${(event) => setMode(event.currentTarget.value)} />
    ${positionField && html`<div key=${mode}>${positionField}</div>`}
    <div class="pair">
      <${Select} label="Topic" options=${topics} value=${topic}
        onInput=${(event) => setTopic(event.currentTarget.value)} />
      <${Field} label="Partition" name="partition" type="number" min="0" max="2147483647"
        placeholder="All" disabled=${!topic} />
    </div>
  <//>`;
}

/**
 * Returns the id of the `Action` that opens `SkipRecord`.
 * @type {(topic: string, partition: number, offset: string) => string}
 */
export const skipAction = (topic, partition, offset) => `skip:${topic}:${partition}:${offset}`;

/**
 * The dialog for the record in the URL. It outlives its button, which disappears when the user
 * stops the consumers.
 * @param {Props} props
 */
export function SkipRecord({ group }) {
  const [, topic, partition, offset] =
    /^skip:(.+):(\d+):(\d+)$/.exec(useRoute().query.dialog ?? "") ?? [];
  if (!topic) return null;

  const change = () => ({ group: group.name, topic, partition: Number(partition), offset });
  return html`<${ChangeDialog} name="skip-record" title="Skip the record" change=${change}
    retryKey=${group.members} done="Skipped offset ${offset} of ${topic}-${partition}.">
    <p>
      The failing record is at or after offset ${offset}. If the application commits in batches,
      this record may be valid. Skip it only if the application's log names it.
    </p>
  <//>`;
}

/** @param {Props} props */
export function DeleteOffsets({ group }) {
  const topics = group.topics.map((name) => ({ value: name, label: name }));
  return html`<${ChangeDialog} name="delete-offsets" title="Delete offsets"
    retryKey=${group.members} change=${({ topic }) => ({ group: group.name, topic })}
    done="Deleted offsets of ${group.name}.">
    <${Select} label="Topic" name="topic" options=${topics} />
  <//>`;
}

/** @param {Props} props */
export const DeleteGroup = ({ group: { name, members } }) =>
  html`<${ChangeDialog} name="delete-group" title="Delete group" change=${() => ({ group: name })}
    retryKey=${members} done="Deleted group ${name}."
    onApplied=${() => navigate(href(["groups"]), { replace: true })} />`;

const DELAY_MODES = [
  { value: "limit", label: "A limit" },
  { value: "default", label: "The default" },
  { value: "muted", label: "Unlimited: mute the group" },
];
const MINUTE_MS = 60_000;

/** Returns the value of the setting for a value of `DELAY_MODES`. */
function delayMs(/** @type {string} */ mode, /** @type {Fields} */ { minutes }) {
  if (mode === "limit") return String(Math.round(Number(minutes) * MINUTE_MS));
  return mode === "muted" ? "-1" : null;
}

/** @param {Props} props */
export function AllowDelay({ group: { name } }) {
  const [mode, setMode] = useState("limit");
  const change = (/** @type {Fields} */ fields) => ({
    group: name,
    delay_ms: delayMs(mode, fields),
  });
  const minutes = html`<${Field} label="Minutes" name="minutes" required inputmode="decimal"
    pattern="[0-9]{1,9}([.][0-9]{1,3})?" title="A number of minutes" />`;

  return html`<${ChangeDialog} name="allow-delay" title="Allowed delay" change=${change}
    done="Set the allowed delay of group ${name}.">
    <${Select} label="How long may records wait?" options=${DELAY_MODES} value=${mode}
      onInput=${(event) => setMode(event.currentTarget.value)} />
    ${mode === "limit" && minutes}
  <//>`;
}
