/** The subjects of the schema registry. */

import { integer } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { Action } from "../ui/dialog.js";
import { Empty, Loaded } from "../ui/feedback.js";
import { PageHeader } from "../ui/page.js";
import { Filter, Table, useList } from "../ui/table.js";
import { Badge, Integer, Unknown } from "../ui/value.js";
import { RegisterSchema, SetCompatibility } from "./schema/changes.js";
import { levelName, NoRegistry, typeName } from "./schema/version.js";

function typeBadge(/** @type {Api.SubjectRow} */ { type }) {
  if (!type) return html`<${Unknown} />`;
  return html`<${Badge}>${typeName(type)}<//>`;
}

function topicLink(/** @type {Api.SubjectRow} */ { topic }) {
  if (!topic) return html`<span class="soft">–</span>`;
  return html`<a href=${href(["topics", topic])}>${topic}</a>`;
}

/** @type {Column<Api.SubjectRow>[]} */
const COLUMNS = [
  {
    label: "Subject",
    sort: "name",
    cell: ({ name }) => html`<a href=${href(["schemas", name])}>${name}</a>`,
  },
  {
    label: "Type",
    isBesideName: true,
    cell: typeBadge,
  },
  {
    label: "Latest version",
    isNumeric: true,
    cell: ({ version }) => html`<${Integer} value=${version} />`,
  },
  { label: "Schema id", isNumeric: true, cell: ({ id }) => id ?? html`<${Unknown} />` },
  { label: "Topic", cell: topicLink },
];

const NoSubjects = () =>
  html`<${Empty} icon="schema" title="No subjects yet">
    <p>
      Serializers register a schema when they first use it. You see the subjects of the topics that
      you may read or write, and the others with DescribeConfigs on the cluster.
    </p>
  <//>`;

/** @param {{list: List, page: Api.Output<"subjects">, isLoading: boolean}} props */
function SubjectTable({ list, page, isLoading }) {
  const empty = html`<${NoSubjects} />`;
  return html`<${Table} caption="Subjects" columns=${COLUMNS} rowKey=${({ name }) => name}
    list=${list} page=${page} isLoading=${isLoading} empty=${empty} />`;
}

export default function Schemas() {
  const hasRegistry = useSession().features.schema_registry;
  const list = useList({ sort: "name" });
  const subjects = useApi(hasRegistry ? "subjects" : null, list.query);
  if (!hasRegistry) return html`<${PageHeader} title="Schemas" /><${NoRegistry} />`;

  const { default_compatibility: level, change_denied: denied } = subjects.data ?? {};
  const total = subjects.data && html`<${Badge}>${integer(subjects.data.total)}<//>`;
  const setDefault =
    level &&
    html`<${Action} id="compatibility" icon="edit" text="Default compatibility: ${levelName(level)}"
      denied=${denied}>
      <${SetCompatibility} subject=${null} current=${level} />
    <//>`;
  const table = (/** @type {Api.Output<"subjects">} */ page) =>
    html`<${SubjectTable} list=${list} page=${page} isLoading=${subjects.isLoading} />`;

  return html`
    <${PageHeader} title="Schemas" status=${total}>
      ${setDefault}
      <${Action} id="register" kind="primary" icon="plus" text="Register a schema" denied=${denied}>
        <${RegisterSchema} />
      <//>
    <//>
    <div class="toolbar"><${Filter} list=${list} label="Filter subjects" /></div>
    <${Loaded} resource=${subjects}>${table}<//>`;
}
