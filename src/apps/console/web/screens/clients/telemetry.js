/**
 * The metrics that the instances of an application push (KIP-714), and the subscription that
 * requests them.
 */

import { compact, duration, percent } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Notice } from "../../ui/feedback.js";
import { Facts, Section } from "../../ui/page.js";
import { Time } from "../../ui/value.js";
import { Ago, clientName } from "./cells.js";

/**
 * Label and format by the name of a metric without its role and its suffix `.avg`, `.max` or
 * `.total`.
 * @type {Record<string, [string, (value: number) => string]>}
 */
const METRICS = {
  "record.queue.time": ["Time in the queue", duration],
  "node.request.latency": ["Request latency", duration],
  "produce.throttle.time": ["Throttle time", duration],
  "record.retry": ["Retried records", compact],
  "record.error": ["Failed records", compact],
  "time.between.poll": ["Time between polls", duration],
  "poll.idle.ratio": ["Idle in poll", percent],
  "fetch.manager.fetch.latency": ["Fetch latency", duration],
  "coordinator.commit.latency": ["Commit latency", duration],
  "coordinator.rebalance.latency": ["Rebalance time", duration],
  "coordinator.assigned.partitions": ["Assigned partitions", compact],
  "connection.creation": ["Connections opened", compact],
};

/**
 * Looks up a metric by its name without the role, which is `producer` or `consumer`.
 * @type {(metrics: Api.Telemetry["metrics"], name: string) => number | undefined}
 */
const findMetric = (metrics, name) => metrics[`producer.${name}`] ?? metrics[`consumer.${name}`];

/** Returns a label and a value for each of `METRICS` that an instance has sent. */
function facts(/** @type {Api.Telemetry["metrics"]} */ metrics) {
  const items = [];
  for (const [name, [label, format]] of Object.entries(METRICS)) {
    const value =
      findMetric(metrics, `${name}.avg`) ??
      findMetric(metrics, `${name}.total`) ??
      findMetric(metrics, name);
    if (value === undefined) continue;

    const max = findMetric(metrics, `${name}.max`);
    const maxNote = max !== undefined && html`<span class="meaning">max. ${format(max)}</span>`;
    const content = html`${format(value)} ${maxNote}`;
    items.push([label, content]);
  }
  return items;
}

/** @param {Api.Telemetry} props */
const Instance = ({ client_id, instance_id, pushed_ms, metrics }) =>
  html`<div class="card stack">
    <div class="row spread">
      <h3 title="Instance ${instance_id}">${clientName(client_id)}</h3>
      <small><${Ago} ms=${pushed_ms} /></small>
    </div>
    <${Facts} items=${facts(metrics)} />
  </div>`;

const UNSUPPORTED_CLIENT =
  "This client sends no telemetry. It needs the Java client 3.7 or librdkafka 2.5, or newer.";

/** Tells until when metrics are collected, or why there are none. Null if neither applies. */
function collectionStatus(
  /** @type {Api.ApplicationWithHints} */ { telemetry, oldest_versions },
  /** @type {Api.Collection} */ { denied, until_ms },
) {
  const isSupported = "GetTelemetrySubscriptions" in oldest_versions;
  const hasMetrics = telemetry.length > 0;

  if (until_ms !== null) {
    const whyNoMetrics = isSupported ? "The first metrics can take 5 minutes." : UNSUPPORTED_CLIENT;
    return html`Collecting until <${Time} ms=${until_ms} />. ${!hasMetrics && whyNoMetrics}`;
  }

  if (hasMetrics) return null;
  if (denied !== null) return denied;
  return isSupported ? "Not collected yet." : UNSUPPORTED_CLIENT;
}

/** @param {Pick<Api.ApplicationDetails, "application" | "collection">} props */
function CollectOrStop({ application, collection }) {
  const change = () =>
    application.client_id === null ? null : { client_id: application.client_id };

  if (collection.until_ms === null) {
    return html`<${Action} id="collect" icon="play" text="Collect for 15 minutes"
      denied=${collection.denied}>
      <${ChangeDialog} name="collect-telemetry" title="Collect telemetry" change=${change}
        done="Collecting for 15 minutes." />
    <//>`;
  }
  return html`<${Action} id="stop" icon="pause" text="Stop collecting" denied=${collection.denied}>
    <${ChangeDialog} name="stop-telemetry" title="Stop collecting" change=${change}
      done="Stopped collecting." />
  <//>`;
}

/** @param {Pick<Api.ApplicationDetails, "application" | "collection">} props */
export function Telemetry({ application, collection }) {
  const action = html`<${CollectOrStop} application=${application} collection=${collection} />`;
  const text = collectionStatus(application, collection);
  const instances = application.telemetry.map(Instance);
  return html`<${Section} title="Telemetry" actions=${action}
    description="Queue times, retries and latencies as the client measures them (KIP-714).">
    ${text && html`<${Notice}>${text}<//>`}
    ${instances.length > 0 && html`<div class="grid">${instances}</div>`}
  <//>`;
}
