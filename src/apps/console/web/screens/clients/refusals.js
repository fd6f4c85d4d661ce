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

/** Returns the heading of a cause, and its details. */
function explain(/** @type {Api.RefusalCause} */ cause) {
  switch (cause.kind) {
    case "acl":
      return [
        html`Lacks the permission ${cause.operation} on ${resource(cause)}`,
        "Denied by the ACLs",
      ];
    case "sasl":
      return ["Login failed", cause.reason];
    case "tls":
      return ["TLS handshake failed", cause.reason];
    case "quota":
      return ["Throttled by a quota", `${cause.api} requests are delayed`];
    case "connection_limit":
      return ["Connection limit reached", cause.reason];
    case "record_too_large":
      return [
        html`Batch too large for topic <${TopicLink} topic=${cause.topic} />`,
        "Exceeds max.message.bytes",
      ];
    case "request_too_large":
      return ["Request too large", `The limit is ${bytes(cause.bytes_max)}`];
    default:
      return ["Unknown cause", "The broker is newer than this console"];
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

function client(/** @type {Api.RefusalRow} */ { client: { principal, client_id, host } }) {
  if (client_id === null) return html`${host}<small>${principal ?? "Not authenticated"}</small>`;
  return html`<a href=${href(["clients"], { client_id })}>${clientName(client_id)}</a>
    <small>${principal ?? "Not authenticated"}</small>`;
}

/** @type {Column<Api.RefusalRow>[]} */
const COLUMNS = [
  { label: "Client", sort: "client", cell: client },
  {
    label: "Cause",
    isWide: true,
    cell: ({ cause }) => {
      const [heading, details] = explain(cause);
      return html`${heading}<small>${details}</small>`;
    },
  },
  {
    label: "From",
    cell: ({ client, brokers }) => html`${client.host}
      <small>
        ${client.listener}, ${brokers.length > 1 ? "brokers" : "broker"} ${brokers.join(", ")}
      </small>`,
  },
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
