/** Modal dialogs, on the browser's `dialog` element. */

import { html, useLayoutEffect, useRef } from "../lib/preact.js";
import { setQuery, useRoute } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { Button } from "./button.js";
import { Toasts } from "./toast.js";

/**
 * A dialog that is open while it is rendered. Escape calls `onClose`.
 * @param {object} props
 * @param {string} props.label
 * @param {"sheet" | "panel" | "palette" | "drawer"} [props.kind]
 *   A click outside closes all but a sheet, which may hold input.
 * @param {() => void} props.onClose
 * @param {Children} props.children
 */
export function Dialog({ label, kind = "sheet", onClose, children }) {
  const element = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    // Closing the dialog before its removal returns the focus to the element that opened it.
    return () => dialog?.close();
  }, []);

  const click = (/** @type {ClickEvent} */ event) => {
    if (kind !== "sheet" && event.target === element.current) onClose();
  };
  const close = (/** @type {{target: Element}} */ event) => {
    if (event.target.isConnected) onClose();
  };

  return html`<dialog ref=${element} class=${kind} aria-label=${label} onClose=${close}
    onClick=${click}>
    ${children}${kind === "panel" && html`<${Toasts} />`}
  </dialog>`;
}

/** Closes the dialog of an `Action`. */
export const closeAction = () => setQuery({ dialog: null });

/**
 * A button for a change. Its children, usually a `ChangeDialog`, are rendered while the URL has
 * `dialog=ID`. Other props go to `Button`. A read-only console denies every action.
 * @param {{id: string, text?: string} & import("./button.js").ButtonProps} props
 */
export function Action({ id, text, denied, children, ...rest }) {
  const reason = useSession().read_only_reason ?? denied;
  const isOpen = useRoute().query.dialog === id && !reason;
  const open = () => setQuery({ dialog: id });

  return html`
    <${Button} aria-haspopup="dialog" denied=${reason} onClick=${open} ...${rest}>${text}<//>
    ${isOpen && children}`;
}
