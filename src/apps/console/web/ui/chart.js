/**
 * The time-series chart. `index.html` loads uPlot as a global, because its ES module is twice as
 * large.
 */

import { compact, timeParts, zoneName } from "../lib/format.js";
import { html, stylesheet, useEffect, useRef, useState } from "../lib/preact.js";
import { createStore, theme, zone } from "../lib/store.js";
import { Loading } from "./feedback.js";
import { Unknown } from "./value.js";

/**
 * @typedef {object} ChartProps
 * @property {string} title
 * @property {Numeric[]} timesMs In ascending order.
 * @property {{label: string, values: (number | null)[]}[]} series
 *   At most 6. A null value interrupts the line.
 * @property {(value: number) => string} [format] For the axis and the legend.
 * @property {{timeMs: Numeric, label: string}[]} [marks] Events, such as rebalances.
 * @property {boolean} [isLoading]
 * @property {(fromMs: string, toMs: string) => void} [onRange]
 *   Receives the range that the user has dragged over.
 */

/** @typedef {Omit<ChartProps, "title"> & Required<Pick<ChartProps, "format" | "marks">>} Drawn */

const HEIGHT = 180;
const CHARACTER_PX = 6.5;
const RIGHT_PADDING_PX = 4;
/** A shorter drag is a click, and selects no range. */
const DRAG_MIN_PX = 4;
/** The style sheet defines this many colours for series. */
const SERIES_COLOURS = 6;
/** With more series, the fills would hide each other. */
const FILLED_SERIES_MAX = 2;
const MINUTE_MS = 60_000;
/**
 * Distances between the labels of the time axis. Those of uPlot lack 2 minutes, which leaves young
 * charts with one label.
 */
const TIME_STEPS_MS = [10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200].map(
  (s) => s * 1000,
);
/** Distances between the labels of an axis of bytes, which are round in binary units. */
const BYTE_STEPS = [0, 1, 2, 3, 4, 5].flatMap((unit) =>
  [1, 2, 5, 10, 20, 50, 128, 256, 512].map((n) => n * 1024 ** unit),
);

const darkScheme = matchMedia("(prefers-color-scheme: dark)");
const isSystemDark = createStore(darkScheme.matches);
darkScheme.addEventListener("change", () => isSystemDark.set(darkScheme.matches));

/** @type {Promise<Window["uPlot"]> | undefined} */
let library;
const loadLibrary = () =>
  (library ??= stylesheet(import.meta.resolve("../vendor/uplot/uPlot.min.css")).then(
    () => window.uPlot,
  ));

/**
 * Resolves a colour token for the canvas, which does not understand `light-dark()`.
 * @param {HTMLElement} element
 * @param {string} token
 */
function colour(element, token, alpha = 1) {
  element.style.color = `var(--${token})`;
  const rgb = getComputedStyle(element).color;
  // "rgb(1, 2, 3)" becomes "rgb(1, 2, 3, 0.5)".
  return rgb.replace(")", `, ${alpha})`);
}

const seriesToken = (/** @type {number} */ index) => `series-${index % SERIES_COLOURS}`;

/**
 * Shows the seconds only if the labels are less than a minute apart.
 * @param {number} timeMs
 * @param {number} stepMs
 */
function timeLabel(timeMs, stepMs) {
  const pattern = stepMs < MINUTE_MS ? "hh:mm:ss" : "hh:mm";
  return timeParts(timeMs)?.clock.slice(0, pattern.length) ?? "";
}

/**
 * Returns the labels of the time axis. It omits one that the right edge of the chart would cut.
 * @type {(plot: Plot, times: number[], axis: number, stepPx: number, stepMs: number) =>
 *   (string | null)[]}
 */
const timeLabels = (plot, times, _axis, stepPx, stepMs) =>
  times.map((ms) => {
    const label = timeLabel(ms, stepMs);
    const halfWidthPx = (label.length * CHARACTER_PX) / 2;

    const stepsToEnd = (Number(plot.scales.x.max) - ms) / stepMs;
    const distanceToEdgePx = stepsToEnd * stepPx + RIGHT_PADDING_PX;
    return distanceToEdgePx < halfWidthPx ? null : label;
  });

function valueAxisWidthPx(/** @type {string[]} */ labels) {
  const marginPx = 12;
  const charactersMin = 3;
  const characters = Math.max(charactersMin, ...labels.map((label) => label.length));
  return marginPx + CHARACTER_PX * characters;
}

/**
 * Returns the fill below a line, which fades towards the time axis.
 * @param {HTMLElement} element
 * @param {string} token
 */
function fade(element, token) {
  const top = colour(element, token, 0.2);
  const bottom = colour(element, token, 0.01);

  return (/** @type {Plot} */ { ctx, bbox }) => {
    const gradient = ctx.createLinearGradient(0, bbox.top, 0, bbox.top + bbox.height);
    gradient.addColorStop(0, top);
    gradient.addColorStop(1, bottom);
    return gradient;
  };
}

/** @type {(plot: Plot, marks: Drawn["marks"], stroke: string) => void} */
function drawMarks({ ctx, bbox, valToPos }, marks, stroke) {
  ctx.save();
  ctx.strokeStyle = stroke;
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([3 * devicePixelRatio, 3 * devicePixelRatio]);

  ctx.beginPath();
  for (const x of marks.map((mark) => valToPos(Number(mark.timeMs), "x", true))) {
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();

  ctx.restore();
}

/**
 * Returns the indexes of the values without a neighbour, which a line would not show.
 * @param {Plot} plot
 * @param {number} seriesIndex
 */
function isolatedPoints(plot, seriesIndex) {
  const values = /** @type {(number | null)[]} */ (plot.data[seriesIndex]);
  return values.flatMap((value, at) =>
    value != null && values[at - 1] == null && values[at + 1] == null ? [at] : [],
  );
}

/**
 * @param {HTMLElement} element
 * @param {{current: Drawn}} latest
 * @returns {PlotOptions["axes"]}
 */
function axisOptions(element, latest) {
  const font = `11px ${getComputedStyle(element).fontFamily}`;
  const style = { font, stroke: colour(element, "faint"), ticks: { show: false } };

  // Only the format tells whether the values are bytes.
  const showsBytes = latest.current.format(1024).includes("KiB");
  const valueLabels = (/** @type {Plot} */ _, /** @type {number[]} */ values) =>
    values.map((value) => latest.current.format(value));

  // In uPlot, `size` is the thickness of an axis, `gap` its distance from its labels, and `space`
  // the least distance between two labels, all in pixels. `incrs` lists the permitted steps.
  return [
    {
      ...style,
      size: 26,
      gap: 9,
      space: 64,
      incrs: TIME_STEPS_MS,
      grid: { show: false },
      values: timeLabels,
    },
    {
      ...style,
      space: 34,
      ...(showsBytes && { incrs: BYTE_STEPS }),
      size: (_, labels) => valueAxisWidthPx(labels ?? []),
      grid: { stroke: colour(element, "line"), width: 1 },
      values: valueLabels,
    },
  ];
}

/**
 * @param {HTMLElement} element
 * @param {number} index
 * @param {number} seriesCount
 */
function lineOptions(element, index, seriesCount) {
  const token = seriesToken(index);
  return {
    stroke: colour(element, token),
    fill: seriesCount <= FILLED_SERIES_MAX ? fade(element, token) : undefined,
    width: 1.75,
    points: { show: false, size: 5, fill: colour(element, token), filter: isolatedPoints },
  };
}

/**
 * Reports the range that the user has dragged over, and removes its highlight.
 * @param {Plot} plot
 * @param {Drawn["onRange"]} onRange
 */
function finishDrag(plot, onRange) {
  const { left, width, top, height } = plot.select;
  const timeAt = (/** @type {number} */ x) => String(Math.round(plot.posToVal(x, "x")));
  if (width > DRAG_MIN_PX) onRange?.(timeAt(left), timeAt(left + width));

  // With `false`, uPlot does not report this change as another selection.
  plot.setSelect({ left: 0, width: 0, top, height }, false);
}

/**
 * `latest.current` holds the current props, so that new data does not need a new plot.
 * @param {Window["uPlot"]} uPlot
 * @param {HTMLElement} element
 * @param {{current: Drawn}} latest
 * @param {(index: number | null) => void} onCursor
 * @returns {PlotOptions}
 */
function plotOptions(uPlot, element, latest, onCursor) {
  const { series } = latest.current;
  const axes = axisOptions(element, latest);
  const markColour = colour(element, "warn");
  const lines = series.map((_, index) => lineOptions(element, index, series.length));

  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, RIGHT_PADDING_PX, 0, 0],
    legend: { show: false },
    tzDate: (ms) => (zone.get() === "utc" ? uPlot.tzDate(new Date(ms), "Etc/UTC") : new Date(ms)),
    cursor: { y: false, drag: { x: Boolean(latest.current.onRange), setScale: false } },
    scales: {
      // The range includes zero, is not empty if all values are zero, and has a margin of 10%.
      y: { range: (_, min, max) => uPlot.rangeNum(Math.min(0, min ?? 0), max || 1, 0.1, true) },
    },
    axes,
    // The first series of a plot holds the times, and needs no options.
    series: [{}, ...lines],
    hooks: {
      setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)],
      setSelect: [(plot) => finishDrag(plot, latest.current.onRange)],
      draw: [(plot) => drawMarks(plot, latest.current.marks, markColour)],
    },
  };
}

/**
 * Creates a plot in `element`, and replaces it when its colours, zone or number of series change.
 * @param {{current: HTMLElement | null}} element
 * @param {Drawn} drawn
 */
function usePlot(element, drawn) {
  const [plot, setPlot] = useState(/** @type {Plot | null} */ (null));
  const [cursor, setCursor] = useState(/** @type {number | null} */ (null));
  const [hasFailed, setFailed] = useState(false);

  const latest = useRef(drawn);
  latest.current = drawn;

  const { timesMs, series } = drawn;
  const isDark = isSystemDark.use();
  const themeName = theme.use();
  const zoneChoice = zone.use();

  useEffect(() => {
    const target = /** @type {HTMLElement} */ (element.current);
    const abort = new AbortController();
    /** @type {Plot | undefined} */
    let created;

    const resize = new ResizeObserver(() =>
      created?.setSize({ width: target.clientWidth, height: HEIGHT }),
    );

    const create = (/** @type {Window["uPlot"]} */ uPlot) => {
      if (abort.signal.aborted) return;
      created = new uPlot(plotOptions(uPlot, target, latest, setCursor), undefined, target);
      resize.observe(target);
      setPlot(created);
    };
    loadLibrary().then(create, () => setFailed(true));

    return () => {
      abort.abort();
      resize.disconnect();
      created?.destroy();
      setPlot(null);
    };
  }, [series.length, themeName, zoneChoice, isDark]);

  useEffect(() => {
    // A plot for another number of series is about to be replaced. It has one more for the times.
    if (plot?.series.length !== series.length + 1) return;
    plot.setData([timesMs.map(Number), ...series.map(({ values }) => values)]);
  }, [plot, timesMs, series]);

  const moveCursor = (/** @type {number} */ index) => {
    plot?.setCursor({ left: plot.valToPos(Number(timesMs[index]), "x"), top: 0 });
    setCursor(index);
  };
  return { cursor, moveCursor, hasFailed };
}

/**
 * Covers a chart that has nothing to draw.
 * @param {{hasFailed: boolean, hasSamples: boolean, isLoading?: boolean}} props
 */
function Placeholder({ hasFailed, hasSamples, isLoading }) {
  if (hasFailed) return html`<div class="chart-empty">Failed to load the chart.</div>`;
  if (hasSamples) return null;
  if (isLoading) return html`<div class="chart-empty"><${Loading} lines=${3} /></div>`;
  return html`<div class="chart-empty">No samples yet.</div>`;
}

/** @param {{readings: {label: string, text: string | null}[], marks: Drawn["marks"]}} props */
function Legend({ readings, marks }) {
  const seriesItems = readings.map(({ label, text }, index) => {
    const style = { color: `var(--${seriesToken(index)})` };
    const value = text ?? html`<${Unknown} />`;
    return html`<li><i style=${style} />${label}<b>${value}</b></li>`;
  });

  const markLabels = [...new Set(marks.map((mark) => mark.label))];
  const markItems = markLabels.map((label) => html`<li><i class="mark" />${label}</li>`);

  return html`<ul class="legend">${seriesItems}${markItems}</ul>`;
}

/**
 * The legend shows the newest values, or those under the pointer. The arrow keys also move through
 * the values.
 * @param {ChartProps} props
 */
export function TimeChart({
  title,
  timesMs,
  series,
  format = compact,
  marks = [],
  isLoading,
  onRange,
}) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const drawn = { timesMs, series, format, marks, onRange };
  const { cursor, moveCursor, hasFailed } = usePlot(element, drawn);

  const last = timesMs.length - 1;
  const index = Math.min(cursor ?? last, last);
  const time = timeParts(timesMs[index]);
  const timeText = time ? `${time.date} ${time.clock} ${time.zone}` : zoneName();

  const readings = series.map(({ label, values }) => {
    const value = values[index];
    return { label, text: value == null ? null : format(value) };
  });
  const spokenValues = readings.map(({ label, text }) => `${label} ${text ?? "unknown"}`);
  const valueText = [timeText, ...spokenValues].join(", ");

  const keydown = (/** @type {KeyboardEvent} */ event) => {
    const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: last }[event.key];
    if (next === undefined || timesMs[next] === undefined) return;

    event.preventDefault();
    moveCursor(next);
  };

  return html`<figure class="chart card" aria-busy=${isLoading}>
    <figcaption><strong>${title}</strong><small>${timeText}</small></figcaption>
    <div class="chart-plot" ref=${element} role="slider" tabindex="0" aria-label=${title}
      aria-valuemin="0" aria-valuemax=${Math.max(0, last)} aria-valuenow=${Math.max(0, index)}
      onKeyDown=${keydown} aria-valuetext=${valueText} />
    <${Placeholder} hasFailed=${hasFailed} hasSamples=${timesMs.length > 0}
      isLoading=${isLoading} />
    <${Legend} readings=${readings} marks=${marks} />
  </figure>`;
}
