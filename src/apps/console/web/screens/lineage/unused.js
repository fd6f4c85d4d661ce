/** The lists of topics without readers, of topics without writers, and of unused ACLs. */

import { integer } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { Badge, Time } from "../../ui/value.js";
import { Ago, None, TopicLink } from "../clients/cells.js";

const POLL = { everyMs: 15_000 };

/** @param {{ms: string | null | undefined}} props */
export const Since = ({ ms }) =>
  ms && html`<small>Requests observed since <${Time} ms=${ms} /></small>`;

/** A topic has a name. Only all of its fields together identify an ACL. */
const keyOf = (/** @type {Api.UnusedTopic | Api.UnusedAcl} */ row) =>
  "name" in row ? row.name : JSON.stringify(row);

/** @param {{title: string, omissions: Api.Omission[]}} props */
function NothingUnused({ title, omissions }) {
  const caveat = html`<p>Topics whose leaders have no client data are not checked.</p>`;
  return html`<${Empty} icon="good" title=${title}>${omissions.length > 0 && caveat}<//>`;
}

/**
 * @template {Api.UnusedTopic | Api.UnusedAcl} T
 * @param {object} props
 * @param {List} props.list
 * @param {Resource<Omit<Api.Output<"lineage/acls">, "items"> & {items: T[]}>} props.resource
 * @param {string} props.caption
 * @param {Column<T>[]} props.columns
 * @param {string} props.empty
 */
function Unused({ list, resource, caption, columns, empty }) {
  /** @param {NonNullable<typeof resource.data>} page */
  function table(page) {
    const nothing = html`<${NothingUnused} title=${empty} omissions=${page.omissions} />`;
    return html`<${Table} caption=${caption} columns=${columns} rowKey=${keyOf} list=${list}
      page=${page} isLoading=${resource.isLoading} empty=${nothing} />`;
  }

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter by name" /><${Since} ms=${resource.data?.since_ms} />
    </div>
    <${Loaded} resource=${resource}>${table}<//>`;
}

/** The number of writers or readers of a topic, as a link to its graph. */
function clientCount(
  /** @type {Api.UnusedTopic} */ row,
  /** @type {"writers" | "readers"} */ role,
) {
  if (!row[role]) return html`<${None} />`;
  return html`<a href=${href(["lineage"], { topic: row.name })}>${integer(row[role])}</a>`;
}

/** The time of the last request for a topic, or along an edge of the graph. */
export function lastRequest(/** @type {Api.UnusedTopic | Api.Edge} */ { last_seen_ms: ms }) {
  if (!ms) return html`<${None} />`;
  return html`<${Ago} ms=${ms} />`;
}

/**
 * `other` is the role that the topics may have.
 * @type {(other: "writers" | "readers", label: string) => Column<Api.UnusedTopic>[]}
 */
const topicColumns = (other, label) => [
  { label: "Topic", sort: "name", cell: ({ name }) => html`<${TopicLink} topic=${name} />` },
  { label: "Partitions", isNumeric: true, cell: (row) => integer(row.partitions) },
  { label, isNumeric: true, cell: (row) => clientCount(row, other) },
  { label: "Last request", cell: lastRequest },
];

const aclPrincipal = (/** @type {Api.UnusedAcl} */ { principal }) =>
  html`<a href=${href(["access", "acls"], { principal })}>${principal}</a>`;

function aclTopic(/** @type {Api.UnusedAcl} */ { topic, is_prefix }) {
  if (is_prefix) return html`${topic} <${Badge}>prefix<//>`;
  if (topic === "*") return "all topics";
  return html`<${TopicLink} topic=${topic} />`;
}

/** @type {Column<Api.UnusedAcl>[]} */
const ACL_COLUMNS = [
  { label: "Principal", sort: "name", cell: aclPrincipal },
  { label: "Operation", cell: ({ operation }) => (operation === "read" ? "Read" : "Write") },
  { label: "Topic", cell: aclTopic },
  { label: "Host", cell: ({ host }) => (host === "*" ? "any" : host) },
];

/** @param {{without: "readers" | "writers", columns: Column<Api.UnusedTopic>[]}} props */
function UnusedTopics({ without, columns }) {
  const list = useList({ sort: "name" });
  const resource = useApi("lineage/topics", { ...list.query, without }, POLL);
  return html`<${Unused} list=${list} resource=${resource} caption="Topics without ${without}"
    columns=${columns} empty="No topic without ${without}" />`;
}

export const WithoutReaders = () =>
  html`<${UnusedTopics} without="readers" columns=${topicColumns("writers", "Writers")} />`;

export const WithoutWriters = () =>
  html`<${UnusedTopics} without="writers" columns=${topicColumns("readers", "Readers")} />`;

export function UnusedAcls() {
  const list = useList({ sort: "name" });
  const resource = useApi("lineage/acls", list.query, POLL);
  return html`<${Unused} list=${list} resource=${resource} caption="Unused ACLs"
    columns=${ACL_COLUMNS} empty="No unused ACL for reading or writing" />`;
}
