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
function ReferenceFacts({ references }) {
  if (references.length === 0) return null;

  const links = html`<${References} references=${references} />`;
  return html`<${Facts} items=${[["References", links]]} />`;
}

/**
 * The text of a schema, below the schemas that it refers to.
 * @param {{subject: string, details: Api.SubjectDetails}} props
 */
const SchemaText = ({ subject, details }) => html`
  <${ReferenceFacts} references=${details.references} />
  <${Code} text=${formatted(details.schema)} label="Schema of ${subject}" />`;

/** Returns a line such as "Avro · version 3 · id 17 · compatibility: backward". */
function describeVersion(/** @type {Api.SubjectDetails} */ { type, version, id, compatibility }) {
  const description = `${typeName(type)} · version ${version} · id ${id}`;
  if (!compatibility?.level) return description;
  return `${description} · compatibility: ${levelName(compatibility.level).toLowerCase()}`;
}

/** @param {{subject: string}} props */
function LatestVersion({ subject }) {
  const resource = useApi("subject", { subject });
  const description = resource.data?.type && describeVersion(resource.data);
  const allVersions = html`<a class="button" href=${href(["schemas", subject])}>All versions</a>`;

  return html`<${Section} title=${subject} description=${description} actions=${allVersions}>
    <${Loaded} resource=${resource}>
      ${(details) => html`<${SchemaText} subject=${subject} details=${details} />`}
    <//>
  <//>`;
}

/** @param {{topic: string, denied: Denial}} props */
function NoSchema({ topic, denied }) {
  const subject = `${topic}-value`;
  const register = html`<${Action} id="register" icon="plus" text="Register a schema"
    denied=${denied}>
    <${RegisterSchema} subject=${subject} />
  <//>`;

  return html`<div class="table">
    <${Empty} icon="schema" title="No schema found">
      <p>
        The registry has no subject such as <code>${subject}</code> that you may see. Subjects that
        are named after a record type are in the <a href=${href(["schemas"])}>list of schemas</a>.
      </p>
      ${register}
    <//>
  </div>`;
}

/**
 * A section for each subject on the page, and a link to the full list if there are more.
 * @param {{topic: string, page: Api.Output<"subjects">}} props
 */
function Subjects({ topic, page: { items, total, change_denied: denied } }) {
  if (total === 0) return html`<${NoSchema} topic=${topic} denied=${denied} />`;

  const sections = items.map(({ name }) => html`<${LatestVersion} key=${name} subject=${name} />`);
  const listLink = html`<a href=${href(["schemas"], { filter: topic })}>All ${total} subjects</a>`;
  return html`
    ${sections}
    ${total > items.length && listLink}`;
}

/** @param {import("../topic.js").TabProps} props */
export default function Schema({ topic: { name } }) {
  const hasRegistry = useSession().features.schema_registry;
  const subjects = useApi(hasRegistry ? "subjects" : null, {
    topic: name,
    order: "desc",
    limit: SUBJECTS_MAX,
  });
  if (!hasRegistry) return html`<${NoRegistry} />`;

  return html`<${Loaded} resource=${subjects}>
    ${(page) => html`<${Subjects} topic=${name} page=${page} />`}
  <//>`;
}
