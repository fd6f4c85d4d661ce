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
import { applicationFindings, connectorFindings } from "./overview/findings.js";

/**
 * The fields in which a response says what it does not cover.
 * @typedef {Partial<Pick<Api.Reports, "omissions"> & Pick<Api.Health, "unchecked">>} Gaps
 */

/**
 * A request whose response is checked for problems.
 * @typedef {object} Source
 * @property {string} subject What it checks, in lower case.
 * @property {Resource<Gaps>} resource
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
  const notes = new Set(/** @type {string[]} */ ([]));
  for (const { subject, resource } of sources) {
    const { data, error } = resource;
    if (error) notes.add(`Failed to check ${subject}. ${error.message}`);
    for (const omission of data?.omissions ?? []) notes.add(omission.message);
    for (const what of data?.unchecked ?? []) notes.add(`Not checked: ${what}.`);
  }
  return [...notes];
}

/** @param {{checked: Source[]}} props */
const ClearRow = ({ checked }) =>
  html`<li class="good">
    <${Icon} name="good" />
    <div><strong>No problems found</strong><p>Checked ${subjects(checked)}.</p></div>
  </li>`;

/** @param {{pending: Source[]}} props */
const PendingRow = ({ pending }) =>
  html`<li>
    <${Icon} name="clock" />
    <div><p role="status">Checking ${subjects(pending)}…</p></div>
  </li>`;

/** @param {{notes: string[]}} props */
function LimitationsRow({ notes }) {
  const paragraphs = notes.map((note) => html`<p>${note}</p>`);
  return html`<li>
    <${Icon} name="info" />
    <div><details><summary>Some checks are incomplete</summary>${paragraphs}</details></div>
  </li>`;
}

/** @param {{sources: Source[], problems: Problem[], health?: Api.Health}} props */
function Findings({ sources, problems, health }) {
  const restarting = health?.problems.filter(({ kind }) => kind === "restarting") ?? [];
  const pending = sources.filter(({ resource }) => resource.isLoading);
  const checked = sources.filter(({ resource }) => resource.data);
  const notes = limitations(sources);
  const isClear = problems.length === 0 && pending.length === 0 && checked.length > 0;

  const restartRows = restarting.map(
    ({ message }) => html`<li><${Icon} name="info" /><div><p>${message}</p></div></li>`,
  );

  return html`<${Problems} problems=${problems}>
    ${isClear && html`<${ClearRow} checked=${checked} />`}
    ${restartRows}
    ${pending.length > 0 && html`<${PendingRow} pending=${pending} />`}
    ${notes.length > 0 && html`<${LimitationsRow} notes=${notes} />`}
  <//>`;
}

/**
 * The label of a tile, as a link to the screen at `path`.
 * @type {(path: string, label: string) => Children}
 */
const tileLink = (path, label) =>
  html`<a href=${href([path])}>${label}<${Icon} name="right" /></a>`;

/**
 * A tile whose value is being loaded or is unknown.
 * @type {(label: Children, resource: Resource<unknown>) => Children}
 */
const pendingTile = (label, resource) =>
  html`<${Stat} label=${label}><${Pending} resource=${resource} /><//>`;

/** @param {{health: Resource<Api.Health>}} props */
function BrokersTile({ health }) {
  const label = tileLink("cluster", "Brokers");
  if (!health.data) return pendingTile(label, health);

  const { brokers, fenced_brokers: fenced, unresponsive_brokers: silent, problems } = health.data;
  const failures = ["fenced", "unresponsive", "no_majority"];
  const tone = problems.some(({ kind }) => failures.includes(kind)) ? "bad" : undefined;

  const missing = [];
  if (fenced) missing.push(`${fenced} fenced`);
  if (silent.length) missing.push(`${silent.length} without a response`);
  const count = missing.length ? `${brokers - silent.length} of ${brokers + fenced}` : brokers;
  const detail = missing.join(", ") || "None fenced";
  return html`<${Stat} label=${label} tone=${tone} detail=${detail}>${count}<//>`;
}

/** @param {{health: Resource<Api.Health>}} props */
function TopicsTile({ health }) {
  const label = tileLink("topics", "Topics");
  if (!health.data) return pendingTile(label, health);

  const detail = plural(health.data.partitions, "partition");
  return html`<${Stat} label=${label} detail=${detail}>${integer(health.data.topics)}<//>`;
}

/** @param {{reports: Resource<Api.Reports>}} props */
function DiskTile({ reports }) {
  const disks = reports.data?.reports.flatMap((report) => report.disks ?? []) ?? [];
  const fullest = fullestDisk(disks);
  if (!fullest) return pendingTile("Fullest disk", reports);

  const storedBytes = disks.reduce((sum, disk) => sum + BigInt(disk.used_bytes), 0n);
  const bound = reports.data?.omissions.length ? "At least " : "";
  const detail = `${bound}${bytes(storedBytes)} in all replicas`;
  return html`<${Stat} label="Fullest disk" tone=${diskTone(fullest)} detail=${detail}>
    ${percent(Number(diskUsage(fullest)))}
  <//>`;
}

/** The length of a list. If the response is incomplete, a "+" marks it as a lower bound. */
function listLength(/** @type {Resource<Api.ApplicationProblems | Api.ConnectorList>} */ resource) {
  const { data } = resource;
  if (data && data.omissions.length === 0) return integer(data.total);
  if (data && data.total > 0) return `${integer(data.total)}+`;
  return html`<${Pending} resource=${resource} />`;
}

/**
 * @param {object} props
 * @param {Resource<Api.Health>} props.health
 * @param {Resource<Api.Reports>} props.reports
 * @param {Resource<Api.ApplicationProblems>} props.groups
 * @param {Resource<Api.ConnectorList> | null} props.connectors Null without Kafka Connect.
 */
function Figures({ health, reports, groups, connectors }) {
  const connectorsTile =
    connectors &&
    html`<${Stat} label=${tileLink("connect", "Connectors")} detail="Sources and sinks">
      ${listLength(connectors)}
    <//>`;

  return html`<${Stats}>
    <${BrokersTile} health=${health} />
    <${TopicsTile} health=${health} />
    <${Stat} label=${tileLink("groups", "Groups")} detail="Consumer, share and streams">
      ${listLength(groups)}
    <//>
    ${connectorsTile}
    <${DiskTile} reports=${reports} />
  <//>`;
}

/** @type {(topic: Api.TopicRow, highestRate: number) => Children} */
function recordRate({ records_per_second: value }, highestRate) {
  if (value === null) return html`<${Unknown} />`;
  return html`<${Bar} ratio=${ratio(value, highestRate)}>${rate(value)}<//>`;
}

function traffic(/** @type {Api.TopicRow} */ { bytes_per_second: value }) {
  if (value === null) return html`<${Unknown} />`;
  return bytesPerSecond(Math.ceil(value));
}

/**
 * The number of a topic's producers or groups. If there are any, it links to the tab that lists
 * them.
 */
function clientCount(
  /** @type {Api.TopicRow} */ topic,
  /** @type {"producers" | "groups"} */ field,
) {
  const count = topic[field];
  if (!count) return html`<${Count} value=${count} />`;

  const tab = field === "groups" ? "consumers" : "producers";
  return html`<a class="figure" href=${href(["topics", topic.name, tab])}
    aria-label="${count} ${field} of ${topic.name}">${integer(count)}</a>`;
}

/** @returns {Column<Api.TopicRow>[]} */
function topicColumns(/** @type {Api.TopicRow[]} */ topics) {
  const highestRate = Math.max(0, ...topics.map((topic) => topic.records_per_second ?? 0));

  return [
    { label: "Topic", cell: ({ name }) => html`<a href=${href(["topics", name])}>${name}</a>` },
    { label: "Records", isNumeric: true, cell: (topic) => recordRate(topic, highestRate) },
    { label: "Written", isNumeric: true, cell: traffic },
    {
      label: "Size",
      isNumeric: true,
      cell: (topic) => html`<${Bytes} value=${topic.size_bytes} />`,
    },
    {
      label: "Producers",
      isNumeric: true,
      isOptional: true,
      cell: (topic) => clientCount(topic, "producers"),
    },
    {
      label: "Groups",
      isNumeric: true,
      isOptional: true,
      cell: (topic) => clientCount(topic, "groups"),
    },
  ];
}

function NoTopics() {
  const createHref = href(["topics"], { dialog: "create" });
  return html`<${Empty} icon="topic" title="No topics yet" level="3">
    <p>Create one on the page <a href=${createHref}>Topics</a>, or write a first record:</p>
    <${ClusterCommand} text="echo hello | ottla produce greetings --create" />
  <//>`;
}

/** @param {{title: string, topics: Resource<Api.Output<"topics">>, empty: Children}} props */
function TopicTable({ title, topics: { data, error, reload }, empty }) {
  if (data) {
    return html`<${Table} caption=${title} columns=${topicColumns(data.items)} rows=${data.items}
      rowKey=${({ name }) => name} empty=${empty} />`;
  }
  if (error) return html`<${ErrorState} error=${error} onRetry=${reload} level="3" />`;
  return html`<${Loading} />`;
}

/** @param {{empty: Children}} props */
function BusiestTopics({ empty }) {
  const busiest = useApi("topics", { ...BUSIEST_TOPICS, limit: 8 }, POLL);
  // Topics with a leader on Apache Kafka have no rate, and would rank below idle topics. In that
  // case, the section shows the largest topics instead.
  const lacksRates = busiest.data?.omissions.some((omission) => omission.code === "unsupported");
  const largest = useApi(lacksRates ? "topics" : null, { ...LARGEST_TOPICS, limit: 8 }, POLL);

  const topics = lacksRates ? largest : busiest;
  const title = lacksRates ? "Largest topics" : "Busiest topics";
  const order = lacksRates ? LARGEST_TOPICS : BUSIEST_TOPICS;
  const allTopics = html`<a class="button" href=${href(["topics"], order)}>All topics</a>`;

  return html`<${Section} title=${title} actions=${allTopics}>
    <${TopicTable} title=${title} topics=${topics} empty=${empty} />
  <//>`;
}

/**
 * The sections below the figures. Without topics, the settings for connecting a client come first.
 * @param {{isEmpty: boolean, connection: Children}} props
 */
function Sections({ isEmpty, connection }) {
  const noTopics = html`<${NoTopics} />`;
  if (isEmpty) {
    return html`
      ${connection}
      <${Section} title="Topics"><div class="table">${noTopics}</div><//>`;
  }

  return html`
    <${History} title="Traffic" charts=${[CHARTS.throughput, CHARTS.produce]} />
    <${BusiestTopics} empty=${noTopics} />
    ${connection}`;
}

function problemBadge(/** @type {Problem[]} */ problems) {
  const tone = problems.some((problem) => problem.tone === "bad") ? "bad" : "warn";
  return html`<${Badge} tone=${tone}>${plural(problems.length, "problem")}<//>`;
}

/** @param {{address: string}} props */
const BootstrapServer = ({ address }) =>
  html`<span class="soft">Bootstrap server</span><code>${address}</code>
    <${CopyButton} text=${address} label="Copy the address" />`;

/** Polls all sources of problems. Also returns the responses from which the figures come. */
function useSources() {
  const hasConnect = useSession().features.connect.length > 0;
  const health = useHealth();
  const reports = useReports();
  const groups = useApi("application-problems", {}, POLL);
  const connectors = useApi(hasConnect ? "connectors" : null, { sort: "state", limit: 6 }, POLL);

  /** @type {Source[]} */
  const sources = [
    source("brokers and partitions", health, healthFindings),
    source("groups and clients", groups, applicationFindings),
  ];
  if (hasConnect) sources.push(source("connectors", connectors, connectorFindings));
  sources.push(source("disks and certificates", reports, reportFindings));

  return { sources, health, reports, groups, connectors: hasConnect ? connectors : null };
}

export default function Overview() {
  const { sources, health, reports, groups, connectors } = useSources();
  const problems = sources.flatMap(({ problems }) => problems);
  const status = problems.length > 0 && problemBadge(problems);

  const listeners = useListeners();
  const address = listeners[0]?.bootstrap_servers[0];
  const connection = address && html`<${Connection} listeners=${listeners} />`;
  const bootstrapServer = address && html`<${BootstrapServer} address=${address} />`;

  return html`
    <${PageHeader} title="Overview" status=${status}>${bootstrapServer}<//>
    <${Findings} sources=${sources} problems=${problems} health=${health.data} />
    <${Figures} health=${health} reports=${reports} groups=${groups} connectors=${connectors} />
    <${Sections} isEmpty=${health.data?.topics === 0} connection=${connection} />`;
}
