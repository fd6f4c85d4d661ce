/** The operations that the authorizer has denied recently, and whether they are allowed by now. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, useList } from "../../ui/table.js";
import { RefusalTable } from "../clients/refusals.js";
import { NoAuthorizer } from "./parts.js";

/** @param {{list: List, topic?: string}} props */
export function AclRefusalTable({ list, topic }) {
  const refusals = useApi(
    "refusals",
    { ...list.query, topic, only_denials: "true" },
    { everyMs: 5000 },
  );
  const empty = html`<${Empty} icon="good" title="No request has lacked a permission"
    level=${topic ? "3" : "2"}>
    <p>Each broker remembers its last 1,000 refusals until it restarts.</p>
  <//>`;

  return html`<${Loaded} resource=${refusals}>${(page) => html`
    <${RefusalTable} list=${list} page=${page} empty=${empty} />`}
  <//>`;
}

/** @param {{access: Api.AccessSummary}} props */
export default function AclRefusals({ access }) {
  const list = useList({ sort: "last", order: "desc" });
  if (!access.has_authorizer) return html`<${NoAuthorizer} />`;
  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter refusals" />
      <a href=${href(["clients", "refusals"])}>Failed logins and other refusals</a>
    </div>
    <${AclRefusalTable} list=${list} />`;
}
