/** Hash routing: `#/segment/segment?key=value` holds the whole state of a screen. */

import { createStore } from "./store.js";

/** @typedef {Record<string, string | number | bigint | boolean | null | undefined>} Query */

/** Matches `#/PATH?QUERY`, and captures both parts. The query is optional. */
const ROUTE_PATTERN = /^#\/([^?]*)\??(.*)$/s;

function decode(/** @type {string} */ segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Parses the current URL. A fragment of another form counts as `#/`. */
function read() {
  const parts = ROUTE_PATTERN.exec(location.hash);
  const path = parts ? parts[1] : "";
  const query = parts ? parts[2] : "";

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
 * Matches the segments of a URL against a pattern such as `topics/:topic/:tab?`. A part that starts
 * with `:` is a parameter, and a final `?` makes it optional. Returns the values of the parameters,
 * or null if the segments do not match.
 * @param {string} path
 * @param {string[]} segments
 */
export function match(path, segments) {
  const parts = path ? path.split("/") : [];
  if (segments.length > parts.length) return null;

  /** @type {Record<string, string>} */
  const params = {};
  for (const [index, part] of parts.entries()) {
    const isParameter = part.startsWith(":");
    const isOptional = part.endsWith("?");
    if (index >= segments.length) return isOptional ? params : null;

    if (isParameter) {
      const name = part.replace(/[:?]/g, "");
      params[name] = segments[index];
    } else if (part !== segments[index]) {
      return null;
    }
  }
  return params;
}
