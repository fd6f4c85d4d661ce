/** Requests to the node's JSON API. Paths are relative to `api/v1/`. */

import { queryString } from "./route.js";
import { session } from "./session.js";

/**
 * @template T
 * @typedef {{items: T[], total: number, offset: number, omissions?: Api.Omission[]}} Page
 */

/**
 * Without a limit, a connection that is silently lost would stop the polling, and old figures would
 * look current.
 */
const READ_TIMEOUT_MS = 35_000;
const KEEP_ALIVE_INTERVAL_MS = 60_000;

/**
 * A failed request. `code` is the API's error code, or `network` if no response of the node
 * arrived.
 */
export class ApiError extends Error {
  /** @param {Partial<Omit<Api.Error, "code">> & {code: Api.ErrorCode | "network"}} error */
  constructor({ code, message, kafka_error = null, retry_after_s = null }) {
    super(message);
    this.code = code;
    this.kafkaError = kafka_error;
    this.retryAfterS = retry_after_s;
  }
}

const networkError = (message = "The node does not respond.") =>
  new ApiError({ code: "network", message });

/** Converts the API's error object. After the end of a session, it also brings up the login. */
function apiError(/** @type {Api.Error} */ error) {
  if (error.code === "login_required") loadSession().catch(() => {});
  return new ApiError(error);
}

/**
 * Sends a GET, or a POST if there is a body, and returns the response if its status is a success.
 * @param {string} path
 * @param {{query?: Query, body?: unknown, signal?: AbortSignal}} options
 * @returns {Promise<Response>}
 */
async function send(path, { query = {}, body, signal }, isRetry = false) {
  const headers = {
    "Content-Type": "application/json",
    "X-CSRF-Token": session.get()?.csrf_token ?? "",
  };
  const init = body === undefined ? {} : { method: "POST", headers, body: JSON.stringify(body) };
  const url = `api/v1/${path}${queryString(query)}`;
  const response = await fetch(url, { ...init, signal }).catch(() => null);
  if (!response) throw networkError();
  if (response.ok) return response;

  /** @type {Api.Error | undefined} */
  const error = (await response.json().catch(() => null))?.error;
  if (!error?.code) throw networkError(`The request failed with HTTP status ${response.status}.`);
  if (error.code !== "csrf" || isRetry) throw apiError(error);

  // A login in another tab also replaces the token. The request must not run as that other user.
  const principal = session.get()?.user?.principal;
  await loadSession();
  if (session.get()?.user?.principal !== principal) throw apiError(error);

  return send(path, { query, body, signal }, true);
}

/** @param {Response} response */
const json = (response) =>
  response.json().catch(() => Promise.reject(networkError("The response is incomplete.")));

/**
 * @type {<P extends Api.GetPath>(path: P, query?: Api.Parameters<P>, signal?: AbortSignal)
 *   => Promise<Api.Output<P>>}
 */
export function get(path, query, signal) {
  const timeout = AbortSignal.timeout(READ_TIMEOUT_MS);
  const abortOrTimeout = signal ? AbortSignal.any([signal, timeout]) : timeout;
  return send(path, { query, signal: abortOrTimeout }).then(json);
}

/**
 * @type {<P extends Api.PostPath>(path: P, body: Api.Body<P>, signal?: AbortSignal)
 *   => Promise<Api.Output<P>>}
 */
export const post = (path, body, signal) => send(path, { body, signal }).then(json);

export const loadSession = async () => session.set(await get("session"));

/**
 * Reports the user's input to the node. Other requests do not extend the session, because pages
 * poll.
 */
export function keepSessionAlive() {
  let reportedMs = -Infinity;
  const report = () => {
    const method = session.get()?.user?.method;
    const hasLoggedIn = method === "password" || method === "oidc";
    const elapsedMs = Math.abs(Date.now() - reportedMs);
    if (!hasLoggedIn || elapsedMs < KEEP_ALIVE_INTERVAL_MS) return;

    reportedMs = Date.now();
    post("session/keep-alive", {}).catch(() => {});
  };

  for (const type of ["pointerdown", "keydown", "wheel"])
    addEventListener(type, report, { capture: true, passive: true });
}

/**
 * Yields the complete lines of each chunk of a response. Throws when the connection ends, so the
 * caller must stop at the last line that it expects.
 * @param {Response} response
 */
async function* readLines({ body }) {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();

  let unfinished = "";
  for (;;) {
    const result = await reader?.read().catch(() => null);
    if (!result || result.done) throw networkError("The connection to the node was lost.");

    // A chunk can end in the middle of a line.
    const lines = result.value.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop() ?? "";
    yield lines;
  }
}

/**
 * Reads a stream of JSON lines and yields the items of each chunk. Throws unless the stream's last
 * line is `end`.
 * @template {Api.StreamPath} P
 * @param {P} path
 * @param {{query?: Api.Parameters<P>, body?: Api.Body<P>, signal?: AbortSignal}} options
 * @returns {AsyncGenerator<Api.Item<P>[]>}
 */
export async function* stream(path, options) {
  const response = await send(path, options);

  for await (const lines of readLines(response)) {
    /** @type {Api.Line<Api.StreamPath>[]} */
    const messages = lines.filter(Boolean).map((line) => JSON.parse(line));
    const items = messages.filter((line) => line.type === "item").map(({ item }) => item);
    if (items.length) yield items;

    const last = messages.find(({ type }) => type === "end" || type === "error");
    if (last?.type === "error") throw apiError(last.error);
    if (last) return;
  }
}
