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
  if (level < max) return html`<${Badge} tone="info">Upgrade available<//>`;
  return html`<${Status} tone="good">Latest<//>`;
}

function nameCell(/** @type {Api.FeatureRow} */ { name }) {
  const meaning = MEANINGS[name] && html`<small>${MEANINGS[name]}</small>`;
  return html`<code>${name}</code>${meaning}`;
}

function levelCell(/** @type {Api.FeatureRow} */ { level, level_name: name }) {
  if (!name) return level;
  return html`${level} <span class="meaning">${name}</span>`;
}

/** @type {Column<Api.FeatureRow>[]} */
const COLUMNS = [
  { label: "Feature", cell: nameCell },
  { label: "Level", cell: levelCell },
  { label: "Supported here", cell: ({ min, max }) => `${min} to ${max}` },
  { label: "State", cell: state },
];

/** @param {{features: Api.FeatureRow[]}} props */
const Content = ({ features }) => html`
  <p class="soft">
    A level can be raised with <code>kafka-features</code> once all nodes support it.
  </p>
  <${Table} caption="Features" columns=${COLUMNS} rows=${features} rowKey=${({ name }) => name} />`;

export default function Features() {
  const resource = useApi("cluster/features");
  return html`<${Loaded} resource=${resource}>
    ${({ features }) => html`<${Content} features=${features} />`}
  <//>`;
}
