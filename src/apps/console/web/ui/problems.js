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
 * Shows the most severe problems first. The children are further rows.
 * @param {{problems: Problem[], children?: Children}} props
 */
export function Problems({ problems, children }) {
  const sorted = ["bad", "warn"].flatMap((tone) =>
    problems.filter((problem) => problem.tone === tone),
  );
  return html`<ul class="problems" aria-label="Problems">
    ${sorted.map(
      ({ tone, title, cause, href, area }) => html`<li class=${tone}>
        <${Icon} name=${tone} />
        <div>
          <a class="problem-title" href=${href}>${title}</a>
          <p><span class="sr-only">${tone === "bad" ? "Error. " : "Warning. "}</span>${cause}</p>
        </div>
        <small aria-hidden="true">${area}<${Icon} name="right" /></small>
      </li>`,
    )}
    ${children}
  </ul>`;
}
