/** All settings of a broker, with their meaning and source. */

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
 * In order of precedence.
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
function value(setting) {
  if (setting.is_sensitive)
    return html`<span class="soft">${setting.source === "default" ? "not set" : "hidden"}</span>`;

  const afterReset =
    isDynamic(setting) &&
    setting.default !== null &&
    html`<small>
      After a reset: <${SettingValue} name=${setting.name} value=${setting.default} />
    </small>`;
  return html`<${SettingValue} name=${setting.name} value=${setting.value} />${afterReset}`;
}

/** @param {Api.BrokerSetting} setting */
const source = (setting) =>
  setting.source === "default"
    ? html`<span class="soft">${SOURCES.default}</span>`
    : html`<${Badge} tone=${isDynamic(setting) ? "info" : undefined}>
        ${SOURCES[setting.source]}
      <//>`;

/** @param {{broker: number, setting: Api.BrokerSetting}} props */
function EditSetting({ broker, setting }) {
  const { name } = setting;
  // A value for this broker would hide a new value for all brokers.
  const [scope, setScope] = useState(setting.source === "broker" ? "broker" : setting.scope);
  const [wantsReset, setReset] = useState(false);
  const isSetInScope = setting.source === scope;
  const isReset = wantsReset && isSetInScope;

  // A sensitive value is unknown to the page, so an empty field leaves it unchanged.
  const current = setting.value ?? "";
  const change = (/** @type {Fields} */ { value }) => {
    const next = isReset ? null : parseSetting(name, value);
    return next === current
      ? null
      : { broker: scope === "broker" ? broker : null, settings: { [name]: next } };
  };

  const scopes = [
    { value: "cluster", label: "All brokers" },
    { value: "broker", label: `Only broker ${broker}` },
  ];
  const isOverridden = scope === "cluster" && setting.source === "broker";
  const scopeField =
    setting.scope === "cluster" &&
    html`<${Select} label="Applies to" options=${scopes} value=${scope}
      hint=${isOverridden && `Broker ${broker} keeps its own value.`}
      onInput=${(event) => setScope(event.currentTarget.value)} />`;

  const field = { label: "Value", name: "value", defaultValue: current, disabled: isReset };
  const valueField =
    setting.type === "boolean"
      ? html`<${Select} ...${field} options=${BOOLEANS} />`
      : html`<${Field} ...${field} isCode type=${setting.is_sensitive ? "password" : "text"}
          hint=${settingHint(name)} onFocus=${(event) => event.currentTarget.select()} />`;
  const resetField =
    isSetInScope &&
    html`<${Checkbox} label="Reset this setting" checked=${isReset}
      onInput=${(event) => setReset(event.currentTarget.checked)} />`;

  return html`<${ChangeDialog} name="edit-broker-settings" title="Edit ${name}" submit="Apply"
    change=${change} done="Changed ${name}.">
    ${setting.doc && html`<p class="soft"><${Doc} text=${setting.doc} /></p>`}
    ${valueField}
    ${scopeField}
    ${resetField}
  <//>`;
}

/** @param {import("../broker.js").TabProps} props */
export default function Settings({ broker, denied }) {
  const list = useList();
  const { changed, editable } = useRoute().query;
  const resource = useApi("cluster/settings", { broker: broker.id });

  const edit = (/** @type {Api.BrokerSetting} */ setting) => {
    const isStatic = setting.scope === "none";
    const reason = isStatic
      ? `Change ${setting.name} in server.properties, and restart the broker.`
      : denied("alter_configs");
    return html`<${Action} id="edit:${setting.name}" kind="quiet"
      icon=${isStatic ? "lock" : "edit"} label="Edit ${setting.name}" denied=${reason}>
      <${EditSetting} broker=${broker.id} setting=${setting} />
    <//>`;
  };
  /** @type {Column<Api.BrokerSetting>[]} */
  const columns = [
    {
      label: "Setting",
      cell: ({ name, doc }) =>
        html`<code>${name}</code>${doc && html`<small><${Doc} text=${doc} /></small>`}`,
    },
    { label: "Value", isWide: true, cell: value },
    { label: "Source", isOptional: true, cell: source },
    { label: "Actions", isAction: true, cell: edit },
  ];

  const page = (/** @type {Api.BrokerSetting[]} */ settings) => {
    const wanted = settings.filter(
      ({ source, scope }) => (!changed || source !== "default") && (!editable || scope !== "none"),
    );
    const rows = Object.keys(SOURCES).flatMap((source) =>
      wanted.filter((setting) => setting.source === source),
    );
    return localPage(list, rows, columns, ({ name, doc }) => `${name} ${doc ?? ""}`);
  };

  return html`
    <div class="toolbar">
      <${Filter} list=${list} label="Filter settings" />
      <${Checkbox} label="Not the default" checked=${Boolean(changed)}
        onChange=${(event) => list.set({ changed: event.currentTarget.checked })} />
      <${Checkbox} label="Editable without a restart" checked=${Boolean(editable)}
        onChange=${(event) => list.set({ editable: event.currentTarget.checked })} />
    </div>
    <${Loaded} resource=${resource}>${({ settings }) => html`
      <${Table} caption="Settings" columns=${columns} rowKey=${({ name }) => name} list=${list}
        page=${page(settings)}
        empty=${html`<${Empty} icon="settings" title="No setting passes these filters" />`} />`}
    <//>`;
}
