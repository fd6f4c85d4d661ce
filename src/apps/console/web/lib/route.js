/** Hash routing: `#/segment/segment?key=value` holds the whole state of a screen. */

import { createStore } from "./store.js";

/** @typedef {Record<string, string | number | bigint | boolean | null | undefined>} Query */

function decode(/** @type {string} */ segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function read() {
  const [, path = "", query = ""] = /^#\/([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return {
    segments: path ? path.split("/").map(decode) : [],
    query: Object.fromEntries(new URLSearchParams(query)),
  };
}

const route = createStore(read());
addEventListener("hashchange", () => route.set(read()));

/** Returns the decoded path segments and the query parameters of the current URL. */
export const useRoute = route.use;

/**
 * Returns `?key=value`, without the parameters that are null, undefined or false.
 * @param {Query} query
 */
export function queryString(query) {
  const present = Object.entries(query).filter(([, value]) => value != null && value !== false);
  if (present.length === 0) return "";

  const parameters = new URLSearchParams(present.map(([key, value]) => [key, String(value)]));
  return `?${parameters}`;
}

/**
 * Returns the link to a screen. Segments may contain any character.
 * @param {(string | number)[]} segments
 * @param {Query} [query]
 */
export const href = (segments, query = {}) =>
  `#/${segments.map(encodeURIComponent).join("/")}${queryString(query)}`;

/**
 * Opens a link that `href` has returned.
 * @param {string} link
 */
export function navigate(link, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", link);
  route.set(read());
}

/**
 * Changes query parameters of the current URL; null removes one. Only `push` adds an entry to the
 * browser's history.
 * @param {Query} changes
 */
export function setQuery(changes, { push = false } = {}) {
  const { segments, query } = read();
  navigate(href(segments, { ...query, ...changes }), { replace: !push });
}

/**
 * Returns the values of the `:name` parts of `path`, or null if the segments do not match.
 * @param {string} path
 * @param {string[]} segments
 */
export function match(path, segments) {
  const parts = path ? path.split("/") : [];
  if (segments.length > parts.length) return null;

  /** @type {Record<string, string>} */
  const params = {};
  for (const [index, part] of parts.entries()) {
    if (index >= segments.length) return part.endsWith("?") ? params : null;
    if (part.startsWith(":")) params[part.replace(/[:?]/g, "")] = segments[index];
    else if (part !== segments[index]) return null;
  }
  return params;
}
