/**
 * Preact, its hooks and the `html` template tag.
 *
 * The hooks import the bare name "preact", which the import map of `index.html` resolves.
 */

import htm from "../vendor/htm/htm.module.js";
import { h } from "../vendor/preact/preact.mjs";

export { h, render } from "../vendor/preact/preact.mjs";
export {
  useEffect,
  useErrorBoundary,
  useId,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "../vendor/preact/hooks.mjs";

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
