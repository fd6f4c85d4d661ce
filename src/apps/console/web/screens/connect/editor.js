/**
 * The dialogs that create and edit a connector, with a form from the definitions of its plugin.
 *
 * A plugin validates settings by connecting to its system. The preview therefore waits for a click,
 * so that a half-typed password does not lock an account.
 */

import { useApi } from "../../lib/hooks.js";
import { parseJson, unquote } from "../../lib/json.js";
import { html, useState } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { Button, Segmented } from "../../ui/button.js";
import { ChangeDialog } from "../../ui/change.js";
import { Notice } from "../../ui/feedback.js";
import { Field, Select, TextArea } from "../../ui/form.js";
import { MASK, simpleName } from "./summary.js";

/** @typedef {Record<string, string>} Settings */

/** @typedef {Partial<Api.PluginSetting> & {name: string}} Definition */

const CLASS = "connector.class";
const FIXED = ["name", CLASS];
/** Connect marks these as important, but few connectors need them. */
const RARE = ["topics.regex"];
const MODES = [
  { value: "form", label: "Form" },
  { value: "json", label: "JSON" },
];
const UNLISTED_SETTINGS_HINT =
  "For settings that the plugin does not list, such as those of a transformation, switch to JSON.";
/**
 * The type of the plugins that each of these settings can name.
 * @type {Lookup<string, string>}
 */
const PLUGIN_TYPES = {
  "key.converter": "converter",
  "value.converter": "converter",
  "header.converter": "header_converter",
};

/**
 * Parses settings, or the body of Connect's request that creates a connector. Numbers keep their
 * digits.
 */
function parseSettings(/** @type {string} */ text) {
  const root = parseJson(text);
  if (root?.kind !== "object") return null;

  const outer = root.entries ?? [];
  const config = outer.find(([key, node]) => key === "config" && node.kind === "object");
  const inner = config?.[1].entries;
  const entries = inner ? [...outer.filter(([key]) => key === "name"), ...inner] : outer;
  if (entries.some(([, node]) => node.entries || node.kind === "null")) return null;

  return Object.fromEntries(
    entries.map(([key, node]) => [key, node.kind === "string" ? unquote(node.text) : node.text]),
  );
}

/** @param {{name: string, isRequired?: boolean}} props */
function SettingLabel({ name, isRequired }) {
  if (!isRequired) return html`<code>${name}</code>`;
  return html`<code>${name}</code> <small>required</small>`;
}

/**
 * @param {object} props
 * @param {Definition} props.definition
 * @param {string} [props.value]
 * @param {Api.Plugin[]} props.plugins
 * @param {(value: string) => void} props.onValue
 */
function SettingField({ definition, value = "", plugins, onValue }) {
  const { name, type, required, default_value: fallback, documentation } = definition;
  const hint = value.includes(MASK)
    ? "The hidden part is kept unless you change this field. Then enter the whole value."
    : documentation?.replace(/<[^<>]+>/g, "");
  const label = html`<${SettingLabel} name=${name} isRequired=${required} />`;
  const field = {
    label,
    hint,
    value,
    onInput: (/** @type {FieldEvent} */ event) => onValue(event.currentTarget.value),
  };

  const classes = plugins
    .filter((plugin) => plugin.type === PLUGIN_TYPES[name])
    .map((plugin) => plugin.class);
  const choices = type === "BOOLEAN" ? ["true", "false"] : classes;
  if (choices.length > 0) {
    const defaultLabel = fallback ? `Default (${fallback})` : "Default";
    const options = [...new Set(["", ...choices, value])].map((value) => ({
      value,
      label: value ? simpleName(value) : defaultLabel,
    }));
    return html`<${Select} ...${field} options=${options} />`;
  }

  // An input element would remove the line breaks.
  if (value.includes("\n")) return html`<${TextArea} ...${field} isCode />`;

  // A value such as `${file:…}` refers to a secret, and is not one itself.
  const isSecret = type === "PASSWORD" && !value.startsWith("${");
  const secret = isSecret && { type: "password", autocomplete: "new-password" };
  return html`<${Field} ...${field} ...${secret} isCode placeholder=${fallback ?? ""} />`;
}

/**
 * @param {object} props
 * @param {string} props.cluster
 * @param {Settings} props.settings
 * @param {Api.Plugin[]} props.plugins
 * @param {(name: string, value: string) => void} props.set
 */
function PluginFields({ cluster, settings, plugins, set }) {
  const { data, error } = useApi("connect/plugin", { cluster, class: settings[CLASS] });
  // A field stays visible when the user empties it.
  const [added, setAdded] = useState(Object.keys(settings));

  /** @type {Definition[]} */
  const definitions = data?.items ?? [];
  const important = definitions.filter(
    ({ required, importance }) => required || importance === "HIGH",
  );
  const names = new Set([
    ...important.map(({ name }) => name).filter((name) => !RARE.includes(name)),
    ...added,
  ]);
  const shown = [...names].filter((name) => !FIXED.includes(name));
  const others = definitions
    .map(({ name }) => name)
    .filter((name) => !names.has(name) && !FIXED.includes(name));

  const add = (/** @type {FieldEvent} */ { currentTarget }) => {
    setAdded([...added, currentTarget.value]);
    currentTarget.value = "";
  };
  const options = [
    { value: "", label: "Choose…" },
    ...others.sort().map((value) => ({ value, label: value })),
  ];

  const warning =
    error &&
    html`<${Notice} tone="warn" title="The settings of this plugin are unknown.">
      ${error.message}
    <//>`;
  const settingField = (/** @type {string} */ name) => {
    const definition = definitions.find((definition) => definition.name === name) ?? { name };
    return html`<${SettingField} key=${name} definition=${definition} value=${settings[name]}
      plugins=${plugins} onValue=${(value) => set(name, value)} />`;
  };

  return html`
    ${warning}
    ${shown.map(settingField)}
    <${Select} key="add" label="Add a setting" options=${options} onChange=${add}
      hint=${UNLISTED_SETTINGS_HINT} />`;
}

/** Returns why the settings cannot be validated yet, or false if they can. */
function problemOf(/** @type {Settings | null} */ settings) {
  if (!settings) return "Enter a JSON object whose values are strings.";
  return FIXED.some((name) => !settings[name]) && "Enter a name and choose a plugin.";
}

/**
 * The fields that only a new connector has.
 * @param {{settings: Settings, plugins: Api.Plugin[],
 *   set: (name: string, value: string) => void}} props
 */
function NameAndPlugin({ settings, plugins, set }) {
  const classes = plugins
    .filter(({ type }) => type === "source" || type === "sink")
    .map((plugin) => plugin.class);
  const options = [...new Set(["", ...classes, settings[CLASS] ?? ""])].map((value) => ({
    value,
    label: value ? simpleName(value) : "Choose…",
  }));
  const bindTo = (/** @type {string} */ name) => ({
    value: settings[name] ?? "",
    onInput: (/** @type {FieldEvent} */ event) => set(name, event.currentTarget.value),
  });

  return html`<div class="pair">
    <${Field} label="Name" ...${bindTo("name")} placeholder="orders-to-s3" />
    <${Select} label="Plugin" options=${options} ...${bindTo(CLASS)} />
  </div>`;
}

/**
 * Without a name in `initial`, the dialog creates a connector. Other props go to `ChangeDialog`.
 * @template {"create-connector" | "edit-connector"} Name
 * @param {{name: Name, cluster: string, initial: Settings,
 *   change: (settings: Settings) => Api.Change<Name>}
 *   & Omit<Parameters<typeof ChangeDialog<Name>>[0], "name" | "change">} props
 */
function Editor({ cluster, initial, change, children, ...rest }) {
  const [settings, setSettings] = useState(initial);
  // The text of the JSON editor, or null while the form is shown.
  const [text, setText] = useState(/** @type {string | null} */ (null));
  const [validated, setValidated] = useState("");
  const { data, error } = useApi("connect/plugins", { cluster });
  const plugins = data?.items ?? [];

  const current = text === null ? settings : parseSettings(text);
  const problem = problemOf(current);
  const snapshot = JSON.stringify([cluster, current]);
  const draft = () => {
    if (!current || problem || validated !== snapshot)
      throw new Error(problem || "Validate the settings to see what will change.");
    return change(current);
  };

  const set = (/** @type {string} */ name, /** @type {string} */ value) => {
    const { [name]: _, ...others } = settings;
    setSettings(value ? { ...settings, [name]: value } : others);
  };
  const setMode = (/** @type {string} */ mode) => {
    if (!current) return;
    setSettings(current);
    setText(mode === "json" ? JSON.stringify(current, null, 2) : null);
  };

  const nameAndPlugin =
    !initial.name && html`<${NameAndPlugin} settings=${settings} plugins=${plugins} set=${set} />`;
  const pluginFields =
    settings[CLASS] &&
    html`<${PluginFields} key=${settings[CLASS]} cluster=${cluster} settings=${settings}
      plugins=${plugins} set=${set} />`;
  const form = html`
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    ${nameAndPlugin}
    ${pluginFields}`;
  const jsonEditor =
    text !== null &&
    html`<${TextArea} label="Settings" isCode rows="14" value=${text}
      hint="An object of settings, or the body of a request to POST /connectors."
      onInput=${(event) => setText(event.currentTarget.value)} />`;

  const validate = (/** @type {ClickEvent} */ { currentTarget }) => {
    setValidated(snapshot);
    currentTarget.form?.querySelector(".preview")?.scrollIntoView();
  };

  const validateButton = html`<${Button} icon="check" denied=${problem} onClick=${validate}>
    Validate
  <//>`;
  const mode = text === null ? "form" : "json";

  return html`<${ChangeDialog} ...${rest} change=${draft} action=${validateButton}>
    <div class="long-form">
      <${Segmented} label="Editor" options=${MODES} value=${mode} onChange=${setMode} />
    </div>
    ${children}
    ${jsonEditor || form}
  <//>`;
}

/** @param {{clusters: string[]}} props */
export function CreateConnector({ clusters }) {
  const [cluster, setCluster] = useState(clusters[0]);
  const options = clusters.map((value) => ({ value, label: value }));
  const clusterField = html`<${Select} label="Connect cluster" options=${options} value=${cluster}
    onInput=${(event) => setCluster(event.currentTarget.value)} />`;

  return html`<${Editor} name="create-connector" title="Create connector" cluster=${cluster}
    initial=${{}}
    change=${(settings) => ({ cluster, connector: settings.name.trim(), settings })}
    done=${({ connector }) => `Created connector ${connector}.`}
    onApplied=${({ connector }) => navigate(href(["connect", cluster, connector]))}>
    ${clusters.length > 1 && clusterField}
  <//>`;
}

/** @param {{connector: Api.ConnectorSummary, settings: Settings}} props */
export function EditConnector({ connector: { cluster, name }, settings }) {
  // The screen keeps polling. A setting that another user changes meanwhile must not be sent back.
  const [initial] = useState(settings);
  const change = (/** @type {Settings} */ next) => {
    const changed = Object.keys({ ...initial, ...next }).filter(
      (key) => initial[key] !== next[key],
    );
    return {
      cluster,
      connector: name,
      settings: Object.fromEntries(changed.map((key) => [key, next[key] ?? null])),
    };
  };

  return html`<${Editor} name="edit-connector" title="Edit ${name}" submit="Apply"
    cluster=${cluster} initial=${initial} change=${change}
    done="Changed the settings of ${name}." />`;
}
