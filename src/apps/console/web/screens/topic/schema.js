/** The latest schemas of the subjects that are named after a topic. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { useSession } from "../../lib/session.js";
import { Code } from "../../ui/code.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Facts, Section } from "../../ui/page.js";
import { RegisterSchema } from "../schema/changes.js";
import { formatted, levelName, NoRegistry, References, typeName } from "../schema/version.js";

const SUBJECTS_MAX = 10;

/** @param {{references: Api.SubjectDetails["references"]}} props */
const ReferenceFacts = ({ references }) =>
  html`<${Facts} items=${[["References", html`<${References} references=${references} />`]]} />`;

/** @param {{subject: string}} props */
function Latest({ subject }) {
  const resource = useApi("subject", { subject });
  const { type, version, id, compatibility } = resource.data ?? {};
  const level = compatibility?.level
    ? ` · compatibility: ${levelName(compatibility.level).toLowerCase()}`
    : "";
  const description = type && `${typeName(type)} · version ${version} · id ${id}${level}`;

  return html`<${Section} title=${subject} description=${description}
    actions=${html`<a class="button" href=${href(["schemas", subject])}>All versions</a>`}>
    <${Loaded} resource=${resource}>${({ schema, references }) => html`
      ${references.length > 0 && html`<${ReferenceFacts} references=${references} />`}
      <${Code} text=${formatted(schema)} label="Schema of ${subject}" />`}
    <//>
  <//>`;
}

/** @param {{topic: string, denied: Denial}} props */
const NoSchema = ({ topic, denied }) =>
  html`<div class="table"><${Empty} icon="schema" title="No schema found">
    <p>${"The registry has no subject such as "}
      <code>${topic}-value</code> that you may see. Subjects that are named
      after a record type are in the <a href=${href(["schemas"])}>list of schemas</a>.</p>
    <${Action} id="register" icon="plus" text="Register a schema" denied=${denied}>
      <${RegisterSchema} subject="${topic}-value" /><//>
  <//></div>`;

/** @param {import("../topic.js").TabProps} props */
export default function Schema({ topic: { name } }) {
  const hasRegistry = useSession().features.schema_registry;
  const subjects = useApi(hasRegistry ? "subjects" : null, {
    topic: name,
    order: "desc",
    limit: SUBJECTS_MAX,
  });
  if (!hasRegistry) return html`<${NoRegistry} />`;

  const allSubjects = (/** @type {number} */ total) =>
    html`<a href=${href(["schemas"], { filter: name })}>All ${total} subjects</a>`;
  return html`<${Loaded} resource=${subjects}>${({ items, total, change_denied: denied }) => html`
    ${items.map((subject) => html`<${Latest} key=${subject.name} subject=${subject.name} />`)}
    ${total === 0 && html`<${NoSchema} topic=${name} denied=${denied} />`}
    ${total > items.length && allSubjects(total)}`}
  <//>`;
}
