/**
 * The front page: problems, key figures, charts and the busiest topics. Each source has its own
 * request.
 */

import { bytes, integer, percent, plural, rate, ratio } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { CopyButton } from "../ui/button.js";
import { ClusterCommand, useListeners } from "../ui/cluster-command.js";
import { Empty, ErrorState, Loading } from "../ui/feedback.js";
import { bytesPerSecond, History } from "../ui/history.js";
import { Icon } from "../ui/icon.js";
import { PageHeader, Section, Stat, Stats } from "../ui/page.js";
import { Problems } from "../ui/problems.js";
import { Table } from "../ui/table.js";
import { Badge, Bar, Bytes, Count, Unknown } from "../ui/value.js";
import { CHARTS } from "./cluster/charts.js";
import {
  diskTone,
  diskUsage,
  fullestDisk,
  healthFindings,
  reportFindings,
} from "./cluster/findings.js";
import { Pending, useHealth, useReports } from "./cluster/summary.js";
import { Connection } from "./overview/connection.js";
import { connectorFindings, groupFindings, refusalFindings } from "./overview/findings.js";

/**
 * @typedef {object} Source
 * @property {string} subject What it checks, in lower case.
 * @property {Resource<Partial<Pick<Api.Reports, "omissions"> & Pick<Api.Health, "unchecked">>>}
 *   resource
 * @property {Problem[]} problems
 */

const POLL = { everyMs: 10_000 };
const BUSIEST_TOPICS = { sort: "records_per_second", order: "desc" };
const LARGEST_TOPICS = { sort: "size_bytes", order: "desc" };

const conjunction = new Intl.ListFormat("en");

/**
 * @template T
 * @param {string} subject
 * @param {Resource<T>} resource
 * @param {(data: T) => Problem[]} findings
 */
const source = (subject, resource, findings) => ({
  subject,
  resource,
  problems: resource.data ? findings(resource.data) : [],
});

const subjects = (/** @type {Source[]} */ sources) =>
  conjunction.format(sources.map(({ subject }) => subject));

/**
 * Says which checks are incomplete, so that an empty list of problems is not mistaken for a healthy
 * cluster.
 */
function limitations(/** @type {Source[]} */ sources) {
  const notes = sources.flatMap(({ subject, resource: { data, error } }) => [
    ...(error ? [`Failed to check ${subject}. ${error.message}`] : []),
    ...(data?.omissions ?? []).map((omission) => omission.message),
    ...(data?.unchecked ?? []).map((what) => `Not checked: ${what}.`),
  ]);
  return [...new Set(notes)];
}

/** @param {{sources: Source[], problems: Problem[], health?: Api.Health}} props */
function Findings({ sources, problems, health }) {
  const restarting = health?.problems.filter(({ kind }) => kind === "restarting") ?? [];
  const pending = sources.filter(({ resource }) => resource.isLoading);
  const checked = sources.filter(({ resource }) => resource.data);
  const notes = limitations(sources);
  const isClear = problems.length === 0 && pending.length === 0 && checked.length > 0;

  const clearRow =
    isClear &&
    html`<li class="good">
      <${Icon} name="good" />
      <div><strong>No problems found</strong><p>Checked ${subjects(checked)}.</p></div>
    </li>`;
  const restartRows = restarting.map(
    ({ message }) => html`<li><${Icon} name="info" /><div><p>${message}</p></div></li>`,
  );
  const pendingRow =
    pending.length > 0 &&
    html`<li>
      <${Icon} name="clock" />
      <div><p role="status">Checking ${subjects(pending)}…</p></div>
    </li>`;
  const notesRow =
    notes.length > 0 &&
    html`<li>
      <${Icon} name="info" />
      <div><details>
        <summary>Some checks are incomplete</summary>
        ${notes.map((note) => html`<p>${note}</p>`)}
      </details></div>
    </li>`;

  return html`<${Problems} problems=${problems}>
    ${clearRow}${restartRows}${pendingRow}${notesRow}
  <//>`;
}

/**
 * @param {object} props
 * @param {Resource<Api.Health>} props.health
 * @param {Resource<Api.Reports>} props.reports
 * @param {Resource<Api.Output<"groups">>} props.groups
 * @param {Resource<Api.ConnectorList> | false} props.connectors
 */
function Figures({ health, reports, groups, connectors }) {
  const pending = (/** @type {Resource<unknown>} */ resource) =>
    html`<${Pending} resource=${resource} />`;

  const fenced = health.data?.fenced_brokers;
  const hasFailure = health.data?.problems.some(({ kind }) => kind === "fenced");
  const brokerCount = (/** @type {Api.Health} */ { brokers }) =>
    fenced ? `${brokers} of ${brokers + fenced}` : brokers;

  const disks = reports.data?.reports.flatMap((report) => report.disks ?? []) ?? [];
  const disk = fullestDisk(disks);
  const stored = disks.reduce((sum, one) => sum + BigInt(one.used_bytes), 0n);
  const bound = reports.data?.omissions.length ? "At least " : "";

  const count = (/** @type {Resource<Api.Output<"groups" | "connectors">>} */ resource) => {
    const { data } = resource;
    if (!data) return pending(resource);
    if (data.omissions.length === 0) return integer(data.total);
    return data.total > 0 ? `${integer(data.total)}+` : pending(resource);
  };
  const link = (/** @type {string} */ path, /** @type {string} */ label) =>
    html`<a href=${href([path])}>${label}<${Icon} name="right" /></a>`;
  const connectorStat =
    connectors &&
    html`<${Stat} label=${link("connect", "Connectors")} detail="Sources and sinks">
      ${count(connectors)}
    <//>`;

  return html`<${Stats}>
    <${Stat} label=${link("cluster", "Brokers")} tone=${hasFailure ? "bad" : undefined}
      detail=${health.data && (fenced ? `${fenced} fenced` : "None fenced")}>
      ${health.data ? brokerCount(health.data) : pending(health)}
    <//>
    <${Stat} label=${link("topics", "Topics")}
      detail=${health.data && plural(health.data.partitions, "partition")}>
      ${health.data ? integer(health.data.topics) : pending(health)}
    <//>
    <${Stat} label=${link("groups", "Groups")} detail="Consumer, share and streams">
      ${count(groups)}
    <//>
    ${connectorStat}
    <${Stat} label="Fullest disk" tone=${disk && diskTone(disk)}
      detail=${disk && `${bound}${bytes(stored)} in all replicas`}>
      ${disk ? percent(Number(diskUsage(disk))) : pending(reports)}
    <//>
  <//>`;
}

/** @returns {Column<Api.TopicRow>[]} */
function topicColumns(/** @type {Api.TopicRow[]} */ topics) {
  const highest = Math.max(0, ...topics.map((topic) => topic.records_per_second ?? 0));
  const records = (/** @type {Api.TopicRow} */ { records_per_second: value }) =>
    value === null
      ? html`<${Unknown} />`
      : html`<${Bar} ratio=${ratio(value, highest)}>${rate(value)}<//>`;
  const traffic = (/** @type {Api.TopicRow} */ { bytes_per_second: value }) =>
    value === null ? html`<${Unknown} />` : bytesPerSecond(Math.ceil(value));
  /** @type {(id: string, field: "producers" | "groups") => (topic: Api.TopicRow) => Children} */
  const tab = (id, field) => (topic) =>
    topic[field]
      ? html`<a class="figure" href=${href(["topics", topic.name, id])}
          aria-label="${topic[field]} ${field} of ${topic.name}">${integer(topic[field])}</a>`
      : html`<${Count} value=${topic[field]} />`;

  return [
    { label: "Topic", cell: ({ name }) => html`<a href=${href(["topics", name])}>${name}</a>` },
    { label: "Records", isNumeric: true, cell: records },
    { label: "Written", isNumeric: true, cell: traffic },
    {
      label: "Size",
      isNumeric: true,
      cell: (topic) => html`<${Bytes} value=${topic.size_bytes} />`,
    },
    { label: "Producers", isNumeric: true, isOptional: true, cell: tab("producers", "producers") },
    { label: "Groups", isNumeric: true, isOptional: true, cell: tab("consumers", "groups") },
  ];
}

function NoTopics() {
  const createHref = href(["topics"], { dialog: "create" });
  return html`<${Empty} icon="topic" title="No topics yet" level="3">
    <p>Create one on the page <a href=${createHref}>Topics</a>, or write a first record:</p>
    <${ClusterCommand} text="echo hello | ottla produce greetings --create" />
  <//>`;
}

/** @param {{empty: Children}} props */
function BusiestTopics({ empty }) {
  const busiest = useApi("topics", { ...BUSIEST_TOPICS, limit: 8 }, POLL);
  // Topics with a leader on Apache Kafka have no rate, and would rank below the idle ones.
  const lacksRates = busiest.data?.omissions.some((omission) => omission.code === "unsupported");
  const largest = useApi(lacksRates ? "topics" : null, { ...LARGEST_TOPICS, limit: 8 }, POLL);
  const { data, error, reload } = lacksRates ? largest : busiest;

  const [title, order] = lacksRates
    ? ["Largest topics", LARGEST_TOPICS]
    : ["Busiest topics", BUSIEST_TOPICS];
  const all = html`<a class="button" href=${href(["topics"], order)}>All topics</a>`;
  const placeholder = error
    ? html`<${ErrorState} error=${error} onRetry=${reload} level="3" />`
    : html`<${Loading} />`;
  const content = data
    ? html`<${Table} caption=${title} columns=${topicColumns(data.items)} rows=${data.items}
        rowKey=${({ name }) => name} empty=${empty} />`
    : placeholder;

  return html`<${Section} title=${title} actions=${all}>${content}<//>`;
}

export default function Overview() {
  const hasConnect = useSession().features.connect.length > 0;
  const health = useHealth();
  const reports = useReports();
  const groups = useApi("groups", { sort: "verdict", limit: 20 }, POLL);
  const refusals = useApi("refusals", { sort: "last", order: "desc", limit: 100 }, POLL);
  const connectors = useApi(hasConnect ? "connectors" : null, { sort: "state", limit: 6 }, POLL);

  /** @type {Source[]} */
  const sources = [
    source("brokers and partitions", health, healthFindings),
    source("groups", groups, groupFindings),
    ...(hasConnect ? [source("connectors", connectors, connectorFindings)] : []),
    source("refused clients", refusals, refusalFindings),
    source("disks and certificates", reports, reportFindings),
  ];
  const problems = sources.flatMap(({ problems }) => problems);
  const tone = problems.some((problem) => problem.tone === "bad") ? "bad" : "warn";

  const status =
    problems.length > 0 && html`<${Badge} tone=${tone}>${plural(problems.length, "problem")}<//>`;

  const listeners = useListeners();
  const address = listeners[0]?.bootstrap_servers[0];
  const connection = address && html`<${Connection} listeners=${listeners} />`;
  const bootstrapServer =
    address &&
    html`<span class="soft">Bootstrap server</span><code>${address}</code>
      <${CopyButton} text=${address} label="Copy the address" />`;

  const noTopics = html`<${NoTopics} />`;
  const content =
    health.data?.topics === 0
      ? html`${connection}<${Section} title="Topics"><div class="table">${noTopics}</div><//>`
      : html`<${History} title="Traffic" charts=${[CHARTS.throughput, CHARTS.produce]} />
          <${BusiestTopics} empty=${noTopics} />${connection}`;

  return html`
    <${PageHeader} title="Overview" status=${status}>${bootstrapServer}<//>
    <${Findings} sources=${sources} problems=${problems} health=${health.data} />
    <${Figures} health=${health} reports=${reports} groups=${groups}
      connectors=${hasConnect && connectors} />
    ${content}`;
}
