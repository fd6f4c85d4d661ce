/** The cluster: its key figures and actions, above the tabs of `clusterTabs`. */

import { integer, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useSession } from "../lib/session.js";
import { clusterTabs } from "../registry.js";
import { Action } from "../ui/dialog.js";
import { PageHeader, Stat, Stats, Tabs } from "../ui/page.js";
import { ElectLeaders } from "./cluster/changes.js";
import { useCluster } from "./cluster/summary.js";

/** @param {Api.Brokers} props */
function Figures({ brokers, controller, partitions, moving }) {
  const sum = (/** @type {"out_of_sync" | "electable" | "replicas"} */ field) =>
    brokers.reduce((total, broker) => total + broker[field], 0);
  const fenced = brokers.filter(({ state }) => state === "fenced").length;
  const hasFailure = brokers.some(
    ({ state, directives }) => state === "fenced" && !directives?.maintenance_until_ms,
  );
  const racks = new Set(brokers.map(({ rack }) => rack).filter(Boolean)).size;
  const placement = racks ? `In ${plural(racks, "rack")}` : "No racks";

  const behind = sum("out_of_sync");
  const electable = sum("electable");
  const election = electable
    ? `${integer(electable)} can return to the preferred leader`
    : "No election is needed";
  const moves = moving ? `; ${plural(moving, "partition")} moving` : "";

  return html`<${Stats}>
    <${Stat} label="Brokers" tone=${hasFailure ? "bad" : undefined}
      detail=${fenced ? `${fenced} fenced` : placement}>
      ${fenced ? `${brokers.length - fenced} of ${brokers.length}` : brokers.length}
    <//>
    <${Stat} label="Active controller" tone=${controller === null ? "bad" : undefined}
      detail="Leader of the quorum">
      ${controller === null ? "None" : `Node ${controller}`}
    <//>
    <${Stat} label="Partitions" detail=${election}>${integer(partitions)}<//>
    <${Stat} label="Replicas out of sync" tone=${behind ? "warn" : undefined}
      detail="Of ${plural(sum("replicas"), "replica")}${moves}">
      ${integer(behind)}
    <//>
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
