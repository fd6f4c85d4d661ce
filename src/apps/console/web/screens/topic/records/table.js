/** The table of records, for search results and the live tail. */

import { parseJson, unquote, withCharacters, withSymbols } from "../../../lib/json.js";
import { html, useMemo, useRef } from "../../../lib/preact.js";
import { href, useRoute } from "../../../lib/route.js";
import { CopyButton } from "../../../ui/button.js";
import { Checkbox } from "../../../ui/form.js";
import { Table } from "../../../ui/table.js";
import { Badge, Integer, Time } from "../../../ui/value.js";
import { recordId } from "./navigation.js";
import { pathText, readColumns, shareLink } from "./query.js";

const CELL_LENGTH_MAX = 300;
/** Length of the base64 text of 102 bytes, whose hexadecimal digits fill a cell. */
const CELL_BASE64_LENGTH_MAX = 136;
/** Matches punctuation of JSON and the following name, such as `{"id":`. */
const JSON_SYNTAX = /([[\]{},]+ ?"[^"\\]*":)/;
/** Number of characters that remain in front of a match that would otherwise be out of view. */
const CONTEXT_LENGTH = 24;
/** @type {Lookup<Api.TransactionOutcome, [Tone, string]>} */
const OUTCOMES = {
  aborted: ["bad", "aborted"],
  open: ["warn", "open"],
  unknown: ["warn", "outcome unknown"],
};

/** Converts base64 to pairs of hexadecimal digits. */
export const hex = (/** @type {string} */ base64) =>
  Array.from(atob(base64), (char) => char.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");

/** Returns the text of a part, or the first of its bytes. */
export function partText(/** @type {Api.Part} */ part) {
  if (part.form === "base64") return hex(part.text.slice(0, CELL_BASE64_LENGTH_MAX));
  return part.form === "json" ? withCharacters(part.text) : withSymbols(part.text);
}

/**
 * Marks a record of a transaction that is not committed.
 * @param {{record: Api.RecordView}} props
 */
export function Outcome({ record }) {
  const [tone, text] = OUTCOMES[record.batch.transaction ?? "committed"] ?? [];
  return tone ? html`<${Badge} tone=${tone}>${text}<//>` : null;
}

/**
 * One line of text, in which the first occurrence of `pattern` is marked and visible.
 * @param {{text: string, pattern: RegExp | null}} props
 */
function Excerpt({ text, pattern }) {
  const found = pattern?.exec(text);
  if (!found) return text.slice(0, CELL_LENGTH_MAX);

  const start = found.index;
  const end = start + found[0].length;
  const before =
    start > 2 * CONTEXT_LENGTH
      ? `…${text.slice(start - CONTEXT_LENGTH, start)}`
      : text.slice(0, start);
  return html`${before}<mark>${found[0]}</mark>${text.slice(end, end + CELL_LENGTH_MAX)}`;
}

/**
 * The start of a JSON document, with only its values in the full colour.
 * @param {Parameters<typeof Excerpt>[0]} props
 */
function JsonExcerpt({ text }) {
  // `split` keeps the captured separators, at the odd indexes.
  const pieces = text.slice(0, CELL_LENGTH_MAX).split(JSON_SYNTAX);
  return pieces.map((piece, index) => {
    const isSyntax = index % 2 === 1;
    return isSyntax ? html`<span class="record-syntax">${piece}</span>` : piece;
  });
}

/** @param {{part: Api.Part | null, absent: string, pattern: RegExp | null}} props */
function PartCell({ part, absent, pattern }) {
  const text = useMemo(() => (part ? partText(part) : ""), [part]);
  if (!part?.text) return html`<span class="unknown">${part ? "empty" : absent}</span>`;

  // The mark of a match takes precedence over the colours of JSON.
  const Text = part.form === "json" && !pattern?.test(text) ? JsonExcerpt : Excerpt;
  const badge = part.problem && html`<${Badge} tone="warn" title=${part.problem}>not decoded<//>`;
  return html`${badge}
    <code><${Text} text=${text} pattern=${pattern} /></code>`;
}

/**
 * Parsed documents by part. The live tail renders its rows many times.
 * @type {WeakMap<Api.Part, ReturnType<typeof parseJson>>}
 */
const documents = new WeakMap();

/**
 * Returns the text of the field at `path` in a JSON part, or undefined if there is no such field.
 * @param {Api.Part} part
 * @param {(string | number)[]} path
 */
function fieldText(part, path) {
  if (!documents.has(part)) documents.set(part, parseJson(part.text));

  let node = documents.get(part);
  for (const key of path) node = node?.entries?.findLast(([name]) => name === key)?.[1];
  return node?.kind === "string" ? unquote(node.text) : node?.text;
}

function textOrMissing(/** @type {string | null | undefined} */ text) {
  if (text == null) return html`<span class="unknown">missing</span>`;
  return html`<span class="record-text short">
    <code>${text.slice(0, CELL_LENGTH_MAX)}</code>
  </span>`;
}

/**
 * The cell of a column that the user has added: a header, or a field of the key or the value.
 * @param {{record: Api.RecordView, path: import("./query.js").Path}} props
 */
function FieldCell({ record, path: [root, ...path] }) {
  if (root === "headers") {
    const value = record.headers.findLast(({ name }) => name === path[0])?.value;
    return textOrMissing(value && partText(value));
  }

  const part = record[/** @type {"key" | "value"} */ (root)];
  if (part?.is_truncated) return html`<span class="unknown">too large</span>`;
  return textOrMissing(part?.form === "json" ? fieldText(part, path) : null);
}

/** @typedef {{record: Api.RecordView, pattern: RegExp | null}} CellProps */

/** @param {CellProps} props */
const KeyCell = ({ record, pattern }) => html`<span class="record-text short">
  <${PartCell} part=${record.key} absent="null" pattern=${pattern} />
</span>`;

/** @param {CellProps} props */
const ValueCell = ({ record, pattern }) => html`<span class="record-text fill">
  <${Outcome} record=${record} />
  <${PartCell} part=${record.value} absent="tombstone" pattern=${pattern} />
</span>`;

/** The reason why a record became a dead letter. */
const failure = (/** @type {Api.RecordView} */ { dead_letter }) =>
  html`<span class="record-text short" title=${dead_letter?.reason}>
    <span class="record-failure">${dead_letter?.reason?.slice(0, CELL_LENGTH_MAX)}</span>
  </span>`;

/** @returns {Column<Api.RecordView>} */
const fieldColumn = (/** @type {import("./query.js").Path} */ path) => ({
  label: pathText(path),
  cell: (record) => html`<${FieldCell} record=${record} path=${path} />`,
});

/** A click anywhere in a row follows its link, unless the user has selected text. */
function openRow(/** @type {ClickEvent} */ event) {
  if (event.target.closest("a, button, label") || getSelection()?.toString()) return;
  event.target.closest("tbody tr")?.querySelector("a")?.click();
}

/** @typedef {{records: Api.RecordView[], selection: import("./navigation.js").Selection}} Rows */

/** @param {Rows} props */
export const SelectAll = ({ records, selection }) =>
  records.length > 0 &&
  html`<${Checkbox} label="" aria-label="Select all records on this page"
    title="Select all records on this page" checked=${records.every(selection.has)}
    onChange=${(event) => selection.set(records, event.currentTarget.checked)} />`;

/** Returns the pattern that finds the text of a filter in a cell, or null without a filter. */
function highlightPattern(/** @type {string} */ filter) {
  if (!filter) return null;

  const unquoted = filter.replace(/^"(.+)"$/, "$1");
  const escaped = unquoted.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  return new RegExp(escaped, "i");
}

/**
 * Returns the handler of a row's checkbox. With `isRange`, it also changes the records between the
 * previous click and this one.
 * @param {Rows} rows
 */
function useRangeSelection({ records, selection }) {
  const lastClicked = useRef(/** @type {Api.RecordView | null} */ (null));

  const rangeTo = (/** @type {Api.RecordView} */ record) => {
    const anchor = records.findIndex((other) => other === lastClicked.current);
    if (anchor < 0) return [record];

    const index = records.indexOf(record);
    return records.slice(Math.min(index, anchor), Math.max(index, anchor) + 1);
  };

  return (/** @type {Api.RecordView} */ record, /** @type {boolean} */ isRange) => {
    const affected = isRange ? rangeTo(record) : [record];
    selection.set(affected, !selection.has(record));
    lastClicked.current = record;
  };
}

/** @param {Rows & {search: import("./query.js").Search, empty: Children}} props */
export function RecordTable({ search, records, selection, empty }) {
  const { segments, query: url } = useRoute();
  const select = useRangeSelection({ records, selection });

  const pattern = highlightPattern(search.filter);
  const link = (/** @type {Api.RecordView} */ { partition, offset }) =>
    href(segments, { ...url, partition, offset });

  const time = (/** @type {Api.RecordView} */ record) => html`
    <${Checkbox} label="" aria-label="Select partition ${record.partition}, offset ${record.offset}"
      checked=${selection.has(record)} onClick=${(event) => select(record, event.shiftKey)} />
    <a href=${link(record)} data-record=${recordId(record)}
      aria-current=${recordId(record) === recordId(url)}>
      <${Time} ms=${record.timestamp_ms} hasMillis />
    </a>`;
  const key = (/** @type {Api.RecordView} */ record) =>
    html`<${KeyCell} record=${record} pattern=${pattern} />`;
  const value = (/** @type {Api.RecordView} */ record) =>
    html`<${ValueCell} record=${record} pattern=${pattern} />`;
  const copyLink = (/** @type {Api.RecordView} */ record) =>
    html`<${CopyButton} icon="link" label="Copy the link"
      text=${shareLink(search.topic, record, url)} />`;

  /** @type {Column<Api.RecordView>[]} */
  const columns = [
    { label: "Time", cell: time },
    { label: "Partition", isNumeric: true, cell: ({ partition }) => partition },
    {
      label: "Offset",
      isNumeric: true,
      cell: ({ offset }) => html`<${Integer} value=${offset} />`,
    },
    { label: "Key", cell: key },
    ...readColumns(url.columns).map(fieldColumn),
  ];
  if (records.some(({ dead_letter }) => dead_letter?.reason))
    columns.push({ label: "Failure", isOptional: Boolean(url.offset), cell: failure });
  columns.push(
    { label: "Value", isWide: true, cell: value },
    { label: "Link", isAction: true, cell: copyLink },
  );

  return html`<div class="record-table" onClick=${openRow}>
    <${Table} caption="Records" columns=${columns} rows=${records} empty=${empty}
      rowKey=${recordId} />
  </div>`;
}
