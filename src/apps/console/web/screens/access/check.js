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

/** The authorizer is asked once the input has not changed for this long. */
const INPUT_DELAY_MS = 200;

/**
 * Reads the form's values from the URL, and replaces invalid ones with defaults.
 * @param {Record<string, string>} query
 * @param {Api.AccessSummary} access
 * @param {string} [topic]
 */
function readInput(query, access, topic) {
  const isTypeChosen = !topic && Object.hasOwn(access.resource_types, query.resource_type);
  const type = isTypeChosen ? query.resource_type : "topic";
  const operations = operationsOf(access, type);
  const resource = type === "cluster" ? "kafka-cluster" : (query.resource ?? "");

  return {
    principal: query.principal?.trim() ?? "",
    operation: operations.includes(query.operation) ? query.operation : operations[0],
    resource_type: type,
    resource: topic ?? resource,
    host: query.host?.trim() || undefined,
  };
}

/** @type {(access: Api.AccessSummary, type: string) => string[]} */
const operationsOf = (access, type) =>
  access.resource_types[/** @type {Api.ResourceType} */ (type)] ?? [];

/** @param {{needsResource: boolean}} props */
function Prompt({ needsResource }) {
  const missing = needsResource ? "a user and a resource" : "a user";
  return html`<p class="soft">
    Name ${missing} to see the authorizer's decision, and which ACLs cause it.
  </p>`;
}

/**
 * The decision, a button that adds the missing ACL, and the command that asks the same question.
 * @param {object} props
 * @param {Api.AccessSummary} props.access
 * @param {import("./parts.js").Question} props.question
 * @param {Api.AccessCheck} props.answer
 */
function Answer({ access, question, answer }) {
  const allow =
    answer.decision === "not_allowed" &&
    html`<div class="row">
      <${Action} id="allow" icon="plus" text="Allow this" denied=${denied(access, "alter")}>
        <${Allow} question=${question} />
      <//>
    </div>`;

  return html`
    <${Explanation} question=${question} answer=${answer} />
    ${allow}
    <div><p class="hint">Equivalent command</p><${Command} text=${answer.command} /></div>`;
}

/**
 * @param {{access: Api.AccessSummary, topic?: string}} props With a topic, the resource is fixed.
 */
export function CheckForm({ access, topic }) {
  const { query } = useRoute();
  const input = readInput(query, access, topic);
  const type = input.resource_type;

  // `input` is a new object in each render, so its JSON text is debounced instead.
  /** @type {import("./parts.js").Question} */
  const question = JSON.parse(useDebounced(JSON.stringify(input), INPUT_DELAY_MS));
  const isComplete = question.principal && question.resource;
  const { data, error, isLoading } = useApi(isComplete ? "acls/check" : null, question);
  // An answer must never appear beside the words of another question.
  const answer = isComplete && !isLoading ? data : undefined;

  /** Returns the props that keep a field's value in the URL parameter `name`. */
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

  const operationOptions = operationsOf(access, type).map((value) => ({
    value,
    label: operationName(value),
  }));

  return html`<div class="card stack">
    <div class="fields inline">
      <${Field} label="User" placeholder="alice" ...${bind("principal")} />
      <${Select} label="Operation" ...${bind("operation", input.operation)}
        options=${operationOptions} />
      ${typeField}
      ${nameField}
      <${Field} label="From address" placeholder="Optional" ...${bind("host")} />
    </div>
    ${!isComplete && html`<${Prompt} needsResource=${!topic} />`}
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    ${answer && html`<${Answer} access=${access} question=${question} answer=${answer} />`}
  </div>`;
}

/** @param {{access: Api.AccessSummary}} props */
export default function Check({ access }) {
  if (!access.has_authorizer) return html`<${NoAuthorizer} />`;
  return html`<${CheckForm} access=${access} />`;
}
