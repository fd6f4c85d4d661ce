// @ts-check
/**
 * Preact, its hooks and the `html` template tag.
 *
 * The ES module build of the hooks imports the bare name "preact", which needs an import map and thereby an inline
 * script. `index.html` therefore loads the UMD builds, which define two globals.
 */

import htm from "../vendor/htm/htm.module.js";

/** @type {{preact: typeof import("preact"), preactHooks: typeof import("preact/hooks")}} */
const { preact, preactHooks } = /** @type {any} */ (globalThis);

export const { h, render } = preact;
export const { useEffect, useErrorBoundary, useId, useLayoutEffect, useMemo, useRef, useState } = preactHooks;

/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => any} */
export const html = htm.bind(h);

/** @typedef {import("preact").ComponentChildren} Children */

/** Joins the class names that are not false. */
export const classes = (...names) => names.filter(Boolean).join(" ");

/**
 * Loads the style sheet of one screen: `await stylesheet(import.meta.resolve("./lineage.css"))`.
 * @param {string} href
 */
export function stylesheet(href) {
  return new Promise((onload, reject) => {
    const onerror = () => reject(new Error(`Failed to load ${href}.`));
    document.head.append(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload, onerror }));
  });
}
