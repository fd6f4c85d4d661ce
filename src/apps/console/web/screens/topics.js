/** The list of topics. */

import { bytes, compact, integer, rate } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, setQuery, useRoute } from "../lib/route.js";
import { Button, Command } from "../ui/button.js";
import { Action } from "../ui/dialog.js";
import { Empty, Loaded, Notice } from "../ui/feedback.js";
import { Checkbox } from "../ui/form.js";
import { PageHeader } from "../ui/page.js";
import { Filter, Table, useList } from "../ui/table.js";
import { Badge, Bytes, Count, Unknown } from "../ui/value.js";
import { Absent } from "./group/summary.js";
import { CreateTopic } from "./topic/changes.js";
import { Health, Retention, sizeLimit } from "./topic/summary.js";

function writeRate(
  /** @type {Api.TopicRow} */ { records_per_second: records, bytes_per_second: size },
) {
  if (records === null || size === null) return html`<${Unknown} />`;
  if (records === 0) return html`<span class="soft">idle</span>`;
  return html`<span class="number" title="${bytes(size)}/s">${rate(records)}</span>`;
}

/** A number of producers or groups, as a link to their tab. */
function clients(
  /** @type {Api.TopicRow} */ topic,
  /** @type {number | null} */ count,
  /** @type {string} */ tab,
) {
  if (count === null) return html`<${Unknown} />`;
  if (count === 0) return html`<${Absent} />`;
  return html`<a class="figure" href=${href(["topics", topic.name, tab])}
    aria-label="${count} ${tab} of ${topic.name}">${integer(count)}</a>`;
}

function largestLag(/** @type {Api.TopicRow} */ { groups, lag_max: lag, lag_max_group: group }) {
  if (groups === 0) return html`<${Absent} />`;
  if (lag === null || group === null) return html`<${Unknown} />`;
  return html`<a class="figure" href=${href(["groups", group])} title="Group ${group}">
    ${compact(lag)}
  </a>`;
}

/**
 * @param {(name: string) => string} link
 * @returns {Column<Api.TopicRow>[]}
 */
function columns(link) {
  const name = (/** @type {Api.TopicRow} */ topic) => {
    const badge = topic.is_internal && html`<${Badge}>internal<//>`;
    return html`<a href=${link(topic.name)}>${topic.name}</a> ${badge}`;
  };
  const retention = (/** @type {Api.TopicRow} */ topic) =>
    html`<span class="number" title=${sizeLimit(topic)}><${Retention} topic=${topic} /></span>`;

  return [
    { label: "Name", sort: "name", cell: name },
    {
      label: "Health",
      sort: "under_replicated",
      order: "desc",
      isBesideName: true,
      cell: (topic) => html`<${Health} topic=${topic} />`,
    },
    {
      label: "Partitions",
      sort: "partitions",
      isNumeric: true,
      cell: (topic) => integer(topic.partitions),
    },
    {
      label: "Replicas",
      sort: "replication_factor",
      isNumeric: true,
      isExtra: true,
      cell: (topic) => topic.replication_factor,
    },
    {
      label: "Records",
      isNumeric: true,
      isOptional: true,
      cell: (topic) => html`<${Count} value=${topic.records} />`,
    },
    {
      label: "Size",
      sort: "size_bytes",
      isNumeric: true,
      cell: (topic) => html`<${Bytes} value=${topic.size_bytes} />`,
    },
    { label: "Writes", sort: "records_per_second", isNumeric: true, cell: writeRate },
    {
      label: "Producers",
      sort: "producers",
      isNumeric: true,
      cell: (topic) => clients(topic, topic.producers, "producers"),
    },
    {
      label: "Groups",
      sort: "groups",
      isNumeric: true,
      cell: (topic) => clients(topic, topic.groups, "consumers"),
    },
    { label: "Max. lag", sort: "lag_max", isNumeric: true, cell: largestLag },
    { label: "Retention", isOptional: true, cell: retention },
  ];
}

const NoTopics = () =>
  html`<${Empty} icon="topic" title="No topics yet">
    <p>
      Topics that you may describe appear here. Create one with the button above, or on the command
      line:
    </p>
    <${Command} text="ottla topic create orders" />
  <//>`;

/**
 * @param {object} props
 * @param {List} props.list
 * @param {Api.Output<"topics">} props.page
 * @param {boolean} props.isLoading
 * @param {string} [props.setting] Makes the name of each topic a link to this setting.
 */
function TopicTable({ list, page, isLoading, setting }) {
  const link = (/** @type {string} */ name) =>
    setting ? href(["topics", name, "settings"], { filter: setting }) : href(["topics", name]);
  const empty = html`<${NoTopics} />`;

  return html`<${Table} caption="Topics" columns=${columns(link)} rowKey=${(topic) => topic.name}
    list=${list} page=${page} isLoading=${isLoading} empty=${empty} />`;
}

export default function Topics() {
  const { internal, setting } = useRoute().query;
  const list = useList({ sort: "name" });
  const topics = useApi(
    "topics",
    { ...list.query, internal: internal === "true" },
    { everyMs: 5000 },
  );

  const dismiss = html`<${Button} kind="quiet" icon="close" label="Dismiss"
    onClick=${() => setQuery({ setting: null })} />`;
  const settingNotice = html`<${Notice} action=${dismiss}>
    Choose a topic to see its <code>${setting}</code>.
  <//>`;
  const total = topics.data && html`<${Badge}>${integer(topics.data.total)}<//>`;
  const table = (/** @type {Api.Output<"topics">} */ page) =>
    html`<${TopicTable} list=${list} page=${page} isLoading=${topics.isLoading}
      setting=${setting} />`;

  return html`
    <${PageHeader} title="Topics" status=${total}>
      <${Action} id="create" kind="primary" icon="plus" text="Create topic"><${CreateTopic} /><//>
    <//>
    ${setting && settingNotice}
    <div class="toolbar">
      <${Filter} list=${list} label="Filter topics" />
      <${Checkbox} label="Internal topics" checked=${internal === "true"}
        onChange=${(event) => list.set({ internal: event.currentTarget.checked })} />
    </div>
    <${Loaded} resource=${topics}>${table}<//>`;
}
