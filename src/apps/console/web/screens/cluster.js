/** The cluster: its key figures and actions, above the tabs of `clusterTabs`. */

import { integer, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useSession } from "../lib/session.js";
import { clusterTabs } from "../registry.js";
import { Action } from "../ui/dialog.js";
import { PageHeader, Stat, Stats, Tabs } from "../ui/page.js";
import { ElectLeaders } from "./cluster/changes.js";
import { useCluster } from "./cluster/summary.js";

/** @type {(brokers: Api.Broker[], field: "out_of_sync" | "electable" | "replicas") => number} */
const sum = (brokers, field) => brokers.reduce((total, broker) => total + broker[field], 0);

/** @param {{brokers: Api.Broker[]}} props */
function BrokerCount({ brokers }) {
  const fenced = brokers.filter(({ state }) => state === "fenced");
  if (fenced.length === 0) {
    const racks = new Set(brokers.map(({ rack }) => rack).filter(Boolean)).size;
    const placement = racks ? `In ${plural(racks, "rack")}` : "No racks";
    return html`<${Stat} label="Brokers" detail=${placement}>${brokers.length}<//>`;
  }

  // A broker that is fenced during its maintenance has not failed.
  const hasFailure = fenced.some(({ directives }) => !directives?.maintenance_until_ms);
  const tone = hasFailure ? "bad" : undefined;
  return html`<${Stat} label="Brokers" tone=${tone} detail="${fenced.length} fenced">
    ${brokers.length - fenced.length} of ${brokers.length}
  <//>`;
}

/** @param {{id: number | null}} props */
function ActiveController({ id }) {
  const tone = id === null ? "bad" : undefined;
  const name = id === null ? "None" : `Node ${id}`;
  return html`<${Stat} label="Active controller" tone=${tone} detail="Leader of the quorum">
    ${name}
  <//>`;
}

/** @param {{brokers: Api.Broker[], movingPartitions: number}} props */
function OutOfSync({ brokers, movingPartitions }) {
  const outOfSync = sum(brokers, "out_of_sync");
  const tone = outOfSync ? "warn" : undefined;
  const replicas = plural(sum(brokers, "replicas"), "replica");
  const moves = movingPartitions ? `; ${plural(movingPartitions, "partition")} moving` : "";

  return html`<${Stat} label="Replicas out of sync" tone=${tone} detail="Of ${replicas}${moves}">
    ${integer(outOfSync)}
  <//>`;
}

/** @param {Api.Brokers} props */
function Figures({ brokers, controller, partitions, moving }) {
  const electable = sum(brokers, "electable");
  const election = electable
    ? `${integer(electable)} can return to the preferred leader`
    : "No election is needed";

  return html`<${Stats}>
    <${BrokerCount} brokers=${brokers} />
    <${ActiveController} id=${controller} />
    <${Stat} label="Partitions" detail=${election}>${integer(partitions)}<//>
    <${OutOfSync} brokers=${brokers} movingPartitions=${moving} />
  <//>`;
}

/** @param {{tab?: string}} props */
export default function Cluster({ tab }) {
  const props = useCluster();
  const { cluster_id: id } = useSession().node;
  const denied = props.denied("alter");

  return html`
    <${PageHeader} title="Cluster" description=${id && html`<code>${id}</code>`}>
      <${Action} id="elect" icon="reload" text="Elect leaders" denied=${denied}>
        <${ElectLeaders} />
      <//>
    <//>
    ${props.cluster.data && html`<${Figures} ...${props.cluster.data} />`}
    <${Tabs} label="Cluster" tabs=${clusterTabs} base=${["cluster"]} current=${tab}
      props=${props} />`;
}
