/** One application: its topics, refusals, instances, API versions and telemetry. */

import { duration, integer, plural } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Loaded } from "../../ui/feedback.js";
import { Facts, PageHeader, Section, Stat, Stats } from "../../ui/page.js";
import { localPage, Table, useList } from "../../ui/table.js";
import { Badge, Count, Time, Unknown } from "../../ui/value.js";
import {
  Ago,
  clientName,
  commas,
  Hints,
  None,
  Problems,
  throughput,
  TopicLink,
  WRITE_COLUMNS,
} from "./cells.js";
import { RefusalTable } from "./refusals.js";
import { Telemetry } from "./telemetry.js";

/**
 * This screen shows hints and throttle time above the table, so only errors remain for the shared
 * column "Problems".
 * @param {(typeof WRITE_COLUMNS)[number]} column
 */
function relabelProblems(column) {
  if (column.label !== "Problems") return column;
  return { ...column, label: "Errors" };
}

/** @type {typeof WRITE_COLUMNS} */
const WRITES = [
  {
    label: "Topic",
    cell: ({ writes }) => html`<${TopicLink} topic=${writes.topic} tab="producers" />`,
  },
  ...WRITE_COLUMNS.map(relabelProblems),
];

/** @type {Column<Api.Reads>[]} */
const READS = [
  { label: "Topic", cell: ({ topic }) => html`<${TopicLink} topic=${topic} tab="consumers" />` },
  {
    label: "Rate",
    sort: "rate",
    isNumeric: true,
    value: (row) => row.bytes_per_second,
    cell: (row) => throughput(row.bytes_per_second),
  },
  {
    label: "Behind the log end",
    isNumeric: true,
    cell: (row) => html`<${Count} value=${row.lag_max} />`,
  },
  {
    label: "Isolation",
    cell: (row) => (row.is_share_group ? "set by the share group" : row.isolation.join(", ")),
  },
  { label: "Last fetch", isOptional: true, cell: (row) => html`<${Ago} ms=${row.last_seen_ms} />` },
  { label: "Errors", isWide: true, cell: (row) => html`<${Problems} row=${row} />` },
];

/** @type {Column<Api.ClientInstance>[]} */
const INSTANCES = [
  { label: "Client id", cell: (row) => clientName(row.client_id) },
  { label: "Host", cell: (row) => row.host },
  { label: "Listener", cell: (row) => row.listener },
  { label: "Software", cell: (row) => row.software?.join(" ") ?? html`<${Unknown} />` },
];

/**
 * A section with a paged table, or nothing if there are no rows.
 * @template T
 * @param {{title: string, rows: T[], columns: Column<T>[], rowKey: (row: T) => string}} props
 */
function Rows({ title, rows, columns, rowKey }) {
  const list = useList({
    sort: "rate",
    order: "desc",
    limit: 10,
    prefix: `${title.toLowerCase()}_`,
  });
  if (rows.length === 0) return null;

  return html`<${Section} title=${title}>
    <${Table} caption=${title} columns=${columns} rowKey=${rowKey} list=${list}
      page=${localPage(list, rows, columns)} />
  <//>`;
}

/** @param {{application: Api.ApplicationWithHints, latencyMs: number | null}} props */
function Figures({ application, latencyMs }) {
  const total = (/** @type {(Api.Reads | Api.Writes)[]} */ rows) =>
    throughput(rows.reduce((sum, row) => sum + row.bytes_per_second, 0));
  const { writes, reads, throttle_ms: throttleMs } = application;

  const latency =
    latencyMs !== null &&
    html`<${Stat} label="Produce latency" detail="Mean, in the broker">${duration(latencyMs)}<//>`;
  const throttled =
    throttleMs > 0 &&
    html`<${Stat} label="Throttled" tone="warn" detail="In total, by quotas">
      ${duration(throttleMs)}
    <//>`;

  return html`<${Stats}>
    <${Stat} label="Writes" detail=${plural(writes.length, "topic")}>${total(writes)}<//>
    <${Stat} label="Reads" detail=${plural(reads.length, "topic")}>${total(reads)}<//>
    <${Stat} label="Open connections" detail="${integer(application.connections)} in total">
      ${integer(application.open_connections)}
    <//>
    ${latency}
    ${throttled}
  <//>`;
}

/** @type {(value: Children, meaning: string) => Children} */
const annotated = (value, meaning) => html`${value} <span class="meaning">${meaning}</span>`;

/** @param {{application: Api.ApplicationWithHints}} props */
function Identity({ application }) {
  const groups = application.groups.map(
    (group) => html`<a href=${href(["groups", group])}>${group}</a>`,
  );
  const versions = Object.entries(application.oldest_versions).map(
    ([api, version]) => html`<span class="chip">${api} v${version}</span>`,
  );

  const principal = annotated(application.principal, "verified by the broker");
  const clientId = annotated(clientName(application.client_id), "chosen by the client");

  const items = [
    ["Principal", principal],
    ["Client id", clientId],
    ["Groups", groups.length ? commas(groups) : html`<${None} />`],
    ["First seen", html`<${Time} ms=${application.first_seen_ms} />`],
    ["Last seen", html`<${Time} ms=${application.last_seen_ms} />`],
    ["Oldest API versions", html`<span class="chips">${versions}</span>`],
  ];
  return html`<${Section} title="Details"><div class="card"><${Facts} items=${items} /></div><//>`;
}

/** @param {Api.ApplicationDetails} props */
function Details({ application, produce_latency_ms, refusals, collection }) {
  const refusalSection =
    refusals.length > 0 &&
    html`<${Section} title="Refusals"><${RefusalTable} rows=${refusals} /><//>`;
  const writeRows = application.writes.map((writes) => ({ writes }));

  return html`
    <${Figures} application=${application} latencyMs=${produce_latency_ms} />
    <${Hints} hints=${application.hints} />
    ${refusalSection}
    <${Rows} title="Writes" columns=${WRITES} rows=${writeRows}
      rowKey=${({ writes }) => String(writes.topic)} />
    <${Rows} title="Reads" columns=${READS} rows=${application.reads}
      rowKey=${({ topic }) => String(topic)} />
    <${Rows} title="Instances" columns=${INSTANCES} rows=${application.instances}
      rowKey=${JSON.stringify} />
    <${Identity} application=${application} />
    <${Telemetry} application=${application} collection=${collection} />`;
}

/** @param {{application: Api.ApplicationWithHints}} props */
function ConnectionState({ application }) {
  const isConnected = Number(application.open_connections) > 0;
  if (isConnected) return html`<${Badge} tone="good">Connected<//>`;
  return html`<${Badge}>Not connected<//>`;
}

/** @param {{principal: string, clientId: string}} props */
export default function Application({ principal, clientId }) {
  const resource = useApi("client", { principal, client_id: clientId }, { everyMs: 5000 });
  const application = resource.data?.application;
  const status = application && html`<${ConnectionState} application=${application} />`;

  // A quota applies to one exact client id. If the instances use several client ids, the link
  // therefore proposes a quota for the whole user.
  const ids = new Set(application?.instances.map((instance) => instance.client_id));
  const quota = {
    dialog: "set",
    user: principal.replace(/^User:/, ""),
    client_id: ids.size === 1 ? [...ids][0] : null,
  };

  return html`
    <${PageHeader} title=${clientName(application?.client_id ?? clientId)} status=${status}
      description=${principal} crumbs=${[{ label: "Clients", href: href(["clients"]) }]}>
      <a class="button" href=${href(["access", "acls"], { principal })}>Show permissions</a>
      <a class="button" href=${href(["access", "quotas"], quota)}>Set a quota</a>
    <//>
    <${Loaded} resource=${resource}>${(data) => html`<${Details} ...${data} />`}<//>`;
}
