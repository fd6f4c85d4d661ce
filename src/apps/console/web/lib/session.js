// @ts-check
/** The user's session, as the node last reported it. */

import { createStore } from "./store.js";

/**
 * @typedef {object} Session
 * @property {{principal: string, method: "anonymous" | "configured" | "password" | "oidc" | "certificate"} | null} user
 * @property {string} csrf_token
 * @property {{password: boolean, oidc: boolean, unavailable_reason: string | null}} login
 * @property {string | null} read_only_reason
 * @property {{records: boolean, export: boolean, schema_registry: boolean, connect: string[]}} features
 * @property {{id: number, version: string, is_broker: boolean, is_controller: boolean, cluster_id: string | null}} node
 * @property {string} now_ms
 */

/** Null until the first response. */
export const session = createStore(/** @type {Session | null} */ (null));

/** Returns the session. Screens are rendered only after it is known. */
export const useSession = () => /** @type {Session} */ (session.use());
