/** The name and colour of the cluster, which tell production and test apart. */

import { html } from "../lib/preact.js";
import { clusterName, useSession } from "../lib/session.js";

/** @type {Lookup<string, number>} */
const HUES = {
  red: 25,
  orange: 55,
  yellow: 100,
  green: 145,
  teal: 190,
  blue: 255,
  purple: 305,
  pink: 350,
};

/** Returns a hue between green and purple, because red and yellow would look like a problem. */
const hueOf = (/** @type {string} */ id) =>
  130 + [...id].reduce((hash, character) => (hash * 31 + character.charCodeAt(0)) % 199, 0);

export function ClusterName() {
  const { node } = useSession();
  const name = clusterName(node);
  if (!name) return null;

  const hue = HUES[node.cluster_color] ?? (node.cluster_id && hueOf(node.cluster_id));
  const style = hue ? { "--hue": String(hue), "--chroma": "0.16" } : {};
  const title = node.cluster_id ? `${name} (cluster id ${node.cluster_id})` : name;
  return html`<span class="cluster-name" style=${style} title=${title}>${name}</span>`;
}
