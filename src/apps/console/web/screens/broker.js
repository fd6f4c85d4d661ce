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

/** @param {{repairs: Api.Repairs}} props */
function LastScrub({ repairs }) {
  const ageMs = repairs.scrub_age_ms;
  const withoutPass = repairs.is_scrub_enabled ? "In progress" : "Disabled";
  const segments = plural(Number(repairs.repaired_segments), "segment");

  return html`<${Stat} label="Last scrub" detail="${segments} repaired since the start">
    ${ageMs === null ? withoutPass : `${duration(Math.max(1000, Number(ageMs)))} ago`}
  <//>`;
}

/** @param {TabProps} props */
function Figures({ broker, reports, health }) {
  const report = reports.data?.reports[0];
  const uptime =
    report?.started_ms &&
    `Running for ${duration(Math.max(1000, Date.now() - Number(report.started_ms)))}`;
  const verdict = health.data && stopVerdict(broker.id, health.data);
  const elsewhere = broker.electable > 0 && `${integer(broker.electable)} more after an election`;
  const safeToStop =
    broker.state !== "fenced" &&
    html`<${Stat} label="Safe to stop?" tone=${verdict?.tone} detail=${verdict?.reason}>
      ${verdict?.answer ?? html`<${Pending} resource=${health} />`}
    <//>`;

  return html`<${Stats}>
    <${Stat} label="Version" detail=${uptime}>
      ${productName(report) ?? html`<${Pending} resource=${reports} />`}
    <//>
    <${Stat} label="Leaders" detail=${elsewhere || "Partitions that it leads"}>
      ${integer(broker.leaders)}
    <//>
    <${Stat} label="Replicas"
      detail=${broker.out_of_sync ? `${integer(broker.out_of_sync)} out of sync` : "All in sync"}>
      ${integer(broker.replicas)}
    <//>
    ${report?.repairs && html`<${LastScrub} repairs=${report.repairs} />`}
    ${safeToStop}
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
function Actions({ broker: { id, directives }, deniedBalancing: denied }) {
  const maintenance = directives?.maintenance_until_ms
    ? html`<${Action} id="end-maintenance" icon="play" text="End maintenance" denied=${denied}>
        <${EndMaintenance} broker=${id} /><//>`
    : html`<${Action} id="maintenance" icon="pause" text="Begin maintenance" denied=${denied}>
        <${BeginMaintenance} broker=${id} /><//>`;
  const decommission = directives?.is_draining
    ? html`<${Action} id="cancel-decommission" icon="close" text="Cancel decommission"
        denied=${denied}>
        <${CancelDecommission} broker=${id} /><//>`
    : html`<${Action} id="decommission" icon="logout" text="Decommission" denied=${denied}>
        <${Decommission} broker=${id} /><//>`;
  return html`${maintenance}${decommission}`;
}

/** @param {TabProps} props */
function Directives({ broker: { directives, replicas } }) {
  const maintenance =
    directives?.maintenance_until_ms &&
    html`<${Notice} title="In maintenance.">
      It ends at <${Time} ms=${directives.maintenance_until_ms} />.
    <//>`;

  const shown = replicas ? "progress" : "remaining steps";
  const progress = html`<a href=${href(["balance"])}>Balance</a> shows the ${shown}.`;
  const decommission =
    directives?.is_draining &&
    html`<${Notice} title="Being decommissioned.">
      It has ${plural(replicas, "replica")} left. ${progress}
    <//>`;

  return html`${maintenance}${decommission}`;
}

/** @param {{broker: string, tab?: string}} props */
export default function Broker({ broker: id, tab }) {
  const { cluster, denied, deniedBalancing } = useCluster();
  const reports = useReports(id);
  const health = useHealth();
  const broker = cluster.data?.brokers.find((broker) => String(broker.id) === id);
  const props = broker && { broker, reports, health, denied, deniedBalancing };

  const status =
    broker &&
    html`<${BrokerState} broker=${broker} health=${health.data} />
      ${cluster.data?.controller === broker.id && html`<${Badge}>controller<//>`}
      ${broker.rack && html`<${Badge}>rack ${broker.rack}<//>`}`;
  const content = () =>
    props
      ? html`<${Directives} ...${props} /><${Figures} ...${props} />
        <${Tabs} label="Broker" tabs=${brokerTabs} base=${["cluster", "brokers", id]}
          current=${tab} props=${props} />`
      : html`<${Empty} icon="search" title="Not found">
          <p>The cluster has no broker ${id}.</p>
        <//>`;

  return html`
    <${PageHeader} title="Broker ${id}" crumbs=${[{ label: "Cluster", href: href(["cluster"]) }]}
      status=${status} description=${broker && html`<code>${broker.endpoints.join(", ")}</code>`}>
      ${props && html`<${Actions} ...${props} />`}
      ${props?.broker.state === "fenced" && html`<${Unregister} ...${props} />`}
    <//>
    <${Loaded} resource=${cluster}>${content}<//>`;
}
