/** One broker: its key figures, above the tabs of `brokerTabs`. */

import { duration, integer, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { href, navigate } from "../lib/route.js";
import { brokerTabs } from "../registry.js";
import { ChangeDialog } from "../ui/change.js";
import { Action } from "../ui/dialog.js";
import { Empty, Loaded, Notice } from "../ui/feedback.js";
import { PageHeader, Stat, Stats, Tabs } from "../ui/page.js";
import { Badge, Time } from "../ui/value.js";
import {
  BeginMaintenance,
  CancelDecommission,
  Decommission,
  EndMaintenance,
} from "./balance/changes.js";
import {
  BrokerState,
  Pending,
  productName,
  stopVerdict,
  useCluster,
  useHealth,
  useReports,
} from "./cluster/summary.js";

/**
 * @typedef {object} TabProps
 * @property {Api.Broker} broker
 * @property {Resource<Api.Reports>} reports
 * @property {Resource<Api.Health>} health
 * @property {(operation: string) => string | null} denied
 * @property {string | null} deniedBalancing
 */

/** Formats a time span, rounded up to at least one second. */
const elapsed = (/** @type {number} */ ms) => duration(Math.max(1000, ms));

/** Tells when the last scrub ended, or why none has. */
function scrubAge(/** @type {Api.Repairs} */ { scrub_age_ms: ageMs, is_scrub_enabled: isEnabled }) {
  if (ageMs !== null) return `${elapsed(Number(ageMs))} ago`;
  return isEnabled ? "In progress" : "Disabled";
}

/** @param {{repairs: Api.Repairs}} props */
function LastScrub({ repairs }) {
  const segments = plural(Number(repairs.repaired_segments), "segment");

  return html`<${Stat} label="Last scrub" detail="${segments} repaired since the start">
    ${scrubAge(repairs)}
  <//>`;
}

/** @param {{id: number, health: Resource<Api.Health>}} props */
function SafeToStop({ id, health }) {
  if (!health.data) {
    return html`<${Stat} label="Safe to stop?"><${Pending} resource=${health} /><//>`;
  }

  const { answer, tone, reason } = stopVerdict(id, health.data);
  return html`<${Stat} label="Safe to stop?" tone=${tone} detail=${reason}>${answer}<//>`;
}

/** @param {TabProps} props */
function Figures({ broker, reports, health }) {
  const report = reports.data?.reports[0];
  const version = productName(report) ?? html`<${Pending} resource=${reports} />`;
  const uptime =
    report?.started_ms && `Running for ${elapsed(Date.now() - Number(report.started_ms))}`;
  const leadersDetail =
    broker.electable > 0
      ? `${integer(broker.electable)} more after an election`
      : "Partitions that it leads";
  const replicasDetail = broker.out_of_sync
    ? `${integer(broker.out_of_sync)} out of sync`
    : "All in sync";

  return html`<${Stats}>
    <${Stat} label="Version" detail=${uptime}>${version}<//>
    <${Stat} label="Leaders" detail=${leadersDetail}>${integer(broker.leaders)}<//>
    <${Stat} label="Replicas" detail=${replicasDetail}>${integer(broker.replicas)}<//>
    ${report?.repairs && html`<${LastScrub} repairs=${report.repairs} />`}
    ${broker.state !== "fenced" && html`<${SafeToStop} id=${broker.id} health=${health} />`}
  <//>`;
}

/** @param {TabProps} props */
function Unregister({ broker: { id, replicas }, denied }) {
  const inUse =
    replicas > 0 &&
    `Broker ${id} still has ${plural(replicas, "replica")}. Decommission it instead.`;

  return html`<${Action} id="unregister" icon="trash" text="Unregister"
    denied=${denied("alter") ?? inUse}>
    <${ChangeDialog} name="unregister-broker" title="Unregister broker"
      change=${() => ({ broker: id })} done="Unregistered broker ${id}."
      onApplied=${() => navigate(href(["cluster"]), { replace: true })} />
  <//>`;
}

/** @param {TabProps} props */
function MaintenanceAction({ broker: { id, directives }, deniedBalancing: denied }) {
  if (directives?.maintenance_until_ms) {
    return html`<${Action} id="end-maintenance" icon="play" text="End maintenance" denied=${denied}>
      <${EndMaintenance} broker=${id} />
    <//>`;
  }
  return html`<${Action} id="maintenance" icon="pause" text="Begin maintenance" denied=${denied}>
    <${BeginMaintenance} broker=${id} />
  <//>`;
}

/** @param {TabProps} props */
function DecommissionAction({ broker: { id, directives }, deniedBalancing: denied }) {
  if (directives?.is_draining) {
    return html`<${Action} id="cancel-decommission" icon="close" text="Cancel decommission"
      denied=${denied}>
      <${CancelDecommission} broker=${id} />
    <//>`;
  }
  return html`<${Action} id="decommission" icon="logout" text="Decommission" denied=${denied}>
    <${Decommission} broker=${id} />
  <//>`;
}

/** @param {TabProps} props */
const Actions = (props) =>
  html`<${MaintenanceAction} ...${props} /><${DecommissionAction} ...${props} />`;

/** @param {{broker: Api.Broker}} props */
function MaintenanceNotice({ broker: { directives } }) {
  if (!directives?.maintenance_until_ms) return null;
  return html`<${Notice} title="In maintenance.">
    It ends at <${Time} ms=${directives.maintenance_until_ms} />.
  <//>`;
}

/** @param {{broker: Api.Broker}} props */
function DecommissionNotice({ broker: { directives, replicas } }) {
  if (!directives?.is_draining) return null;

  const shown = replicas ? "progress" : "remaining steps";
  const progress = html`<a href=${href(["balance"])}>Balance</a> shows the ${shown}.`;
  return html`<${Notice} title="Being decommissioned.">
    It has ${plural(replicas, "replica")} left. ${progress}
  <//>`;
}

/** @param {{broker: Api.Broker, isController: boolean, health?: Api.Health}} props */
const Badges = ({ broker, isController, health }) => html`
  <${BrokerState} broker=${broker} health=${health} />
  ${isController && html`<${Badge}>controller<//>`}
  ${broker.rack && html`<${Badge}>rack ${broker.rack}<//>`}`;

/**
 * Everything below the header. `tabProps` is undefined if the cluster has no such broker.
 * @param {{id: string, tab?: string, tabProps?: TabProps}} props
 */
function Content({ id, tab, tabProps }) {
  if (!tabProps) {
    return html`<${Empty} icon="search" title="Not found">
      <p>The cluster has no broker ${id}.</p>
    <//>`;
  }

  return html`
    <${MaintenanceNotice} broker=${tabProps.broker} />
    <${DecommissionNotice} broker=${tabProps.broker} />
    <${Figures} ...${tabProps} />
    <${Tabs} label="Broker" tabs=${brokerTabs} base=${["cluster", "brokers", id]}
      current=${tab} props=${tabProps} />`;
}

/** @param {{broker: string, tab?: string}} props */
export default function Broker({ broker: id, tab }) {
  const { cluster, denied, deniedBalancing } = useCluster();
  const reports = useReports(id);
  const health = useHealth();
  const broker = cluster.data?.brokers.find((broker) => String(broker.id) === id);
  const tabProps = broker && { broker, reports, health, denied, deniedBalancing };

  const isController = cluster.data?.controller === broker?.id;
  const status =
    broker &&
    html`<${Badges} broker=${broker} isController=${isController} health=${health.data} />`;
  const endpoints = broker && html`<code>${broker.endpoints.join(", ")}</code>`;

  return html`
    <${PageHeader} title="Broker ${id}" crumbs=${[{ label: "Cluster", href: href(["cluster"]) }]}
      status=${status} description=${endpoints}>
      ${tabProps && html`<${Actions} ...${tabProps} />`}
      ${tabProps?.broker.state === "fenced" && html`<${Unregister} ...${tabProps} />`}
    <//>
    <${Loaded} resource=${cluster}>
      ${() => html`<${Content} id=${id} tab=${tab} tabProps=${tabProps} />`}
    <//>`;
}
