/**
 * Short messages in a corner of the page. A panel has its own copy; other dialogs cover them, and
 * show a `Notice` instead.
 */

import { html } from "../lib/preact.js";
import { createStore } from "../lib/store.js";
import { Icon } from "./icon.js";

const VISIBLE_MS = 6000;
const toasts = createStore(/** @type {{id: number, text: string, tone: Tone}[]} */ ([]));
let lastId = 0;

const dismiss = (/** @type {number} */ id) =>
  toasts.set(toasts.get().filter((other) => other.id !== id));

/**
 * Shows a message. An error stays until the user dismisses it.
 * @param {string} text
 * @param {"good" | "info" | "bad"} [tone]
 */
export function toast(text, tone = "good") {
  const id = ++lastId;
  const others = toasts.get().filter((other) => other.text !== text);
  toasts.set([...others.slice(-2), { id, text, tone }]);

  if (tone !== "bad") setTimeout(() => dismiss(id), VISIBLE_MS);
}

export function Toasts() {
  const messages = toasts.use().map(
    ({ id, text, tone }) => html`<div key=${id} class="toast ${tone}">
      <${Icon} name=${tone} /><p>${text}</p>
      <button class="button quiet square" aria-label="Dismiss" onClick=${() => dismiss(id)}>
        <${Icon} name="close" />
      </button>
    </div>`,
  );

  return html`<div class="toasts" role="status" aria-atomic="false">${messages}</div>`;
}
