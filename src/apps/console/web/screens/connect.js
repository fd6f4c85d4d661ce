/** The connectors of all Kafka Connect clusters. */

import { integer } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, useRoute } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { Command } from "../ui/button.js";
import { Action } from "../ui/dialog.js";
import { Empty, Loaded, Notice } from "../ui/feedback.js";
import { PageHeader } from "../ui/page.js";
import { Filter, localPage, Table, useList } from "../ui/table.js";
import { Badge, Count } from "../ui/value.js";
import { CreateConnector } from "./connect/editor.js";
import { capitalized, simpleName, State, Topics } from "./connect/summary.js";

const URL_SETTING = "ottla.console.connect.NAME.url";

/** The second line of the name of a failed connector. */
const failure = (/** @type {Api.ConnectorSummary} */ row) =>
  row.failure && html`<small class="clamped">${row.failure}</small>`;

function linkedName(/** @type {Api.ConnectorSummary} */ row) {
  const link = href(["connect", row.cluster, row.name]);
  return html`<a href=${link}>${row.name}</a>${failure(row)}`;
}

/** Only a sink reads from topics, so only a sink has a lag. */
function sinkLag(/** @type {Api.ConnectorSummary & Partial<Api.ConnectorRow>} */ row) {
  if (row.type !== "sink") return html`<span class="soft">–</span>`;
  return html`<${Count} value=${row.lag} />`;
}

/** @type {Record<string, Column<Api.ConnectorSummary & Partial<Api.ConnectorRow>>>} */
const COLUMNS = {
  name: { label: "Name", sort: "name", cell: linkedName },
  plainName: { label: "Name", cell: (row) => html`${row.name}${failure(row)}` },
  state: {
    label: "State",
    sort: "state",
    isBesideName: true,
    cell: (row) => html`<${State} state=${row.state} />`,
  },
  cluster: { label: "Cluster", sort: "cluster", cell: (row) => row.cluster },
  type: {
    label: "Type",
    isOptional: true,
    cell: (row) => html`${capitalized(row.type)}<small>${simpleName(row.class ?? "")}</small>`,
  },
  tasks: {
    label: "Running tasks",
    sort: "tasks",
    isNumeric: true,
    cell: (row) => `${integer(row.running_tasks)} of ${integer(row.tasks)}`,
  },
  lag: { label: "Lag", isNumeric: true, cell: sinkLag },
  topics: { label: "Topics", cell: (row) => html`<${Topics} connector=${row} max=${2} />` },
};

/** @param {{topics: {name: string}[]}} props */
function StatusTopicLinks({ topics }) {
  const links = topics.map(
    ({ name }) =>
      html`<a class="button" href=${href(["connect"], { status_topic: name })}>${name}</a>`,
  );
  return html`
    <p class="section">
      Without a URL, the console can show the states in a cluster's status topic:
    </p>
    <div class="row">${links}</div>`;
}

function NotConfigured() {
  const candidates = useApi("topics", { filter: "status" }).data?.items ?? [];
  const compacted = candidates
    .filter((topic) => topic.cleanup_policy?.includes("compact") ?? true)
    .slice(0, 5);

  return html`
    <${PageHeader} title="Connect" />
    <div class="table">
      <${Empty} icon="connect" title="No Connect cluster is configured">
        <p>
          To see and operate connectors, add the URL of a worker
          to <code>server.properties</code> and restart this node. Choose any name in place
          of <code>main</code>.
        </p>
        <${Command} text="ottla.console.connect.main.url=http://localhost:8083"
          label="Copy the setting" />
        ${compacted.length > 0 && html`<${StatusTopicLinks} topics=${compacted} />`}
      <//>
    </div>`;
}

/**
 * The connectors in a status topic. They have no screen of their own, and cannot be sorted.
 * @param {{list: List, connectors: Api.ConnectorSummary[]}} props
 */
function StatusTopicTable({ list, connectors }) {
  const { plainName, state, tasks, topics } = COLUMNS;
  const columns = [plainName, state, tasks, topics].map((column) => ({
    ...column,
    sort: undefined,
  }));
  const page = localPage(list, connectors, columns, ({ name }) => name);
  const empty = html`<${Empty} icon="connect" title="This topic records no connectors" />`;

  return html`<${Table} caption="Connectors" columns=${columns} rowKey=${({ name }) => name}
    list=${list} page=${page} empty=${empty} />`;
}

/** @param {{topic: string}} props */
function FromStatusTopic({ topic }) {
  const list = useList();
  const resource = useApi("connect/status-topic", { topic }, { everyMs: 15_000 });
  const crumbs = [{ label: "Connect", href: href(["connect"]) }];
  const readOnly = html`<${Badge}>read-only<//>`;

  return html`
    <${PageHeader} title=${topic} crumbs=${crumbs} status=${readOnly} />
    <${Notice}>
      These states are from the status topic. Settings, error messages and actions
      need <code>${URL_SETTING}</code>.
    <//>
    <div class="toolbar"><${Filter} list=${list} label="Filter connectors" /></div>
    <${Loaded} resource=${resource}>
      ${({ items }) => html`<${StatusTopicTable} list=${list} connectors=${items} />`}
    <//>`;
}

/** @param {{isComplete: boolean}} props */
function NoConnectors({ isComplete }) {
  if (!isComplete) {
    return html`<${Empty} icon="connect" title="The connectors are unknown">
      <p>
        Check that the worker runs, and that <code>${URL_SETTING}</code> names its REST listener.
      </p>
    <//>`;
  }

  return html`<${Empty} icon="connect" title="No connectors yet">
    <p>
      A source connector copies data from another system into topics, and a sink connector copies
      it out.
    </p>
  <//>`;
}

/** @param {{list: List, page: Api.Output<"connectors">, isLoading: boolean}} props */
function ConnectorTable({ list, page, isLoading }) {
  const { name, state, cluster, type, tasks, lag, topics } = COLUMNS;
  const columns = [name, state];
  if (page.clusters.length > 1) columns.push(cluster);
  columns.push(type, tasks, lag, topics);

  const keyOf = (/** @type {Api.ConnectorSummary} */ row) => `${row.cluster}.${row.name}`;
  const empty = html`<${NoConnectors} isComplete=${page.omissions.length === 0} />`;
  return html`<${Table} caption="Connectors" columns=${columns} rowKey=${keyOf} list=${list}
    page=${page} isLoading=${isLoading} empty=${empty} />`;
}

/**
 * The button that creates a connector. It is denied if the user may edit none of the clusters.
 * @param {{clusters: Api.Output<"connectors">["clusters"]}} props
 */
function CreateAction({ clusters }) {
  const editable = clusters.filter((cluster) => !cluster.edit_denied).map(({ name }) => name);
  const denied = editable.length === 0 && clusters[0].edit_denied;

  return html`<${Action} id="create" kind="primary" icon="plus" text="Create connector"
    denied=${denied}>
    <${CreateConnector} clusters=${editable} />
  <//>`;
}

function Connectors() {
  const list = useList({ sort: "state" });
  const resource = useApi("connectors", list.query, { everyMs: 5000 });
  const { data, isLoading } = resource;

  const total = data && html`<${Badge}>${integer(data.total)}<//>`;
  const create = data && html`<${CreateAction} clusters=${data.clusters} />`;

  return html`
    <${PageHeader} title="Connect" status=${total}>${create}<//>
    <div class="toolbar"><${Filter} list=${list} label="Filter by connector or topic" /></div>
    <${Loaded} resource=${resource}>
      ${(page) => html`<${ConnectorTable} list=${list} page=${page} isLoading=${isLoading} />`}
    <//>`;
}

export default function Connect() {
  const topic = useRoute().query.status_topic;
  const isConfigured = useSession().features.connect.length > 0;
  if (topic) return html`<${FromStatusTopic} topic=${topic} />`;
  return isConfigured ? html`<${Connectors} />` : html`<${NotConfigured} />`;
}
