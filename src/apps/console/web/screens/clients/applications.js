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

/** Links to some topics that an application reads or writes, above its throughput. */
function traffic(
  /** @type {Api.Traffic} */ { bytes_per_second, topics, topic_count },
  /** @type {string} */ tab,
) {
  if (topic_count === 0) return html`<${None} />`;

  const links = topics.map((topic) => html`<${TopicLink} topic=${topic} tab=${tab} />`);
  const omitted = topic_count - topics.length;
  const more = omitted > 0 && ` and ${omitted} more`;
  return html`${commas(links)}${more}<small>${throughput(bytes_per_second)}</small>`;
}

/**
 * The console itself reads nearly every topic, for searches and for the time lag, so its row names
 * no topics. The page of that client lists them.
 */
function reads(/** @type {Api.ApplicationRow} */ { client_id, reads }) {
  if (client_id === "ottla-console" && reads.topic_count > 0) {
    return html`<span class="soft">for this console</span>
      <small>${throughput(reads.bytes_per_second)}</small>`;
  }
  return traffic(reads, "consumers");
}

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

/**
 * A button that shows to which principal or client id the list is restricted, and lifts that
 * restriction. `name` is the URL parameter.
 * @param {{list: import("../../ui/table.js").List, name: string, label: string, value?: string}}
 *   props
 */
function Restriction({ list, name, label, value }) {
  if (!value) return null;

  const clear = () => list.set({ [name]: null });
  return html`<${Button} icon="close" title="Show all clients" onClick=${clear}>
    ${label} ${value}
  <//>`;
}

const rowKey = (/** @type {Api.ApplicationRow} */ row) =>
  JSON.stringify([row.principal, row.client_id]);

export default function Applications() {
  const { principal, client_id } = useRoute().query;
  const list = useList({ sort: "problems", order: "desc" });
  const clients = useApi(
    "clients",
    { ...list.query, principal: principal || null, client_id },
    { everyMs: 5000 },
  );

  const empty = html`<${NoClients} />`;

  return html`
    <div class="toolbar">
      <${Filter} list=${list} label="Filter by client or topic" />
      <${Restriction} list=${list} name="principal" label="Principal" value=${principal} />
      <${Restriction} list=${list} name="client_id" label="Client id" value=${client_id} />
    </div>
    <${Loaded} resource=${clients}>${(page) => html`
      <${Table} caption="Applications" columns=${COLUMNS} list=${list} page=${page}
        isLoading=${clients.isLoading} empty=${empty} rowKey=${rowKey} />`}
    <//>`;
}
