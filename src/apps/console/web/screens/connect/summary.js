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
export const State = ({ state }) =>
  state === "running"
    ? html`<${Status} tone="good">Running<//>`
    : html`<${Badge} tone=${TONES[state]}>${capitalized(state)}<//>`;

/** @param {{connector: Api.ConnectorSummary, max?: number}} props */
export function Topics({ connector: { topics, hidden_topics: hidden }, max = Infinity }) {
  const more = topics.length - max;
  const parts = [
    ...topics.slice(0, max).map((topic) => html`<a href=${href(["topics", topic])}>${topic}</a>`),
    more > 0 && html`<span class="soft">${integer(more)} more</span>`,
    hidden > 0 &&
      html`<span class="soft" title="Needs Describe on the topic">${integer(hidden)} hidden</span>`,
  ].filter(Boolean);

  if (parts.length === 0) return html`<span class="soft">none yet</span>`;
  return parts.map((part, index) => html`${index > 0 && ", "}${part}`);
}
