/** The user's session, as the node last reported it. */

import { createStore } from "./store.js";

/** Null until the first response. */
export const session = createStore(/** @type {Api.SessionView | null} */ (null));

/** Returns the session. Screens are rendered only after it is known. */
export const useSession = () => /** @type {Api.SessionView} */ (session.use());

/** Returns the configured name, or one from the cluster id. The id is unknown before the login. */
export const clusterName = (
  /** @type {Api.SessionView["node"]} */ { cluster_name: name, cluster_id: id },
) => name || (id && `Cluster ${id.slice(0, 8)}`);
