/** The load of each broker before and after the plan, and the running and planned moves. */

import { bytes, integer, percent, ratio } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Section } from "../../ui/page.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge, Bar, Bytes, Status } from "../../ui/value.js";
import { brokerHref, brokerLinks } from "../cluster/findings.js";

/** @typedef {Column<Api.BrokerBalance>} BrokerColumn */
/**
 * A running or a planned move.
 * @typedef {Pick<Api.Move, "topic" | "partition" | "from" | "to"> & Partial<Api.Move>} AnyMove
 */

const BROKERS_PER_PAGE = 15;
const MOVES_PER_PAGE = 10;
const NONE = html`<span class="soft">–</span>`;

const STATES = {
  active: html`<${Status} tone="good">Active<//>`,
  fenced: html`<${Badge} tone="bad">Fenced<//>`,
  maintenance: html`<${Badge} tone="info">Maintenance<//>`,
  draining: html`<${Badge} tone="info">Decommissioning<//>`,
  hanging: html`<${Badge} tone="bad">Disk hangs<//>`,
  cordoned: html`<${Badge}>Cordoned<//>`,
};

const CAUSES = {
  repair: "Offline replica",
  disk: "Full disk",
  drain: "Decommission",
  "replication-factor": "Replication factor",
  racks: "Racks",
  load: "Load",
  leaders: "Leaders",
};

const perSecond = (/** @type {number} */ value) => `${bytes(value)}/s`;

function signed(/** @type {number} */ value) {
  const magnitude = `${integer(Math.round(Math.abs(value)))}%`;
  if (value >= 0.5) return `+${magnitude}`;
  if (value <= -0.5) return `−${magnitude}`;
  return magnitude;
}

/**
 * Shows a figure of a broker, and its value after the plan if that differs.
 * @param {Api.BrokerBalance} broker
 * @param {Exclude<keyof Api.Load, "deviation_of">} field
 * @param {(value: number) => string} format
 */
function beforeAndAfter({ before, after }, field, format) {
  const old = format(before[field]);
  const next = format(after[field]);
  return old === next ? old : html`<span class="soft">${old} →</span> ${next}`;
}

/**
 * Makes a sortable column for one figure of the brokers' load.
 * @param {string} label
 * @param {Exclude<keyof Api.Load, "deviation_of">} field
 * @param {(value: number) => string} format
 * @param {Partial<BrokerColumn>} [options]
 * @returns {BrokerColumn}
 */
const figureColumn = (label, field, format, options) => ({
  label,
  sort: field,
  isNumeric: true,
  value: ({ before }) => before[field],
  cell: (broker) => beforeAndAfter(broker, field, format),
  ...options,
});

/**
 * Returns the position of a deviation on a bar, from 0 to 1. The bar spans −100% to +100%, so a
 * broker that has exactly its share is in the middle.
 */
const barPosition = (/** @type {number} */ deviationPercent) => 0.5 + deviationPercent / 200;

/**
 * Shows how far a broker is from its share of the load, now and after the plan.
 * @param {Api.BrokerBalance} broker
 * @param {number} tolerance
 */
function deviation(broker, tolerance) {
  if (broker.state !== "active") return NONE;

  const { deviation_percent: deviationPercent, deviation_of: figure } = broker.before;
  const figureName = figure === "clients" ? "client traffic" : figure;
  const exceedsTolerance = Math.round(Math.abs(deviationPercent)) > tolerance;
  const tone = exceedsTolerance ? "warn" : undefined;

  const currentText = signed(deviationPercent);
  const plannedText = signed(broker.after.deviation_percent);
  const afterPlan = currentText !== plannedText && ` → ${plannedText}`;

  return html`<${Bar} ratio=${barPosition(deviationPercent)} mark=${barPosition(0)} tone=${tone}>
    <span class="deviation">${currentText} ${figureName}${afterPlan}</span>
  <//>`;
}

/** @type {BrokerColumn} */
const NAME_COLUMN = {
  label: "Broker",
  sort: "broker",
  value: ({ broker }) => broker,
  cell: ({ broker }) => html`<a href=${brokerHref(broker)}>Broker ${broker}</a>`,
};

/** @type {BrokerColumn} */
const STATE_COLUMN = {
  label: "State",
  isBesideName: true,
  cell: ({ state }) => STATES[state] ?? state,
};

/** @type {BrokerColumn} */
const RACK_COLUMN = {
  label: "Rack",
  sort: "rack",
  isOptional: true,
  value: (row) => row.rack,
  cell: (row) => row.rack ?? NONE,
};

/** @returns {BrokerColumn} */
const throttleColumn = (/** @type {Api.Balance["throttles"]} */ throttles) => ({
  label: "Throttle",
  isOptional: true,
  isNumeric: true,
  cell: ({ broker }) => (broker in throttles ? perSecond(throttles[broker]) : NONE),
});

/** Sorts by the distance from the share, whether a broker has too much or too little. */
const deviationColumn = (/** @type {number} */ tolerance) =>
  figureColumn("Deviation", "deviation_percent", signed, {
    isWide: true,
    value: ({ state, before }) => (state === "active" ? Math.abs(before.deviation_percent) : null),
    cell: (broker) => deviation(broker, tolerance),
  });

/** Racks and throttles have a column only if some broker has one. */
function brokerColumns(/** @type {Api.Balance} */ { brokers, throttles, tolerance_percent }) {
  const hasRacks = brokers.some((broker) => broker.rack);
  const isThrottled = Object.keys(throttles).length > 0;

  const columns = [NAME_COLUMN, STATE_COLUMN];
  if (hasRacks) columns.push(RACK_COLUMN);
  columns.push(
    figureColumn("Replicas", "replicas", integer),
    figureColumn("Leaders", "leaders", integer),
    figureColumn("Size", "size_bytes", bytes, { isWide: true }),
    figureColumn("Writes", "written_bytes_per_s", perSecond, {
      isOptional: true,
      // This column makes room for the throttles, unless the table is very wide.
      isExtra: isThrottled,
    }),
  );
  if (isThrottled) columns.push(throttleColumn(throttles));
  columns.push(deviationColumn(tolerance_percent));
  return columns;
}

/** @param {{balance: Api.Balance}} props */
export function Brokers({ balance }) {
  const { brokers, remaining_moves: moves } = balance;
  const isLong = brokers.length > BROKERS_PER_PAGE;
  const defaultSort = isLong
    ? { sort: "deviation_percent", order: /** @type {const} */ ("desc") }
    : { sort: "broker" };
  const list = useList({ ...defaultSort, limit: BROKERS_PER_PAGE });
  const columns = brokerColumns(balance);
  const searchText = (/** @type {Api.BrokerBalance} */ { broker, rack, state }) =>
    `${broker} ${rack ?? ""} ${state}`;

  const meaning =
    "The deviation names the figure that is farthest from the broker's share: −50% leaders means " +
    "half as many leaders as its share.";
  const description = moves ? `Now, and after the remaining moves. ${meaning}` : meaning;
  const filter = isLong && html`<${Filter} list=${list} label="Filter brokers" />`;

  return html`<${Section} title="Brokers" description=${description} actions=${filter}>
    <${Table} caption="Load of the brokers" columns=${columns} rowKey=${({ broker }) => broker}
      list=${list} page=${localPage(list, brokers, columns, searchText)} />
  <//>`;
}

/**
 * @param {number[]} ids
 * @param {number[]} others
 */
const without = (ids, others) => ids.filter((id) => !others.includes(id));
const links = (/** @type {number[]} */ ids) => (ids.length ? brokerLinks(ids) : NONE);

/** Shows where a move goes: to other brokers, to another log directory, or to another leader. */
function destination(/** @type {AnyMove} */ { from, to, dirs = [], cause }) {
  const added = without(to, from);
  if (added.length) return brokerLinks(added);

  if (dirs.length) {
    const [broker, path] = dirs[0];
    return html`<code>${path}</code> of ${brokerLinks([broker])}`;
  }
  if (cause === "leaders") return html`Leader ${brokerLinks([to[0]])}`;

  // A running move that neither adds nor removes a broker changes the log directory. Only planned
  // moves have a cause and `dirs`, so the path is unknown.
  const isRunning = !cause;
  const keepsBrokers = from.length === to.length;
  if (isRunning && keepsBrokers) return "Another log directory";
  return NONE;
}

/** @type {Column<AnyMove>[]} */
const MOVE_COLUMNS = [
  {
    label: "Partition",
    cell: ({ topic, partition }) =>
      html`<a href=${href(["topics", topic, "partitions"])}>${topic}-${partition}</a>`,
  },
  { label: "From", cell: ({ from, to }) => links(without(from, to)) },
  { label: "To", cell: destination },
];

function progress(/** @type {Api.RunningMove} */ { copied_bytes: copied, total_bytes: total }) {
  const part = Math.min(1, ratio(copied, total));
  return html`<${Bar} ratio=${part}>${percent(part)}<//>`;
}

/** @type {Column<Api.RunningMove>[]} */
const RUNNING_COLUMNS = [
  ...MOVE_COLUMNS,
  { label: "Started by", cell: (move) => (move.is_own ? "Balancer" : "Another tool") },
  { label: "Size", isNumeric: true, cell: (move) => html`<${Bytes} value=${move.total_bytes} />` },
  { label: "Copied", isNumeric: true, cell: progress },
];

/** @type {Column<Api.Move>[]} */
const PLANNED_COLUMNS = [
  ...MOVE_COLUMNS,
  { label: "Cause", cell: ({ cause }) => CAUSES[cause] ?? cause },
  {
    label: "To copy",
    isNumeric: true,
    cell: (move) => html`<${Bytes} value=${move.copied_bytes} />`,
  },
];

/**
 * @template {AnyMove} T
 * @param {object} props
 * @param {string} props.title
 * @param {string} props.prefix Prefix of the list's URL parameters.
 * @param {Column<T>[]} props.columns
 * @param {{items: T[], total: number}} props.moves
 */
function Moves({ title, prefix, columns, moves: { items, total } }) {
  const list = useList({ prefix, limit: MOVES_PER_PAGE });
  const description =
    total > items.length &&
    html`The first ${integer(items.length)} of ${integer(total)}${". "}
      <code>ottla balance status -o json</code> lists all.`;

  // Moves leave the list as they proceed. If the open page no longer exists, show the last one.
  const lastOffset = Math.floor((items.length - 1) / MOVES_PER_PAGE) * MOVES_PER_PAGE;
  const shown = {
    ...list,
    query: { ...list.query, offset: Math.min(list.query.offset, lastOffset) },
  };

  return html`<${Section} title=${title} description=${description}>
    <${Table} caption=${title} columns=${columns}
      rowKey=${({ topic, partition }) => `${topic}-${partition}`}
      list=${shown} page=${localPage(shown, items, columns)} />
  <//>`;
}

/** @param {{moves: Api.Balance["running"]}} props */
export const Running = ({ moves }) =>
  html`<${Moves} title="Running moves" prefix="running_" columns=${RUNNING_COLUMNS}
    moves=${moves} />`;

/** @param {{moves: Api.Balance["planned"]}} props */
export const Planned = ({ moves }) =>
  html`<${Moves} title="Planned moves" prefix="planned_" columns=${PLANNED_COLUMNS}
    moves=${moves} />`;
