/** The authorizer's decision in words, with the ACLs that cause it. */

import { html } from "../../lib/preact.js";
import { Notice } from "../../ui/feedback.js";
import { operationName, Principal, Resource, resourceText, userName } from "./parts.js";

/** A list shows this many ACLs, and only counts the rest. */
const RULES_MAX = 5;

const REASONS = {
  super_user: "The user is in super.users.",
  allowed_by_acl: "Allowed by:",
  allowed_without_acl: "The resource has no ACLs, and allow.everyone.if.no.acl.found is true.",
  denied_by_acl: "A Deny ACL takes precedence over all other ACLs:",
  not_allowed: "No ACL allows it.",
};

/** @param {Api.AclRule} rule */
function ruleItem({ principal, permission, operations, resource, host }) {
  const names = operations.map(operationName).join(", ");
  const origin = host !== "*" && ` · from ${host}`;
  return html`<li>
    <${Principal} principal=${principal} />: ${permission} ${names} ·${" "}
    <${Resource} pattern=${resource} />${origin}
  </li>`;
}

/** @param {{rules: Api.AclRule[]}} props */
function Rules({ rules }) {
  if (rules.length === 0) return null;

  const items = rules.slice(0, RULES_MAX).map(ruleItem);
  const omitted = rules.length - RULES_MAX;
  const more = omitted > 0 && html`<li>and ${omitted} more</li>`;
  return html`<ul>${items}${more}</ul>`;
}

/** @param {{question: import("./parts.js").Question, answer: Api.AccessCheck}} props */
export function Explanation({
  question: { principal, operation, resource_type, resource, host },
  answer,
}) {
  const { decision, is_allowed, acls, other_hosts } = answer;
  const origin = host ? ` from ${host}` : "";
  const what = `${operationName(operation)} on ${resourceText(resource_type, resource)}${origin}`;
  const verb = is_allowed ? "has" : "lacks";
  const title = `${userName(principal)} ${verb} the permission ${what}.`;
  const tone = is_allowed ? "good" : "warn";
  const isClosedByAcls = decision === "not_allowed" && acls.length > 0;

  return html`<${Notice} tone=${tone} title=${title}>
    ${REASONS[decision]}
    ${isClosedByAcls && " The resource is not open to all users, because it has ACLs:"}
    <${Rules} rules=${acls} />
    ${other_hosts.length > 0 && html`<p>For clients at other addresses, these ACLs apply too:</p>`}
    <${Rules} rules=${other_hosts} />
  <//>`;
}
