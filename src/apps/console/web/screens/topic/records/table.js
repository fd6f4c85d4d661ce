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
  if (part.form === "base64") return hex(part.text.slice(0, 136));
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
const JsonExcerpt = ({ text }) =>
  text
    .slice(0, CELL_LENGTH_MAX)
    .split(/([[\]{},]+ ?"[^"\\]*":)/)
    .map((piece, index) => (index % 2 ? html`<span class="record-syntax">${piece}</span>` : piece));

/** @param {{part: Api.Part | null, absent: string, pattern: RegExp | null}} props */
function PartCell({ part, absent, pattern }) {
  const text = useMemo(() => (part ? partText(part) : ""), [part]);
  if (!part?.text) return html`<span class="unknown">${part ? "empty" : absent}</span>`;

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

/** @param {{record: Api.RecordView, path: import("./query.js").Path}} props */
function FieldCell({ record, path: [root, ...path] }) {
  const part =
    root === "headers"
      ? record.headers.findLast(({ name }) => name === path[0])?.value
      : record[/** @type {"key" | "value"} */ (root)];

  let text;
  if (root === "headers") text = part && partText(part);
  else if (part?.is_truncated) return html`<span class="unknown">too large</span>`;
  else if (part?.form === "json") {
    if (!documents.has(part)) documents.set(part, parseJson(part.text));
    const node = path.reduce(
      (node, key) => node?.entries?.findLast(([name]) => name === key)?.[1],
      documents.get(part),
    );
    text = node?.kind === "string" ? unquote(node.text) : node?.text;
  }

  if (text == null) return html`<span class="unknown">missing</span>`;
  return html`<span class="record-text short">
    <code>${text.slice(0, CELL_LENGTH_MAX)}</code>
  </span>`;
}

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

/** @param {Rows & {search: import("./query.js").Search, empty: Children}} props */
export function RecordTable({ search, records, selection, empty }) {
  const { segments, query: url } = useRoute();
  const literal = search.filter.replace(/^"(.+)"$/, "$1").replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const pattern = literal ? new RegExp(literal, "i") : null;
  const link = (/** @type {Api.RecordView} */ { partition, offset }) =>
    href(segments, { ...url, partition, offset });

  const lastClicked = useRef(/** @type {Api.RecordView | null} */ (null));
  const select = (/** @type {Api.RecordView} */ record, /** @type {boolean} */ isRange) => {
    const ends = [
      records.indexOf(record),
      records.findIndex((other) => other === lastClicked.current),
    ];
    const range =
      isRange && ends[1] >= 0 ? records.slice(Math.min(...ends), Math.max(...ends) + 1) : [record];
    selection.set(range, !selection.has(record));
    lastClicked.current = record;
  };

  const time = (/** @type {Api.RecordView} */ record) => html`
    <${Checkbox} label="" aria-label="Select partition ${record.partition}, offset ${record.offset}"
      checked=${selection.has(record)} onClick=${(event) => select(record, event.shiftKey)} />
    <a href=${link(record)} data-record=${recordId(record)}
      aria-current=${recordId(record) === recordId(url)}>
      <${Time} ms=${record.timestamp_ms} hasMillis />
    </a>`;
  const key = (/** @type {Api.RecordView} */ record) => html`
    <span class="record-text short">
      <${PartCell} part=${record.key} absent="null" pattern=${pattern} />
    </span>`;
  const value = (/** @type {Api.RecordView} */ record) => html`
    <span class="record-text fill">
      <${Outcome} record=${record} />
      <${PartCell} part=${record.value} absent="tombstone" pattern=${pattern} />
    </span>`;
  const failure = (/** @type {Api.RecordView} */ { dead_letter }) => html`
    <span class="record-text short" title=${dead_letter?.reason}>
      <span class="record-failure">${dead_letter?.reason?.slice(0, CELL_LENGTH_MAX)}</span>
    </span>`;

  const hasFailures = records.some(({ dead_letter }) => dead_letter?.reason);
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
    ...readColumns(url.columns).map((path) => ({
      label: pathText(path),
      cell: (/** @type {Api.RecordView} */ record) =>
        html`<${FieldCell} record=${record} path=${path} />`,
    })),
    ...(hasFailures ? [{ label: "Failure", isOptional: Boolean(url.offset), cell: failure }] : []),
    { label: "Value", isWide: true, cell: value },
    {
      label: "Link",
      isAction: true,
      cell: (record) =>
        html`<${CopyButton} icon="link" label="Copy the link"
          text=${shareLink(search.topic, record, url)} />`,
    },
  ];

  return html`<div class="record-table" onClick=${openRow}>
    <${Table} caption="Records" columns=${columns} rows=${records} empty=${empty}
      rowKey=${recordId} />
  </div>`;
}
