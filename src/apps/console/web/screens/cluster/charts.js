/** The charts of a broker or of all brokers. */

import { compact } from "../../lib/format.js";
import { bytesPerSecond, perSecond } from "../../ui/history.js";

const milliseconds = (/** @type {number} */ ms) =>
  ms < 999.5 ? `${compact(ms)} ms` : `${compact(ms / 1000)} s`;

/** @type {Record<string, import("../../ui/history.js").Chart>} */
export const CHARTS = {
  throughput: {
    title: "Throughput",
    metrics: { node_bytes_in: "Written", node_bytes_out: "Read" },
    format: bytesPerSecond,
  },
  produce: {
    title: "Produce latency, p99",
    metrics: { node_produce_p99_ms: "p99" },
    format: milliseconds,
  },
  requests: {
    title: "Records and requests",
    metrics: { node_records_in: "Records written", node_requests: "Requests" },
    format: perSecond,
  },
  fetch: {
    title: "Fetch latency, p99",
    metrics: { node_fetch_p99_ms: "p99" },
    format: milliseconds,
  },
};
