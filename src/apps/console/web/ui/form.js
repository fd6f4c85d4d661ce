/**
 * Form fields with a label and a hint. Other props go to the input element, and the browser
 * validates it.
 */

import { timeParts, zoneName } from "../lib/format.js";
import { classes, html, useId } from "../lib/preact.js";
import { zone } from "../lib/store.js";

/** @typedef {{label: Children, hint?: Children, isCode?: boolean} & Attributes} FieldProps */

const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: false };

/** @param {FieldProps & {tag: "input" | "textarea" | "select"}} props */
function Labelled({ tag: Tag, label, hint, isCode, children, ...rest }) {
  const id = useId();
  return html`<div class="field">
    <label for=${id}>${label}</label>
    <${Tag} id=${id} class=${classes(isCode && "mono")}
      aria-describedby=${hint ? `${id}-hint` : undefined} ...${rest}>
      ${children}
    <//>
    ${hint && html`<p id="${id}-hint" class="hint">${hint}</p>`}
  </div>`;
}

/** @param {FieldProps} props */
export const Field = (props) => html`<${Labelled} tag="input" ...${VERBATIM} ...${props} />`;

/** @param {FieldProps} props */
export const TextArea = (props) =>
  html`<${Labelled} tag="textarea" rows="3" ...${VERBATIM} ...${props} />`;

/**
 * A field for a non-negative 64-bit integer. It is a text input, because number inputs round.
 * @param {FieldProps} props
 */
export const IntegerField = (props) =>
  html`<${Field} inputmode="numeric" pattern="[0-9]{1,19}" title="Digits only" ...${props} />`;

/**
 * A date and time in the user's chosen zone. `parseTime` converts its value.
 * @param {FieldProps & {defaultMs?: Numeric}} props
 */
export function TimeField({ label, defaultMs, ...rest }) {
  const name = zone.use() === "utc" ? zoneName() : Intl.DateTimeFormat().resolvedOptions().timeZone;
  const parts = defaultMs === undefined ? null : timeParts(defaultMs);
  const defaultValue = parts ? `${parts.date}T${parts.clock}` : undefined;

  return html`<${Field} type="datetime-local" step="1" max="9999-12-30T00:00"
    label="${label} (${name})" defaultValue=${defaultValue} ...${rest} />`;
}

/**
 * @param {FieldProps & {options: {value: string, label: string}[], defaultValue?: string | null}}
 *   props
 */
export function Select({ options, defaultValue, ...rest }) {
  const elements = options.map(
    ({ value, label }) =>
      html`<option value=${value} defaultSelected=${value === defaultValue}>${label}</option>`,
  );
  return html`<${Labelled} tag="select" ...${rest}>${elements}<//>`;
}

/** @param {{label: Children} & Attributes} props */
export const Checkbox = ({ label, ...rest }) =>
  html`<label class="checkbox"><input type="checkbox" ...${rest} /><span>${label}</span></label>`;
