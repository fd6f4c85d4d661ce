/** The URL parameters of the Records tab. */

import { fieldExpression, unquote } from "../../../lib/json.js";
import { href, setQuery } from "../../../lib/route.js";

/** @typedef {ReturnType<typeof readSearch>} Search */
/**
 * @typedef {(string | number)[]} Path `key`, `value` or `headers`, followed by names and indexes.
 */

export const ENCODINGS = {
  registry: "Schema registry",
  json: "JSON",
  text: "Text",
  latin1: "Latin-1",
  message_pack: "MessagePack",
  int32: "32-bit integer",
  int64: "64-bit integer",
  uuid: "UUID",
  protobuf: "Protobuf",
  consumer_offsets: "Consumer offsets",
  bytes: "Bytes",
};

/** `from` and `until` are an offset, or `@` and a time in milliseconds. */
function point(/** @type {string | undefined} */ text) {
  if (!text) return undefined;
  return text.startsWith("@") ? { time_ms: text.slice(1) } : { offset: text };
}

/**
 * Returns the key of a filter that is exactly `key == "…"`, if the search needs to read only the
 * partitions to which producers write that key.
 * @param {Record<string, string>} url
 */
function partitioningKey(url) {
  const hasChosenPartitions = url.all || url.partitions;
  if (hasChosenPartitions || url.live || url.key_encoding) return undefined;

  // The string may escape only quotes and backslashes.
  const quoted = /^key\s*==\s*("(?:[^"\\]|\\["\\])*")$/.exec(url.q ?? "")?.[1];
  if (!quoted) return undefined;

  // Producers choose the partition by the bytes of the key, so the text in the filter must be those
  // bytes. A number, a UUID or text outside of ASCII can instead be the decoded form of other
  // bytes, which belong to another partition.
  const isNumberOrUuid = /^"(-?\d+|[\da-f-]{36})"$/.test(quoted);
  const isPrintableAscii = !/[^ -~]/.test(quoted);
  if (isNumberOrUuid || !isPrintableAscii) return undefined;

  return unquote(quoted);
}

/**
 * Returns the body of a search request, without its paging.
 * @param {string} topic
 * @param {Record<string, string>} url
 */
export function readSearch(topic, url) {
  return /** @satisfies {Api.Body<"records/search">} */ ({
    topic,
    filter: url.q ?? "",
    partitions: url.partitions?.split(",").map(Number) ?? [],
    partitions_of_key: partitioningKey(url),
    from: url.since ? { age_ms: url.since } : point(url.from),
    until: point(url.until),
    order: url.order === "oldest" ? "oldest_first" : "newest_first",
    includes_uncommitted: Boolean(url.uncommitted),
    key_encoding: /** @type {Api.Encoding | undefined} */ (url.key_encoding),
    value_encoding: /** @type {Api.Encoding | undefined} */ (url.value_encoding),
  });
}

/** Changes the search, and returns to its first page. Only a change adds a history entry. */
export const changeSearch = (/** @type {Query} */ changes) =>
  setQuery(
    { page: null, cursor: null, back: null, ...changes },
    { push: Object.keys(changes).length > 0 },
  );

/**
 * Returns the absolute link to a record, without the current search.
 * @param {string} topic
 * @param {Api.RecordView} record
 * @param {Record<string, string>} url
 */
export const shareLink = (topic, { partition, offset }, { key_encoding, value_encoding }) =>
  new URL(
    href(["topics", topic, "records"], { partition, offset, key_encoding, value_encoding }),
    location.href,
  ).href;

export const pathText = (/** @type {Path} */ [root, ...rest]) =>
  fieldExpression(String(root), rest);

/** Matches one step of a path. Exactly one of its four groups captures. */
const PATH_STEP = new RegExp(
  [
    /(?:^|,)(\w+)/, // the root of a new path: value
    /\.(\w+)/, // a name: .customer
    /\[(\d+)]/, // an index: [0]
    /\[("(?:[^"\\]|\\.)*")]/, // a quoted name: ["trace-id"]
  ]
    .map((form) => form.source)
    .join("|"),
  "g",
);

/** Parses the parameter `columns`, such as `value.customer.id,headers["trace-id"]`. */
export function readColumns(text = "") {
  /** @type {Path[]} */
  const paths = [];
  for (const [, root, name, index, quoted] of text.matchAll(PATH_STEP)) {
    const path = paths.at(-1);
    if (root) paths.push([root]);
    else if (name) path?.push(name);
    else if (quoted) path?.push(unquote(quoted));
    else path?.push(Number(index));
  }
  return paths;
}

/** Returns the value of the parameter `columns`. */
export const columnsText = (/** @type {Path[]} */ paths) =>
  [...new Set(paths.map(pathText))].join(",") || null;
