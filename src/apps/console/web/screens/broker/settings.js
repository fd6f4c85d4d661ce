/**
 * All settings of a broker, with their meaning and source.
 *
 * A dynamic value is stored at one of two levels: `broker` for one broker, or `cluster` for all.
 * The `source` of a setting tells where its current value comes from. Its `scope` is the widest
 * level at which it can be changed, or `none` if a change needs a restart.
 */

import { parseSetting, settingHint } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html, useState } from "../../lib/preact.js";
import { useRoute } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Checkbox, Field, Select } from "../../ui/form.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge, Doc, SettingValue } from "../../ui/value.js";

/**
 * The label of each source of a value, in order of precedence.
 * @type {Record<string, string>}
 */
const SOURCES = {
  broker: "This broker",
  cluster: "All brokers",
  file: "Config file",
  default: "Default",
};
const BOOLEANS = ["true", "false"].map((value) => ({ value, label: value }));

const isDynamic = (/** @type {Api.BrokerSetting} */ { source }) =>
  source === "broker" || source === "cluster";

/** @param {Api.BrokerSetting} setting */
function nameCell({ name, doc }) {
  const meaning = doc && html`<small><${Doc} text=${doc} /></small>`;
  return html`<code>${name}</code>${meaning}`;
}

/** @param {Api.BrokerSetting} setting */
function valueCell(setting) {
  if (setting.is_sensitive) {
    const placeholder = setting.source === "default" ? "not set" : "hidden";
    return html`<span class="soft">${placeholder}</span>`;
  }

  const afterReset =
    isDynamic(setting) &&
    setting.default !== null &&
    html`<small>
      After a reset: <${SettingValue} name=${setting.name} value=${setting.default} />
    </small>`;
  return html`<${SettingValue} name=${setting.name} value=${setting.value} />${afterReset}`;
}

/** @param {Api.BrokerSetting} setting */
function sourceCell(setting) {
  if (setting.source === "default") return html`<span class="soft">${SOURCES.default}</span>`;

  const tone = isDynamic(setting) ? "info" : undefined;
  return html`<${Badge} tone=${tone}>${SOURCES[setting.source]}<//>`;
}

/** @param {{setting: Api.BrokerSetting, current: string, disabled: boolean}} props */
function ValueField({ setting, current, disabled }) {
  const field = { label: "Value", name: "value", defaultValue: current, disabled };
  if (setting.type === "boolean") return html`<${Select} ...${field} options=${BOOLEANS} />`;

  const type = setting.is_sensitive ? "password" : "text";
  return html`<${Field} ...${field} isCode type=${type} hint=${settingHint(setting.name)}
    onFocus=${(event) => event.currentTarget.select()} />`;
}

/**
 * Chooses whether a change applies to one broker or to all.
 * @param {object} props
 * @param {number} props.broker
 * @param {boolean} props.hasOwnValue
 * @param {string} props.level
 * @param {(level: string) => void} props.onChange
 */
function LevelField({ broker, hasOwnValue, level, onChange }) {
  const options = [
    { value: "cluster", label: "All brokers" },
    { value: "broker", label: `Only broker ${broker}` },
  ];
  const isOverridden = hasOwnValue && level === "cluster";

  return html`<${Select} label="Applies to" options=${options} value=${level}
    hint=${isOverridden && `Broker ${broker} keeps its own value.`}
    onInput=${(event) => onChange(event.currentTarget.value)} />`;
}

/** @param {{broker: number, setting: Api.BrokerSetting}} props */
function EditSetting({ broker, setting }) {
  const { name } = setting;
  const hasOwnValue = setting.source === "broker";
  const permitsBothLevels = setting.scope === "cluster";

  // If this broker has its own value, the dialog starts at that level: a new value for all
  // brokers would have no effect here, because the broker's own value takes precedence.
  const [level, setLevel] = useState(
    /** @type {string} */ (hasOwnValue ? "broker" : setting.scope),
  );

  // A reset is offered only at the level from which the current value comes.
  const [wantsReset, setReset] = useState(false);
  const canReset = setting.source === level;
  const isReset = wantsReset && canReset;

  // A sensitive value is unknown to the page, so an empty field leaves it unchanged.
  const current = setting.value ?? "";
  const change = (/** @type {Fields} */ { value }) => {
    const next = isReset ? null : parseSetting(name, value);
    if (next === current) return null;
    return { broker: level === "broker" ? broker : null, settings: { [name]: next } };
  };

  const levelField =
    permitsBothLevels &&
    html`<${LevelField} broker=${broker} hasOwnValue=${hasOwnValue} level=${level}
      onChange=${setLevel} />`;
  const resetField =
    canReset &&
    html`<${Checkbox} label="Reset this setting" checked=${isReset}
      onInput=${(event) => setReset(event.currentTarget.checked)} />`;

  return html`<${ChangeDialog} name="edit-broker-settings" title="Edit ${name}" submit="Apply"
    change=${change} done="Changed ${name}.">
    ${setting.doc && html`<p class="soft"><${Doc} text=${setting.doc} /></p>`}
    <${ValueField} setting=${setting} current=${current} disabled=${isReset} />
    ${levelField}
    ${resetField}
  <//>`;
}

/** @param {{broker: number, setting: Api.BrokerSetting, denied: Denial}} props */
function EditAction({ broker, setting, denied }) {
  const isStatic = setting.scope === "none";
  const icon = isStatic ? "lock" : "edit";
  const reason = isStatic
    ? `Change ${setting.name} in server.properties, and restart the broker.`
    : denied;

  return html`<${Action} id="edit:${setting.name}" kind="quiet" icon=${icon}
    label="Edit ${setting.name}" denied=${reason}>
    <${EditSetting} broker=${broker} setting=${setting} />
  <//>`;
}

/** @type {(broker: number, denied: Denial) => Column<Api.BrokerSetting>[]} */
const settingColumns = (broker, denied) => [
  { label: "Setting", cell: nameCell },
  { label: "Value", isWide: true, cell: valueCell },
  { label: "Source", isOptional: true, cell: sourceCell },
  {
    label: "Actions",
    isAction: true,
    cell: (setting) => html`<${EditAction} broker=${broker} setting=${setting} denied=${denied} />`,
  },
];

/** Orders settings by the precedence of their source, so that the defaults come last. */
const bySource = (/** @type {Api.BrokerSetting[]} */ settings) =>
  Object.keys(SOURCES).flatMap((source) => settings.filter((setting) => setting.source === source));

const NoSettings = () => html`<${Empty} icon="settings" title="No setting passes these filters" />`;

/** @param {import("../broker.js").TabProps} props */
export default function Settings({ broker, denied }) {
  const list = useList();
  const { changed, editable } = useRoute().query;
  const resource = useApi("cluster/settings", { broker: broker.id });

  const table = (/** @type {Api.Output<"cluster/settings">} */ { settings }) => {
    let rows = bySource(settings);
    if (changed) rows = rows.filter(({ source }) => source !== "default");
    if (editable) rows = rows.filter(({ scope }) => scope !== "none");

    const columns = settingColumns(broker.id, denied("alter_configs"));
    const page = localPage(list, rows, columns, ({ name, doc }) => `${name} ${doc ?? ""}`);
    return html`<${Table} caption="Settings" columns=${columns} rowKey=${({ name }) => name}
      list=${list} page=${page} empty=${html`<${NoSettings} />`} />`;
  };

  return html`
    <div class="toolbar">
      <${Filter} list=${list} label="Filter settings" />
      <${Checkbox} label="Not the default" checked=${Boolean(changed)}
        onChange=${(event) => list.set({ changed: event.currentTarget.checked })} />
      <${Checkbox} label="Editable without a restart" checked=${Boolean(editable)}
        onChange=${(event) => list.set({ editable: event.currentTarget.checked })} />
    </div>
    <${Loaded} resource=${resource}>${table}<//>`;
}
