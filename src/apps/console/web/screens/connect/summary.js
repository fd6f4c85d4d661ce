/** Cells that the list of connectors and the screen of a connector share. */

import { integer } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Badge, Status } from "../../ui/value.js";

/** The node's replacement for secrets and for the names of hidden topics. */
export const MASK = "********";

/** @type {Lookup<Api.ConnectorState, Tone>} */
const TONES = { failed: "bad", unassigned: "warn", restarting: "info" };

export const capitalized = (/** @type {string} */ text) =>
  text.charAt(0).toUpperCase() + text.slice(1);

/** Removes the package from the name of a Java class. */
export const simpleName = (/** @type {string} */ name) => name.slice(name.lastIndexOf(".") + 1);

/** @param {{state: Api.ConnectorState}} props */
export function State({ state }) {
  if (state === "running") return html`<${Status} tone="good">Running<//>`;
  return html`<${Badge} tone=${TONES[state]}>${capitalized(state)}<//>`;
}

const topicLink = (/** @type {string} */ topic) =>
  html`<a href=${href(["topics", topic])}>${topic}</a>`;

const hiddenCount = (/** @type {number} */ count) =>
  html`<span class="soft" title="Needs Describe on the topic">${integer(count)} hidden</span>`;

/** @param {{connector: Api.ConnectorSummary, max?: number}} props */
export function Topics({ connector: { topics, hidden_topics: hidden }, max = Infinity }) {
  const more = topics.length - max;
  const parts = topics.slice(0, max).map(topicLink);
  if (more > 0) parts.push(html`<span class="soft">${integer(more)} more</span>`);
  if (hidden > 0) parts.push(hiddenCount(hidden));

  if (parts.length === 0) return html`<span class="soft">none yet</span>`;
  return parts.map((part, index) => html`${index > 0 && ", "}${part}`);
}
