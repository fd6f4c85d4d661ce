/** "May alice read orders?": the authorizer's decision for a question in the URL. */

import { useApi, useDebounced } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { setQuery, useRoute } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { Action } from "../../ui/dialog.js";
import { Notice } from "../../ui/feedback.js";
import { Field, Select } from "../../ui/form.js";
import { Allow } from "./acl-changes.js";
import { Explanation } from "./answer.js";
import { denied, NoAuthorizer, operationName, typeOptions } from "./parts.js";

const INPUT_DELAY_MS = 200;

/**
 * @param {{access: Api.AccessSummary, topic?: string}} props With a topic, the resource is fixed.
 */
export function CheckForm({ access, topic }) {
  const { query } = useRoute();
  const type =
    !topic && Object.hasOwn(access.resource_types, query.resource_type)
      ? query.resource_type
      : "topic";
  /** @type {string[]} */
  const operations = access.resource_types[/** @type {Api.ResourceType} */ (type)] ?? [];
  const resource = type === "cluster" ? "kafka-cluster" : (query.resource ?? "");
  const input = {
    principal: query.principal?.trim() ?? "",
    operation: operations.includes(query.operation) ? query.operation : operations[0],
    resource_type: type,
    resource: topic ?? resource,
    host: query.host?.trim() || undefined,
  };

  /** @type {import("./parts.js").Question} */
  const question = JSON.parse(useDebounced(JSON.stringify(input), INPUT_DELAY_MS));
  const isComplete = question.principal && question.resource;
  const { data, error, isLoading } = useApi(isComplete ? "acls/check" : null, question);
  // An answer must never appear beside the words of another question.
  const answer = isComplete && !isLoading ? data : undefined;

  const bind = (/** @type {string} */ name, value = query[name] ?? "") => ({
    value,
    onInput: (/** @type {FieldEvent} */ event) =>
      setQuery({ [name]: event.currentTarget.value || null }),
  });
  const typeField =
    !topic &&
    html`<${Select} label="Resource type" options=${typeOptions(access)}
      ...${bind("resource_type", type)} />`;
  const nameField =
    !topic &&
    type !== "cluster" &&
    html`<${Field} label="Name" placeholder="orders" ...${bind("resource")} />`;

  const andResource = !topic && " and a resource";
  const prompt = html`<p class="soft">
    Name a user${andResource} to see the authorizer's decision, and which ACLs cause it.
  </p>`;
  const allow =
    answer?.decision === "not_allowed" &&
    html`<div class="row">
      <${Action} id="allow" icon="plus" text="Allow this" denied=${denied(access, "alter")}>
        <${Allow} question=${question} />
      <//>
    </div>`;
  const command =
    answer &&
    html`<div><p class="hint">Equivalent command</p><${Command} text=${answer.command} /></div>`;

  return html`<div class="card stack">
    <div class="fields inline">
      <${Field} label="User" placeholder="alice" ...${bind("principal")} />
      <${Select} label="Operation" ...${bind("operation", input.operation)}
        options=${operations.map((value) => ({ value, label: operationName(value) }))} />
      ${typeField}
      ${nameField}
      <${Field} label="From address" placeholder="Optional" ...${bind("host")} />
    </div>
    ${!isComplete && prompt}
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    ${answer && html`<${Explanation} question=${question} answer=${answer} />`}
    ${allow}
    ${command}
  </div>`;
}

/** @param {{access: Api.AccessSummary}} props */
export default function Check({ access }) {
  return access.has_authorizer
    ? html`<${CheckForm} access=${access} />`
    : html`<${NoAuthorizer} />`;
}
