/** Refused connections and requests, each with its cause and a link to its remedy. */

import { bytes } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { useSession } from "../../lib/session.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { Badge, Count } from "../../ui/value.js";
import { Ago, clientName, TopicLink } from "./cells.js";

const snakeCase = (/** @type {string} */ name) => name.replace(/(?<=.)[A-Z]/g, "_$&").toLowerCase();

function resource(/** @type {Extract<Api.RefusalCause, {kind: "acl"}>} */ { resource, name }) {
  if (resource === "cluster") return "the cluster";
  const link =
    resource === "topic" ? html`<${TopicLink} topic=${name} />` : html`<code>${name}</code>`;
  return html`${resource.replace("_", " ")} ${link}`;
}

/** @returns {{heading: Children, details: string}} */
function explain(/** @type {Api.RefusalCause} */ cause) {
  switch (cause.kind) {
    case "acl": {
      const heading = html`Lacks the permission ${cause.operation} on ${resource(cause)}`;
      return { heading, details: "Denied by the ACLs" };
    }
    case "sasl":
      return { heading: "Login failed", details: cause.reason };
    case "tls":
      return { heading: "TLS handshake failed", details: cause.reason };
    case "quota":
      return { heading: "Throttled by a quota", details: `${cause.api} requests are delayed` };
    case "connection_limit":
      return { heading: "Connection limit reached", details: cause.reason };
    case "record_too_large": {
      const heading = html`Batch too large for topic <${TopicLink} topic=${cause.topic} />`;
      return { heading, details: "Exceeds max.message.bytes" };
    }
    case "request_too_large":
      return { heading: "Request too large", details: `The limit is ${bytes(cause.bytes_max)}` };
    case "unsupported_version":
      return {
        heading: `Unsupported version ${cause.version} of ${cause.api}`,
        details: "Clients must support the protocol of Apache Kafka 2.1 or later",
      };
    default:
      return { heading: "Unknown cause", details: "The broker is newer than this console" };
  }
}

/** @param {{refusal: Api.RefusalRow}} props */
function Remedy({ refusal: { cause, client, is_allowed_now } }) {
  const isReadOnly = Boolean(useSession().read_only_reason);
  /** @type {(text: string, segments: string[], query?: Query) => Children} */
  const link = (text, segments, query) =>
    html`<a class="button" href=${href(segments, query)}>${text}</a>`;

  if (is_allowed_now) return html`<${Badge} tone="good">Allowed now<//>`;
  if (cause.kind === "acl" && client.principal && !isReadOnly) {
    return link("Allow", ["access", "acls"], {
      dialog: "allow",
      principal: client.principal,
      operation: snakeCase(cause.operation),
      resource_type: cause.resource,
      resource: cause.name,
    });
  }
  if (cause.kind === "quota") return link("Quotas", ["access", "quotas"]);
  if (cause.kind === "sasl") return link("Users", ["access", "users"]);
  if (cause.kind !== "record_too_large") return null;
  return link("Setting", ["topics", cause.topic, "settings"], { filter: "max.message.bytes" });
}

function clientCell(/** @type {Api.RefusalRow} */ { client: { principal, client_id, host } }) {
  if (client_id === null) return html`${host}<small>${principal ?? "Not authenticated"}</small>`;
  return html`<a href=${href(["clients"], { client_id })}>${clientName(client_id)}</a>
    <small>${principal ?? "Not authenticated"}</small>`;
}

function causeCell(/** @type {Api.RefusalRow} */ { cause }) {
  const { heading, details } = explain(cause);
  return html`${heading}<small>${details}</small>`;
}

/** The client's address, above the listener and the brokers that refused it. */
function originCell(/** @type {Api.RefusalRow} */ { client, brokers }) {
  const noun = brokers.length > 1 ? "brokers" : "broker";
  return html`${client.host}<small>${client.listener}, ${noun} ${brokers.join(", ")}</small>`;
}

/** @type {Column<Api.RefusalRow>[]} */
const COLUMNS = [
  { label: "Client", sort: "client", cell: clientCell },
  { label: "Cause", isWide: true, cell: causeCell },
  { label: "From", cell: originCell },
  {
    label: "Count",
    sort: "count",
    isNumeric: true,
    cell: ({ count }) => html`<${Count} value=${count} />`,
  },
  {
    label: "Last",
    sort: "last",
    order: "desc",
    cell: ({ last_ms }) => html`<${Ago} ms=${last_ms} />`,
  },
  { label: "Remedy", isAction: true, cell: (refusal) => html`<${Remedy} refusal=${refusal} />` },
];

/**
 * Takes the props of `Table` that select the rows.
 * @param {Partial<import("../../ui/table.js").TableProps<Api.RefusalRow>>} props
 */
export const RefusalTable = (props) =>
  html`<${Table} caption="Refusals" columns=${COLUMNS}
    rowKey=${({ client, cause }) => JSON.stringify([client, cause])} ...${props} />`;

const PURPOSE =
  "Failed logins and TLS handshakes, denied and throttled requests, and oversized records appear " +
  "here.";

const NoRefusals = () =>
  html`<${Empty} icon="good" title="No client has been refused">
    <p>${PURPOSE}</p>
  <//>`;

export default function Refusals() {
  const list = useList({ sort: "last", order: "desc" });
  const refusals = useApi("refusals", list.query, { everyMs: 5000 });
  return html`
    <div class="toolbar"><${Filter} list=${list} label="Filter refusals" /></div>
    <${Loaded} resource=${refusals}>${(page) => html`
      <${RefusalTable} list=${list} page=${page} isLoading=${refusals.isLoading}
        empty=${html`<${NoRefusals} />`} />`}
    <//>`;
}
