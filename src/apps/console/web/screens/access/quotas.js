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
 * To whom a quota applies: a name for each of the kinds `user`, `client_id` and `ip` that the quota
 * uses. The name null is Kafka's default entity, which covers all names without their own quota.
 * @typedef {Record<string, string | null>} Entity
 */

/** The dialog loads the current limits once the names have not changed for this long. */
const INPUT_DELAY_MS = 200;

/** @type {Record<string, {label: string, one: string, many: string}>} */
const KINDS = {
  user: { label: "User", one: "user", many: "users" },
  client_id: { label: "Client id", one: "client", many: "clients" },
  ip: { label: "IP address", one: "address", many: "addresses" },
};

/** The combinations of kinds that an entity can have. Each value lists keys of `KINDS`. */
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

/** Describes an entity, such as "user alice, all other clients". */
function entityText(/** @type {Entity} */ entity) {
  const parts = Object.entries(entity).map(([kind, name]) => {
    if (name === null) return `all other ${KINDS[kind].many}`;
    return `${KINDS[kind].one} ${name}`;
  });
  return parts.join(", ");
}

/** An IP address has only the connection limit. Users and client ids have all other limits. */
function offeredLimits(/** @type {string} */ scope) {
  if (scope === "ip") return ["connection_creation_rate"];
  return Object.keys(LIMITS).filter((name) => name !== "connection_creation_rate");
}

/**
 * Returns the number in the field of a limit, or null if the field is empty.
 * @param {string} name
 * @param {string} text
 */
function parseLimit(name, text) {
  if (!text.trim()) return null;

  // A byte rate accepts the same units as a setting whose name ends with `.bytes`.
  const isByteRate = name.endsWith("_byte_rate");
  const value = Number(isByteRate ? parseSetting(".bytes", text) : text);
  if (!Number.isFinite(value)) throw new Error(`${LIMITS[name].label}: “${text}” is not a number.`);
  return value;
}

/**
 * Loads the current limits of an entity. The query names a default entity by the empty string.
 * @param {Entity} entity
 */
function useCurrentLimits(entity) {
  const names = Object.entries(entity).map(([kind, name]) => [kind, name ?? ""]);
  // The query is a new object in each render, so its JSON text is debounced instead.
  const queryJson = useDebounced(JSON.stringify(Object.fromEntries(names)), INPUT_DELAY_MS);

  const { data } = useApi("quotas", JSON.parse(queryJson));
  return data?.items[0]?.limits ?? {};
}

/**
 * Returns the offered limits whose edited value differs from the current one. Null removes a limit.
 * @param {string[]} offered
 * @param {Record<string, string>} edits
 * @param {Record<string, number>} current
 */
function changedLimits(offered, edits, current) {
  /** @type {Record<string, number | null>} */
  const limits = {};
  for (const name of offered) {
    if (!(name in edits)) continue;

    const value = parseLimit(name, edits[name]);
    if (value !== (current[name] ?? null)) limits[name] = value;
  }
  return limits;
}

const kindsOf = (/** @type {string} */ scope) => scope.split(",");

/** Returns the value of `SCOPES` for an entity. An empty entity starts as a user. */
const scopeOf = (/** @type {Entity} */ entity) => Object.keys(entity).join(",") || "user";

/**
 * The fields that choose an entity: its scope, and a name for each kind in that scope.
 * @param {object} props
 * @param {string} props.scope
 * @param {Entity} props.names
 * @param {(scope: string) => void} props.onScope
 * @param {(names: Entity) => void} props.onNames
 */
function EntityFields({ scope, names, onScope, onNames }) {
  const nameField = (/** @type {string} */ kind) =>
    html`<${Field} key=${kind} label=${KINDS[kind].label} value=${names[kind] ?? ""}
      placeholder="All other ${KINDS[kind].many}"
      onInput=${(event) => onNames({ ...names, [kind]: event.currentTarget.value })} />`;

  return html`
    <${Select} label="Applies to" options=${SCOPES} value=${scope}
      onInput=${(event) => onScope(event.currentTarget.value)} />
    <div class="pair">${kindsOf(scope).map(nameField)}</div>`;
}

/** @param {{initial: Entity, isFixed?: boolean}} props `isFixed` locks the entity. */
function SetQuota({ initial, isFixed }) {
  const [scope, setScope] = useState(scopeOf(initial));
  const [names, setNames] = useState(initial);
  // A field shows the current limit until the user edits it.
  const [edits, setEdits] = useState(/** @type {Record<string, string>} */ ({}));

  // An empty name stands for the default entity.
  const entity = Object.fromEntries(kindsOf(scope).map((kind) => [kind, names[kind] || null]));
  const current = useCurrentLimits(entity);
  const offered = offeredLimits(scope);

  const change = () => {
    const limits = changedLimits(offered, edits, current);
    if (Object.keys(limits).length === 0) return null;
    return { entity, limits };
  };

  const limitField = (/** @type {string} */ name) =>
    html`<${Field} key=${name} label=${LIMITS[name].label} hint=${LIMITS[name].hint}
      placeholder="Not set" value=${edits[name] ?? current[name] ?? ""}
      onInput=${(event) => setEdits({ ...edits, [name]: event.currentTarget.value })} />`;
  const entityFields = html`<${EntityFields} scope=${scope} names=${names} onScope=${setScope}
    onNames=${setNames} />`;

  const title = isFixed ? `Quota of ${entityText(entity)}` : "Set a quota";

  return html`<${ChangeDialog} name="edit-quota"
    title=${title}
    submit="Apply" change=${change} done="Changed the quota of ${entityText(entity)}."
    onClose=${() => setQuery({ dialog: null, user: null, client_id: null })}>
    ${!isFixed && entityFields}
    <div class="pair">${offered.map(limitField)}</div>
  <//>`;
}

/** @param {Api.Quota} quota */
function entityCell({ entity }) {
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

/** @returns {Column<Api.Quota>} */
function limitColumn(/** @type {string} */ name) {
  const { label, format } = LIMITS[name];
  const cell = (/** @type {Api.Quota} */ { limits }) => {
    if (name in limits) return format(limits[name]);
    return html`<span class="soft">not set</span>`;
  };
  return { label, isNumeric: true, cell };
}

/**
 * The byte rates always have a column, and any other limit only if one of `quotas` sets it.
 * @type {(quotas: Api.Quota[], reason: string | null) => Column<Api.Quota>[]}
 */
function columns(quotas, reason) {
  const isShown = (/** @type {string} */ name) =>
    name.endsWith("_byte_rate") || quotas.some(({ limits }) => name in limits);
  const limitColumns = Object.keys(LIMITS).filter(isShown).map(limitColumn);

  return [
    { label: "Applies to", sort: "entity", cell: entityCell },
    ...limitColumns,
    { label: "Actions", isAction: true, cell: (quota) => actions(quota, reason) },
  ];
}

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

  // Links from other screens name the user or client id for which the dialog opens.
  /** @type {Entity} */
  const initial = {};
  if (user) initial.user = userName(user);
  if (client_id) initial.client_id = client_id;

  const table = (/** @type {Api.Output<"quotas">} */ page) => html`
    <${Table} caption="Quotas" columns=${columns(page.items, reason)}
      rowKey=${({ entity }) => JSON.stringify(entity)} list=${list} page=${page}
      isLoading=${quotas.isLoading} empty=${html`<${NoQuotas} />`} />
    ${page.total > 0 && html`<p class="hint">${SCOPE_HINT}</p>`}`;

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter quotas" />
      <${Action} id="set" kind="primary" icon="plus" text="Set a quota" denied=${reason}>
        <${SetQuota} initial=${initial} /><//>
    </div>
    <${Loaded} resource=${quotas}>${table}<//>`;
}
