/** Buttons. A link that looks like one is `<a class="button">`. */

import { classes, html, useEffect, useState } from "../lib/preact.js";
import { Icon } from "./icon.js";
import { toast } from "./toast.js";

/**
 * @typedef {object} ButtonProps
 * @property {"primary" | "danger" | "quiet"} [kind]
 * @property {IconName} [icon]
 * @property {string} [label] Name of a button that shows only an icon.
 * @property {Denial} [denied] Why the user cannot use the button. A click shows this reason.
 * @property {boolean} [isBusy] Shows a spinner and ignores clicks, but keeps the focus.
 * @property {Children} [children]
 */

/** @param {ButtonProps & Attributes} props Other props go to the `button` element. */
export function Button({ kind, icon, label, denied, isBusy, onClick, children, ...rest }) {
  const isBlocked = Boolean(denied || isBusy);
  const click = (/** @type {ClickEvent} */ event) => {
    if (!isBlocked) return onClick?.(event);

    event.preventDefault();
    if (denied) toast(denied, "info");
  };

  const iconElement = icon && html`<${Icon} name=${icon} />`;
  const symbol = isBusy ? html`<span class="spinner" />` : iconElement;
  const ariaDisabled = isBlocked ? "true" : undefined;

  return html`<button type="button" class=${classes("button", kind, !children && "square")}
    aria-label=${label} title=${denied || label} aria-disabled=${ariaDisabled} onClick=${click}
    ...${rest}>
    ${symbol}${children}
  </button>`;
}

/** @param {string} text */
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);

  // Pages without TLS have no clipboard API.
  const fill = (/** @type {ClipboardEvent} */ event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };

  document.addEventListener("copy", fill);
  const isCopied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  if (!isCopied) throw new Error("The browser refused to copy.");
}

/** @param {{text: string, label?: string, icon?: IconName}} props */
export function CopyButton({ text, label = "Copy", icon = "copy" }) {
  const [result, setResult] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => setResult(""), 2000);
    return () => clearTimeout(timer);
  }, [result]);

  const click = () =>
    copy(text).then(
      () => setResult("Copied"),
      () => setResult("Failed to copy"),
    );

  const resultIcon = result === "Copied" ? "check" : "bad";
  const shown = result ? resultIcon : icon;
  return html`<${Button} kind="quiet" icon=${shown} label=${result || label} onClick=${click} />`;
}

/**
 * A shell command or a configuration, with a button that copies it.
 * @param {{text: string, label?: string}} props
 */
export const Command = ({ text, label = "Copy the command" }) =>
  html`<div class="command">
    <code>${text}</code><${CopyButton} text=${text} label=${label} />
  </div>`;

/**
 * A choice between a few options that are all visible. An option with an icon shows only the icon.
 * @param {object} props
 * @param {string} props.label
 * @param {{value: string, label: string, icon?: IconName}[]} props.options
 * @param {string} props.value
 * @param {(value: string) => void} props.onChange
 */
export function Segmented({ label, options, value, onChange }) {
  const buttons = options.map((option) => {
    const iconLabel = option.icon && option.label;
    return html`<button type="button" aria-pressed=${option.value === value} title=${iconLabel}
      aria-label=${iconLabel} onClick=${() => onChange(option.value)}>
      ${option.icon ? html`<${Icon} name=${option.icon} />` : option.label}
    </button>`;
  });

  return html`<div class="segmented" role="group" aria-label=${label}>${buttons}</div>`;
}
