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
 * @param {string} [topic] Replaces the resource in the URL.
 */
function readInput(query, access, topic) {
  const { type, name } = topic ? { type: "topic", name: topic } : readResource(query, access);
  const operations = operationsOf(access, type);

  return {
    principal: query.principal?.trim() ?? "",
    operation: operations.includes(query.operation) ? query.operation : operations[0],
    resource_type: type,
    resource: name,
    host: query.host?.trim() || undefined,
  };
}

/**
 * Reads the resource from the URL. The cluster always has the same name in ACLs.
 * @param {Record<string, string>} query
 * @param {Api.AccessSummary} access
 */
function readResource(query, access) {
  const isKnownType = Object.hasOwn(access.resource_types, query.resource_type);
  const type = isKnownType ? query.resource_type : "topic";
  if (type === "cluster") return { type, name: "kafka-cluster" };
  return { type, name: query.resource ?? "" };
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
 * Returns the props of a field that shows `value`, and writes to the URL parameter `name`.
 * @param {string} name
 * @param {string | undefined} value
 */
const urlField = (name, value) => ({
  value: value ?? "",
  onInput: (/** @type {FieldEvent} */ event) =>
    setQuery({ [name]: event.currentTarget.value || null }),
});

/**
 * The menus show the valid values of `input`. The text fields show the URL's text, which is not
 * trimmed, so that the user can type spaces.
 * @param {object} props
 * @param {Api.AccessSummary} props.access
 * @param {Fields} props.query
 * @param {ReturnType<typeof readInput>} props.input
 * @param {boolean} props.needsResource
 */
function QuestionFields({ access, query, input, needsResource }) {
  const type = input.resource_type;
  const operationOptions = operationsOf(access, type).map((value) => ({
    value,
    label: operationName(value),
  }));

  const typeField = html`<${Select} label="Resource type" options=${typeOptions(access)}
    ...${urlField("resource_type", type)} />`;
  const nameField = html`<${Field} label="Name" placeholder="orders"
    ...${urlField("resource", query.resource)} />`;

  return html`<div class="fields inline">
    <${Field} label="User" placeholder="alice" ...${urlField("principal", query.principal)} />
    <${Select} label="Operation" ...${urlField("operation", input.operation)}
      options=${operationOptions} />
    ${needsResource && typeField}
    ${needsResource && type !== "cluster" && nameField}
    <${Field} label="From address" placeholder="Optional" ...${urlField("host", query.host)} />
  </div>`;
}

/**
 * @param {{access: Api.AccessSummary, topic?: string}} props With a topic, the resource is fixed.
 */
export function CheckForm({ access, topic }) {
  const { query } = useRoute();
  const input = readInput(query, access, topic);

  // The question is the input once the user has stopped typing. `input` is a new object in each
  // render, so its JSON text is debounced instead.
  /** @type {import("./parts.js").Question} */
  const question = JSON.parse(useDebounced(JSON.stringify(input), INPUT_DELAY_MS));
  const isComplete = question.principal && question.resource;

  const { data, error, isLoading } = useApi(isComplete ? "acls/check" : null, question);
  // An answer must never appear beside the words of another question.
  const answer = isComplete && !isLoading ? data : undefined;

  return html`<div class="card stack">
    <${QuestionFields} access=${access} query=${query} input=${input} needsResource=${!topic} />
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
