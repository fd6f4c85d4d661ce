/** The dialogs that create and delete ACLs. */

import { useApi } from "../../lib/hooks.js";
import { html, useState } from "../../lib/preact.js";
import { ChangeDialog } from "../../ui/change.js";
import { Checkbox, Field, Select } from "../../ui/form.js";
import { Explanation } from "./answer.js";
import { operationName, typeOptions, userName } from "./parts.js";

/** @typedef {Api.Change<"create-acls">["grants"][number]} Grant */

const PREFIX_HINT = "A name that ends with * is a prefix.";

/**
 * Returns a grant for a name, or for a prefix if `text` ends with `*`. The node expands `produce`
 * and `consume`.
 * @type {(type: Api.ResourceType, text: string, ...operations: string[]) => Grant}
 */
function grant(type, text, ...operations) {
  const isPrefix = text.length > 1 && text.endsWith("*");
  const name = isPrefix ? text.slice(0, -1) : text;
  const pattern_type = isPrefix ? "prefixed" : "literal";
  return { resource: { resource_type: type, name, pattern_type }, operations };
}

/**
 * Returns one grant, or none if the field is empty or absent.
 * @type {(type: Api.ResourceType, text: string | undefined, operation: string) => Grant[]}
 */
function optionalGrant(type, text, operation) {
  const name = text?.trim();
  if (!name) return [];
  return [grant(type, name, operation)];
}

/**
 * Returns a grant for each topic in a comma-separated list.
 * @param {string} text
 * @param {string} operation
 */
const topicGrants = (text, operation) =>
  text.split(",").flatMap((name) => optionalGrant("topic", name, operation));

/** @param {Attributes} props */
const Topics = (props) =>
  html`<${Field} label="Topics" name="topics" required placeholder="orders, payments-*"
    hint="Separated by commas. ${PREFIX_HINT}" ...${props} />`;

/** @param {{operations: string[], isChecked?: boolean}} props */
function OperationChoice({ operations, isChecked }) {
  const checkboxes = operations.map(
    (operation) => html`<${Checkbox} key=${operation} name="operations" value=${operation}
      defaultChecked=${isChecked} label=${operationName(operation)} />`,
  );
  return html`<div class="toolbar" role="group" aria-label="Operations">${checkboxes}</div>`;
}

const PERMISSIONS = [
  { value: "allow", label: "Allow" },
  { value: "deny", label: "Deny" },
];

/**
 * @param {object} props
 * @param {Api.AccessSummary} props.access
 * @param {string} [props.topic]
 * @param {Api.ResourceType} props.type
 * @param {(type: Api.ResourceType) => void} props.onType
 */
function CustomFields({ access, topic, type, onType }) {
  const nameField =
    type !== "cluster" &&
    html`<${Field} label="Name" name="name" required defaultValue=${topic} hint=${PREFIX_HINT} />`;

  return html`
    <div class="pair">
      <${Select} label="Permission" name="permission" options=${PERMISSIONS} />
      <${Select} label="Resource type" name="type" options=${typeOptions(access)} value=${type}
        onInput=${(event) => onType(/** @type {Api.ResourceType} */ (event.currentTarget.value))} />
    </div>
    ${nameField}
    <${OperationChoice} operations=${[...(access.resource_types[type] ?? []), "all"]} />`;
}

/**
 * The presets of the dialog. Each has its own form fields, and turns their values into grants.
 * @type {Record<string, {
 *   label: string,
 *   Fields: typeof CustomFields,
 *   grants: (fields: Fields, form: FormData) => Grant[],
 * }>}
 */
const PRESETS = {
  consumer: {
    label: "Consumer",
    Fields: ({ topic }) => html`<${Topics} defaultValue=${topic} />
      <${Field} label="Group" name="group" placeholder="billing"
        hint="Empty for a consumer without a group." />`,
    grants: ({ topics, group }) => [
      ...topicGrants(topics, "consume"),
      ...optionalGrant("group", group, "consume"),
    ],
  },
  producer: {
    label: "Producer",
    Fields: ({ topic }) => html`<${Topics} defaultValue=${topic} />
      <${Field} label="Transactional id" name="id"
        hint="Empty for a producer without transactions." />`,
    grants: ({ topics, id }) => [
      ...topicGrants(topics, "produce"),
      ...optionalGrant("transactional_id", id, "produce"),
    ],
  },
  streams: {
    label: "Kafka Streams",
    Fields: ({ topic }) => html`
      <${Field} label="Application id" name="id" required pattern="[A-Za-z0-9._\\-]+"
        hint="Names its group, and is the prefix of its internal topics and transactional ids." />
      <${Topics} label="Input topics" defaultValue=${topic} />
      <${Field} label="Output topics" name="outputs" />`,
    grants: ({ id, topics, outputs }) => [
      ...topicGrants(topics, "consume"),
      ...topicGrants(outputs, "produce"),
      grant("topic", `${id}-*`, "all"),
      grant("group", id, "consume"),
      grant("transactional_id", `${id}-*`, "produce"),
    ],
  },
  custom: {
    label: "Custom",
    Fields: CustomFields,
    grants: ({ type, name = "" }, form) => {
      if (!form.has("operations")) return [];
      const operations = form.getAll("operations").map(String);
      return [grant(/** @type {Api.ResourceType} */ (type), name.trim(), ...operations)];
    },
  },
};

const PRESET_OPTIONS = Object.entries(PRESETS).map(([value, { label }]) => ({ value, label }));

/** @param {{access: Api.AccessSummary, principal?: string, topic?: string}} props */
export function CreateAcls({ access, principal = "", topic }) {
  const [preset, setPreset] = useState("consumer");
  const PresetFields = PRESETS[preset].Fields;
  const [type, setType] = useState(/** @type {Api.ResourceType} */ ("topic"));

  const change = (/** @type {Fields} */ fields, /** @type {FormData} */ form) => {
    const grants = PRESETS[preset].grants(fields, form);
    if (grants.length === 0) return null;

    const permission = /** @type {Api.Permission} */ (fields.permission ?? "allow");
    const host = fields.host.trim() || "*";
    return { principal: fields.principal, permission, host, grants };
  };

  return html`<${ChangeDialog} name="create-acls" title="Create ACLs" change=${change}
    done=${({ principal }) => `Created ACLs for ${userName(principal)}.`}>
    <div class="pair">
      <${Field} label="User" name="principal" required defaultValue=${userName(principal)}
        placeholder="alice, or * for all" />
      <${Select} label="Preset" value=${preset}
        onInput=${(event) => setPreset(event.currentTarget.value)}
        options=${PRESET_OPTIONS} />
    </div>
    <${PresetFields} key=${preset} access=${access} topic=${topic} type=${type}
      onType=${setType} />
    <details>
      <summary>Restrict to an address</summary>
      <${Field} label="Address or range" name="host" placeholder="10.1.0.0/16" />
    </details>
  <//>`;
}

/**
 * A client stops at its first denial, which is usually Describe. If the user allowed only that
 * operation, the client's next request would be denied too. A role covers those later requests. It
 * is offered if the denial concerns one of its `operations` on one of its `types` of resources.
 */
const ROLES = [
  {
    value: "produce",
    label: "Everything that a producer needs",
    operations: ["describe", "write", "create"],
    types: ["topic", "transactional_id"],
  },
  {
    value: "consume",
    label: "Everything that a consumer needs",
    operations: ["describe", "read"],
    types: ["topic", "group"],
  },
];

/**
 * Returns what the user can allow after a refusal: the operation alone, or a role that includes it.
 * @param {Api.Operation} operation
 * @param {Api.ResourceType} type
 */
function allowOptions(operation, type) {
  const roles = ROLES.filter(
    (role) => role.operations.includes(operation) && role.types.includes(type),
  );
  return [{ value: operation, label: `Only ${operationName(operation)}` }, ...roles];
}

/**
 * Asks for the resources that a client needs besides the refused one: the group of a consumer, or
 * the topics of an idempotent producer.
 * @param {{question: import("./parts.js").Question, operationOrRole: string}} props
 */
function RelatedResourceField({ question, operationOrRole }) {
  if (operationOrRole === "consume" && question.resource_type === "topic") {
    return html`<${Field} label="Group" name="group"
      hint="Empty for a consumer without a group." />`;
  }
  if (question.operation === "idempotent_write") {
    return html`<${Topics} required=${false}
      hint="The producer was refused before it named a topic. It also needs Write on its topics."
    />`;
  }
  return null;
}

/**
 * Explains a denial, and allows the operation.
 * @param {{question: import("./parts.js").Question}} props
 */
export function Allow({ question }) {
  const { principal, operation, resource_type: type, resource: name = "", host } = question;
  const [operationOrRole, setOperationOrRole] = useState(/** @type {string} */ (operation));
  const { data: answer } = useApi("acls/check", { ...question, host: host || null });

  /** @type {(fields: Fields) => Api.Change<"create-acls">} */
  const change = ({ group, topics = "", from: onlyHost }) => ({
    principal,
    permission: "allow",
    host: onlyHost ?? "*",
    grants: [
      {
        resource: { resource_type: type, name, pattern_type: "literal" },
        operations: [operationOrRole],
      },
      ...optionalGrant("group", group, "consume"),
      ...topicGrants(topics, "produce"),
    ],
  });

  const options = allowOptions(operation, type);
  const choiceField = html`<${Select} label="Allow" options=${options} value=${operationOrRole}
    onInput=${(event) => setOperationOrRole(event.currentTarget.value)} />`;

  return html`<${ChangeDialog} name="create-acls" title="Allow a denied operation" submit="Allow"
    change=${change} done="Created ACLs for ${userName(principal)}.">
    ${answer && html`<${Explanation} question=${question} answer=${answer} />`}
    ${options.length > 1 && choiceField}
    <${RelatedResourceField} question=${question} operationOrRole=${operationOrRole} />
    ${host && html`<${Checkbox} name="from" value=${host} label="Only from ${host}" />`}
  <//>`;
}

/** @param {{rule: Api.AclRule}} props */
export function DeleteAcls({ rule }) {
  const hasChoice = rule.operations.length > 1;
  const change = (/** @type {Fields} */ _, /** @type {FormData} */ form) => {
    const operations = hasChoice
      ? /** @type {Api.Operation[]} */ (form.getAll("operations"))
      : rule.operations;
    return operations.length ? { ...rule, operations } : null;
  };

  return html`<${ChangeDialog} name="delete-acls" title="Delete ACLs" change=${change}
    done="Deleted ACLs of ${userName(rule.principal)}.">
    ${hasChoice && html`<${OperationChoice} operations=${rule.operations} isChecked />`}
  <//>`;
}
