/** The states of a screen apart from its data: loading, empty, partial and failed. */

import { h, html, useEffect, useErrorBoundary, useState } from "../lib/preact.js";
import { Button } from "./button.js";
import { Icon } from "./icon.js";

/**
 * @param {object} props
 * @param {"info" | "good" | "warn" | "bad"} [props.tone]
 * @param {string} [props.title]
 * @param {Children} [props.action]
 * @param {Children} [props.children]
 */
export const Notice = ({ tone = "info", title, action, children }) =>
  html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>
    <${Icon} name=${tone} />
    <div>${title && html`<strong>${title}</strong>${" "}`}${children}</div>
    ${action}
  </div>`;

/**
 * Says what a partial result lacks. Renders nothing for a complete one.
 * @param {{omissions?: Api.Omission[]}} props
 */
export function Omissions({ omissions = [] }) {
  const messages = [...new Set(omissions.map((omission) => omission.message))];
  if (messages.length === 0) return null;

  const list = html`<ul>${messages.map((message) => html`<li>${message}</li>`)}</ul>`;
  const folded = html`<details><summary>${messages.length} reasons</summary>${list}</details>`;
  const reasons = messages.length <= 3 ? list : folded;
  const isExpected = omissions.every(({ code }) => ["forbidden", "unsupported"].includes(code));

  return html`<${Notice} tone=${isExpected ? "info" : "warn"} title="Some figures are missing.">
    ${messages.length === 1 ? messages[0] : reasons}
  <//>`;
}

/**
 * Takes the place of missing content. The children say why it is missing and what to do.
 * @param {{icon?: IconName, title: string, level?: string, children?: Children}} props
 */
export const Empty = ({ icon = "info", title, level = "2", children }) =>
  html`<div class="empty">
    <span class="empty-icon"><${Icon} name=${icon} /></span>
    ${h(`h${level}`, null, title)}${children}
  </div>`;

/** @type {Lookup<string, [IconName, string]>} */
const ERRORS = {
  forbidden: ["lock", "Permission denied"],
  node_forbidden: ["lock", "This node lacks a permission"],
  disabled: ["lock", "Switched off"],
  not_found: ["search", "Not found"],
  network: ["connect", "No connection"],
  unavailable: ["cluster", "The cluster is unavailable"],
};

/**
 * @param {{error: {message: string, code?: string}, onRetry?: () => void, level?: string}} props
 */
export function ErrorState({ error, onRetry, level }) {
  const [icon, title] = ERRORS[error.code ?? ""] ?? ["bad", "Failed to load this page"];
  return html`<div role="alert"><${Empty} icon=${icon} title=${title} level=${level}>
    <p>${error.message}</p>
    ${onRetry && html`<${Button} icon="reload" onClick=${onRetry}>Try again<//>`}
  <//></div>`;
}

/** Placeholder lines. They appear after a delay, so that a fast response does not flicker. */
export const Loading = ({ lines = 6 }) =>
  html`<div class="loading" role="status">
    <span class="sr-only">Loading</span>${Array.from({ length: lines }, () => html`<i />`)}
  </div>`;

/**
 * Renders the result of `useApi`: the placeholder, the error, or the omissions followed by
 * `children(data)`.
 * @template {object & {omissions?: Api.Omission[]}} T
 * @param {{resource: Resource<T>, children: (data: T) => Children}} props
 */
export function Loaded({ resource: { data, error, reload }, children }) {
  if (data === undefined)
    return error ? html`<${ErrorState} error=${error} onRetry=${reload} />` : html`<${Loading} />`;

  const staleNotice =
    error &&
    html`<${Notice} tone="bad" title="These figures are out of date.">${error.message}<//>`;
  return html`
    ${staleNotice}
    <${Omissions} omissions=${data.omissions} />
    ${children(data)}`;
}

const components = new WeakMap();

/**
 * Loads a module and renders its default export. An exception in it affects only this part of the
 * page.
 * @param {{load: import("../registry.js").Loader, props?: object | null}} props
 *   `load` must be the same function each time.
 */
export function Lazy({ load, props }) {
  // This state only causes a render once `components` has the loaded component.
  const [, setModule] = useState({});
  const [loadError, setLoadError] = useState(null);
  const [renderError] = useErrorBoundary((error) => console.error(error));

  useEffect(() => {
    load().then((module) => {
      components.set(load, module.default);
      setModule(module);
    }, setLoadError);
  }, [load]);

  // Browsers remember a failed import until the page is reloaded.
  const error = loadError ?? renderError;
  if (error) return html`<${ErrorState} error=${error} onRetry=${() => location.reload()} />`;
  return components.has(load) ? h(components.get(load), props ?? null) : html`<${Loading} />`;
}
