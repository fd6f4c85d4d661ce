/**
 * The time-series chart. `index.html` loads uPlot as a global, because its ES module is twice as
 * large.
 */

import { compact, timeParts, zoneName } from "../lib/format.js";
import { html, stylesheet, useEffect, useRef, useState } from "../lib/preact.js";
import { theme, zone } from "../lib/store.js";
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
  return getComputedStyle(element).color.replace(")", `, ${alpha})`);
}

/**
 * @param {number} timeMs
 * @param {number} stepMs
 */
function timeLabel(timeMs, stepMs) {
  const parts = timeParts(timeMs);
  return parts?.clock.slice(0, stepMs < 6e4 ? 8 : 5) ?? "";
}

/**
 * Omits a label that the right edge of the chart would cut.
 * @type {(plot: Plot, times: number[], axis: number, stepPx: number, stepMs: number) =>
 *   (string | null)[]}
 */
const timeLabels = (plot, times, _axis, stepPx, stepMs) =>
  times.map((ms) => {
    const label = timeLabel(ms, stepMs);
    const roomPx = ((Number(plot.scales.x.max) - ms) / stepMs) * stepPx + RIGHT_PADDING_PX;
    return roomPx < (label.length * CHARACTER_PX) / 2 ? null : label;
  });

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
 * `latest.current` holds the current props, so that new data does not need a new plot.
 * @param {Window["uPlot"]} uPlot
 * @param {HTMLElement} element
 * @param {{current: Drawn}} latest
 * @param {(index: number | null) => void} onCursor
 * @returns {PlotOptions}
 */
function plotOptions(uPlot, element, latest, onCursor) {
  const font = `11px ${getComputedStyle(element).fontFamily}`;
  const axis = { font, stroke: colour(element, "faint"), ticks: { show: false } };
  const markColour = colour(element, "warn");
  const { series } = latest.current;

  const select = (/** @type {Plot} */ plot) => {
    const { left, width, top, height } = plot.select;
    const at = (/** @type {number} */ x) => String(Math.round(plot.posToVal(x, "x")));
    if (width > 4) latest.current.onRange?.(at(left), at(left + width));
    plot.setSelect({ left: 0, width: 0, top, height }, false);
  };
  const valueLabels = (/** @type {Plot} */ _, /** @type {number[]} */ values) =>
    values.map((value) => latest.current.format(value));

  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, RIGHT_PADDING_PX, 0, 0],
    legend: { show: false },
    tzDate: (ms) => (zone.get() === "utc" ? uPlot.tzDate(new Date(ms), "Etc/UTC") : new Date(ms)),
    cursor: { y: false, drag: { x: Boolean(latest.current.onRange), setScale: false } },
    scales: {
      y: { range: (_, min, max) => uPlot.rangeNum(Math.min(0, min ?? 0), max || 1, 0.1, true) },
    },
    axes: [
      {
        ...axis,
        size: 26,
        gap: 9,
        space: 64,
        incrs: TIME_STEPS_MS,
        grid: { show: false },
        values: timeLabels,
      },
      {
        ...axis,
        space: 34,
        ...(latest.current.format(1024).includes("KiB") && { incrs: BYTE_STEPS }),
        size: (_, labels) =>
          12 + CHARACTER_PX * Math.max(3, ...(labels ?? []).map((label) => label.length)),
        grid: { stroke: colour(element, "line"), width: 1 },
        values: valueLabels,
      },
    ],
    series: [
      {},
      ...series.map((_, index) => ({
        stroke: colour(element, `series-${index % 6}`),
        fill: series.length <= 2 ? fade(element, `series-${index}`) : undefined,
        width: 1.75,
        points: {
          show: false,
          size: 5,
          fill: colour(element, `series-${index % 6}`),
          filter: isolatedPoints,
        },
      })),
    ],
    hooks: {
      setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)],
      setSelect: [select],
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
  const [isDark, setDark] = useState(darkScheme.matches);
  const [hasFailed, setFailed] = useState(false);

  const latest = useRef(drawn);
  latest.current = drawn;

  const { timesMs, series } = drawn;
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
    darkScheme.addEventListener("change", () => setDark(darkScheme.matches), {
      signal: abort.signal,
    });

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
    // The first series of a plot holds the times.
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
    const style = { color: `var(--series-${index % 6})` };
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
