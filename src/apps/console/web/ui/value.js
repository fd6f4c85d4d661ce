/** Single values. Each component shows null as "unknown". */

import {
  bytes,
  compact,
  duration,
  explainSetting,
  integer,
  plural,
  timeParts,
} from "../lib/format.js";
import { classes, html } from "../lib/preact.js";
import { zone } from "../lib/store.js";

/** @typedef {Numeric | null | undefined} Value */
/** @typedef {"good" | "warn" | "bad" | "info"} Tone */

/** @param {{reason?: string | null}} props */
export const Unknown = ({ reason }) => html`<span class="unknown" title=${reason}>unknown</span>`;

/**
 * @type {(format: (value: Numeric) => string, title?: (value: Numeric) => string) =>
 *   (props: {value: Value}) => Children}
 */
const formatted =
  (format, title) =>
  ({ value }) =>
    value == null
      ? html`<${Unknown} />`
      : html`<span class="number" title=${title?.(value)}>${format(value)}</span>`;

/** An exact integer, such as an offset. */
export const Integer = formatted(integer);
/** A rounded count. The tooltip has the exact value. */
export const Count = formatted(compact, integer);
export const Bytes = formatted(bytes, (value) => plural(value, "byte"));
/** A duration in milliseconds. */
export const Duration = formatted(duration, (value) => `${integer(value)} ms`);

/**
 * A point in time with its zone. The user chooses between the local zone and UTC.
 * @param {{ms: Value, hasMillis?: boolean}} props
 */
export function Time({ ms, hasMillis }) {
  zone.use();
  if (ms == null) return html`<${Unknown} />`;

  const parts = timeParts(ms);
  if (!parts)
    return html`<span class="soft">${String(ms) === "-1" ? "no timestamp" : `${ms} ms`}</span>`;

  return html`<time datetime=${parts.iso} title=${parts.iso}>
    <span class="date">${parts.date} </span>
    ${parts.clock}${hasMillis && `.${parts.millis}`} <small>${parts.zone}</small>
  </time>`;
}

/**
 * The value of a setting, followed by its meaning if it is a duration or a size.
 * @param {{name: string, value: string | null}} props
 */
export function SettingValue({ name, value }) {
  if (!value) return html`<span class="soft">${value === null ? "not set" : "empty"}</span>`;
  const meaning = explainSetting(name, value);
  const explanation = meaning && html`${" "}<span class="meaning">${meaning}</span>`;
  return html`<code>${value}</code>${explanation}`;
}

/**
 * Documentation of a setting, in which backticks enclose code.
 * @param {{text: string}} props
 */
export const Doc = ({ text }) =>
  text.split("`").map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

/**
 * A label. With a tone, it is a status.
 * @param {{tone?: Tone, title?: string, children: Children}} props
 */
export const Badge = ({ tone, title, children }) =>
  html`<span class=${classes("badge", tone)} title=${title}>${children}</span>`;

/**
 * A status without a background, for the normal state in a long table.
 * @param {{tone?: Tone, children: Children}} props
 */
export const Status = ({ tone, children }) =>
  html`<span class=${classes("status", tone)}>${children}</span>`;

/**
 * A bar for usage or skew. The children state the value as text.
 * @param {object} props
 * @param {number | null} props.ratio From 0 to 1.
 * @param {number} [props.mark]
 *   Position of a reference line from 0 to 1, such as the mean or a limit.
 * @param {Tone} [props.tone]
 * @param {Children} props.children
 */
export function Bar({ ratio, mark, tone, children }) {
  const length = (/** @type {number} */ part) => `${Math.max(0, Math.min(1, part)) * 100}%`;
  return html`<span class="bar">
    <span>${children}</span>
    <span class=${classes("bar-track", tone, ratio === null && "blank")} aria-hidden="true">
      ${ratio !== null && ratio > 0 && html`<i style=${{ width: length(ratio) }} />`}
      ${mark !== undefined && html`<b style=${{ left: length(mark) }} />`}
    </span>
  </span>`;
}

/**
 * Scales values to the view box of a sparkline. Returns the points of each run between two nulls.
 * @param {Value[]} values
 */
function sparklineRuns(values) {
  const largest = Math.max(0, ...values.map((value) => Number(value ?? 0))) || 1;
  const lastIndex = Math.max(1, values.length - 1);

  /** @type {{x: number, y: number}[][]} */
  const runs = [];
  for (const [index, value] of values.entries()) {
    if (value == null) continue;

    const startsRun = values[index - 1] == null;
    if (startsRun) runs.push([]);

    const x = (index / lastIndex) * 100;
    const y = 23 - (Number(value) / largest) * 22;
    runs[runs.length - 1].push({ x, y });
  }
  return runs;
}

const polyline = (/** @type {{x: number, y: number}[]} */ points) =>
  points.map(({ x, y }) => `${x},${y}`).join("L");

/**
 * A small trend line that starts at zero. A null value interrupts it.
 * @param {{values: Value[], label: string, tone?: Tone}} props
 *   `label` describes the trend to screen readers.
 */
export function Sparkline({ values, label, tone }) {
  const runs = sparklineRuns(values);
  // `h0` makes a run of a single point visible.
  const line = runs.map((run) => `M${polyline(run)}h0`).join("");
  const area = runs.map((run) => `M${run[0].x},24L${polyline(run)}V24z`).join("");

  return html`<svg class=${classes("sparkline", tone)} viewBox="0 0 100 24"
    preserveAspectRatio="none" role="img" aria-label=${label}>
    <path class="area" d=${area} /><path d=${line} />
  </svg>`;
}
