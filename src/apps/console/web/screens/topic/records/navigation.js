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
/** @typedef {1 | -1} Direction Down the list (1) or up (-1). */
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

/** Opens a record, and moves the focus to its row unless the user is in the panel's header. */
function openRecord(/** @type {Api.RecordView | undefined} */ record) {
  if (!record) return;
  setQuery({ partition: record.partition, offset: record.offset });

  const link = rowLink(record);
  const isInPanelHeader = document.activeElement?.closest(".panel-header");
  if (!isInPanelHeader) link?.focus({ preventScroll: true });
  link?.closest("tr")?.scrollIntoView({ block: "nearest" });
}

const hasFocus = (/** @type {Api.RecordView} */ record) =>
  Boolean(rowLink(record)?.closest("tr:focus-within"));

/**
 * Returns whether the record at which a step enters a page has arrived. The first record is known
 * once it arrives, and the last one once the search ends.
 * @param {Listing} listing
 * @param {Direction} direction
 */
function hasEntryRecord({ records, isRunning }, direction) {
  if (!isRunning) return true;
  return direction > 0 && records.length > 0;
}

/**
 * Returns whether a key press is meant for the list of records.
 * @param {KeyboardEvent} event
 * @param {boolean} isRecordOpen
 */
function isForList(event, isRecordOpen) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.shiftKey) return false;

  // A dialog or menu has already closed if it has handled Escape.
  const target = /** @type {Element} */ (event.target);
  if (!target.isConnected || target.closest(OWN_KEYS)) return false;

  // Outside of the list, the arrow keys scroll the page.
  if (event.key === "j" || event.key === "k") return true;
  return isRecordOpen || target.closest(".record-table") !== null;
}

/**
 * Runs the action of a key that is pressed for the list, unless a dialog is open.
 * @param {Lookup<string, () => unknown>} actions
 * @param {{isRecordOpen: boolean, isDialogOpen: boolean}} screen
 */
function useKeys(actions, { isRecordOpen, isDialogOpen }) {
  useLayoutEffect(() => {
    const keydown = (/** @type {KeyboardEvent} */ event) => {
      const action = actions[event.key];
      if (!action || isDialogOpen || !isForList(event, isRecordOpen)) return;

      event.preventDefault();
      action();
    };
    addEventListener("keydown", keydown);
    return () => removeEventListener("keydown", keydown);
  });
}

/** Opens the neighbours of the open record, also on other pages, and handles the keyboard. */
export function useNavigation(/** @type {Selection} */ selection) {
  const url = useRoute().query;
  const [listing, onList] = useState(/** @type {Listing} */ ({ records: [] }));
  // A step past the end of the page waits here until the adjacent page has loaded.
  const pendingStep = useRef(/** @type {Direction | null} */ (null));

  const { records } = listing;
  const isOpen = Boolean(url.partition && url.offset);
  const index = records.findIndex((record) => recordId(record) === recordId(url));
  /** @type {Api.RecordView | undefined} */
  const row = records[index];

  const adjacentPage = (/** @type {Direction} */ direction) =>
    direction > 0 ? listing.next : listing.previous;
  const canStep = (/** @type {Direction} */ direction) =>
    Boolean(row && (records[index + direction] || adjacentPage(direction)));

  const step = (/** @type {Direction} */ direction) => {
    if (pendingStep.current !== null) return;
    if (!row) return openRecord(records.find(hasFocus) ?? records[0]);

    const neighbour = records[index + direction];
    if (neighbour) return openRecord(neighbour);

    const page = adjacentPage(direction);
    if (!page) return;
    pendingStep.current = direction;
    setQuery(page, { push: true });
  };

  const finishPendingStep = () => {
    const direction = pendingStep.current;
    if (direction === null || !hasEntryRecord(listing, direction)) return;

    openRecord(direction > 0 ? records[0] : records.at(-1));
    pendingStep.current = null;
  };
  useLayoutEffect(finishPendingStep, [listing]);

  const close = () => {
    pendingStep.current = null;
    // The list cannot take the focus while a modal panel is open.
    const panel = /** @type {HTMLDialogElement | null} */ (find("dialog.panel"));
    panel?.close();

    setQuery(CLOSED);
    rowLink(row)?.focus({ preventScroll: true });
  };
  const toggleSelected = () => {
    if (row) selection.set([row], !selection.has(row));
  };

  const keyActions = {
    ArrowDown: () => step(1),
    ArrowUp: () => step(-1),
    j: () => step(1),
    k: () => step(-1),
    x: toggleSelected,
    ArrowRight: () => find(".panel-body")?.focus({ preventScroll: true }),
    ArrowLeft: () => rowLink(row)?.focus(),
    Escape: close,
  };
  useKeys(keyActions, { isRecordOpen: isOpen, isDialogOpen: Boolean(url.dialog) });

  return { isOpen, row, onList, step, canStep, close };
}
