// @ts-check
/** The lists of topics without readers, of topics without writers, and of unused ACLs. */

import { integer } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { Badge, Time } from "../../ui/value.js";
import { Ago, None, TopicLink } from "../clients/cells.js";

/** @param {{ms: string | null | undefined}} props */
export const Since = ({ ms }) => ms && html`<small>Requests observed since <${Time} ms=${ms} /></small>`;

function Unused({ path, query = {}, caption, columns, empty }) {
  const list = useList({ sort: "name" });
  const resource = useApi(path, { ...list.query, ...query }, { everyMs: 15_000 });
  const none = ({ omissions }) => html`<${Empty} icon="good" title=${empty}>
    ${omissions.length > 0 && html`<p>Topics whose leaders have no client data are not checked.</p>`}<//>`;
  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter by name" /><${Since} ms=${resource.data?.since_ms} />
    </div>
    <${Loaded} resource=${resource}>${(page) => html`
      <${Table} caption=${caption} columns=${columns} rowKey=${(row) => row.name ?? JSON.stringify(row)} list=${list}
        page=${page} isLoading=${resource.isLoading} empty=${none(page)} />`}
    <//>`;
}

/** `other` is the role that the topics may have: "writers" or "readers". */
const topicColumns = (other, label) => [
  { label: "Topic", sort: "name", cell: ({ name }) => html`<${TopicLink} topic=${name} />` },
  { label: "Partitions", isNumeric: true, cell: (row) => integer(row.partitions) },
  {
    label,
    isNumeric: true,
    cell: (row) =>
      row[other]
        ? html`<a href=${href(["lineage"], { topic: row.name })}>${integer(row[other])}</a>`
        : html`<${None} />`,
  },
  { label: "Last request", cell: ({ last_seen_ms: ms }) => (ms ? html`<${Ago} ms=${ms} />` : html`<${None} />`) },
];

const ACL_COLUMNS = [
  {
    label: "Principal",
    sort: "name",
    cell: ({ principal }) => html`<a href=${href(["access", "acls"], { principal })}>${principal}</a>`,
  },
  { label: "Operation", cell: ({ operation }) => (operation === "read" ? "Read" : "Write") },
  {
    label: "Topic",
    cell: ({ topic, is_prefix }) => {
      if (is_prefix) return html`${topic} <${Badge}>prefix<//>`;
      return topic === "*" ? "all topics" : html`<${TopicLink} topic=${topic} />`;
    },
  },
  { label: "Host", cell: ({ host }) => (host === "*" ? "any" : host) },
];

export const WithoutReaders = () =>
  html`<${Unused} path="lineage/topics" query=${{ without: "readers" }} caption="Topics without readers"
    columns=${topicColumns("writers", "Writers")} empty="No topic without readers" />`;

export const WithoutWriters = () =>
  html`<${Unused} path="lineage/topics" query=${{ without: "writers" }} caption="Topics without writers"
    columns=${topicColumns("readers", "Readers")} empty="No topic without writers" />`;

export const UnusedAcls = () =>
  html`<${Unused} path="lineage/acls" caption="Unused ACLs" columns=${ACL_COLUMNS}
    empty="No unused ACL for reading or writing" />`;
