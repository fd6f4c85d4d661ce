/** The only screen of a dedicated controller, which cannot serve topics or groups. */

import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { useSession } from "../lib/session.js";
import { Empty, Loaded } from "../ui/feedback.js";
import { PageHeader, Section, Stat, Stats } from "../ui/page.js";
import { Table } from "../ui/table.js";
import { Badge, Status, Unknown } from "../ui/value.js";

/** @typedef {Api.Nodes["brokers"][number]} Broker */

function stateCell(/** @type {Broker} */ broker) {
  if (broker.is_fenced) return html`<${Badge} tone="bad">Fenced<//>`;
  return html`<${Status} tone="good">Active<//>`;
}

function endpointsCell(/** @type {Broker} */ { endpoints }) {
  if (endpoints.length === 0) return html`<${Unknown} reason="Needs Describe on the cluster" />`;
  return html`<code>${endpoints.join(", ")}</code>`;
}

/** @type {Column<Broker>[]} */
const COLUMNS = [
  { label: "Broker", cell: ({ id }) => id },
  { label: "State", cell: stateCell },
  { label: "Rack", cell: ({ rack }) => rack ?? html`<span class="soft">not set</span>` },
  { label: "Endpoints", isWide: true, cell: endpointsCell },
];

const DESCRIPTION =
  "This node is a dedicated controller. Open the console of a broker to see topics and groups.";

/** @param {{quorum: NonNullable<Api.Nodes["quorum"]>}} props */
const QuorumFigures = ({ quorum }) =>
  html`<${Stats}>
    <${Stat} label="Quorum leader">${quorum.leader_id ?? html`<${Unknown} />`}<//>
    <${Stat} label="Voters">${quorum.voters.join(", ")}<//>
  <//>`;

/** @param {{nodes: Api.Nodes}} props */
function Content({ nodes: { brokers, quorum } }) {
  const empty = html`<${Empty} icon="cluster" title="No broker has registered" level="3" />`;
  return html`
    ${quorum && html`<${QuorumFigures} quorum=${quorum} />`}
    <${Section} title="Brokers">
      <${Table} caption="Brokers" columns=${COLUMNS} rows=${brokers} rowKey=${({ id }) => id}
        empty=${empty} />
    <//>`;
}

export default function Controller() {
  const { node } = useSession();
  const resource = useApi("node", {}, { everyMs: 5000 });

  return html`
    <${PageHeader} title="Controller ${node.id}" description=${DESCRIPTION} />
    <${Loaded} resource=${resource}>${(nodes) => html`<${Content} nodes=${nodes} />`}<//>`;
}
