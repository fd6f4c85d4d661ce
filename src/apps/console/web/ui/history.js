/**
 * Charts of the route `history`. The URL parameter `range` selects the last hour or the last day
 * for all of them.
 */

import { bytes, compact } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { setQuery, useRoute } from "../lib/route.js";
import { Segmented } from "./button.js";
import { TimeChart } from "./chart.js";
import { Omissions, Notice } from "./feedback.js";
import { Section } from "./page.js";

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {Lookup<Api.Metric, string>} metrics The label of each metric.
 * @property {(value: number) => string} [format]
 * @property {Lookup<Api.Metric, string>} [marks]
 *   The label of each metric that counts events, such as `group_rebalances`.
 */

const REFRESH_MS = 10_000;
/** A chart keeps at least this many time steps when its empty beginning is cut off. */
const STEPS_MIN = 7;
const RANGES = [
  { value: "hour", label: "1 h" },
  { value: "day", label: "24 h" },
];

export const perSecond = (/** @type {number} */ rate) => `${compact(rate)}/s`;
export const bytesPerSecond = (/** @type {number} */ rate) => `${bytes(rate)}/s`;

/**
 * Selects the series of a chart. Latencies and disks have one for each broker or log directory.
 * @param {Api.HistoryLine[]} series
 * @param {Chart["metrics"]} metrics
 */
function lines(series, metrics) {
  const selected = series.filter(({ metric }) => metric in metrics);
  const hasBrokers = new Set(selected.map(({ broker }) => broker)).size > 1;
  const hasLabels = Object.keys(metrics).length > 1;

  // A label names only what distinguishes the lines of the chart.
  return selected.map(({ metric, broker, directory, values }) => {
    const parts = [];
    if (hasLabels && metrics[metric]) parts.push(metrics[metric]);
    if (hasBrokers) parts.push(`Broker ${broker}`);
    if (directory) parts.push(directory);

    if (parts.length === 0) return { label: metrics[metric] || metric, values };
    return { label: parts.join(" · "), values };
  });
}

/**
 * Omits the time before the first value of a chart, so that a young series is not a dot at the
 * right edge.
 * @param {Api.History["times_ms"]} timesMs
 * @param {ReturnType<typeof lines>} series
 */
function fromFirstValue(timesMs, series) {
  const first = timesMs.findIndex((_, step) => series.some(({ values }) => values[step] != null));
  if (first < 0) return { timesMs: [], series: [] };

  const start = Math.max(0, Math.min(first, timesMs.length - STEPS_MIN));
  return {
    timesMs: timesMs.slice(start),
    series: series.map((one) => ({ ...one, values: one.values.slice(start) })),
  };
}

/** Returns a mark for each time step in which one of the metrics in `marks` counted an event. */
function events(
  /** @type {Pick<Api.History, "series" | "times_ms">} */ { series, times_ms },
  /** @type {Chart["metrics"]} */ marks,
) {
  return series
    .filter(({ metric }) => metric in marks)
    .flatMap(({ metric, values }) =>
      times_ms
        .filter((_, step) => Number(values[step]) > 0)
        .map((timeMs) => ({ timeMs, label: marks[metric] ?? metric })),
    );
}

/**
 * A section with charts and the switch for their range. One request loads all charts, with at most
 * 8 metrics.
 * @param {object} props
 * @param {Chart[]} props.charts
 * @param {string} [props.title]
 * @param {string} [props.subject] The topic or group.
 * @param {number | string} [props.broker] Shows only this broker.
 * @param {boolean} [props.hidesOmissions]
 *   For a screen that already names the brokers without client data.
 */
export function History({ charts, title = "History", subject, broker, hidesOmissions }) {
  const range = useRoute().query.range === "day" ? "day" : "hour";
  const metrics = [
    ...new Set(charts.flatMap((chart) => Object.keys({ ...chart.metrics, ...chart.marks }))),
  ].join();
  const { data, error } = useApi(
    "history",
    { metrics, subject, broker, range },
    { everyMs: REFRESH_MS },
  );
  const history = data ?? { series: [], times_ms: [] };

  const ranges = html`<${Segmented} label="Time range" options=${RANGES} value=${range}
    onChange=${(value) => setQuery({ range: value === "day" ? value : null })} />`;
  const drawn = charts.map(({ title, metrics, format, marks = {} }) => {
    const { timesMs, series } = fromFirstValue(history.times_ms, lines(history.series, metrics));
    return html`<${TimeChart} key=${title} title=${title} format=${format} isLoading=${!data}
      timesMs=${timesMs} series=${series} marks=${events(history, marks)} />`;
  });

  const isAbsent = error && !data;
  const errorTone = error?.code === "forbidden" ? "info" : "warn";
  return html`<${Section} title=${title} actions=${!isAbsent && ranges}>
    ${error && html`<${Notice} tone=${errorTone}>${error.message}<//>`}
    ${!hidesOmissions && html`<${Omissions} omissions=${data?.omissions} />`}
    ${!isAbsent && html`<div class="grid">${drawn}</div>`}
  <//>`;
}
