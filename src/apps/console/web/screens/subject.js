/** One subject: a version of its schema, or the differences between two versions. */

import { integer, plural } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, setQuery, useRoute } from "../lib/route.js";
import { CopyButton } from "../ui/button.js";
import { Code, Diff } from "../ui/code.js";
import { Action } from "../ui/dialog.js";
import { Loaded } from "../ui/feedback.js";
import { Select } from "../ui/form.js";
import { Facts, PageHeader, Stat, Stats } from "../ui/page.js";
import { Badge, Unknown } from "../ui/value.js";
import { DeleteSchema, RegisterSchema, SetCompatibility } from "./schema/changes.js";
import { formatted, levelName, LEVELS, References, typeName } from "./schema/version.js";

/** @typedef {{subject: string, selected: Api.SubjectDetails}} Props */

/** @param {Props} props */
function Compatibility({ subject, selected: { compatibility, change_denied: denied } }) {
  const { level, is_default: isDefault } = compatibility;
  const label = isDefault ? "Compatibility (default)" : "Compatibility";
  const meaning = level && Object.hasOwn(LEVELS, level) && LEVELS[level];
  const value = level
    ? levelName(level)
    : html`<${Unknown} reason="The registry reports no level" />`;

  const ownLevel = isDefault ? null : level;
  const edit = html`<${Action} id="compatibility" kind="quiet" icon="edit"
    label="Edit the compatibility level" denied=${denied}>
    <${SetCompatibility} subject=${subject} current=${ownLevel} />
  <//>`;

  return html`<${Stat} label=${label} action=${edit} detail=${meaning}>${value}<//>`;
}

/** @param {Props} props */
function Figures({ subject, selected }) {
  const { version, versions, id, topic, references } = selected;
  const age = version === versions.at(-1) ? "Latest" : "Older";

  const facts = [];
  if (topic) {
    const link = html`<a href=${href(["topics", topic])}>${topic}</a>`;
    facts.push(["Topic", link]);
  }
  if (references.length > 0) {
    const links = html`<${References} references=${references} />`;
    facts.push(["References", links]);
  }

  return html`
    <${Stats}>
      <${Stat} label="Version" detail="${age} of ${plural(versions.length, "version")}">
        ${integer(version)}
      <//>
      <${Stat} label="Schema id" detail="Written into each record">${id}<//>
      <${Compatibility} subject=${subject} selected=${selected} />
    <//>
    ${facts.length > 0 && html`<${Facts} items=${facts} />`}`;
}

/** The options of a menu of versions, the latest first. */
const versionOptions = (/** @type {number[]} */ versions) =>
  versions.map((version) => ({ value: String(version), label: `Version ${version}` })).reverse();

/**
 * The differences between two versions, always from the older to the newer one.
 * @param {{selected: Api.SubjectDetails, compared: Api.SubjectDetails}} props
 */
function Changes({ selected, compared }) {
  const isComparedOlder = compared.version < selected.version;
  const older = isComparedOlder ? compared : selected;
  const newer = isComparedOlder ? selected : compared;
  const label = `Changes from version ${older.version} to ${newer.version}`;

  return html`
    <h2>${label}</h2>
    <${Diff} old=${formatted(older.schema)} text=${formatted(newer.schema)} label=${label} />`;
}

/**
 * The menus for the version to show, and for the version to compare it with.
 * @param {object} props
 * @param {Api.SubjectDetails} props.selected
 * @param {string} props.comparedVersion Empty without a comparison.
 */
function VersionMenus({ selected: { version, versions }, comparedVersion }) {
  const selectVersion = (/** @type {FieldEvent} */ { currentTarget: { value } }) => {
    // A version is not compared with itself.
    if (value === comparedVersion) setQuery({ version: value, compare: null });
    else setQuery({ version: value });
  };

  const otherVersions = versions.filter((candidate) => candidate !== version);
  const compareOptions = [{ value: "", label: "Nothing" }, ...versionOptions(otherVersions)];
  const compareMenu = html`<${Select} label="Compare with" options=${compareOptions}
    value=${comparedVersion}
    onChange=${(event) => setQuery({ compare: event.currentTarget.value || null })} />`;

  return html`
    <${Select} label="Show" options=${versionOptions(versions)} value=${String(version)}
      onChange=${selectVersion} />
    ${versions.length > 1 && compareMenu}`;
}

/**
 * The text of the selected version, or its differences from the version in the URL's `compare`.
 * @param {Props} props
 */
function SchemaText({ subject, selected }) {
  const comparedVersion = useRoute().query.compare ?? "";
  const comparedResource = useApi(comparedVersion ? "subject" : null, {
    subject,
    version: comparedVersion,
  });

  const text = formatted(selected.schema);
  const diff = (/** @type {Api.SubjectDetails} */ compared) =>
    html`<${Changes} selected=${selected} compared=${compared} />`;
  const content = comparedVersion
    ? html`<${Loaded} resource=${comparedResource}>${diff}<//>`
    : html`<${Code} text=${text} label="Schema" />`;

  return html`
    <div class="toolbar inline-fields section">
      <${VersionMenus} selected=${selected} comparedVersion=${comparedVersion} />
      <${CopyButton} text=${text} label="Copy the schema" />
    </div>
    ${content}`;
}

/** @param {Props} props */
const Actions = ({ subject, selected }) => html`
  <${Action} id="register" icon="plus" text="New version" denied=${selected.change_denied}>
    <${RegisterSchema} subject=${subject} base=${selected} />
  <//>
  <${Action} id="delete" icon="trash" text="Delete" denied=${selected.change_denied}>
    <${DeleteSchema} subject=${subject} selected=${selected} />
  <//>`;

/** @param {{subject: string}} props */
export default function Subject({ subject }) {
  const resource = useApi("subject", { subject, version: useRoute().query.version });
  const selected = resource.data;

  const status = selected && html`<${Badge}>${typeName(selected.type)}<//>`;
  const actions = selected && html`<${Actions} subject=${subject} selected=${selected} />`;

  return html`
    <${PageHeader} title=${subject} crumbs=${[{ label: "Schemas", href: href(["schemas"]) }]}
      status=${status}>
      ${actions}
    <//>
    <${Loaded} resource=${resource}>${(selected) => html`
      <${Figures} subject=${subject} selected=${selected} />
      <${SchemaText} subject=${subject} selected=${selected} />`}
    <//>`;
}
