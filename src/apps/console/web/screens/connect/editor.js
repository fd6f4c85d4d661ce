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

/**
 * Parses settings, or the body of Connect's request that creates a connector. Numbers keep their
 * digits.
 */
function parseSettings(/** @type {string} */ text) {
  const root = parseJson(text);
  if (root?.kind !== "object") return null;
  const outer = root.entries ?? [];
  const inner = outer.find(([key, node]) => key === "config" && node.kind === "object")?.[1]
    .entries;
  const entries = inner ? [...outer.filter(([key]) => key === "name"), ...inner] : outer;
  if (entries.some(([, node]) => node.entries || node.kind === "null")) return null;
  return Object.fromEntries(
    entries.map(([key, node]) => [key, node.kind === "string" ? unquote(node.text) : node.text]),
  );
}

/**
 * @param {{definition: Definition, value?: string, plugins: Api.Plugin[], onValue: (value: string) => void}} props
 */
function SettingField({ definition, value = "", plugins, onValue }) {
  const { name, type, required, default_value: fallback, documentation } = definition;
  const hint = value.includes(MASK)
    ? "The hidden part is kept unless you change this field. Then enter the whole value."
    : documentation?.replace(/<[^<>]+>/g, "");
  const label = html`<code>${name}</code>${required && html`${" "}<small>required</small>`}`;
  const field = {
    label,
    hint,
    value,
    onInput: (/** @type {FieldEvent} */ event) => onValue(event.currentTarget.value),
  };
  /** @type {Lookup<string, string>} */
  const kind = {
    "key.converter": "converter",
    "value.converter": "converter",
    "header.converter": "header_converter",
  };
  const classes = plugins
    .filter((plugin) => plugin.type === kind[name])
    .map((plugin) => plugin.class);
  const choices = type === "BOOLEAN" ? ["true", "false"] : classes;
  if (choices.length > 0) {
    const options = [...new Set(["", ...choices, value])].map((value) => ({
      value,
      label: value ? simpleName(value) : `Default${fallback ? ` (${fallback})` : ""}`,
    }));
    return html`<${Select} ...${field} options=${options} />`;
  }
  // An input element would remove the line breaks.
  if (value.includes("\n")) return html`<${TextArea} ...${field} isCode />`;
  const secret = type === "PASSWORD" &&
    !value.startsWith("${") && { type: "password", autocomplete: "new-password" };
  return html`<${Field} ...${field} ...${secret} isCode placeholder=${fallback ?? ""} />`;
}

/**
 * @param {{cluster: string, settings: Settings, plugins: Api.Plugin[], set: (name: string, value: string) => void}} props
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
  return html`
    ${error && html`<${Notice} tone="warn" title="The settings of this plugin are unknown.">${error.message}<//>`}
    ${shown.map(
      (name) => html`<${SettingField} key=${name} value=${settings[name]} plugins=${plugins}
        definition=${definitions.find((definition) => definition.name === name) ?? { name }}
        onValue=${(value) => set(name, value)} />`,
    )}
    <${Select} key="add" label="Add a setting" options=${options} onChange=${add}
      hint="For settings that the plugin does not list, such as those of a transformation, switch to JSON." />`;
}

/**
 * Without a name in `initial`, the dialog creates a connector. Other props go to `ChangeDialog`.
 * @template {"create-connector" | "edit-connector"} Name
 * @param {{name: Name, cluster: string, initial: Settings, change: (settings: Settings) => Api.Change<Name>}
 *   & Omit<Parameters<typeof ChangeDialog<Name>>[0], "name" | "change">} props
 */
function Editor({ cluster, initial, change, children, ...rest }) {
  const [settings, setSettings] = useState(initial);
  const [text, setText] = useState(/** @type {string | null} */ (null));
  const [validated, setValidated] = useState("");
  const { data, error } = useApi("connect/plugins", { cluster });
  const plugins = data?.items ?? [];
  const current = text === null ? settings : parseSettings(text);
  const problem = !current
    ? "Enter a JSON object whose values are strings."
    : FIXED.some((name) => !current[name]) && "Enter a name and choose a plugin.";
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
  const classes = plugins
    .filter(({ type }) => type === "source" || type === "sink")
    .map((plugin) => plugin.class);
  const options = [...new Set(["", ...classes, settings[CLASS] ?? ""])].map((value) => ({
    value,
    label: value ? simpleName(value) : "Choose…",
  }));
  const input = (/** @type {string} */ name) => ({
    value: settings[name] ?? "",
    onInput: (/** @type {FieldEvent} */ event) => set(name, event.currentTarget.value),
  });
  const form = html`
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    ${
      !initial.name &&
      html`<div class="pair">
        <${Field} label="Name" ...${input("name")} placeholder="orders-to-s3" />
        <${Select} label="Plugin" options=${options} ...${input(CLASS)} />
      </div>`
    }
    ${
      settings[CLASS] &&
      html`<${PluginFields} key=${settings[CLASS]} cluster=${cluster} settings=${settings} plugins=${plugins}
        set=${set} />`
    }`;
  const validate = (/** @type {ClickEvent} */ { currentTarget }) => {
    setValidated(snapshot);
    currentTarget.form?.querySelector(".preview")?.scrollIntoView();
  };
  return html`<${ChangeDialog} ...${rest} change=${draft}
    action=${html`<${Button} icon="check" denied=${problem} onClick=${validate}>Validate<//>`}>
    <div class="long-form"><${Segmented} label="Editor" options=${MODES} value=${text === null ? "form" : "json"} onChange=${setMode} /></div>
    ${children}
    ${
      text === null
        ? form
        : html`<${TextArea} label="Settings" isCode rows="14" value=${text}
          hint="An object of settings, or the body of a request to POST /connectors."
          onInput=${(event) => setText(event.currentTarget.value)} />`
    }
  <//>`;
}

/** @param {{clusters: string[]}} props */
export function CreateConnector({ clusters }) {
  const [cluster, setCluster] = useState(clusters[0]);
  return html`<${Editor} name="create-connector" title="Create connector" cluster=${cluster} initial=${{}}
    change=${(settings) => ({ cluster, connector: settings.name.trim(), settings })}
    done=${({ connector }) => `Created connector ${connector}.`}
    onApplied=${({ connector }) => navigate(href(["connect", cluster, connector]))}>
    ${
      clusters.length > 1 &&
      html`<${Select} label="Connect cluster" options=${clusters.map((value) => ({ value, label: value }))}
        value=${cluster} onInput=${(event) => setCluster(event.currentTarget.value)} />`
    }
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
  return html`<${Editor} name="edit-connector" title="Edit ${name}" submit="Apply" cluster=${cluster}
    initial=${initial} change=${change} done="Changed the settings of ${name}." />`;
}
