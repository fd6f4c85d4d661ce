/** The dialogs that write a new record, an edited copy of one, or a tombstone for its key. */

import { html, useState } from "../../../lib/preact.js";
import { useSession } from "../../../lib/session.js";
import { ChangeDialog } from "../../../ui/change.js";
import { Field, Select, TextArea } from "../../../ui/form.js";
import { ENCODINGS } from "./query.js";
import { partText } from "./table.js";

/** @typedef {NonNullable<Api.Change<"produce-record">["value"]>} Input */
/** @typedef {Input["encoding"] | "null"} Encoding */
/** @typedef {Api.Change<"produce-record">["headers"][number]} HeaderInput */

/** Binary encodings that the node can also produce from their text. */
const BINARY = /** @type {const} */ (["int32", "int64", "uuid"]);

/** Returns whether a part, which is a key, a value or the value of a header, is stored as text. */
const isVerbatim = (/** @type {Api.Part} */ part) =>
  part.encoding === "json" || part.encoding === "text";

/**
 * Returns whether the text of a part reproduces its bytes. The text of JSON lacks a leading byte
 * order mark, which is "77u/" in base64.
 */
const isExact = (/** @type {Api.Part} */ part) =>
  isVerbatim(part) && !part.base64?.startsWith("77u/");

const hasSchemaId = (/** @type {Api.Part | null | undefined} */ part) =>
  /^\d+$/.test(part?.schema?.id ?? "");

/**
 * Returns the initial text and encoding in the fields of a key or value. The part is undefined for
 * a new record, and null if the original has a null key or value.
 */
function initialFields(/** @type {Api.Part | null | undefined} */ part) {
  if (part === undefined) return { text: "", encoding: "auto" };
  if (part === null) return { text: "", encoding: "null" };

  // A text area replaces CR and CRLF by LF.
  const text = part.text.replace(/\r\n?/g, "\n");
  if (hasSchemaId(part)) return { text, encoding: "schema" };
  if (BINARY.some((binary) => binary === part.encoding)) return { text, encoding: part.encoding };
  // The form offers no encoding for Protobuf without a schema id.
  if (part.encoding === "protobuf") return { text, encoding: "auto" };
  if (isVerbatim(part)) return { text, encoding: "text" };
  return { text: part.base64 ?? "", encoding: "base64" };
}

/** @type {(text: string, encoding: Encoding, original?: Api.Part | null) => boolean} */
function isUnedited(text, encoding, original) {
  const initial = initialFields(original);
  return text === initial.text && encoding === initial.encoding;
}

/**
 * Converts the form fields of a key or value. An unedited part keeps its bytes.
 * @type {(text: string, encoding: Encoding, original?: Api.Part | null) => Input | null}
 */
function parsePart(text, encoding, original) {
  if (encoding === "null" || (encoding === "auto" && !text)) return null;
  if (!original) return { text, encoding };

  if (isUnedited(text, encoding, original)) {
    if (isExact(original)) return { text: original.text, encoding };
    // The panel denies the edit if a part lacks its bytes.
    return { text: /** @type {string} */ (original.base64), encoding: "base64" };
  }

  if (encoding === "schema" && hasSchemaId(original)) {
    const { schema } = original;
    return { text, encoding, schema_id: Number(schema?.id), message: schema?.message };
  }
  return { text, encoding };
}

const headerLine = (/** @type {Api.Header} */ { name, value }) =>
  `${name}=${value ? partText(value) : ""}`.replace(/[\r\n]+/g, " ");

/** @returns {HeaderInput} */
function copyHeader(/** @type {Api.Header} */ { name, value }) {
  if (!value) return { name, value: null };
  if (isExact(value)) return { name, value: value.text };
  return { name, value: value.base64, is_base64: true };
}

/** @returns {HeaderInput} */
function parseHeader(/** @type {string} */ line) {
  const [, name, value] = /^([^=]+)=(.*)$/.exec(line) ?? [];
  if (!name) throw new Error(`Write the header “${line.trim()}” as name=value.`);
  return { name, value };
}

/**
 * Parses lines of `name=value`. An unedited line keeps the bytes of its header.
 * @param {string} text
 * @param {Api.Header[]} originals
 */
function parseHeaders(text, originals) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim());
  const unmatched = [...originals];

  const headers = [];
  for (const line of lines) {
    const index = unmatched.findIndex((header) => headerLine(header) === line);
    if (index < 0) {
      headers.push(parseHeader(line));
    } else {
      headers.push(copyHeader(unmatched[index]));
      unmatched.splice(index, 1);
    }
  }
  return headers;
}

const PARTITIONERS = [
  { value: "", label: "Default" },
  { value: "murmur2", label: "Java client (murmur2)" },
  { value: "crc32", label: "librdkafka (CRC-32)" },
];

export const PartitionerField = () =>
  html`<${Select} label="Partitioner" name="partitioner" options=${PARTITIONERS}
    hint="Use that of the topic's producers. New keys follow the Java client by default." />`;

export const partitionerOf = (/** @type {Fields} */ fields) =>
  /** @type {"murmur2" | "crc32" | null} */ (fields.partitioner || null);

/**
 * Returns the partition of the new record, or null if the partitioner chooses it.
 * @param {Fields} fields
 * @param {Api.RecordView} [original]
 */
function targetPartition(fields, original) {
  if (fields.partition) return Number(fields.partition);
  if (!original || partitionerOf(fields)) return null;

  // An edited record with the same key goes to the partition of its original, so that it replaces
  // the original even if the producer has used another partitioner.
  const keyEncoding = /** @type {Encoding} */ (fields.key_encoding);
  return isUnedited(fields.key, keyEncoding, original.key) ? original.partition : null;
}

/**
 * Returns the change that the form describes, or null while it has neither value nor tombstone.
 * @param {string} topic
 * @param {Fields} fields
 * @param {Api.RecordView} [original]
 */
function produceChange(topic, fields, original) {
  const keyEncoding = /** @type {Encoding} */ (fields.key_encoding);
  const valueEncoding = /** @type {Encoding} */ (fields.value_encoding);
  const key = parsePart(fields.key, keyEncoding, original?.key);
  const value = parsePart(fields.value, valueEncoding, original?.value);
  if (!value && valueEncoding !== "null") return null;

  // Newly encoded data begins with its schema id, which a header with an id would contradict.
  const isStale = (/** @type {HeaderInput} */ { name }) =>
    (name === "__key_schema_id" && key?.encoding === "schema") ||
    (name === "__value_schema_id" && value?.encoding === "schema");
  const enteredHeaders = parseHeaders(fields.headers, original?.headers ?? []);

  return {
    topic,
    partition: targetPartition(fields, original),
    partitioner: partitionerOf(fields),
    key,
    value,
    headers: enteredHeaders.filter((header) => !isStale(header)),
  };
}

/**
 * @param {{name: string, label: string, nullLabel: string, initial: string, hasRegistry: boolean,
 *   onNull: (isNull: boolean) => void}} props
 */
function EncodingField({ name, label, nullLabel, initial, hasRegistry, onNull }) {
  const options = [
    { value: "auto", label: "Automatic" },
    { value: "text", label: "Text" },
    ...(hasRegistry ? [{ value: "schema", label: "Schema" }] : []),
    ...BINARY.map((value) => ({ value, label: ENCODINGS[value] })),
    { value: "base64", label: "Base64" },
    { value: "null", label: nullLabel },
  ];
  return html`<${Select} label=${label} name=${name} options=${options} defaultValue=${initial}
    onInput=${(event) => onNull(event.currentTarget.value === "null")} />`;
}

/** @param {{topic: Api.TopicSummary, original?: Api.RecordView, onApplied: () => void}} props */
export function Produce({ topic, original, onApplied }) {
  const hasRegistry = useSession().features.schema_registry;
  const key = initialFields(original?.key);
  const value = initialFields(original?.value);
  const [isNull, setNull] = useState({
    key: key.encoding === "null",
    value: value.encoding === "null",
  });

  const change = (/** @type {Fields} */ fields) => produceChange(topic.name, fields, original);
  const title = original ? "Edit and send" : "Produce a record";
  const subject = `${topic.name}-value`;
  const schemaHint = `JSON is encoded with the subject ${subject}, if the registry has it.`;
  const headerLines = original?.headers.map(headerLine).join("\n") ?? "";

  return html`<${ChangeDialog} name="produce-record" title=${title} submit="Produce"
    change=${change} done="Wrote a record to ${topic.name}." onApplied=${onApplied}>
    <${TextArea} label="Value" name="value" isCode rows="5" defaultValue=${value.text}
      disabled=${isNull.value} hint=${hasRegistry && !original && schemaHint} />
    <div class="pair">
      <${TextArea} label="Key" name="key" isCode rows="1" defaultValue=${key.text}
        disabled=${isNull.key} placeholder="None" />
      <${Field} label="Partition" name="partition" type="number" min="0"
        max=${topic.partitions - 1} placeholder="Automatic" />
    </div>
    <details open=${Boolean(original)}>
      <summary>Headers and encodings</summary>
      <div class="fields">
        <${TextArea} label="Headers" name="headers" isCode rows="2" hint="One name=value per line."
          defaultValue=${headerLines} />
        <div class="pair">
          <${EncodingField} name="key_encoding" label="Key encoding" nullLabel="Null"
            initial=${key.encoding} hasRegistry=${hasRegistry}
            onNull=${(isKeyNull) => setNull({ ...isNull, key: isKeyNull })} />
          <${EncodingField} name="value_encoding" label="Value encoding"
            nullLabel="Null (tombstone)" initial=${value.encoding} hasRegistry=${hasRegistry}
            onNull=${(isValueNull) => setNull({ ...isNull, value: isValueNull })} />
        </div>
        <${PartitionerField} />
      </div>
    </details>
  <//>`;
}

/** @param {{topic: Api.TopicSummary, record: Api.RecordView, onApplied: () => void}} props */
export function DeleteKey({ topic, record: { key, partition, headers }, onApplied }) {
  if (key?.base64 == null) return null;

  /** @type {Api.Change<"produce-record">} */
  const change = {
    topic: topic.name,
    partition,
    partitioner: null,
    key: isExact(key)
      ? { text: key.text, encoding: "text" }
      : { text: key.base64, encoding: "base64" },
    value: null,
    // Consumers need this header to decode the key.
    headers: headers
      .filter(({ name }) => name === "__key_schema_id")
      .map(({ name, value }) => ({ name, value: value?.base64 ?? null, is_base64: true })),
  };

  return html`<${ChangeDialog} name="produce-record" title="Delete this key" submit="Delete the key"
    change=${() => change} done="Wrote a tombstone to ${topic.name}." onApplied=${onApplied}>
    <div class="json" role="group" aria-label="Key">${partText(key).slice(0, 500)}</div>
  <//>`;
}
