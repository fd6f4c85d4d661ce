/** Hooks that load, poll and stream data. Each cancels its request when its component goes away. */

import { get, stream } from "./api.js";
import { useEffect, useLayoutEffect, useRef, useState } from "./preact.js";
import { queryString } from "./route.js";
import { clusterName, useSession } from "./session.js";
import { createStore } from "./store.js";

/** @typedef {import("./api.js").ApiError} ApiError */

/**
 * @template T
 * @typedef {object} Resource
 * @property {T | undefined} data The last successful response.
 * @property {ApiError | undefined} error Why the last request failed.
 * @property {boolean} isLoading No response for the current query has arrived; `data` belongs to an
 *   earlier query.
 * @property {() => void} reload
 */

const RECONNECT_MS = 5000;
/**
 * Failures that may end without an action of the user. After one of these, `useApi` keeps the last
 * response. After any other failure it discards that response: if an ACL was deleted, for example,
 * the page must stop showing the data that the ACL permitted.
 */
const TRANSIENT = ["network", "unavailable", "too_many_requests", "internal"];

const visible = createStore(!document.hidden);
document.addEventListener("visibilitychange", () => visible.set(!document.hidden));

const generation = createStore(0);

/** Reloads the data of every `useApi` on the page. */
export const reloadAll = () => generation.set(generation.get() + 1);

/**
 * The result of the request for `url`. It is empty before the first response.
 * @template T
 * @typedef {{url?: string | null, data?: T, error?: ApiError}} Outcome
 */

/**
 * Adds the previous data of the same URL to a transient failure.
 * @template T
 * @param {Outcome<T>} outcome
 * @param {Outcome<T>} previous
 * @returns {Outcome<T>}
 */
function withRetainedData(outcome, previous) {
  const isTransient = outcome.error && TRANSIENT.includes(outcome.error.code);
  if (isTransient && outcome.url === previous.url) return { ...outcome, data: previous.data };
  return outcome;
}

/**
 * Loads `path`, and again `everyMs` after each response while the tab is visible. A null path loads
 * nothing.
 * @template {Api.GetPath} P
 * @param {P | null} path
 * @param {Api.Parameters<P>} [query]
 * @param {{everyMs?: number}} [options]
 * @returns {Resource<Api.Output<P>>}
 */
export function useApi(path, query, { everyMs } = {}) {
  const url = path && path + queryString(query ?? {});
  const [state, setState] = useState(/** @type {Outcome<Api.Output<P>>} */ ({}));
  const [attempt, setAttempt] = useState(0);
  const isVisible = visible.use();
  const reloadCount = generation.use();
  const isPaused = everyMs !== undefined && !isVisible;

  useEffect(() => {
    if (path === null) return setState({});
    // A hidden tab does not poll, but it still loads a new URL once.
    if (isPaused && state.url === url) return;

    const abort = new AbortController();
    let timer = 0;
    const load = async () => {
      const outcome = await get(path, query, abort.signal).then(
        (data) => ({ url, data }),
        (error) => ({ url, error }),
      );
      if (abort.signal.aborted) return;

      setState((previous) => withRetainedData(outcome, previous));
      if (everyMs && !isPaused) timer = setTimeout(load, everyMs);
    };

    load();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [url, everyMs, isPaused, attempt, reloadCount]);

  const isLoading = path !== null && state.url !== url;
  return {
    data: state.data,
    error: isLoading ? undefined : state.error,
    isLoading,
    reload: () => setAttempt((n) => n + 1),
  };
}

/**
 * @typedef {object} StreamState
 * @property {"idle" | "open" | "ended" | "cancelled" | "failed"} status
 * @property {ApiError} [error] Why the stream has failed.
 */

/**
 * Reads a stream to its end, and reports its items and its outcome. It reports nothing after
 * `request.signal` has been aborted.
 * @template {Api.StreamPath} P
 * @param {P} path
 * @param {{query?: Api.Parameters<P>, body?: Api.Body<P>, signal: AbortSignal}} request
 * @param {object} handlers
 * @param {(items: Api.Item<P>[]) => void} handlers.onItems
 * @param {() => void} handlers.onEnd
 * @param {(error: ApiError) => void} handlers.onError
 */
async function readStream(path, request, { onItems, onEnd, onError }) {
  const { signal } = request;
  try {
    for await (const items of stream(path, request)) {
      if (!signal.aborted) onItems(items);
    }
    if (!signal.aborted) onEnd();
  } catch (error) {
    if (!signal.aborted) onError(/** @type {ApiError} */ (error));
  }
}

/**
 * Reads a stream. It starts again when the path, query or body changes. A null path reads nothing.
 * A page holds at most one stream, because browsers open only six connections to a host.
 * @template {Api.StreamPath} P
 * @param {P | null} path
 * @param {object} options
 * @param {Api.Parameters<P>} [options.query]
 * @param {Api.Body<P>} [options.body] Makes the request a POST.
 * @param {(items: Api.Item<P>[]) => void} options.onItems Receives at least one item.
 * @param {() => void} [options.onStart] Runs before each connection; the place to discard earlier
 *   items.
 * @param {boolean} [options.isLive] Closes the stream in a hidden tab, and reconnects after a
 *   transient failure.
 */
export function useStream(path, options) {
  const { query, body, isLive = false } = options;
  const [state, setState] = useState(/** @type {StreamState} */ ({ status: "idle" }));
  const [attempt, setAttempt] = useState(0);
  // A new request or a restart has another key, so an earlier cancellation does not apply to it.
  const [cancelledKey, setCancelledKey] = useState(/** @type {string | null} */ (null));
  const isVisible = visible.use();

  const requestKey = JSON.stringify([path, queryString(query ?? {}), body, attempt]);
  const isCancelled = cancelledKey === requestKey;
  const isPaused = isLive && !isVisible;

  const cancel = () => setCancelledKey(requestKey);
  const restart = () => setAttempt((n) => n + 1);

  // New callbacks must not restart the stream, so the effect reads them through a ref.
  const callbacks = useRef(options);
  callbacks.current = options;

  /** Opens the stream, and returns the function that closes it. */
  function connect(/** @type {P} */ streamPath) {
    const abort = new AbortController();
    let reconnectTimer = 0;

    const fail = (/** @type {ApiError} */ error) => {
      abort.abort();
      setState({ status: "failed", error });

      const reconnects = isLive && TRANSIENT.includes(error.code);
      if (reconnects) reconnectTimer = setTimeout(restart, RECONNECT_MS);
    };

    setState({ status: "open" });
    callbacks.current.onStart?.();
    const request = { query, body, signal: abort.signal };
    readStream(streamPath, request, {
      onItems: (items) => callbacks.current.onItems(items),
      onEnd: () => setState({ status: "ended" }),
      onError: fail,
    });

    return () => {
      abort.abort();
      clearTimeout(reconnectTimer);
    };
  }

  useLayoutEffect(() => {
    if (isCancelled) return setState({ status: "cancelled" });

    // If the user returns to a request that was cancelled earlier, it must run again.
    setCancelledKey(null);
    if (path === null || isPaused) return setState({ status: "idle" });
    return connect(path);
  }, [requestKey, isPaused, isCancelled]);

  return { ...state, cancel, restart };
}

/**
 * Returns `value` once it has been unchanged for `delayMs`.
 * @template T
 * @param {T} value
 * @param {number} delayMs
 */
export function useDebounced(value, delayMs) {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), delayMs);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}

/** Sets the title of the browser tab. */
export function useTitle(/** @type {string} */ title) {
  const text = [title, clusterName(useSession().node), "Ottla"].filter(Boolean).join(" · ");
  useEffect(() => void (document.title = text), [text]);
}
