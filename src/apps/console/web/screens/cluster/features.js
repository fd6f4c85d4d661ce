/** The finalized feature levels of the cluster. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { Loaded } from "../../ui/feedback.js";
import { Table } from "../../ui/table.js";
import { Badge, Status } from "../../ui/value.js";

/** @type {Lookup<string, string>} */
const MEANINGS = {
  "metadata.version": "Formats of the metadata log and of the requests between nodes.",
  "kraft.version": "Controllers can be added and removed at runtime (KIP-853).",
  "group.version": "The consumer rebalance protocol (KIP-848).",
  "transaction.version": "Level 2 prevents hanging transactions (KIP-890).",
  "eligible.leader.replicas.version": "Safe elections of replicas outside the ISR (KIP-966).",
  "share.version": "Share groups (KIP-932).",
  "streams.version": "The rebalance protocol of Kafka Streams (KIP-1071).",
};

function state(/** @type {Api.FeatureRow} */ { level, max }) {
  if (level === 0) return html`<${Status}>Off<//>`;
  return level < max
    ? html`<${Badge} tone="info">Upgrade available<//>`
    : html`<${Status} tone="good">Latest<//>`;
}

/** @type {Column<Api.FeatureRow>[]} */
const COLUMNS = [
  {
    label: "Feature",
    cell: ({ name }) =>
      html`<code>${name}</code>${MEANINGS[name] && html`<small>${MEANINGS[name]}</small>`}`,
  },
  {
    label: "Level",
    cell: ({ level, level_name: name }) =>
      html`${level}${name && html`${" "}<span class="meaning">${name}</span>`}`,
  },
  { label: "Supported here", cell: ({ min, max }) => `${min} to ${max}` },
  { label: "State", cell: state },
];

export default function Features() {
  return html`<${Loaded} resource=${useApi("cluster/features")}>${({ features }) => html`
    <p class="soft">
      A level can be raised with <code>kafka-features</code> once all nodes support it.
    </p>
    <${Table} caption="Features" columns=${COLUMNS} rows=${features}
      rowKey=${({ name }) => name} />`}
  <//>`;
}
