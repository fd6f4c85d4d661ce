/** Cells that the list of topics and the screen of a topic share. */

import { explainSetting, integer } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { Badge, Status, Unknown } from "../../ui/value.js";

/** @param {{topic: Api.TopicSummary}} props */
export function Health({ topic }) {
  if (topic.offline) return html`<${Badge} tone="bad">${integer(topic.offline)} offline<//>`;
  if (topic.under_replicated)
    return html`<${Badge} tone="warn">${integer(topic.under_replicated)} under-replicated<//>`;
  return html`<${Status} tone="good">In sync<//>`;
}

/** Returns false if the cleanup policy ignores `retention.ms` and `retention.bytes`. */
export const hasRetention = (/** @type {Api.TopicSummary} */ topic) =>
  topic.cleanup_policy?.includes("delete") ?? true;

/** Returns "10 GiB per partition", or null without a size limit. */
export function sizeLimit(/** @type {Api.TopicSummary} */ topic) {
  const limit = topic.retention_bytes;
  if (!hasRetention(topic) || limit === null || limit.startsWith("-")) return null;
  return `${explainSetting("retention.bytes", limit) ?? `${limit} B`} per partition`;
}

/** Describes a retention that is known. */
export function retentionText(/** @type {Api.TopicSummary} */ topic) {
  if (!hasRetention(topic)) return topic.cleanup_policy ? "Compacted" : "Unlimited";
  const time = explainSetting("retention.ms", topic.retention_ms) ?? `${topic.retention_ms} ms`;
  if (time !== "unlimited") return time;
  return sizeLimit(topic) ? "By size" : "Unlimited";
}

/** @param {{topic: Api.TopicSummary}} props */
export const Retention = ({ topic }) =>
  topic.retention_ms === null
    ? html`<${Unknown} reason="Needs DescribeConfigs on the topic" />`
    : retentionText(topic);
