/** Quotas of users, clients and IP addresses, and the dialog that sets them. */

import { bytes, parseSetting } from "../../lib/format.js";
import { useApi, useDebounced } from "../../lib/hooks.js";
import { html, useState } from "../../lib/preact.js";
import { href, setQuery, useRoute } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Field, Select } from "../../ui/form.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { capitalized, denied, userName } from "./parts.js";

/**
 * Names by `user`, `client_id` and `ip`. Null is the default.
 * @typedef {Record<string, string | null>} Entity
 */

const INPUT_DELAY_MS = 200;

/** @type {Record<string, {label: string, one: string, many: string}>} */
const KINDS = {
  user: { label: "User", one: "user", many: "users" },
  client_id: { label: "Client id", one: "client", many: "clients" },
  ip: { label: "IP address", one: "address", many: "addresses" },
};

const SCOPES = [
  { value: "user", label: "A user" },
  { value: "client_id", label: "A client id" },
  { value: "user,client_id", label: "A client id of a user" },
  { value: "ip", label: "An IP address" },
];

const byteRate = (/** @type {number} */ value) => `${bytes(value)}/s`;
const perSecond = (/** @type {number} */ value) => `${value}/s`;

/** @type {Record<string, {label: string, hint: string, format: (value: number) => string}>} */
const LIMITS = {
  producer_byte_rate: {
    label: "Produce",
    hint: "Bytes per second, such as 10MiB.",
    format: byteRate,
  },
  consumer_byte_rate: {
    label: "Fetch",
    hint: "Bytes per second, such as 10MiB.",
    format: byteRate,
  },
  request_percentage: {
    label: "Request time",
    hint: "Percent of one thread.",
    format: (value) => `${value}%`,
  },
  controller_mutation_rate: {
    label: "Partition changes",
    hint: "Created or deleted per second.",
    format: perSecond,
  },
  connection_creation_rate: {
    label: "Connections",
    hint: "New connections per second.",
    format: perSecond,
  },
};

const entityText = (/** @type {Entity} */ entity) =>
  Object.entries(entity)
    .map(([kind, name]) =>
      name === null ? `all other ${KINDS[kind].many}` : `${KINDS[kind].one} ${name}`,
    )
    .join(", ");

/**
 * @param {string} name
 * @param {string} text
 */
function parseLimit(name, text) {
  if (!text.trim()) return null;
  const value = Number(name.endsWith("_byte_rate") ? parseSetting(".bytes", text) : text);
  if (!Number.isFinite(value)) throw new Error(`${LIMITS[name].label}: “${text}” is not a number.`);
  return value;
}

/** @param {{initial: Entity, isFixed?: boolean}} props */
function SetQuota({ initial, isFixed }) {
  const [scope, setScope] = useState(Object.keys(initial).join() || "user");
  const [names, setNames] = useState(initial);
  // A field shows the current limit until the user edits it.
  const [edits, setEdits] = useState(/** @type {Record<string, string>} */ ({}));

  const kinds = scope.split(",");
  const entity = Object.fromEntries(kinds.map((kind) => [kind, names[kind] || null]));
  const query = JSON.stringify(Object.fromEntries(kinds.map((kind) => [kind, names[kind] ?? ""])));
  const { data } = useApi("quotas", JSON.parse(useDebounced(query, INPUT_DELAY_MS)));
  const current = data?.items[0]?.limits ?? {};
  const offered = Object.keys(LIMITS).filter(
    (name) => (name === "connection_creation_rate") === (scope === "ip"),
  );

  const change = () => {
    const parse = (/** @type {string} */ name) => parseLimit(name, edits[name]);
    const changed = offered.filter(
      (name) => name in edits && parse(name) !== (current[name] ?? null),
    );
    return changed.length
      ? { entity, limits: Object.fromEntries(changed.map((name) => [name, parse(name)])) }
      : null;
  };

  const nameField = (/** @type {string} */ kind) =>
    html`<${Field} key=${kind} label=${KINDS[kind].label} value=${names[kind] ?? ""}
      placeholder="All other ${KINDS[kind].many}"
      onInput=${(event) => setNames({ ...names, [kind]: event.currentTarget.value })} />`;
  const limitField = (/** @type {string} */ name) =>
    html`<${Field} key=${name} label=${LIMITS[name].label} hint=${LIMITS[name].hint}
      placeholder="Not set" value=${edits[name] ?? current[name] ?? ""}
      onInput=${(event) => setEdits({ ...edits, [name]: event.currentTarget.value })} />`;
  const entityFields =
    !isFixed &&
    html`
      <${Select} label="Applies to" options=${SCOPES} value=${scope}
        onInput=${(event) => setScope(event.currentTarget.value)} />
      <div class="pair">${kinds.map(nameField)}</div>`;

  return html`<${ChangeDialog} name="edit-quota"
    title=${isFixed ? `Quota of ${entityText(entity)}` : "Set a quota"}
    submit="Apply" change=${change} done="Changed the quota of ${entityText(entity)}."
    onClose=${() => setQuery({ dialog: null, user: null, client_id: null })}>
    ${entityFields}
    <div class="pair">${offered.map(limitField)}</div>
  <//>`;
}

/** @param {Api.Quota} quota */
function name({ entity }) {
  const { user, client_id } = entity;
  const text = capitalized(entityText(entity));
  if (!user && !client_id) return text;

  const clientsHref = href(["clients"], { principal: user && `User:${user}`, client_id });
  return html`<a href=${clientsHref}>${text}</a>`;
}

/** @type {(quota: Api.Quota, reason: string | null) => Children} */
function actions({ entity, limits }, reason) {
  const key = JSON.stringify(entity);
  const text = entityText(entity);
  const removal = () => ({
    entity,
    limits: Object.fromEntries(Object.keys(limits).map((name) => [name, null])),
  });

  return html`
    <${Action} id="edit:${key}" kind="quiet" icon="edit" label="Edit the quota of ${text}"
      denied=${reason}>
      <${SetQuota} initial=${entity} isFixed />
    <//>
    <${Action} id="remove:${key}" kind="quiet" icon="trash" label="Remove the quota of ${text}"
      denied=${reason}>
      <${ChangeDialog} name="edit-quota" title="Remove quota" change=${removal}
        done="Removed the quota of ${text}." />
    <//>`;
}

/** @type {(quotas: Api.Quota[], reason: string | null) => Column<Api.Quota>[]} */
const columns = (quotas, reason) => [
  { label: "Applies to", sort: "entity", cell: name },
  ...Object.entries(LIMITS)
    .filter(([key]) => key.endsWith("_byte_rate") || quotas.some(({ limits }) => key in limits))
    .map(([key, { label, format }]) => ({
      label,
      isNumeric: true,
      cell: (/** @type {Api.Quota} */ { limits }) =>
        key in limits ? format(limits[key]) : html`<span class="soft">not set</span>`,
    })),
  { label: "Actions", isAction: true, cell: (quota) => actions(quota, reason) },
];

const PURPOSE =
  "A quota limits the traffic of a user, a client id or an address. Each broker delays the " +
  "clients that exceed it.";
const SCOPE_HINT = "Each limit applies on each broker. The most specific quota of a client counts.";

const NoQuotas = () =>
  html`<${Empty} icon="clock" title="No quotas">
    <p>${PURPOSE}</p>
    <${Command} text="ottla quota set --user alice producer_byte_rate=10MiB" />
  <//>`;

/** @param {{access: Api.AccessSummary}} props */
export default function Quotas({ access }) {
  const list = useList({ sort: "entity" });
  const { user, client_id } = useRoute().query;
  const quotas = useApi("quotas", list.query, { everyMs: 10_000 });
  const reason = denied(access, "alter_configs");
  const initial = { ...(user && { user: userName(user) }), ...(client_id && { client_id }) };

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter quotas" />
      <${Action} id="set" kind="primary" icon="plus" text="Set a quota" denied=${reason}>
        <${SetQuota} initial=${initial} /><//>
    </div>
    <${Loaded} resource=${quotas}>${(page) => html`
      <${Table} caption="Quotas" columns=${columns(page.items, reason)}
        rowKey=${({ entity }) => JSON.stringify(entity)} list=${list} page=${page}
        isLoading=${quotas.isLoading} empty=${html`<${NoQuotas} />`} />
      ${page.total > 0 && html`<p class="hint">${SCOPE_HINT}</p>`}`}
    <//>`;
}
