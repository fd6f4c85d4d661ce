/**
 * The dialogs that create and edit a connector, with a form from the definitions of its plugin.
 *
 * `CreateConnector` and `EditConnector` both show an `Editor`, in which the user switches between
 * `SettingsForm` and `SettingsJson`.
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

/**
 * The description of a setting. It has only a name if the plugin does not list the setting.
 * @typedef {Partial<Api.PluginSetting> & {name: string}} Definition
 */

/** @typedef {import("../../lib/json.js").JsonNode} JsonNode */

const CLASS = "connector.class";
/** Each connector needs these settings. The form offers them only for a new connector. */
const IDENTITY_SETTINGS = ["name", CLASS];
/** Connect marks these as important, but few connectors need them. */
const RARE_SETTINGS = ["topics.regex"];
const HTML_TAG = /<[^<>]+>/g;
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
 * Parses the text of the JSON editor. Returns null unless it is an object of strings, numbers and
 * booleans. Numbers keep their digits.
 * @returns {Settings | null}
 */
function parseSettings(/** @type {string} */ text) {
  const root = parseJson(text);
  if (root?.kind !== "object") return null;

  const settings = [];
  for (const [name, value] of settingEntries(root)) {
    if (value.kind === "object" || value.kind === "array" || value.kind === "null") return null;
    settings.push([name, value.kind === "string" ? unquote(value.text) : value.text]);
  }
  return Object.fromEntries(settings);
}

/**
 * Returns the entries of a JSON object that are settings. The object either consists of settings,
 * or is the body of Connect's request that creates a connector: `{"name": …, "config": {…}}`.
 */
function settingEntries(/** @type {JsonNode} */ root) {
  const entries = root.entries ?? [];
  const configEntry = entries.find(([key, value]) => key === "config" && value.kind === "object");
  if (!configEntry) return entries;

  const [, config] = configEntry;
  const nameEntries = entries.filter(([key]) => key === "name");
  return [...nameEntries, ...(config.entries ?? [])];
}

/** @param {{name: string, isRequired?: boolean}} props */
function SettingLabel({ name, isRequired }) {
  if (!isRequired) return html`<code>${name}</code>`;
  return html`<code>${name}</code> <small>required</small>`;
}

/**
 * The input for one setting: a menu if its values are known, or else a text field.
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
    : documentation?.replace(HTML_TAG, "");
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
  (required || importance === "HIGH") && !RARE_SETTINGS.includes(name);

/**
 * Divides the names of the settings into those that have a field and those that the user can add.
 * @param {Definition[]} definitions
 * @param {string[]} namesInUse These have a field even if they are not important.
 */
function divideNames(definitions, namesInUse) {
  const isEditable = (/** @type {string} */ name) => !IDENTITY_SETTINGS.includes(name);
  const important = definitions.filter(isImportant).map(({ name }) => name);
  const shown = new Set([...important, ...namesInUse].filter(isEditable));

  const defined = definitions.map(({ name }) => name);
  const addable = defined.filter((name) => isEditable(name) && !shown.has(name));
  return { shown: [...shown], addable: addable.sort() };
}

/**
 * A menu that calls `onAdd` with the chosen name, and then returns to its prompt.
 * @param {{names: string[], onAdd: (name: string) => void}} props
 */
function AddSettingMenu({ names, onAdd }) {
  const options = [
    { value: "", label: "Choose…" },
    ...names.map((name) => ({ value: name, label: name })),
  ];
  const choose = (/** @type {FieldEvent} */ { currentTarget: menu }) => {
    onAdd(menu.value);
    menu.value = "";
  };

  return html`<${Select} label="Add a setting" options=${options} onChange=${choose}
    hint=${UNLISTED_SETTINGS_HINT} />`;
}

/**
 * The fields for the settings of the chosen plugin.
 * @param {object} props
 * @param {string} props.cluster
 * @param {Settings} props.settings
 * @param {Api.Plugin[]} props.plugins
 * @param {(name: string, value: string) => void} props.set
 */
function PluginFields({ cluster, settings, plugins, set }) {
  const { data, error } = useApi("connect/plugin", { cluster, class: settings[CLASS] });
  // The settings that had a value at the start, and those that the user has added. This list only
  // grows, so that a field stays visible when the user empties it.
  const [namesInUse, setNamesInUse] = useState(Object.keys(settings));
  const addName = (/** @type {string} */ name) => setNamesInUse([...namesInUse, name]);

  /** @type {Definition[]} */
  const definitions = data?.items ?? [];
  const { shown, addable } = divideNames(definitions, namesInUse);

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
    <${AddSettingMenu} key="add" names=${addable} onAdd=${addName} />`;
}

/**
 * Returns why the settings cannot be validated yet, if there is a reason.
 * @param {Settings | null} settings Null if the JSON is invalid.
 * @returns {Denial}
 */
function validationObstacle(settings) {
  if (!settings) return "Enter a JSON object whose values are strings.";

  const lacksIdentity = IDENTITY_SETTINGS.some((name) => !settings[name]);
  if (lacksIdentity) return "Enter a name and choose a plugin.";
  return false;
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
 * Holds the settings that the user edits, either in the form or as JSON text. A switch of the mode
 * carries them over. `settings` has those of the current mode, or is null if the JSON is invalid.
 * @param {Settings} initial
 */
function useDraft(initial) {
  const [formSettings, setFormSettings] = useState(initial);
  // The text of the JSON editor, or null while the form is shown.
  const [jsonText, setJsonText] = useState(/** @type {string | null} */ (null));

  const mode = jsonText === null ? "form" : "json";
  const settings = jsonText === null ? formSettings : parseSettings(jsonText);

  const switchMode = (/** @type {string} */ nextMode) => {
    // The form cannot show invalid JSON.
    if (!settings) return;

    setFormSettings(settings);
    setJsonText(nextMode === "json" ? JSON.stringify(settings, null, 2) : null);
  };

  return { mode, settings, formSettings, jsonText, setFormSettings, setJsonText, switchMode };
}

/**
 * The dialog for the settings of a connector. Without a name in `initial`, it creates a connector.
 * `change` turns the settings into the request. Other props go to `ChangeDialog`.
 * @template {"create-connector" | "edit-connector"} Name
 * @param {{name: Name, cluster: string, initial: Settings,
 *   change: (settings: Settings) => Api.Change<Name>}
 *   & Omit<Parameters<typeof ChangeDialog<Name>>[0], "name" | "change">} props
 */
function Editor({ cluster, initial, change, children, ...rest }) {
  const draft = useDraft(initial);
  const plugins = useApi("connect/plugins", { cluster });
  const obstacle = validationObstacle(draft.settings);

  // A click on "Validate" permits the preview of exactly the current input. Any edit changes the
  // snapshot, and so needs another click.
  const snapshot = JSON.stringify([cluster, draft.settings]);
  const [permittedSnapshot, setPermittedSnapshot] = useState("");
  const validate = (/** @type {ClickEvent} */ { currentTarget }) => {
    setPermittedSnapshot(snapshot);
    currentTarget.form?.querySelector(".preview")?.scrollIntoView();
  };

  const validatedChange = () => {
    if (obstacle) throw new Error(obstacle);
    if (snapshot !== permittedSnapshot) {
      throw new Error("Validate the settings to see what will change.");
    }
    return change(/** @type {Settings} */ (draft.settings));
  };

  const editor =
    draft.jsonText === null
      ? html`<${SettingsForm} cluster=${cluster} settings=${draft.formSettings}
          isNew=${!initial.name} plugins=${plugins} onChange=${draft.setFormSettings} />`
      : html`<${SettingsJson} text=${draft.jsonText} onChange=${draft.setJsonText} />`;
  const validateButton = html`<${Button} icon="check" denied=${obstacle} onClick=${validate}>
    Validate
  <//>`;

  return html`<${ChangeDialog} ...${rest} change=${validatedChange} action=${validateButton}>
    <div class="long-form">
      <${Segmented} label="Editor" options=${MODES} value=${draft.mode}
        onChange=${draft.switchMode} />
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

/**
 * Returns the settings whose value differs. The value null removes a setting.
 * @param {Settings} before
 * @param {Settings} after
 */
function changedSettings(before, after) {
  const allNames = Object.keys({ ...before, ...after });
  const changedNames = allNames.filter((name) => before[name] !== after[name]);
  return Object.fromEntries(changedNames.map((name) => [name, after[name] ?? null]));
}

/** @param {{connector: Api.ConnectorSummary, settings: Settings}} props */
export function EditConnector({ connector: { cluster, name }, settings }) {
  // The screen keeps polling. A setting that another user changes meanwhile must not be sent back.
  const [initial] = useState(settings);
  const change = (/** @type {Settings} */ edited) => ({
    cluster,
    connector: name,
    settings: changedSettings(initial, edited),
  });

  return html`<${Editor} name="edit-connector" title="Edit ${name}" submit="Apply"
    cluster=${cluster} initial=${initial} change=${change}
    done="Changed the settings of ${name}." />`;
}
