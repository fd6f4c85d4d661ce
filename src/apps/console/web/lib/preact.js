/**
 * Preact, its hooks and the `html` template tag.
 *
 * The ES module build of the hooks imports the bare name "preact", which needs an import map and
 * thereby an inline script. `index.html` therefore loads the UMD builds, which define two globals.
 */

import htm from "../vendor/htm/htm.module.js";

const { preact, preactHooks } = window;

export const { h, render } = preact;
export const { useEffect, useErrorBoundary, useId, useLayoutEffect, useMemo, useRef, useState } =
  preactHooks;

export const html = htm.bind(h);

/** Joins the class names that are not false. */
export const classes = (/** @type {unknown[]} */ ...names) => names.filter(Boolean).join(" ");

/**
 * Loads the style sheet of one screen: `await stylesheet(import.meta.resolve("./lineage.css"))`.
 * @param {string} href
 */
export function stylesheet(href) {
  return new Promise((onload, reject) => {
    const onerror = () => reject(new Error(`Failed to load ${href}.`));
    const link = document.createElement("link");
    Object.assign(link, { rel: "stylesheet", href, onload, onerror });
    document.head.append(link);
  });
}
