/** The data table. Its filter, order and page live in the URL. */

import { integer } from "../lib/format.js";
import { classes, html, useEffect, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { setQuery, useRoute } from "../lib/route.js";
import { Button } from "./button.js";
import { Empty } from "./feedback.js";
import { Icon } from "./icon.js";

/** @typedef {ReturnType<typeof useList>} List */

/**
 * The first column names the row, and is the heading of the card that replaces the row on a phone.
 * @template T
 * @typedef {object} Column
 * @property {string} label
 * @property {(row: T) => Children} cell
 * @property {string} [sort] Value of the `sort` parameter. A column without it is not sortable.
 * @property {"asc" | "desc"} [order] Order after the first click.
 * @property {(row: T) => string | number | bigint | null} [value] Sort key for `localPage`.
 * @property {boolean} [isNumeric] Aligns right, and sorts the largest value first.
 * @property {boolean} [isOptional] Drops the column if the table is narrow.
 * @property {boolean} [isExtra] Drops the column unless the table is very wide.
 * @property {boolean} [isWide] Uses the whole width of a card.
 * @property {boolean} [isBesideName]
 *   In a card, puts the cell beside the heading. For at most one column.
 * @property {boolean} [isAction]
 *   A column of buttons: like `isBesideName`, and without a visible label.
 */

/** The filter is written to the URL once the input has not changed for this long. */
const FILTER_DELAY_MS = 200;

/**
 * Returns the state of a list. `query` holds the paging parameters of the API.
 * @param {{sort?: string, order?: "asc" | "desc", limit?: number, prefix?: string}} [defaults]
 *   `prefix` separates the URL parameters of two lists on one screen.
 */
export function useList({ sort, order = "asc", limit = 50, prefix = "" } = {}) {
  const url = useRoute().query;
  const offset = url[`${prefix}offset`] ?? "";
  // The type check uses the route `users`, because it has only the parameters that all lists share.
  const query = /** @satisfies {Api.Parameters<"users">} */ ({
    filter: url[`${prefix}filter`] || undefined,
    sort: url[`${prefix}sort`] ?? sort,
    order: url[`${prefix}order`] ?? order,
    offset: /^\d{1,9}$/.test(offset) ? Number(offset) : 0,
    limit,
  });

  /**
   * Changes URL parameters of the list, and returns to the first page unless `changes` has an
   * offset.
   */
  const set = (/** @type {Query} */ changes) => {
    const entries = Object.entries({ offset: null, ...changes });
    setQuery(Object.fromEntries(entries.map(([key, value]) => [prefix + key, value || null])));
  };

  return { query, set };
}

/**
 * Compares two sort keys. Null comes last in either order.
 * @param {Numeric | null} a
 * @param {Numeric | null} b
 * @param {string} order
 */
function compareKeys(a, b, order) {
  if (a === null && b === null) return 0;
  if (a === null) return 1;
  if (b === null) return -1;

  const sign = order === "desc" ? -1 : 1;
  if (a > b) return sign;
  if (a < b) return -sign;
  return 0;
}

/**
 * Filters, sorts and pages rows that the API returns all at once. Unknown values sort last.
 * @template T
 * @param {List} list
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {(row: T) => string} [text] The text that the filter searches.
 * @returns {import("../lib/api.js").Page<T>}
 */
export function localPage({ query: { filter, sort, order, offset, limit } }, rows, columns, text) {
  const matches = (/** @type {T} */ row) => {
    if (!filter || !text) return true;
    return text(row).toLowerCase().includes(filter.toLowerCase());
  };
  const found = rows.filter(matches);

  const sortKey = columns.find((column) => column.sort === sort)?.value;
  if (sortKey) found.sort((a, b) => compareKeys(sortKey(a), sortKey(b), order));

  return { items: found.slice(offset, offset + limit), total: found.length, offset };
}

/** @param {{list: List, label: string}} props */
export function Filter({ list, label }) {
  // The text as the user typed it. The URL gets it later and without the surrounding spaces.
  const [draft, setDraft] = useState(/** @type {string | null} */ (null));
  const timer = useRef(0);
  useEffect(() => () => clearTimeout(timer.current), []);

  // If the filter in the URL changes to something else than the draft, the field follows the URL.
  useLayoutEffect(() => {
    const filter = list.query.filter ?? "";
    setDraft((typed) => (typed?.trim() === filter ? typed : null));
  }, [list.query.filter]);

  const input = (/** @type {FieldEvent} */ { currentTarget: { value } }) => {
    setDraft(value);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => list.set({ filter: value.trim() }), FILTER_DELAY_MS);
  };

  return html`<div class="filter">
    <${Icon} name="search" />
    <input type="search" aria-label=${label} placeholder=${label} autocomplete="off"
      autocapitalize="off" spellcheck=${false} value=${draft ?? list.query.filter ?? ""}
      onInput=${input} />
  </div>`;
}

const cellClass = (/** @type {Column<never>} */ column) =>
  classes(
    column.isNumeric && "numeric",
    column.isOptional && "optional",
    column.isExtra && "extra",
    column.isWide && "wide",
    column.isAction && "action",
    (column.isAction || column.isBesideName) && "beside",
  );

const firstOrder = (/** @type {Column<never> | undefined} */ column) =>
  column?.order ?? (column?.isNumeric ? "desc" : "asc");
const reverse = (/** @type {string} */ order) => (order === "desc" ? "asc" : "desc");
const direction = (/** @type {string} */ order) => (order === "desc" ? "descending" : "ascending");

/** @param {{column: Column<never>, list?: List}} props */
function Heading({ column, list }) {
  if (!column.sort || !list) {
    return html`<th scope="col" class=${cellClass(column)}>
      <span class=${classes(column.isAction && "sr-only")}>${column.label}</span>
    </th>`;
  }

  const isSorted = list.query.sort === column.sort;
  const nextOrder = isSorted ? reverse(list.query.order) : firstOrder(column);
  const ariaSort = isSorted ? direction(list.query.order) : undefined;
  const icon = direction(isSorted ? list.query.order : nextOrder);

  return html`<th scope="col" class=${cellClass(column)} aria-sort=${ariaSort}>
    <button type="button" onClick=${() => list.set({ sort: column.sort, order: nextOrder })}>
      ${column.label}<${Icon} name=${icon} />
    </button>
  </th>`;
}

/**
 * Replaces the column headings when rows are shown as cards.
 * @param {{columns: Column<never>[], list: List}} props
 */
function CardSort({ columns, list }) {
  const sortable = columns.filter((column) => column.sort);
  if (sortable.length < 2) return null;

  const { sort, order } = list.query;
  const change = (/** @type {FieldEvent} */ { currentTarget: { value } }) =>
    list.set({ sort: value, order: firstOrder(sortable.find((column) => column.sort === value)) });

  return html`<div class="card-sort">
    <label>Sort by<select value=${sort} onChange=${change}>
      ${sortable.map((column) => html`<option value=${column.sort}>${column.label}</option>`)}
    </select></label>
    <${Button} kind="quiet" icon=${direction(order)}
      label="Sort in ${direction(reverse(order))} order"
      onClick=${() => list.set({ order: reverse(order) })} />
  </div>`;
}

/** @param {{page: import("../lib/api.js").Page<unknown>, list: List, caption: string}} props */
function Pager({ page: { items, total, offset }, list, caption }) {
  const { limit } = list.query;
  const go = (/** @type {number} */ offset) => (/** @type {ClickEvent} */ event) => {
    list.set({ offset });
    event.currentTarget.closest(".table")?.scrollIntoView({ block: "start" });
  };

  return html`<nav class="pager" aria-label="Pages of ${caption}">
    <span role="status">
      ${integer(offset + 1)}–${integer(offset + items.length)} of ${integer(total)}
    </span>
    <${Button} icon="left" label="Previous page" disabled=${offset === 0}
      onClick=${go(Math.max(0, offset - limit))} />
    <${Button} icon="right" label="Next page" disabled=${offset + limit >= total}
      onClick=${go(offset + limit)} />
  </nav>`;
}

/** @param {{page: {total: number}, list?: List, empty: Children}} props */
function NoRows({ page, list, empty }) {
  if (page.total > 0) {
    return html`<${Empty} icon="search" title="This page is past the end of the list">
      <${Button} onClick=${() => list?.set({})}>Go to the first page<//>
    <//>`;
  }

  if (!list?.query.filter) return empty ?? html`<${Empty} title="No entries" />`;
  return html`<${Empty} icon="search" title="No matches">
    <p>Nothing in this list matches “${list.query.filter}”.</p>
    <${Button} onClick=${() => list.set({ filter: null })}>Clear the filter<//>
  <//>`;
}

/**
 * @template T
 * @typedef {object} TableProps
 * @property {string} caption Name of the table for screen readers.
 * @property {Column<NoInfer<T>>[]} columns
 * @property {(row: NoInfer<T>) => string | number} rowKey
 * @property {T[]} [rows]
 * @property {import("../lib/api.js").Page<T>} [page]
 * @property {List} [list]
 * @property {boolean} [isLoading] Dims the rows of the previous query.
 * @property {Children} [empty] Shown if there are no rows and no filter.
 */

/**
 * One row of the table. Its first cell is the heading of the row.
 * @template T
 * @param {T} row
 * @param {Column<T>[]} columns
 * @param {string | number} key
 */
function tableRow(row, [first, ...others], key) {
  const heading = html`<th scope="row" class=${cellClass(first)}>${first.cell(row)}</th>`;
  const cells = others.map(
    (column) =>
      html`<td class=${cellClass(column)} data-label=${column.label}>${column.cell(row)}</td>`,
  );
  return html`<tr key=${key}>${heading}${cells}</tr>`;
}

/**
 * Shows `page` of a `list`, or all `rows` of a short table.
 * @template T
 * @param {TableProps<T>} props
 */
export function Table({ caption, columns, rowKey, rows = [], page, list, isLoading, empty }) {
  page ??= { items: rows, total: rows.length, offset: 0 };
  if (page.items.length === 0)
    return html`<div class="table"><${NoRows} page=${page} list=${list} empty=${empty} /></div>`;

  const headings = columns.map((column) => html`<${Heading} column=${column} list=${list} />`);
  const body = page.items.map((row) => tableRow(row, columns, rowKey(row)));
  const hasPages = list && page.total > page.items.length;

  return html`<div class="table" aria-busy=${isLoading}>
    ${list && html`<${CardSort} columns=${columns} list=${list} />`}
    <table>
      <caption class="sr-only">${caption}</caption>
      <thead><tr>${headings}</tr></thead>
      <tbody>${body}</tbody>
    </table>
    ${hasPages && html`<${Pager} page=${page} list=${list} caption=${caption} />`}
  </div>`;
}
