/**
 * The graph around one topic, and the same flows as a table. Nodes are links; the edges between
 * them are SVG.
 *
 * The API assigns each node a `column`, which is its number of steps from the chosen topic. That
 * topic is in column 0, its sources are in negative columns, and its destinations in positive ones.
 * Even columns hold topics, and odd columns hold the applications that write or read them. An edge
 * names its two nodes by their indexes in `nodes`.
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
/** Number of rows that are assumed to be visible without scrolling. */
const FIRST_SCREEN_ROWS = 8;
const EDGE_WIDTH_MIN_PX = 1.25;
const EDGE_WIDTH_MAX_PX = 4;
/** Topics are suggested once the input has not changed for this long. */
const INPUT_DELAY_MS = 200;
const STEPS = ["1", "2", "4"].map((value) => ({ value, label: plural(value, "step") }));

/** @type {Record<Api.NodeKind, {icon: IconName, description: string}>} */
const KINDS = {
  topic: { icon: "topic", description: "Topic" },
  application: { icon: "client", description: "Application" },
  streams: { icon: "client", description: "Kafka Streams" },
  connector: { icon: "connect", description: "Connector" },
  group: { icon: "group", description: "Group" },
  principal: { icon: "user", description: "Unused permission" },
};
/** @type {Lookup<Api.Evidence, string>} */
const EVIDENCE = {
  requests: "requests",
  topology: "Streams topology",
  connect: "Kafka Connect",
  acl: "unused ACL",
};

/**
 * The topic in the centre links to its own screen, and any other topic to its graph. The `owner` of
 * a client is its principal, and that of a connector is its Connect cluster.
 * @returns {string}
 */
function nodeHref(/** @type {Api.PlacedNode} */ { kind, name, owner, column }) {
  if (column === 0) return href(["topics", name]);

  switch (kind) {
    case "topic":
      return href(["lineage"], { topic: name });
    case "application":
      return href(["clients"], { principal: owner, client_id: name });
    case "streams":
      return href(["clients"], { principal: owner, filter: name });
    case "connector":
      return owner ? href(["connect", owner, name]) : href(["clients"], { filter: name });
    case "group":
      return href(["groups", name]);
    case "principal":
      return href(["access", "acls"], { principal: name });
  }
}

/** The line below the name of a node. */
function describe(/** @type {Api.PlacedNode} */ { kind, owner }) {
  if (kind === "application" && owner) return owner;
  return KINDS[kind].description;
}

function columnHeading(/** @type {number} */ column) {
  if (column === 0) return "Topic";
  if (column === -1) return "Writers";
  if (column === 1) return "Readers";

  const direction = column < 0 ? "Upstream" : "Downstream";
  const content = column % 2 === 0 ? "topics" : "applications";
  return `${direction} ${content}`;
}

const isFlowing = (/** @type {Api.Edge} */ edge) => Number(edge.bytes_per_second) > 0;

/** An edge gets half a pixel wider for each tenfold increase of its rate beyond about 100 B/s. */
function edgeWidthPx(/** @type {Api.Edge} */ { bytes_per_second: rate }) {
  const ordersOfMagnitude = Math.log10(1 + (rate ?? 0) / 100);
  return Math.min(EDGE_WIDTH_MAX_PX, EDGE_WIDTH_MIN_PX + ordersOfMagnitude / 2);
}

/**
 * Returns the SVG path of an S-shaped curve from the left side (x = 0) to the right side (x = 100).
 * @param {number} startY
 * @param {number} endY
 */
const curve = (startY, endY) => `M0 ${startY}C50 ${startY} 50 ${endY} 100 ${endY}`;

/**
 * The edges between two adjacent columns. The image is stretched to the width of the gap.
 * @param {object} props
 * @param {Api.Edge[]} props.edges
 * @param {Api.PlacedNode[]} props.nodes
 * @param {number} props.heightPx
 * @param {(node: Api.PlacedNode) => number} props.centreOf
 * @param {Api.PlacedNode} [props.active] The node under the pointer or with the focus.
 */
function Edges({ edges, nodes, heightPx, centreOf, active }) {
  const path = (/** @type {Api.Edge} */ edge) => {
    const source = nodes[edge.from];
    const target = nodes[edge.to];
    const isDimmed = active && active !== source && active !== target;
    const className = classes(
      edge.evidence.includes("acl") && "unused",
      isFlowing(edge) && "flowing",
      isDimmed && "dimmed",
    );

    return html`<path class=${className} d=${curve(centreOf(source), centreOf(target))}
      stroke-width=${edgeWidthPx(edge)} />`;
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
  const { icon } = KINDS[node.kind];
  const arrow = classes(inbound.length > 0 && "target", inbound.some(isFlowing) && "flowing");
  const className = classes("node", `is-${node.kind}`, node.column === 0 && "centre", arrow);

  return html`<li>
    <a class=${className} href=${nodeHref(node)} title=${node.name}
      onPointerEnter=${onEnter} onPointerLeave=${onLeave} onFocus=${onEnter} onBlur=${onLeave}>
      <${Icon} name=${icon} />
      <strong>${clientName(node.name)}</strong>
      <small>${describe(node)}</small>
    </a>
  </li>`;
}

/**
 * Arranges the nodes in columns from left to right. `topOf` returns the space above a column, and
 * `centreOf` the vertical position of a node's centre, both in pixels.
 */
function layOut(/** @type {Api.PlacedNode[]} */ nodes) {
  const columns = [...new Set(nodes.map((node) => node.column))].sort((a, b) => a - b);
  const nodesIn = (/** @type {number} */ column) => nodes.filter((node) => node.column === column);

  const rowCounts = columns.map((column) => nodesIn(column).length);
  const heightPx = ROW_PX * Math.max(...rowCounts);

  // Short columns are centred, but stay within the first screen of a tall graph.
  const firstScreenPx = Math.min(heightPx, FIRST_SCREEN_ROWS * ROW_PX);
  const topOf = (/** @type {number} */ column) => {
    const freePx = firstScreenPx - nodesIn(column).length * ROW_PX;
    return Math.max(0, freePx / 2);
  };
  const centreOf = (/** @type {Api.PlacedNode} */ node) => {
    const row = nodesIn(node.column).indexOf(node);
    return topOf(node.column) + (row + 0.5) * ROW_PX;
  };

  return { columns, nodesIn, heightPx, topOf, centreOf };
}

/** @param {{nodes: Api.PlacedNode[], edges: Api.Edge[]}} props */
function Graph({ nodes, edges }) {
  // The index of the node that has the pointer or the focus.
  const [activeIndex, setActiveIndex] = useState(/** @type {number | null} */ (null));
  const active = activeIndex === null ? undefined : nodes[activeIndex];
  const { columns, nodesIn, heightPx, topOf, centreOf } = layOut(nodes);

  const box = (/** @type {Api.PlacedNode} */ node) => {
    const inbound = edges.filter(({ to }) => nodes[to] === node);
    return html`<${NodeBox} node=${node} inbound=${inbound}
      onEnter=${() => setActiveIndex(nodes.indexOf(node))}
      onLeave=${() => setActiveIndex(null)} />`;
  };

  const edgesInto = (/** @type {number} */ column) => {
    const inbound = edges.filter(({ to }) => nodes[to].column === column);
    return html`<${Edges} edges=${inbound} nodes=${nodes} heightPx=${heightPx}
      centreOf=${centreOf} active=${active} />`;
  };

  const columnsWithEdges = columns.map((column, index) => {
    const style = { "--top": `${topOf(column)}px` };
    return html`
      ${index > 0 && edgesInto(column)}
      <div>
        <small>${columnHeading(column)}</small>
        <ul style=${style}>${nodesIn(column).map(box)}</ul>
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
  html`<a href=${nodeHref(node)}>${clientName(node.name)}</a><small>${describe(node)}</small>`;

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
  const settledText = useDebounced(text, INPUT_DELAY_MS);
  const { data } = useApi("search", { q: settledText });
  const names = (data?.items ?? []).filter(({ kind }) => kind === "topic").map(({ name }) => name);

  const open = (/** @type {string} */ topic) => {
    setText("");
    setQuery({ topic, offset: null }, { push: true });
  };
  const handleInput = (/** @type {FieldEvent} */ { currentTarget: { value }, inputType }) => {
    // A datalist has no event of its own. Depending on the browser, the choice of a suggestion is
    // an input event without a type, or one that replaces the text.
    const isSuggestion = !inputType || inputType === "insertReplacementText";
    if (isSuggestion && names.includes(value)) open(value);
    else setText(value);
  };
  const openOnEnter = (/** @type {KeyboardEvent} */ { key }) => {
    if (key === "Enter" && text.trim()) open(text.trim());
  };

  const suggestions = names.map((name) => html`<option value=${name} />`);

  return html`<div class="filter">
    <${Icon} name="search" />
    <input type="search" list=${id} aria-label="Go to a topic" placeholder="Go to a topic"
      autocomplete="off" autocapitalize="off" spellcheck=${false} value=${text}
      onInput=${handleInput} onKeyDown=${openOnEnter} />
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
