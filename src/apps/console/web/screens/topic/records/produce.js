/** The dialogs that write a new record, an edited copy of one, or a tombstone for its key. */

import { html, useState } from "../../../lib/preact.js";
import { useSession } from "../../../lib/session.js";
import { ChangeDialog } from "../../../ui/change.js";
import { Field, Select, TextArea } from "../../../ui/form.js";
import { ENCODINGS } from "./query.js";
import { partText } from "./table.js";

/** @typedef {NonNullable<Api.Change<"produce-record">["value"]>} Input */
/** @typedef {Input["encoding"] | "null"} Encoding */

const isVerbatim = (/** @type {Api.Part} */ part) =>
  part.encoding === "json" || part.encoding === "text";
const BINARY = /** @type {const} */ (["int32", "int64", "uuid"]);
/**
 * Returns whether the text of a part reproduces its bytes. The text of JSON lacks a leading byte
 * order mark, which is "77u/" in base64.
 */
const isExact = (/** @type {Api.Part} */ part) =>
  isVerbatim(part) && !part.base64?.startsWith("77u/");
const hasSchemaId = (/** @type {Api.Part | null | undefined} */ part) =>
  /^\d+$/.test(part?.schema?.id ?? "");

/**
 * Returns the first values of the form fields of a part. A text area replaces CR and CRLF by LF.
 */
function editable(/** @type {Api.Part | null | undefined} */ part) {
  if (!part) return { text: "", encoding: part === null ? "null" : "auto" };
  const text = part.text.replace(/\r\n?/g, "\n");
  if (hasSchemaId(part)) return { text, encoding: "schema" };
  if (BINARY.some((binary) => binary === part.encoding)) return { text, encoding: part.encoding };
  if (part.encoding === "protobuf") return { text, encoding: "auto" };
  return isVerbatim(part)
    ? { text, encoding: "text" }
    : { text: part.base64 ?? "", encoding: "base64" };
}

/**
 * Converts the form fields of a part. An unedited part keeps its bytes.
 * @type {(text: string, encoding: Encoding, original?: Api.Part | null) => Input | null}
 */
function input(text, encoding, original) {
  if (encoding === "null" || (encoding === "auto" && !text)) return null;

  const first = editable(original);
  const isUnedited = original && text === first.text && encoding === first.encoding;
  if (isUnedited && isExact(original)) return { text: original.text, encoding };
  // The panel denies the edit if a part lacks its bytes.
  if (isUnedited) return { text: /** @type {string} */ (original.base64), encoding: "base64" };

  if (encoding !== "schema" || !hasSchemaId(original)) return { text, encoding };
  return {
    text,
    encoding,
    schema_id: Number(original?.schema?.id),
    message: original?.schema?.message,
  };
}

const headerLine = (/** @type {Api.Header} */ { name, value }) =>
  `${name}=${value ? partText(value) : ""}`.replace(/[\r\n]+/g, " ");

/** Parses lines of `name=value`. An unedited line keeps the bytes of its header. */
function parseHeaders(
  /** @type {string} */ text,
  /** @type {Api.RecordView["headers"]} */ originals,
) {
  const unused = [...originals];

  /** @returns {Api.Change<"produce-record">["headers"][number]} */
  const parse = (/** @type {string} */ line) => {
    const index = unused.findIndex((header) => headerLine(header) === line);
    if (index >= 0) {
      const [{ name, value }] = unused.splice(index, 1);
      return value && !isExact(value)
        ? { name, value: value.base64, is_base64: true }
        : { name, value: value?.text ?? null };
    }

    const [, name, value] = /^([^=]+)=(.*)$/.exec(line) ?? [];
    if (!name) throw new Error(`Write the header “${line.trim()}” as name=value.`);
    return { name, value };
  };

  return text
    .split(/\r?\n/)
    .filter((line) => line.trim())
    .map(parse);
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

/** @param {{topic: Api.TopicSummary, original?: Api.RecordView, onApplied: () => void}} props */
export function Produce({ topic, original, onApplied }) {
  const hasRegistry = useSession().features.schema_registry;
  const key = editable(original?.key);
  const value = editable(original?.value);
  const [nulls, setNulls] = useState({
    key: key.encoding === "null",
    value: value.encoding === "null",
  });

  const change = (/** @type {Fields} */ fields) => {
    /** @type {Record<"key" | "value", Input | null> & Lookup<string, Input | null>} */
    const parts = {
      key: input(fields.key, /** @type {Encoding} */ (fields.key_encoding), original?.key),
      value: input(fields.value, /** @type {Encoding} */ (fields.value_encoding), original?.value),
    };
    if (!parts.value && fields.value_encoding !== "null") return null;

    // Newly encoded data begins with its schema id, which a header with an id would contradict.
    const isStale = (/** @type {{name: string}} */ { name }) =>
      parts[/^__(key|value)_schema_id$/.exec(name)?.[1] ?? ""]?.encoding === "schema";
    const headers = parseHeaders(fields.headers, original?.headers ?? []).filter(
      (header) => !isStale(header),
    );

    const isSameKey = fields.key === key.text && fields.key_encoding === key.encoding;
    const partitioner = partitionerOf(fields);
    // An edited record with the same key goes to the partition of its original, so that it replaces
    // the original even if the producer has used another partitioner.
    const kept = original && isSameKey && !partitioner ? original.partition : null;
    return {
      topic: topic.name,
      partition: fields.partition ? Number(fields.partition) : kept,
      partitioner,
      ...parts,
      headers,
    };
  };

  /** @type {(name: string, label: string, first: string, nullLabel: string) => Children} */
  const encoding = (name, label, first, nullLabel) => {
    const options = [
      { value: "auto", label: "Automatic" },
      { value: "text", label: "Text" },
      ...(hasRegistry ? [{ value: "schema", label: "Schema" }] : []),
      ...BINARY.map((value) => ({ value, label: ENCODINGS[value] })),
      { value: "base64", label: "Base64" },
      { value: "null", label: nullLabel },
    ];
    const onInput = (/** @type {FieldEvent} */ event) =>
      setNulls({ ...nulls, [name]: event.currentTarget.value === "null" });
    return html`<${Select} label=${label} name="${name}_encoding" options=${options}
      defaultValue=${first} onInput=${onInput} />`;
  };

  const subject = `${topic.name}-value`;
  const schemaHint = `JSON is encoded with the subject ${subject}, if the registry has it.`;

  return html`<${ChangeDialog} name="produce-record"
    title=${original ? "Edit and send" : "Produce a record"} submit="Produce" change=${change}
    done="Wrote a record to ${topic.name}." onApplied=${onApplied}>
    <${TextArea} label="Value" name="value" isCode rows="5" defaultValue=${value.text}
      disabled=${nulls.value} hint=${hasRegistry && !original && schemaHint} />
    <div class="pair">
      <${TextArea} label="Key" name="key" isCode rows="1" defaultValue=${key.text}
        disabled=${nulls.key} placeholder="None" />
      <${Field} label="Partition" name="partition" type="number" min="0"
        max=${topic.partitions - 1} placeholder="Automatic" />
    </div>
    <details open=${Boolean(original)}>
      <summary>Headers and encodings</summary>
      <div class="fields">
        <${TextArea} label="Headers" name="headers" isCode rows="2" hint="One name=value per line."
          defaultValue=${original?.headers.map(headerLine).join("\n") ?? ""} />
        <div class="pair">
          ${encoding("key", "Key encoding", key.encoding, "Null")}
          ${encoding("value", "Value encoding", value.encoding, "Null (tombstone)")}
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
