/** Moving through the listed records, and selecting some of them. */

import { useLayoutEffect, useRef, useState } from "../../../lib/preact.js";
import { setQuery, useRoute } from "../../../lib/route.js";

/**
 * The rows on the screen.
 * @typedef {object} Listing
 * @property {Api.RecordView[]} records
 * @property {boolean} [isRunning]
 * @property {Query | null} [previous] URL parameters of the previous page.
 * @property {Query | null} [next]
 */
/** @typedef {ReturnType<typeof useSelection>} Selection */
/** @typedef {ReturnType<typeof useNavigation>} Navigation */

export const CLOSED = { partition: null, offset: null, dialog: null };
/** Elements that handle the keys themselves. */
const OWN_KEYS = "input:not([type=checkbox]), textarea, select, dialog:not(.panel), .topic-menu";

export const recordId = (
  /** @type {{partition?: Numeric, offset?: Numeric}} */ { partition, offset },
) => `${partition}-${offset}`;

const find = (/** @type {string} */ selector) =>
  /** @type {HTMLElement | null} */ (document.querySelector(selector));
const rowLink = (/** @type {Api.RecordView | undefined} */ record) =>
  record && find(`[data-record="${recordId(record)}"]`);

/** The selected records. They stay selected across pages, until `searchKey` changes. */
export function useSelection(/** @type {string} */ searchKey) {
  const [selected, setSelected] = useState(/** @type {Map<string, Api.RecordView>} */ (new Map()));
  const clear = () => setSelected(new Map());
  useLayoutEffect(clear, [searchKey]);

  const set = (/** @type {Api.RecordView[]} */ records, /** @type {boolean} */ isSelected) => {
    const changed = new Map(selected);
    for (const record of records) {
      if (isSelected) changed.set(recordId(record), record);
      else changed.delete(recordId(record));
    }
    setSelected(changed);
  };
  const has = (/** @type {Api.RecordView} */ record) => selected.has(recordId(record));

  return { records: [...selected.values()], has, set, clear };
}

/** Opens the neighbours of the open record, also on other pages, and handles the keyboard. */
export function useNavigation(/** @type {Selection} */ selection) {
  const url = useRoute().query;
  const [listing, onList] = useState(/** @type {Listing} */ ({ records: [] }));
  const { records, previous, next } = listing;
  const isOpen = Boolean(url.partition && url.offset);
  const index = records.findIndex((record) => recordId(record) === recordId(url));
  /** @type {Api.RecordView | undefined} */
  const row = records[index];
  /**
   * The direction of a step past the end of the page, or 0. Such a step first loads the adjacent
   * page. An effect below then opens the first record of the next page, or the last record of the
   * previous one.
   */
  const pending = useRef(0);

  const open = (/** @type {Api.RecordView | undefined} */ record) => {
    if (!record) return;
    setQuery({ partition: record.partition, offset: record.offset });
    if (!document.activeElement?.closest(".panel-header"))
      rowLink(record)?.focus({ preventScroll: true });
    rowLink(record)?.closest("tr")?.scrollIntoView({ block: "nearest" });
  };

  const step = (/** @type {1 | -1} */ direction) => {
    if (pending.current) return;
    if (!row) {
      const focused = records.find((record) => rowLink(record)?.closest("tr:focus-within"));
      return open(focused ?? records[0]);
    }

    const page = direction > 0 ? next : previous;
    if (records[index + direction] || !page) return open(records[index + direction]);
    pending.current = direction;
    setQuery(page, { push: true });
  };

  const close = () => {
    pending.current = 0;
    // The list cannot take the focus while a modal panel is open.
    /** @type {HTMLDialogElement | null} */ (find("dialog.panel"))?.close();
    setQuery(CLOSED);
    rowLink(row)?.focus({ preventScroll: true });
  };

  useLayoutEffect(() => {
    if (!pending.current) return;
    // The first record of a page is known once it arrives, and the last one once the search ends.
    if (listing.isRunning && (pending.current < 0 || !records.length)) return;

    open(records.at(pending.current > 0 ? 0 : -1));
    pending.current = 0;
  }, [listing]);

  useLayoutEffect(() => {
    const keydown = (/** @type {KeyboardEvent} */ event) => {
      const target = /** @type {Element} */ (event.target);
      if (event.ctrlKey || event.metaKey || event.altKey || event.shiftKey || url.dialog) return;
      // A dialog or menu has already closed if it has handled Escape.
      if (!target.isConnected || target.closest(OWN_KEYS)) return;
      // Outside of the list, the arrow keys scroll the page.
      if (!(isOpen || target.closest(".record-table") || ["j", "k"].includes(event.key))) return;

      /** @type {Lookup<string, () => unknown>} */
      const actions = {
        ArrowDown: () => step(1),
        ArrowUp: () => step(-1),
        j: () => step(1),
        k: () => step(-1),
        x: () => row && selection.set([row], !selection.has(row)),
        ArrowRight: () => find(".panel-body")?.focus({ preventScroll: true }),
        ArrowLeft: () => rowLink(row)?.focus(),
        Escape: close,
      };

      if (actions[event.key]) event.preventDefault();
      actions[event.key]?.();
    };
    addEventListener("keydown", keydown);
    return () => removeEventListener("keydown", keydown);
  });

  const canStep = (/** @type {1 | -1} */ direction) => {
    const page = direction > 0 ? next : previous;
    return Boolean(row && (records[index + direction] || page));
  };
  return { isOpen, row, onList, step, canStep, close };
}
