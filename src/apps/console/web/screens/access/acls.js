/** The list of ACLs, for all or one principal or resource. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href, setQuery, useRoute } from "../../lib/route.js";
import { Button, Command } from "../../ui/button.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded, Notice } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { Allow, CreateAcls, DeleteAcls } from "./acl-changes.js";
import {
  denied,
  NoAuthorizer,
  Operations,
  Principal,
  Resource,
  resourceText,
  userName,
  words,
} from "./parts.js";

const ruleKey = (/** @type {Api.AclRule} */ { principal, permission, resource, host }) =>
  JSON.stringify([
    principal,
    permission,
    resource.resource_type,
    resource.pattern_type,
    resource.name,
    host,
  ]);

/**
 * The button that deletes some or all operations of a rule.
 * @param {{access: Api.AccessSummary, rule: Api.AclRule}} props
 */
function DeleteAction({ access, rule }) {
  const user = userName(rule.principal);
  const resource = resourceText(rule.resource.resource_type, rule.resource.name);

  return html`<${Action} id="delete:${ruleKey(rule)}" kind="quiet" icon="trash"
    denied=${denied(access, "alter")} label="Delete ACLs of ${user} for ${resource}">
    <${DeleteAcls} rule=${rule} />
  <//>`;
}

function hostCell(/** @type {Api.AclRule} */ { host }) {
  if (host === "*") return html`<span class="soft">any host</span>`;
  return host;
}

/**
 * Other props go to `Table`.
 * @param {{access: Api.AccessSummary} &
 *   Partial<import("../../ui/table.js").TableProps<Api.AclRule>>} props
 */
export function RuleTable({ access, ...rest }) {
  /** @type {Column<Api.AclRule>[]} */
  const columns = [
    {
      label: "User",
      sort: "principal",
      cell: ({ principal }) => html`<${Principal} principal=${principal} />`,
    },
    {
      label: "Resource",
      sort: "resource",
      isWide: true,
      cell: (rule) => html`<${Resource} pattern=${rule.resource} />`,
    },
    { label: "Operations", cell: (rule) => html`<${Operations} rule=${rule} />` },
    {
      label: "From",
      cell: hostCell,
    },
    {
      label: "Actions",
      isAction: true,
      cell: (rule) => html`<${DeleteAction} access=${access} rule=${rule} />`,
    },
  ];
  return html`<${Table} caption="ACLs" columns=${columns} rowKey=${ruleKey} ...${rest} />`;
}

/** @param {{access: Api.AccessSummary, isSelection?: boolean}} props */
export function NoAcls({ access, isSelection }) {
  const consequence = access.allows_without_acls
    ? "A resource without any ACLs is open to all users, because " +
      "allow.everyone.if.no.acl.found is true."
    : "Without an ACL, only super users have access.";
  const example = "ottla acl allow alice consume topic:orders group:billing";

  return html`<${Empty} icon="access" title=${isSelection ? "No ACL applies" : "No ACLs yet"}>
    <p>${consequence}</p>
    ${!isSelection && html`<${Command} text=${example} />`}
  <//>`;
}

/**
 * Names the selected resource, or all resources of the type if no name is selected.
 * @param {string} type
 * @param {string | null} name
 */
function selectedResource(type, name) {
  if (name || type === "cluster") return resourceText(type, name ?? "");
  return `${words(type)}s`;
}

/**
 * Tells to which user or resource the URL restricts the list.
 * @param {Record<"principal" | "resource_type" | "resource", string | null>} props
 */
function Selection({ principal, resource_type: type, resource }) {
  const clear = () =>
    setQuery({ principal: null, resource_type: null, resource: null, operation: null, host: null });

  const subjects = [];
  if (principal) subjects.push(`user ${userName(principal)}`);
  if (type) subjects.push(selectedResource(type, resource));

  const showAll = html`
    <${Button} kind="quiet" icon="close" label="Show all ACLs" onClick=${clear} />`;
  const checkHref = href(["access", "check"], { principal, resource_type: type, resource });

  return html`<${Notice} action=${showAll}>
    ACLs that apply to <strong>${subjects.join(" and ")}</strong>.${" "}
    <a href=${checkHref}>Check a permission</a>
  <//>`;
}

/** Returns the principal and the resource to which the URL restricts the list. */
function readSelection(/** @type {Fields} */ { principal, resource_type, resource }) {
  const hasResourceName = resource && resource_type !== "cluster";
  return {
    principal: principal || null,
    resource_type: resource_type || null,
    resource: hasResourceName ? resource : null,
  };
}

/**
 * The dialog that the link "Allow" of a refusal opens, with the denied operation in the URL.
 * @param {{query: Fields}} props
 */
function AllowFromUrl({ query }) {
  const { dialog, principal, operation, resource_type, resource, host } = query;
  const isComplete = principal && operation && resource_type;
  if (dialog !== "allow" || !isComplete) return null;

  const question = /** @type {import("./parts.js").Question} */ ({
    principal,
    operation,
    resource_type,
    resource,
    host,
  });
  return html`<${Allow} question=${question} />`;
}

/** @param {{access: Api.AccessSummary}} props */
export default function Acls({ access }) {
  const list = useList({ sort: "principal" });
  const { query } = useRoute();
  const selection = readSelection(query);
  const isSelection = Boolean(selection.principal || selection.resource_type);

  const acls = useApi(
    access.has_authorizer ? "acls" : null,
    { ...list.query, ...selection },
    { everyMs: 10_000 },
  );
  if (!access.has_authorizer) return html`<${NoAuthorizer} />`;

  const empty = html`<${NoAcls} access=${access} isSelection=${isSelection} />`;

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter ACLs" />
      <${Action} id="create" kind="primary" icon="plus" text="Create ACLs"
        denied=${denied(access, "alter")}>
        <${CreateAcls} access=${access} principal=${query.principal} />
      <//>
    </div>
    <${AllowFromUrl} query=${query} />
    ${isSelection && html`<${Selection} ...${selection} />`}
    <${Loaded} resource=${acls}>${(page) => html`
      <${RuleTable} access=${access} list=${list} page=${page} isLoading=${acls.isLoading}
        empty=${empty} />`}
    <//>`;
}
