/** Names and small components that the screens for access share. */

import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { Empty } from "../../ui/feedback.js";
import { Badge } from "../../ui/value.js";

/**
 * @typedef {object} Question
 * @property {string} principal
 * @property {Api.Operation} operation
 * @property {Api.ResourceType} resource_type
 * @property {string} resource
 * @property {string} [host]
 */

/** "alter_configs" becomes "AlterConfigs", as in Kafka's documentation. */
export const operationName = (/** @type {string} */ name) =>
  name.replace(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase());

/** "transactional_id" becomes "transactional id". */
export const words = (/** @type {string} */ name) => name.replaceAll("_", " ");

export const capitalized = (/** @type {string} */ text) =>
  text.charAt(0).toUpperCase() + text.slice(1);

export const userName = (/** @type {string} */ principal) => principal.replace(/^User:/, "");

/** @type {(type: string, name: string) => string} */
export const resourceText = (type, name) =>
  type === "cluster" ? "the cluster" : `${words(type)} ${name}`;

/** @type {(access: Api.AccessSummary, operation: Api.Operation) => string | null} */
export const denied = ({ operations }, operation) =>
  operations.includes(operation)
    ? null
    : `You lack the permission ${operationName(operation)} on the cluster.`;

/** @type {(access: Api.AccessSummary) => {value: string, label: string}[]} */
export const typeOptions = (access) =>
  Object.keys(access.resource_types).map((value) => ({ value, label: capitalized(words(value)) }));

/** @param {{principal: string}} props */
export function Principal({ principal }) {
  const name = principal === "User:*" ? "All users" : userName(principal);
  return html`<a href=${href(["access", "acls"], { principal })}>${name}</a>`;
}

/** @param {{pattern: Api.ResourcePattern}} props */
export function Resource({ pattern: { resource_type: type, name, pattern_type } }) {
  if (type === "cluster") return "Cluster";
  const isPrefix = pattern_type === "prefixed";
  if (name === "*" && !isPrefix) return `All ${words(type)}s`;

  /** @type {Lookup<Api.ResourceType, string[]>} */
  const screens = { topic: ["topics", name, "access"], group: ["groups", name] };
  const screen = screens[type];
  const value = screen && !isPrefix ? html`<a href=${href(screen)}>${name}</a>` : name;
  const typeName = capitalized(words(type));
  const label = isPrefix ? `${typeName} prefix` : typeName;
  return html`<span class="soft">${label}</span> ${value}`;
}

/** @type {(permission: Api.Permission, operation: string) => Children} */
function operationBadge(permission, operation) {
  if (permission === "allow") return html`<${Badge}>${operationName(operation)}<//>`;
  return html`<${Badge} tone="bad">Deny ${operationName(operation)}<//>`;
}

/** @param {{rule: Api.AclRule}} props */
export function Operations({ rule: { permission, operations } }) {
  const badges = operations.map((operation) => operationBadge(permission, operation));
  return html`<span class="chips">${badges}</span>`;
}

const AUTHORIZER_ADVICE =
  "This cluster has no authorizer, so it has no ACLs. To use them, add these settings to each " +
  "node and restart it:";
const AUTHORIZER_SETTINGS =
  "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n" +
  "super.users=User:admin";
const SUPER_USERS_ADVICE =
  "Super users may always do everything. List yourself and the principal of the brokers, " +
  "separated by semicolons. On PLAINTEXT listeners, that is";

export const NoAuthorizer = () =>
  html`<div class="table"><${Empty} icon="access" title="Every client may do everything">
    <p>${AUTHORIZER_ADVICE}</p>
    <${Command} text=${AUTHORIZER_SETTINGS} />
    <p>${SUPER_USERS_ADVICE} <code>User:ANONYMOUS</code>.</p>
    <p>
      <a href=${href(["access", "users"])}>Users</a>${" and "}
      <a href=${href(["access", "quotas"])}>quotas</a> work without an authorizer.
    </p>
  <//></div>`;
