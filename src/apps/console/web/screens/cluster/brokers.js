/**
 * The list of brokers. Versions, disks and the health check arrive separately, because they wait
 * for the brokers.
 */

import { html } from "../../lib/preact.js";
import { Omissions, Loaded } from "../../ui/feedback.js";
import { History } from "../../ui/history.js";
import { Problems } from "../../ui/problems.js";
import { Table } from "../../ui/table.js";
import { Badge, Bytes, Integer, Status } from "../../ui/value.js";
import { CHARTS } from "./charts.js";
import { brokerHref, clusterFindings, fullestDisk } from "./findings.js";
import {
  BrokerState,
  DiskBar,
  Pending,
  productName,
  stopVerdict,
  useHealth,
  useReports,
} from "./summary.js";

const NONE = html`<span class="soft">–</span>`;

/** @type {(id: number, controller: Api.Brokers["controller"]) => Children} */
function brokerName(id, controller) {
  const link = html`<a href=${brokerHref(id)}>Broker ${id}</a>`;
  const badge = id === controller && html`${" "}<${Badge}>controller<//>`;
  return html`${link}${badge}`;
}

/** The bytes that a broker stores on all its disks. */
function size(/** @type {Api.BrokerReport} */ { disks }) {
  if (!disks) return null;
  const usedBytes = disks.reduce((sum, disk) => sum + BigInt(disk.used_bytes), 0n);
  return html`<${Bytes} value=${usedBytes} />`;
}

/** The usage of a broker's fullest disk. */
function usage(/** @type {Api.BrokerReport} */ { disks }) {
  const disk = fullestDisk(disks ?? []);
  if (!disk) return null;
  return html`<${DiskBar} disk=${disk} />`;
}

function safeToStop(/** @type {Api.Broker} */ broker, /** @type {Resource<Api.Health>} */ health) {
  if (broker.state === "fenced") return NONE;
  if (!health.data) return html`<${Pending} resource=${health} />`;
  const { answer, tone, reason } = stopVerdict(broker.id, health.data);
  return html`<span title=${reason}><${Status} tone=${tone}>${answer}<//></span>`;
}

/**
 * @param {Api.Brokers} cluster
 * @param {Resource<Api.Reports>} reports
 * @param {Resource<Api.Health>} health
 * @returns {Column<Api.Broker>[]}
 */
function columns({ controller }, reports, health) {
  /**
   * Makes a cell from the report of a broker. `show` returns nothing if the report lacks the value.
   * @type {(show: (report: Api.BrokerReport) => Children) => (broker: Api.Broker) => Children}
   */
  const reported = (show) => (broker) => {
    const report = reports.data?.reports.find((report) => report.broker === broker.id);
    const content = report && show(report);
    if (!content) return html`<${Pending} resource=${reports} />`;
    return content;
  };

  return [
    { label: "Broker", cell: ({ id }) => brokerName(id, controller) },
    {
      label: "State",
      isBesideName: true,
      cell: (broker) => html`<${BrokerState} broker=${broker} health=${health.data} />`,
    },
    { label: "Version", cell: reported(productName) },
    { label: "Rack", cell: ({ rack }) => rack ?? NONE },
    {
      label: "Replicas",
      isNumeric: true,
      isOptional: true,
      cell: ({ replicas }) => html`<${Integer} value=${replicas} />`,
    },
    {
      label: "Leaders",
      isNumeric: true,
      cell: ({ leaders }) => html`<${Integer} value=${leaders} />`,
    },
    { label: "Size", isNumeric: true, isOptional: true, cell: reported(size) },
    { label: "Disk", isNumeric: true, cell: reported(usage) },
    { label: "Safe to stop?", cell: (broker) => safeToStop(broker, health) },
  ];
}

/** @param {{cluster: Api.Brokers}} props */
function Overview({ cluster }) {
  const reports = useReports();
  const health = useHealth();
  const problems = clusterFindings(health.data, reports.data);

  return html`
    <${Table} caption="Brokers" columns=${columns(cluster, reports, health)} rows=${cluster.brokers}
      rowKey=${({ id }) => id} />
    <${Omissions} omissions=${reports.data?.omissions} />
    ${problems.length > 0 && html`<${Problems} problems=${problems} />`}
    <${History} charts=${Object.values(CHARTS)} />`;
}

/** @param {import("./summary.js").TabProps} props */
export default function Brokers({ cluster }) {
  return html`<${Loaded} resource=${cluster}>
    ${(data) => html`<${Overview} cluster=${data} />`}
  <//>`;
}
