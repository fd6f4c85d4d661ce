/** All settings of a topic, with their meaning, default and source. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { useRoute } from "../../lib/route.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Checkbox } from "../../ui/form.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge, Doc, SettingValue } from "../../ui/value.js";
import { EditSetting } from "./changes.js";

/** @type {Lookup<string, string>} */
const SOURCES = {
  topic: "This topic",
  broker: "Broker",
  cluster: "Cluster",
  file: "Config file",
  default: "Default",
};

/** Settings that are often changed, in the order of the list. */
const COMMON = [
  "cleanup.policy",
  "retention.ms",
  "retention.bytes",
  "min.insync.replicas",
  "max.message.bytes",
  "compression.type",
  "segment.bytes",
  "segment.ms",
  "message.timestamp.type",
  "remote.storage.enable",
];

/**
 * Orders the settings of the topic first, then the common ones, then those that the cluster has
 * changed.
 */
function rank(/** @type {Api.TopicSetting} */ setting) {
  if (isOverride(setting)) return -1;
  if (COMMON.includes(setting.name)) return COMMON.indexOf(setting.name);
  return COMMON.length + Number(setting.source === "default");
}

const isOverride = (/** @type {Api.TopicSetting} */ setting) => setting.source === "topic";

/** @param {Api.TopicSetting} setting */
function value(setting) {
  if (setting.is_sensitive) return html`<span class="soft">hidden</span>`;

  const defaultNote = html`<small>
    Default: <${SettingValue} name=${setting.name} value=${setting.default} />
  </small>`;
  return html`
    <${SettingValue} name=${setting.name} value=${setting.value} />
    ${isOverride(setting) && defaultNote}`;
}

/** @param {Api.TopicSetting} setting */
function source(setting) {
  const label = SOURCES[setting.source] ?? setting.source;
  if (setting.source === "default") return html`<span class="soft">${label}</span>`;
  return html`<${Badge} tone=${isOverride(setting) ? "info" : undefined}>${label}<//>`;
}

/** @param {Api.TopicSetting} setting */
function nameAndDoc({ name, doc }) {
  if (!doc) return html`<code>${name}</code>`;
  return html`<code>${name}</code><small><${Doc} text=${doc} /></small>`;
}

/** @param {{topic: string, name: string, denied: Denial}} props */
const EditButton = ({ topic, name, denied }) =>
  html`<${Action} id="edit:${name}" kind="quiet" icon="edit" label="Edit ${name}" denied=${denied}>
    <${EditSetting} topic=${topic} name=${name} />
  <//>`;

/**
 * @param {object} props
 * @param {string} props.topic
 * @param {Api.TopicSetting[]} props.settings
 * @param {List} props.list
 * @param {boolean} props.onlyOverrides
 * @param {Denial} props.denied Why the user may not edit the settings.
 */
function SettingTable({ topic, settings, list, onlyOverrides, denied }) {
  const edit = (/** @type {Api.TopicSetting} */ { name }) =>
    html`<${EditButton} topic=${topic} name=${name} denied=${denied} />`;
  /** @type {Column<Api.TopicSetting>[]} */
  const columns = [
    { label: "Setting", cell: nameAndDoc },
    { label: "Value", isWide: true, cell: value },
    { label: "Source", isOptional: true, cell: source },
    { label: "Actions", isAction: true, cell: edit },
  ];

  const rows = settings
    .filter((setting) => !onlyOverrides || isOverride(setting))
    .sort((a, b) => rank(a) - rank(b));
  const page = localPage(list, rows, columns, ({ name, doc }) => `${name} ${doc ?? ""}`);
  const empty = html`<${Empty} icon="settings" title="This topic uses the cluster's defaults" />`;

  return html`<${Table} caption="Settings" columns=${columns} rowKey=${({ name }) => name}
    list=${list} page=${page} empty=${empty} />`;
}

/** @param {import("../topic.js").TabProps} props */
export default function Settings({ topic, denied }) {
  const list = useList({ limit: 200 });
  const onlyOverrides = useRoute().query.overrides === "true";
  const resource = useApi("topic/settings", { topic: topic.name });

  const table = (/** @type {Api.Output<"topic/settings">} */ { settings }) =>
    html`<${SettingTable} topic=${topic.name} settings=${settings} list=${list}
      onlyOverrides=${onlyOverrides} denied=${denied("alter_configs")} />`;

  return html`
    <div class="toolbar">
      <${Filter} list=${list} label="Filter settings" />
      <${Checkbox} label="Set on this topic" checked=${onlyOverrides}
        onChange=${(event) => list.set({ overrides: event.currentTarget.checked })} />
    </div>
    <${Loaded} resource=${resource}>${table}<//>`;
}
