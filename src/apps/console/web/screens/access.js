/** Access: ACLs, users, the permission check, refusals, quotas and delegation tokens. */

import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { Loaded } from "../ui/feedback.js";
import { PageHeader, Tabs } from "../ui/page.js";
import { Badge } from "../ui/value.js";

/** @type {import("../registry.js").Tab[]} */
const TABS = [
  { id: "acls", label: "ACLs", load: () => import("./access/acls.js") },
  { id: "check", label: "Check", load: () => import("./access/check.js") },
  { id: "refusals", label: "Refusals", load: () => import("./access/refusals.js") },
  { id: "users", label: "Users", load: () => import("./access/users.js") },
  { id: "quotas", label: "Quotas", load: () => import("./access/quotas.js") },
  { id: "tokens", label: "Tokens", load: () => import("./access/tokens.js") },
];

/** @param {Api.AccessSummary} access */
function mode({ has_authorizer, allows_without_acls }) {
  if (!has_authorizer) return html`<${Badge} tone="warn">No authorizer<//>`;
  if (allows_without_acls === null) return null;
  if (!allows_without_acls) return html`<${Badge} tone="good">ACLs enforced<//>`;
  return html`<${Badge} tone="warn" title="allow.everyone.if.no.acl.found=true">
    Resources without ACLs are open
  <//>`;
}

/** @param {{tab?: string}} props */
export default function Access({ tab }) {
  const resource = useApi("access");
  return html`
    <${PageHeader} title="Access" status=${resource.data && mode(resource.data)} />
    <${Loaded} resource=${resource}>${(access) => html`
      <${Tabs} label="Access" tabs=${TABS} base=${["access"]} current=${tab}
        props=${{ access }} />`}
    <//>`;
}
