/** Parts that the screens with schemas share. */

import { parseJson } from "../../lib/json.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { Empty } from "../../ui/feedback.js";

/** @type {Record<string, string>} */
export const TYPES = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };

export const typeName = (/** @type {string} */ type) =>
  Object.hasOwn(TYPES, type) ? TYPES[type] : type;

/**
 * The meaning of each compatibility level.
 * @type {Record<string, string>}
 */
export const LEVELS = {
  BACKWARD: "A new schema can read the previous version",
  BACKWARD_TRANSITIVE: "A new schema can read all versions",
  FORWARD: "The previous version can read a new schema",
  FORWARD_TRANSITIVE: "All versions can read a new schema",
  FULL: "Both directions, with the previous version",
  FULL_TRANSITIVE: "Both directions, with all versions",
  NONE: "New schemas are not checked",
};

export const levelName = (/** @type {string} */ level) =>
  level[0] + level.slice(1).toLowerCase().replace("_", " ");

const LINE_CHARS_MAX = 100;

/**
 * Keeps short objects in one line, so that each field of an Avro record is one line of a
 * comparison.
 * @param {import("../../lib/json.js").JsonNode} node
 * @returns {string}
 */
function indented({ kind, text, entries }, indent = "") {
  if (!entries) return text;

  const [open, close] = kind === "object" ? ["{", "}"] : ["[", "]"];
  if (entries.length === 0) return open + close;

  const innerIndent = `${indent}  `;
  const parts = entries.map(([key, child]) => {
    const value = indented(child, innerIndent);
    return kind === "object" ? `${JSON.stringify(key)}: ${value}` : value;
  });

  const oneLine = open + parts.join(", ") + close;
  const fits = indent.length + oneLine.length <= LINE_CHARS_MAX && !oneLine.includes("\n");

  // The whole schema and a list of objects, such as the fields of a record, get one line per entry
  // even if they are short.
  const isRoot = indent === "";
  const hasOnlyObjects = entries.every(([, child]) => child.kind === "object");
  const needsLinePerEntry = isRoot || hasOnlyObjects;
  if (fits && !needsLinePerEntry) return oneLine;

  const body = parts.map((part) => innerIndent + part).join(",\n");
  return `${open}\n${body}\n${indent}${close}`;
}

/** Returns the text of a schema for reading. Registries store JSON in one line. */
export function formatted(/** @type {string} */ schema) {
  const root = parseJson(schema);
  return root ? indented(root) : schema.trimEnd();
}

/** The name under which a schema refers to another one, and a link to that version. */
function referenceLine(/** @type {Api.SubjectDetails["references"][number]} */ reference) {
  const { name, subject, version } = reference;
  if (subject === null)
    return html`<div><code>${name}</code> from <span class="soft">a hidden subject</span></div>`;

  const link = href(["schemas", subject], { version });
  return html`<div>
    <code>${name}</code> from <a href=${link}>${subject}, version ${version}</a>
  </div>`;
}

/** @param {{references: Api.SubjectDetails["references"]}} props */
export const References = ({ references }) => references.map(referenceLine);

export const NoRegistry = () => html`<div class="table">
  <${Empty} icon="schema" title="No schema registry is configured">
    <p>
      With a registry, the console shows schemas and decodes Avro, Protobuf and JSON Schema records.
      Add its URL to <code>server.properties</code> and restart this node.
    </p>
    <${Command} text="ottla.console.schema.registry.url=http://localhost:8081"
      label="Copy the setting" />
    <p class="section">
      Any registry with the API of Confluent Schema Registry works, such as Karapace or Apicurio
      Registry.
    </p>
  <//>
</div>`;
