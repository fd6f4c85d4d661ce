/** One topic: its key figures and actions, above the tabs of `topicTabs`. */

import { integer, plural } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html, useEffect, useState } from "../lib/preact.js";
import { href, setQuery, useRoute } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { topicTabs } from "../registry.js";
import { Action } from "../ui/dialog.js";
import { Loaded, Notice } from "../ui/feedback.js";
import { PageHeader, Stat, Stats, Tabs } from "../ui/page.js";
import { Badge, Bytes, Count } from "../ui/value.js";
import { SetReplicationFactor } from "./balance/changes.js";
import { AddPartitions, DeleteTopic, EditSetting, TrimTopic } from "./topic/changes.js";
import { hasRetention, Health, Retention, retentionText, sizeLimit } from "./topic/summary.js";

/**
 * @typedef {object} TabProps
 * @property {Api.TopicSummary} topic
 * @property {Api.PartitionRow[]} partitions
 * @property {(operation: string) => string | null} denied Why the user may not perform an operation, such as "write".
 */

/** @returns {TabProps} */
function tabProps(/** @type {Api.TopicDetails} */ { topic, partitions, operations }) {
  const aclName = (/** @type {string} */ operation) =>
    operation.replace(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase());
  const denied = (/** @type {string} */ operation) =>
    operations.includes(operation) ? null : `You lack the permission ${aclName(operation)} on topic ${topic.name}.`;
  return { topic, partitions, denied };
}

/**
 * The retention is a field. Enter opens the dialog with the preview of the entered value.
 * @param {Omit<TabProps, "partitions">} props
 */
function RetentionStat({ topic, denied }) {
  const [entered, setEntered] = useState(/** @type {string | undefined} */ (undefined));
  const isOpen = useRoute().query.dialog === "retention";
  useEffect(() => void (isOpen || setEntered(undefined)), [isOpen]);
  const reason = useSession().read_only_reason ?? denied("alter_configs");
  const edit =
    hasRetention(topic) &&
    html`<${Action} id="retention" kind="quiet" icon="edit" label="Edit the retention" denied=${reason}>
      <${EditSetting} topic=${topic.name} name="retention.ms" entered=${entered} /><//>`;
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    setQuery({ dialog: "retention" });
  };
  const field = () => html`<form onSubmit=${submit}>
    <input aria-label="Retention" title="Type a retention such as 12h or 3d, and press Enter" autocomplete="off"
      autocapitalize="off" enterkeyhint="go" value=${entered ?? retentionText(topic)}
      onFocus=${(event) => event.currentTarget.select()} onInput=${(event) => setEntered(event.currentTarget.value)}
      onKeyDown=${(event) => event.key === "Escape" && setEntered(undefined)} />
  </form>`;
  const limit = sizeLimit(topic);
  const saved = limit ? `At most ${limit}` : topic.cleanup_policy && `Policy: ${topic.cleanup_policy}`;
  return html`<${Stat} label="Retention" detail=${entered === undefined ? saved : "Not saved. Press Enter."} action=${edit}>
    ${edit && !reason && topic.retention_ms !== null ? field() : html`<${Retention} topic=${topic} />`}<//>`;
}

/** @param {Api.Remote} props */
const RemoteStat = ({ size_bytes, copy_lag_bytes }) => html`
  <${Stat} label="Remote size" detail=${html`Copy lag: <${Bytes} value=${copy_lag_bytes} />`}>
    <${Bytes} value=${size_bytes} /><//>`;

/** @param {TabProps & {remote?: Api.Remote | null}} props */
function Figures({ topic, partitions, denied, remote }) {
  const leaders = new Set(partitions.map(({ leader }) => leader).filter((leader) => leader !== null));
  const replication = `${plural(topic.replication_factor, "replica")} each, ${plural(leaders.size, "leader")}`;
  const replicate = html`<${Action} id="replication-factor" kind="quiet" icon="edit"
    label="Change the replication factor"><${SetReplicationFactor} topic=${topic} /><//>`;
  return html`<${Stats}>
    <${Stat} label="Records" detail="Upper bound, from offsets"><${Count} value=${topic.records} /><//>
    <${Stat} label=${remote ? "Local size" : "Size"} detail="Without replication"><${Bytes} value=${topic.size_bytes} /><//>
    ${remote && html`<${RemoteStat} ...${remote} />`}
    <${Stat} label="Partitions" detail=${replication} action=${replicate}>
      ${integer(topic.partitions)}
    <//>
    <${RetentionStat} key=${topic.name} topic=${topic} denied=${denied} />
  <//>`;
}

/** @param {TabProps} props */
const Actions = ({ topic, denied }) => html`
  <${Action} id="add-partitions" icon="plus" text="Add partitions" denied=${denied("alter")}><${AddPartitions}
    topic=${topic} /><//>
  <${Action} id="trim" icon="trim" text="Trim" denied=${denied("delete")}><${TrimTopic} topic=${topic} /><//>
  <${Action} id="delete" icon="trash" text="Delete" denied=${denied("delete")}><${DeleteTopic} topic=${topic} /><//>`;

/** @param {{topic: string, tab?: string}} props */
export default function Topic({ topic: name, tab }) {
  const resource = useApi("topic", { topic: name }, { everyMs: 5000 });
  const props = resource.data && tabProps(resource.data);
  const remote = resource.data?.remote;
  const status =
    props && html`<${Health} topic=${props.topic} />${props.topic.is_internal && html`<${Badge}>internal<//>`}`;
  return html`
    <${PageHeader} title=${name} crumbs=${[{ label: "Topics", href: href(["topics"]) }]} status=${status}>
      ${props && html`<${Actions} ...${props} />`}
    <//>
    <${Loaded} resource=${resource}>${() =>
      props &&
      html`
      ${remote?.error && html`<${Notice} tone="bad" title="Tiered storage fails.">${remote.error}<//>`}
      <${Figures} ...${props} remote=${remote} />
      <${Tabs} label="Topic" tabs=${topicTabs} base=${["topics", name]} current=${tab} props=${props} />`}
    <//>`;
}
