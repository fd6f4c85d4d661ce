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

  const choices = choicesFor(definition, plugins);
  if (choices.length > 0) {
    const defaultLabel = fallback ? `Default (${fallback})` : "Default";
    return html`<${Select} ...${field} options=${optionsOf(choices, value, defaultLabel)} />`;
  }

  // An input element would remove the line breaks.
  if (value.includes("\n")) return html`<${TextArea} ...${field} isCode />`;

  // A value such as `${file:…}` refers to a secret, and is not one itself.
  const isSecret = type === "PASSWORD" && !value.startsWith("${");
  const secret = isSecret && { type: "password", autocomplete: "new-password" };
  return html`<${Field} ...${field} ...${secret} isCode placeholder=${fallback ?? ""} />`;
}

/**
 * Returns the values that a setting can have, or none if it is free text.
 * @param {Definition} definition
 * @param {Api.Plugin[]} plugins
 */
function choicesFor({ name, type }, plugins) {
  if (type === "BOOLEAN") return ["true", "false"];
  return plugins
    .filter((plugin) => plugin.type === PLUGIN_TYPES[name])
    .map((plugin) => plugin.class);
}

/**
 * Returns the options of a menu: the empty value, the choices, and the current value if it is none
 * of these.
 * @param {string[]} choices
 * @param {string} current
 * @param {string} emptyLabel
 */
function optionsOf(choices, current, emptyLabel) {
  const values = [...new Set(["", ...choices, current])];
  return values.map((value) => ({ value, label: value ? simpleName(value) : emptyLabel }));
}

const isImportant = (/** @type {Definition} */ { name, required, importance }) =>
  (required || importance === "HIGH") && !RARE.includes(name);

/**
 * Divides the names of the settings into those that have a field and those that the user can add.
 * @param {Definition[]} definitions
 * @param {string[]} added
 */
function divideNames(definitions, added) {
  const isEditable = (/** @type {string} */ name) => !FIXED.includes(name);
  const important = definitions.filter(isImportant).map(({ name }) => name);
  const shown = new Set([...important, ...added].filter(isEditable));

  const defined = definitions.map(({ name }) => name);
  const addable = defined.filter((name) => isEditable(name) && !shown.has(name));
  return { shown: [...shown], addable: addable.sort() };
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
  const { shown, addable } = divideNames(definitions, added);

  const add = (/** @type {FieldEvent} */ { currentTarget }) => {
    setAdded([...added, currentTarget.value]);
    currentTarget.value = "";
  };
  const options = [
    { value: "", label: "Choose…" },
    ...addable.map((value) => ({ value, label: value })),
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
  const options = optionsOf(classes, settings[CLASS] ?? "", "Choose…");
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
 * @param {{cluster: string, settings: Settings, isNew: boolean,
 *   plugins: Resource<Api.Output<"connect/plugins">>,
 *   onChange: (settings: Settings) => void}} props
 */
function SettingsForm({ cluster, settings, isNew, plugins: { data, error }, onChange }) {
  // An empty field removes its setting.
  const set = (/** @type {string} */ name, /** @type {string} */ value) => {
    const changed = { ...settings, [name]: value };
    if (!value) delete changed[name];
    onChange(changed);
  };
  const shared = { settings, plugins: data?.items ?? [], set };
  const pluginClass = settings[CLASS];

  return html`
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    ${isNew && html`<${NameAndPlugin} ...${shared} />`}
    ${pluginClass && html`<${PluginFields} key=${pluginClass} cluster=${cluster} ...${shared} />`}`;
}

/** @param {{text: string, onChange: (text: string) => void}} props */
const SettingsJson = ({ text, onChange }) =>
  html`<${TextArea} label="Settings" isCode rows="14" value=${text}
    hint="An object of settings, or the body of a request to POST /connectors."
    onInput=${(event) => onChange(event.currentTarget.value)} />`;

/**
 * Without a name in `initial`, the dialog creates a connector. Other props go to `ChangeDialog`.
 * @template {"create-connector" | "edit-connector"} Name
 * @param {{name: Name, cluster: string, initial: Settings,
 *   change: (settings: Settings) => Api.Change<Name>}
 *   & Omit<Parameters<typeof ChangeDialog<Name>>[0], "name" | "change">} props
 */
function Editor({ cluster, initial, change, children, ...rest }) {
  const [formSettings, setFormSettings] = useState(initial);
  // The text of the JSON editor, or null while the form is shown.
  const [jsonText, setJsonText] = useState(/** @type {string | null} */ (null));
  const [validatedInput, setValidatedInput] = useState("");
  const plugins = useApi("connect/plugins", { cluster });

  const mode = jsonText === null ? "form" : "json";
  const settings = jsonText === null ? formSettings : parseSettings(jsonText);
  const problem = problemOf(settings);
  const input = JSON.stringify([cluster, settings]);

  const validatedChange = () => {
    if (problem) throw new Error(problem);
    if (input !== validatedInput) throw new Error("Validate the settings to see what will change.");
    return change(/** @type {Settings} */ (settings));
  };
  const validate = (/** @type {ClickEvent} */ { currentTarget }) => {
    setValidatedInput(input);
    currentTarget.form?.querySelector(".preview")?.scrollIntoView();
  };
  const switchMode = (/** @type {string} */ nextMode) => {
    // The form cannot show invalid JSON.
    if (!settings) return;

    setFormSettings(settings);
    setJsonText(nextMode === "json" ? JSON.stringify(settings, null, 2) : null);
  };

  const editor =
    jsonText === null
      ? html`<${SettingsForm} cluster=${cluster} settings=${formSettings} isNew=${!initial.name}
          plugins=${plugins} onChange=${setFormSettings} />`
      : html`<${SettingsJson} text=${jsonText} onChange=${setJsonText} />`;
  const validateButton = html`<${Button} icon="check" denied=${problem} onClick=${validate}>
    Validate
  <//>`;

  return html`<${ChangeDialog} ...${rest} change=${validatedChange} action=${validateButton}>
    <div class="long-form">
      <${Segmented} label="Editor" options=${MODES} value=${mode} onChange=${switchMode} />
    </div>
    ${children}
    ${editor}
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
