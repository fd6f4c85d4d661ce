/** A list of problems, each with its cause and a link to the page that explains it. */

import { html } from "../lib/preact.js";
import { Icon } from "./icon.js";

/**
 * @typedef {object} Problem
 * @property {"bad" | "warn"} tone `bad` means that data does not flow.
 * @property {string} title
 * @property {Children} cause
 * @property {string} href
 * @property {string} [area] The kind of page behind the link, such as "Group".
 */

/**
 * One row of the list. Screen readers get the severity as a word.
 * @param {Problem} problem
 */
function problemRow({ tone, title, cause, href, area }) {
  const severity = tone === "bad" ? "Error. " : "Warning. ";
  return html`<li class=${tone}>
    <${Icon} name=${tone} />
    <div>
      <a class="problem-title" href=${href}>${title}</a>
      <p><span class="sr-only">${severity}</span>${cause}</p>
    </div>
    <small aria-hidden="true">${area}<${Icon} name="right" /></small>
  </li>`;
}

/**
 * Shows the most severe problems first. The children are further rows.
 * @param {{problems: Problem[], children?: Children}} props
 */
export function Problems({ problems, children }) {
  const errors = problems.filter(({ tone }) => tone === "bad");
  const warnings = problems.filter(({ tone }) => tone === "warn");
  const rows = [...errors, ...warnings].map(problemRow);
  return html`<ul class="problems" aria-label="Problems">${rows}${children}</ul>`;
}
