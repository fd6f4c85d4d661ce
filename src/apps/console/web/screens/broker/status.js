/** The problems, disks, history, largest topics and certificates of a broker. */

import { bytes, duration, ratio } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { History } from "../../ui/history.js";
import { Section } from "../../ui/page.js";
import { Problems } from "../../ui/problems.js";
import { Table } from "../../ui/table.js";
import { Badge, Bar, Bytes, Integer, Status, Time } from "../../ui/value.js";
import { CancelDecommission, Decommission } from "../balance/changes.js";
import { CHARTS } from "../cluster/charts.js";
import { certificateLeftMs, certificateTone, clusterFindings } from "../cluster/findings.js";
import { DiskBar } from "../cluster/summary.js";

/** @typedef {Api.Directory & {isDraining?: boolean}} Disk */

const DISK_CHART = {
  title: "Free disk space",
  metrics: { disk_usable_bytes: "Free" },
  format: bytes,
};

function diskState(/** @type {Disk} */ { state, isDraining }) {
  if (isDraining && ["online", "cordoned"].includes(state))
    return html`<${Badge} tone="info">Decommissioning<//>`;
  if (state === "online") return html`<${Status} tone="good">Online<//>`;
  if (state === "cordoned") return html`<${Badge} title="Accepts no new replicas">Cordoned<//>`;
  return html`<${Badge} tone="bad" title=${state}>Failed<//>`;
}

const NO_ESTIMATE = "An estimate needs 30 minutes of history in which the free space shrinks";

function fullIn(/** @type {Disk} */ { full_in_ms: ms }) {
  if (ms === null) return html`<span class="soft" title=${NO_ESTIMATE}>–</span>`;
  return duration(ms);
}

/** @type {Column<Disk>[]} */
const DISK_COLUMNS = [
  { label: "Log directory", cell: ({ path }) => html`<code>${path}</code>` },
  { label: "State", isBesideName: true, cell: diskState },
  {
    label: "Replicas",
    isNumeric: true,
    cell: ({ replicas }) => html`<${Integer} value=${replicas} />`,
  },
  { label: "Size", isNumeric: true, cell: (disk) => html`<${Bytes} value=${disk.used_bytes} />` },
  { label: "Free", isNumeric: true, cell: (disk) => html`<${Bytes} value=${disk.free_bytes} />` },
  { label: "Disk", isNumeric: true, cell: (disk) => html`<${DiskBar} disk=${disk} />` },
  {
    label: "Full in",
    isNumeric: true,
    cell: fullIn,
  },
];

/**
 * The button that decommissions a log directory, or cancels its decommission.
 * @param {{broker: number, disk: Disk, denied: Denial}} props
 */
function DiskAction({ broker, disk: { path, isDraining }, denied }) {
  if (isDraining) {
    return html`<${Action} id="keep:${path}" kind="quiet" icon="close"
      label="Cancel the decommission of ${path}" denied=${denied}>
      <${CancelDecommission} broker=${broker} path=${path} />
    <//>`;
  }
  return html`<${Action} id="decommission:${path}" kind="quiet" icon="logout"
    label="Decommission ${path}" denied=${denied}>
    <${Decommission} broker=${broker} path=${path} />
  <//>`;
}

/** @param {{disks: Api.Directory[]} & import("../broker.js").TabProps} props */
function Disks({ disks, broker: { id, directives }, deniedBalancing: denied }) {
  const rows = disks.map((disk) => ({
    ...disk,
    isDraining: directives?.draining_dirs.includes(disk.path),
  }));

  const columns = [...DISK_COLUMNS];
  if (disks.length > 1) {
    columns.push({
      label: "Actions",
      isAction: true,
      cell: (disk) => html`<${DiskAction} broker=${id} disk=${disk} denied=${denied} />`,
    });
  }

  return html`<${Table} caption="Disks" columns=${columns} rows=${rows}
    rowKey=${({ path }) => path} />`;
}

/** @returns {Column<Api.TopicUsage>[]} */
const topicColumns = (/** @type {string} */ largestBytes) => [
  { label: "Topic", cell: ({ topic }) => html`<a href=${href(["topics", topic])}>${topic}</a>` },
  {
    label: "Replicas",
    isNumeric: true,
    cell: ({ replicas }) => html`<${Integer} value=${replicas} />`,
  },
  {
    label: "Size",
    isNumeric: true,
    cell: (row) =>
      html`<${Bar} ratio=${ratio(row.bytes, largestBytes)}><${Bytes} value=${row.bytes} /><//>`,
  },
];

function validity(/** @type {Api.Certificate} */ certificate) {
  const leftMs = certificateLeftMs(certificate);
  const tone = certificateTone(certificate);
  const text = leftMs > 0 ? `${duration(leftMs)} left` : "Expired";
  return tone ? html`<${Badge} tone=${tone}>${text}<//>` : html`<${Status} tone="good">${text}<//>`;
}

/** @type {Column<Api.Certificate>[]} */
const CERTIFICATE_COLUMNS = [
  { label: "Subject", cell: ({ subject }) => subject },
  { label: "Validity", isBesideName: true, cell: validity },
  { label: "Listener", cell: ({ listener }) => listener },
  { label: "Expires", cell: (certificate) => html`<${Time} ms=${certificate.expiry_ms} />` },
];

/** @param {{topics: Api.TopicUsage[]}} props At least one topic, the largest first. */
const LargestTopics = ({ topics }) =>
  html`<${Section} title="Largest topics">
    <${Table} caption="Largest topics" columns=${topicColumns(topics[0].bytes)} rows=${topics}
      rowKey=${({ topic }) => topic} />
  <//>`;

/** @param {{certificates: Api.Certificate[]}} props */
const Certificates = ({ certificates }) =>
  html`<${Section} title="Certificates">
    <${Table} caption="Certificates" columns=${CERTIFICATE_COLUMNS} rows=${certificates}
      rowKey=${(row) => JSON.stringify(row)} />
  <//>`;

/** @param {Api.BrokerReport & {tab: import("../broker.js").TabProps}} props */
function Report({ broker, product, disks, largest_topics: topics, certificates, tab }) {
  const charts = [...Object.values(CHARTS), DISK_CHART];
  const hasCertificates = certificates && certificates.length > 0;

  return html`
    ${disks && html`<${Disks} disks=${disks} ...${tab} />`}
    ${product && html`<${History} broker=${broker} charts=${charts} />`}
    ${topics && topics.length > 0 && html`<${LargestTopics} topics=${topics} />`}
    ${hasCertificates && html`<${Certificates} certificates=${certificates} />`}`;
}

const FENCED = html`<div class="table"><${Empty} icon="cluster" title="This broker is not running">
  <p>Its disks and its history appear when it has started and the controller has unfenced it.</p>
<//></div>`;

/** @param {import("../broker.js").TabProps} props */
export default function BrokerStatus(props) {
  const { broker, reports, health } = props;
  const findings = clusterFindings(health.data, reports.data);
  const problems = findings.filter(({ nodes }) => nodes.includes(broker.id));
  const content = (/** @type {Api.Reports} */ { reports: [report] }) =>
    report ? html`<${Report} ...${report} tab=${props} />` : FENCED;

  return html`
    ${problems.length > 0 && html`<${Problems} problems=${problems} />`}
    <${Loaded} resource=${reports}>${content}<//>`;
}
