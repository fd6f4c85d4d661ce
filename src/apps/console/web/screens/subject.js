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
function Figures({
  subject,
  selected: { version, versions, id, compatibility, topic, references, change_denied },
}) {
  const { level, is_default: isDefault } = compatibility;
  const edit = html`<${Action} id="compatibility" kind="quiet" icon="edit"
    label="Edit the compatibility level" denied=${change_denied}>
    <${SetCompatibility} subject=${subject} current=${isDefault ? null : level} />
  <//>`;
  const age = version === versions.at(-1) ? "Latest" : "Older";
  const facts = [
    topic && ["Topic", html`<a href=${href(["topics", topic])}>${topic}</a>`],
    references.length > 0 && ["References", html`<${References} references=${references} />`],
  ].filter((fact) => Array.isArray(fact));

  return html`
    <${Stats}>
      <${Stat} label="Version" detail="${age} of ${plural(versions.length, "version")}">
        ${integer(version)}
      <//>
      <${Stat} label="Schema id" detail="Written into each record">${id}<//>
      <${Stat} label=${isDefault ? "Compatibility (default)" : "Compatibility"} action=${edit}
        detail=${level && Object.hasOwn(LEVELS, level) && LEVELS[level]}>
        ${level ? levelName(level) : html`<${Unknown} reason="The registry reports no level" />`}
      <//>
    <//>
    ${facts.length > 0 && html`<${Facts} items=${facts} />`}`;
}

/** @param {Props} props */
function Text({ subject, selected: { version, versions, schema } }) {
  const { compare = "" } = useRoute().query;
  const other = useApi(compare ? "subject" : null, { subject, version: compare });

  const options = (/** @type {number[]} */ numbers) =>
    numbers.map((number) => ({ value: String(number), label: `Version ${number}` })).reverse();
  const others = [
    { value: "", label: "Nothing" },
    ...options(versions.filter((other) => other !== version)),
  ];
  const show = (/** @type {FieldEvent} */ { currentTarget: { value } }) =>
    setQuery({ version: value, ...(value === compare && { compare: null }) });
  const compareField =
    versions.length > 1 &&
    html`<${Select} label="Compare with" options=${others} value=${compare}
      onChange=${(event) => setQuery({ compare: event.currentTarget.value || null })} />`;

  const text = formatted(schema);
  const diff = (/** @type {Api.SubjectDetails} */ compared) => {
    const texts = [formatted(compared.schema), text];
    const [old, next] = compared.version < version ? texts : texts.reverse();
    const from = Math.min(compared.version, version);
    const to = Math.max(compared.version, version);
    const label = `Changes from version ${from} to ${to}`;
    return html`<h2>${label}</h2><${Diff} old=${old} text=${next} label=${label} />`;
  };
  const content = compare
    ? html`<${Loaded} resource=${other}>${diff}<//>`
    : html`<${Code} text=${text} label="Schema" />`;

  return html`
    <div class="toolbar inline-fields section">
      <${Select} label="Show" options=${options(versions)} value=${String(version)}
        onChange=${show} />
      ${compareField}
      <${CopyButton} text=${text} label="Copy the schema" />
    </div>
    ${content}`;
}

/** @param {{subject: string}} props */
export default function Subject({ subject }) {
  const resource = useApi("subject", { subject, version: useRoute().query.version });
  const selected = resource.data;

  const actions =
    selected &&
    html`
      <${Action} id="register" icon="plus" text="New version" denied=${selected.change_denied}>
        <${RegisterSchema} subject=${subject} base=${selected} />
      <//>
      <${Action} id="delete" icon="trash" text="Delete" denied=${selected.change_denied}>
        <${DeleteSchema} subject=${subject} selected=${selected} />
      <//>`;

  return html`
    <${PageHeader} title=${subject} crumbs=${[{ label: "Schemas", href: href(["schemas"]) }]}
      status=${selected && html`<${Badge}>${typeName(selected.type)}<//>`}>
      ${actions}
    <//>
    <${Loaded} resource=${resource}>${(selected) => html`
      <${Figures} subject=${subject} selected=${selected} />
      <${Text} subject=${subject} selected=${selected} />`}
    <//>`;
}
