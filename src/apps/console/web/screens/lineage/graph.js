/**
 * The graph around one topic, and the same flows as a table. Nodes are links; the edges between
 * them are SVG.
 */

import { plural } from "../../lib/format.js";
import { useApi, useDebounced } from "../../lib/hooks.js";
import { classes, html, stylesheet, useId, useState } from "../../lib/preact.js";
import { href, setQuery, useRoute } from "../../lib/route.js";
import { Segmented } from "../../ui/button.js";
import { Empty, Loaded, Notice } from "../../ui/feedback.js";
import { Icon } from "../../ui/icon.js";
import { Section } from "../../ui/page.js";
import { localPage, Table, useList } from "../../ui/table.js";
import { clientName, commas, throughput } from "../clients/cells.js";
import { lastRequest, Since } from "./unused.js";

await stylesheet(import.meta.resolve("./graph.css"));

/** Height of a node with the space below it. `graph.css` has the same value. */
const ROW_PX = 58;
const STEPS = ["1", "2", "4"].map((value) => ({ value, label: plural(value, "step") }));

/**
 * Icon, description and link of each kind of node.
 * @type {Record<Api.NodeKind, [IconName, string, (node: Api.PlacedNode) => string]>}
 */
const KINDS = {
  topic: ["topic", "Topic", ({ name }) => href(["lineage"], { topic: name })],
  application: [
    "client",
    "Application",
    ({ name, owner }) => href(["clients"], { principal: owner, client_id: name }),
  ],
  streams: [
    "client",
    "Kafka Streams",
    ({ name, owner }) => href(["clients"], { principal: owner, filter: name }),
  ],
  connector: [
    "connect",
    "Connector",
    ({ name, owner }) =>
      owner ? href(["connect", owner, name]) : href(["clients"], { filter: name }),
  ],
  group: ["group", "Group", ({ name }) => href(["groups", name])],
  principal: [
    "user",
    "Unused permission",
    ({ name }) => href(["access", "acls"], { principal: name }),
  ],
};
/** @type {Lookup<Api.Evidence, string>} */
const EVIDENCE = {
  requests: "requests",
  topology: "Streams topology",
  connect: "Kafka Connect",
  acl: "unused ACL",
};

/** The topic in the centre links to its own screen, and any other topic to its graph. */
function link(/** @type {Api.PlacedNode} */ node) {
  if (node.column === 0) return href(["topics", node.name]);

  const [, , linkOf] = KINDS[node.kind];
  return linkOf(node);
}

function describe(/** @type {Api.PlacedNode} */ { kind, owner }) {
  if (kind === "application" && owner) return owner;

  const [, description] = KINDS[kind];
  return description;
}

function heading(/** @type {number} */ column) {
  if (column === 0) return "Topic";
  if (Math.abs(column) === 1) return column < 0 ? "Writers" : "Readers";

  const direction = column < 0 ? "Upstream" : "Downstream";
  return `${direction} ${column % 2 ? "applications" : "topics"}`;
}

/**
 * @param {object} props
 * @param {Api.Edge[]} props.edges
 * @param {Api.PlacedNode[]} props.nodes
 * @param {number} props.heightPx
 * @param {(node: Api.PlacedNode) => number} props.centreOf
 * @param {Api.PlacedNode} [props.active] The node under the pointer or with the focus.
 */
function Edges({ edges, nodes, heightPx, centreOf, active }) {
  const path = (/** @type {Api.Edge} */ { from, to, evidence, bytes_per_second: rate }) => {
    const start = centreOf(nodes[from]);
    const end = centreOf(nodes[to]);
    const state = classes(
      evidence.includes("acl") && "unused",
      Number(rate) > 0 && "flowing",
      active && active !== nodes[from] && active !== nodes[to] && "dimmed",
    );
    // The width grows with the logarithm of the rate, from 1.25 to 4 pixels.
    const widthPx = Math.min(4, 1.25 + Math.log10(1 + (rate ?? 0) / 100) / 2);
    return html`<path class=${state} d="M0 ${start}C50 ${start} 50 ${end} 100 ${end}"
      stroke-width=${widthPx} />`;
  };

  return html`<svg viewBox="0 0 100 ${heightPx}" preserveAspectRatio="none" height=${heightPx}
    aria-hidden="true">${edges.map(path)}</svg>`;
}

/**
 * One node, with an arrowhead if an edge leads into it.
 * @param {{node: Api.PlacedNode, inbound: Api.Edge[], onEnter: () => void,
 *   onLeave: () => void}} props
 */
function NodeBox({ node, inbound, onEnter, onLeave }) {
  const [icon] = KINDS[node.kind];
  const arrow = classes(
    inbound.length > 0 && "target",
    inbound.some((edge) => Number(edge.bytes_per_second) > 0) && "flowing",
  );
  const className = classes("node", `is-${node.kind}`, node.column === 0 && "centre", arrow);

  return html`<li>
    <a class=${className} href=${link(node)} title=${node.name}
      onPointerEnter=${onEnter} onPointerLeave=${onLeave} onFocus=${onEnter} onBlur=${onLeave}>
      <${Icon} name=${icon} />
      <strong>${clientName(node.name)}</strong>
      <small>${describe(node)}</small>
    </a>
  </li>`;
}

/** Arranges the nodes in columns from left to right, and computes their vertical positions. */
function layOut(/** @type {Api.PlacedNode[]} */ nodes) {
  const positions = [...new Set(nodes.map((node) => node.column))].sort((a, b) => a - b);
  const columns = new Map(
    positions.map((position) => [position, nodes.filter((node) => node.column === position)]),
  );
  const lengths = [...columns.values()].map((column) => column.length);
  const heightPx = ROW_PX * Math.max(...lengths);

  // Short columns are centred, but stay within the first screen of a tall graph.
  const firstScreenPx = Math.min(heightPx, 8 * ROW_PX);
  const topOf = (/** @type {Api.PlacedNode[]} */ column) =>
    Math.max(0, (firstScreenPx - column.length * ROW_PX) / 2);
  const centreOf = (/** @type {Api.PlacedNode} */ node) => {
    const column = columns.get(node.column) ?? [];
    return topOf(column) + (column.indexOf(node) + 0.5) * ROW_PX;
  };

  return { columns, heightPx, topOf, centreOf };
}

/** @param {{nodes: Api.PlacedNode[], edges: Api.Edge[]}} props */
function Graph({ nodes, edges }) {
  // The index of the node that has the pointer or the focus.
  const [activeIndex, setActiveIndex] = useState(/** @type {number | null} */ (null));
  const active = activeIndex === null ? undefined : nodes[activeIndex];
  const { columns, heightPx, topOf, centreOf } = layOut(nodes);

  const box = (/** @type {Api.PlacedNode} */ node) => {
    const inbound = edges.filter(({ to }) => nodes[to] === node);
    return html`<${NodeBox} node=${node} inbound=${inbound}
      onEnter=${() => setActiveIndex(nodes.indexOf(node))}
      onLeave=${() => setActiveIndex(null)} />`;
  };
  const edgesInto = (/** @type {number} */ position) => {
    const inbound = edges.filter(({ to }) => nodes[to].column === position);
    return html`<${Edges} edges=${inbound} nodes=${nodes} heightPx=${heightPx}
      centreOf=${centreOf} active=${active} />`;
  };
  const columnsWithEdges = [...columns].map(([position, column], index) => {
    const style = { "--top": `${topOf(column)}px` };
    return html`
      ${index > 0 && edgesInto(position)}
      <div>
        <small>${heading(position)}</small>
        <ul style=${style}>${column.map(box)}</ul>
      </div>`;
  });

  return html`<figure class="lineage card" aria-label="Lineage of ${nodes[0].name}">
    <div class="lineage-columns">${columnsWithEdges}</div>
    <p class="key" aria-hidden="true">
      <span><i class="flowing" />Flowing</span>
      <span><i />Idle</span>
      <span><i class="unused" />Permitted, but unused</span>
    </p>
  </figure>`;
}

/** The node at either end of a flow. */
const endpoint = (/** @type {Api.PlacedNode} */ node) =>
  html`<a href=${link(node)}>${clientName(node.name)}</a><small>${describe(node)}</small>`;

/** Lists the sources from which a flow is known. */
function evidenceList(/** @type {Api.Edge} */ { evidence, groups }) {
  const sources = evidence.filter((source) => source in EVIDENCE).map((source) => EVIDENCE[source]);
  const links = groups.map((group) => html`group <a href=${href(["groups", group])}>${group}</a>`);
  return commas([...sources, ...links]);
}

/** @param {{nodes: Api.PlacedNode[], edges: Api.Edge[]}} props */
function Flows({ nodes, edges }) {
  const list = useList({ limit: 25 });

  /** @type {Column<Api.Edge>[]} */
  const columns = [
    { label: "From", cell: ({ from }) => endpoint(nodes[from]) },
    { label: "To", cell: ({ to }) => endpoint(nodes[to]) },
    {
      label: "Rate",
      isNumeric: true,
      cell: ({ bytes_per_second: rate }) => (rate === null ? "not observed" : throughput(rate)),
    },
    { label: "Last request", cell: lastRequest },
    { label: "Evidence", isWide: true, cell: evidenceList },
  ];
  const rows = edges.toSorted((a, b) => nodes[a.from].column - nodes[b.from].column);

  return html`<${Section} title="Flows">
    <${Table} caption="Flows" columns=${columns} rowKey=${({ from, to }) => `${from} ${to}`}
      list=${list} page=${localPage(list, rows, columns)} />
  <//>`;
}

/** A field that suggests topics. Choosing a suggestion or pressing Enter opens the topic. */
function TopicChooser() {
  const id = useId();
  const [text, setText] = useState("");
  const settledText = useDebounced(text, 200);
  const { data } = useApi("search", { q: settledText });
  const names = (data?.items ?? []).filter(({ kind }) => kind === "topic").map(({ name }) => name);

  const open = (/** @type {string} */ topic) => {
    setText("");
    setQuery({ topic, offset: null }, { push: true });
  };
  const input = (/** @type {FieldEvent} */ { currentTarget: { value }, inputType }) => {
    const isChosen = !inputType || inputType === "insertReplacementText";
    if (isChosen && names.includes(value)) open(value);
    else setText(value);
  };

  const openOnEnter = (/** @type {KeyboardEvent} */ { key }) => {
    if (key === "Enter" && text.trim()) open(text.trim());
  };
  const suggestions = names.map((name) => html`<option value=${name} />`);

  return html`<div class="filter">
    <${Icon} name="search" />
    <input type="search" list=${id} aria-label="Go to a topic" placeholder="Go to a topic"
      autocomplete="off" autocapitalize="off" spellcheck=${false} value=${text} onInput=${input}
      onKeyDown=${openOnEnter} />
    <datalist id=${id}>${suggestions}</datalist>
  </div>`;
}

/** @param {Api.TopicGraph} props */
function Result({ nodes, edges, omitted }) {
  if (edges.length === 0) {
    const title = nodes.length
      ? `No known writers or readers of ${nodes[0].name}`
      : "No traffic yet";
    const explanation =
      "The graph is built from the requests of clients, " +
      "the offsets of groups and the topics of connectors.";
    return html`<div class="table">
      <${Empty} icon="lineage" title=${title}><p>${explanation}</p><//>
    </div>`;
  }

  const omission =
    omitted > 0 &&
    html`<${Notice}>The graph omits ${plural(omitted, "node")}, because it shows at most 100.<//>`;
  return html`
    ${omission}
    <${Graph} nodes=${nodes} edges=${edges} /><${Flows} nodes=${nodes} edges=${edges} />`;
}

export default function TopicGraph() {
  const { topic, steps = "2" } = useRoute().query;
  const resource = useApi("lineage", { topic, steps }, { everyMs: 10_000 });
  return html`
    <div class="toolbar spread">
      <div class="toolbar">
        <${TopicChooser} />
        <${Segmented} label="Distance from the topic" options=${STEPS} value=${steps}
          onChange=${(steps) => setQuery({ steps, offset: null })} />
      </div>
      <${Since} ms=${resource.data?.since_ms} />
    </div>
    <${Loaded} resource=${resource}>${(graph) => html`<${Result} ...${graph} />`}<//>`;
}
