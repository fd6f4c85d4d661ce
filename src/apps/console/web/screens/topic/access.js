/** The ACLs that apply to a topic, the permission check, and the topic's latest refusals. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { Action } from "../../ui/dialog.js";
import { ErrorState, Loaded } from "../../ui/feedback.js";
import { Section } from "../../ui/page.js";
import { useList } from "../../ui/table.js";
import { CreateAcls } from "../access/acl-changes.js";
import { NoAcls, RuleTable } from "../access/acls.js";
import { CheckForm } from "../access/check.js";
import { AclRefusalTable } from "../access/refusals.js";
import { denied, NoAuthorizer } from "../access/parts.js";

/** @param {{access: Api.AccessSummary, topic: string}} props */
function Sections({ access, topic }) {
  const list = useList({ sort: "principal", limit: 20 });
  const refusals = useList({ sort: "last", order: "desc", limit: 10, prefix: "refusals_" });
  const acls = useApi(
    "acls",
    { ...list.query, resource_type: "topic", resource: topic },
    { everyMs: 10_000 },
  );

  const create = html`<${Action} id="create-acls" icon="plus" text="Create ACLs"
    denied=${denied(access, "alter")}>
    <${CreateAcls} access=${access} topic=${topic} />
  <//>`;
  const empty = html`<${NoAcls} access=${access} isSelection />`;
  const table = (/** @type {Api.Output<"acls">} */ page) =>
    html`<${RuleTable} access=${access} list=${list} page=${page} empty=${empty} />`;

  return html`
    <${Section} title="ACLs" description="For this topic, a prefix of its name, or all topics."
      actions=${create}>
      <${Loaded} resource=${acls}>${table}<//>
    <//>
    <${Section} title="Check a permission"><${CheckForm} access=${access} topic=${topic} /><//>
    <${Section} title="Latest refusals">
      <${AclRefusalTable} list=${refusals} topic=${topic} />
    <//>`;
}

/**
 * The sections, or the reason why they cannot be shown.
 * @param {{access: Api.AccessSummary, topic: string}} props
 */
function Content({ access, topic }) {
  if (!access.has_authorizer) return html`<${NoAuthorizer} />`;

  const message = denied(access, "describe");
  if (message) return html`<${ErrorState} error=${{ code: "forbidden", message }} />`;

  return html`<${Sections} access=${access} topic=${topic} />`;
}

/** @param {import("../topic.js").TabProps} props */
export default function Access({ topic }) {
  const resource = useApi("access");
  return html`<${Loaded} resource=${resource}>
    ${(access) => html`<${Content} access=${access} topic=${topic.name} />`}
  <//>`;
}
