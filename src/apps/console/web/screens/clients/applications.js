/** The list of applications. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { useRoute } from "../../lib/route.js";
import { Button } from "../../ui/button.js";
import { ClusterCommand } from "../../ui/cluster-command.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import {
  Ago,
  application,
  commas,
  None,
  Problems,
  software,
  throughput,
  TopicLink,
} from "./cells.js";

function traffic(
  /** @type {Api.Traffic} */ { bytes_per_second, topics, topic_count },
  /** @type {string} */ tab,
) {
  if (topic_count === 0) return html`<${None} />`;

  const more = topic_count - topics.length;
  const links = topics.map((topic) => html`<${TopicLink} topic=${topic} tab=${tab} />`);
  return html`${commas(links)}${more > 0 && ` and ${more} more`}
    <small>${throughput(bytes_per_second)}</small>`;
}

/**
 * The console reads nearly every topic, for searches and for the time lag. The page of the client
 * names the topics.
 */
const reads = (/** @type {Api.ApplicationRow} */ { client_id, reads }) =>
  client_id === "ottla-console" && reads.topic_count > 0
    ? html`<span class="soft">for this console</span>
        <small>${throughput(reads.bytes_per_second)}</small>`
    : traffic(reads, "consumers");

/** @type {Column<Api.ApplicationRow>[]} */
const COLUMNS = [
  { label: "Client id", sort: "name", cell: application },
  { label: "Software", cell: software },
  {
    label: "Writes",
    sort: "writes",
    order: "desc",
    cell: (row) => traffic(row.writes, "producers"),
  },
  { label: "Reads", sort: "reads", order: "desc", cell: reads },
  {
    label: "Last seen",
    sort: "last_seen",
    order: "desc",
    isOptional: true,
    cell: (row) => html`<${Ago} ms=${row.last_seen_ms} />`,
  },
  {
    label: "Problems",
    sort: "problems",
    order: "desc",
    cell: (row) =>
      html`<${Problems} row=${row} throttleMs=${row.throttle_ms} hints=${row.hints} />`,
  },
];

const NoClients = () =>
  html`<${Empty} icon="client" title="No clients">
    <p>An application appears here with its first request. It needs no agent and no setting.</p>
    <${ClusterCommand} text="echo hello | ottla produce greetings --create" />
  <//>`;

export default function Applications() {
  const { principal, client_id } = useRoute().query;
  const list = useList({ sort: "problems", order: "desc" });
  const clients = useApi(
    "clients",
    { ...list.query, principal: principal || null, client_id },
    { everyMs: 5000 },
  );

  /** @type {(name: string, label: string, value?: string) => Children} */
  const restriction = (name, label, value) =>
    value &&
    html`<${Button} icon="close" title="Show all clients"
      onClick=${() => list.set({ [name]: null })}>
      ${label} ${value}
    <//>`;

  return html`
    <div class="toolbar">
      <${Filter} list=${list} label="Filter by client or topic" />
      ${restriction("principal", "Principal", principal)}
      ${restriction("client_id", "Client id", client_id)}
    </div>
    <${Loaded} resource=${clients}>${(page) => html`
      <${Table} caption="Applications" columns=${COLUMNS} list=${list} page=${page}
        isLoading=${clients.isLoading} empty=${html`<${NoClients} />`}
        rowKey=${(row) => JSON.stringify([row.principal, row.client_id])} />`}
    <//>`;
}
