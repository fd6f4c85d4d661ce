/** One group: why it is behind, its lag over time, and its partitions, members and rebalances. */

import { compact, duration, integer, plural, rate } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { Action } from "../ui/dialog.js";
import { Loaded, Notice } from "../ui/feedback.js";
import { History, perSecond } from "../ui/history.js";
import { Icon } from "../ui/icon.js";
import { PageHeader, Stat, Stats } from "../ui/page.js";
import { Count, Duration, Unknown } from "../ui/value.js";
import {
  AllowDelay,
  DeleteGroup,
  DeleteOffsets,
  ResetOffsets,
  skipAction,
  SkipRecord,
} from "./group/changes.js";
import {
  Absent,
  expiresSoon,
  hasTopics,
  keepsUp,
  Lag,
  LagChange,
  TimeLag,
  Verdict,
  verdictOf,
} from "./group/summary.js";
import { Members, Partitions, Rebalances, recordLink } from "./group/tables.js";

/**
 * The response of the route `group`. Only a row of the list can lack the diagnosis.
 * @typedef {Api.GroupDetails & {group: {diagnosis: Api.Diagnosis}}} Details
 */

/** @type {import("../ui/history.js").Chart[]} */
const CHARTS = [
  {
    title: "Lag in records",
    metrics: { group_lag: "Lag" },
    marks: { group_rebalances: "Rebalance" },
  },
  {
    title: "Records per second",
    metrics: { group_end_offsets: "Written", group_committed_offsets: "Read" },
    format: perSecond,
  },
];

/** @type {Lookup<Api.Diagnosis["verdict"], string>} */
const ADVICE = {
  failed: "The group counts as failed until it commits an offset. Check the application's log.",
  records_deleted: "The consumers continue where auto.offset.reset says, or fail.",
  blocked: "Consumers with read_committed cannot continue until the transaction is aborted.",
  waiting: "Consumers with read_committed continue when the transaction commits or aborts.",
};

const UNSAMPLED =
  "Apache Kafka coordinates this group and keeps no samples, " +
  "so it is unknown whether the group is stuck.";
const WITHOUT_MEMBERS =
  "If the consumers run only from time to time, set the allowed delay. " +
  "If they are no longer needed, delete the group.";
const STUCK_AT_RECORD =
  "A consumer that commits in batches restarts before the failing record. " +
  "Find its offset in the application's log.";
const STUCK_IN_SEVERAL_PARTITIONS =
  "Several partitions have stopped. Check the application and the services that it depends on.";

const hasKafkaCoordinator = (/** @type {Details} */ { omissions, coordinator }) =>
  omissions.some((omission) => omission.broker === coordinator && omission.code === "unsupported");

const denial = (
  /** @type {Details} */ { group, operations },
  /** @type {"Read" | "Delete"} */ operation,
) =>
  !operations.includes(operation.toLowerCase()) &&
  `You lack the permission ${operation} on group ${group.name}.`;

/**
 * Returns whether one record is the likely reason why a group is stuck: the group fetches the same
 * records again and again, or only one partition has stopped.
 */
const suspectsRecord = (/** @type {Api.Diagnosis} */ diagnosis) =>
  diagnosis.verdict === "stuck" && (diagnosis.is_refetched || diagnosis.stuck_partitions === 1);

function scalingAdvice(/** @type {Details} */ { members, partitions }) {
  const assigned = partitions.filter(({ member }) => member !== null).length;
  if (assigned === 0) return undefined;

  const memberCount = plural(members.length, "member");
  const size = `The group has ${memberCount} for ${plural(assigned, "partition")}`;
  if (assigned > members.length) return `${size}, so more members can share the work.`;
  return (
    `${size}, so more members would be idle. ` +
    "Process records faster, or add partitions and members."
  );
}

function adviceFor(/** @type {Details} */ details) {
  const { diagnosis } = details.group;
  switch (diagnosis.verdict) {
    case "stuck":
      return suspectsRecord(diagnosis) ? STUCK_AT_RECORD : STUCK_IN_SEVERAL_PARTITIONS;
    case "late":
      return scalingAdvice(details);
    case "behind":
      return hasKafkaCoordinator(details) ? UNSAMPLED : undefined;
    case "no_members":
      return diagnosis.severity ? WITHOUT_MEMBERS : undefined;
    default:
      return ADVICE[diagnosis.verdict];
  }
}

/** @type {(to: string, text: string, icon: IconName) => Children} */
const buttonLink = (to, text, icon) =>
  html`<a class="button" href=${to}><${Icon} name=${icon} />${text}</a>`;

/**
 * The link to the record at which a group is stuck, and the button that skips it.
 * @param {Details} details
 * @param {{topic: string, partition: number, offset: string}} record
 */
function stuckRecordSteps(details, { topic, partition, offset }) {
  const open = buttonLink(recordLink(topic, partition, offset), "Open the record", "search");

  // Skipping a later record would also skip the uncommitted records before it.
  const row = details.partitions.find((row) => row.topic === topic && row.partition === partition);
  const nextOffset = row?.first_unread ?? row?.offset;
  if (offset !== nextOffset) return open;

  return html`${open}
    <${Action} id=${skipAction(topic, partition, offset)} icon="skip" text="Skip the record"
      denied=${denial(details, "Read")} />`;
}

/** The links and buttons that lead from a verdict to its cause. */
function nextSteps(/** @type {Details} */ details) {
  const { diagnosis } = details.group;
  switch (diagnosis.verdict) {
    case "stuck":
      return suspectsRecord(diagnosis) ? stuckRecordSteps(details, diagnosis) : undefined;
    case "waiting":
    case "blocked": {
      const { topic, partition, transaction } = diagnosis;
      const firstRecord = recordLink(topic, partition, transaction.first_offset);
      const transactions = href(["cluster", "transactions"]);
      return html`${buttonLink(transactions, "Show open transactions", "clock")}
        ${buttonLink(firstRecord, "Open the record", "search")}`;
    }
    case "throttled":
      return buttonLink(href(["access", "quotas"]), "Show quotas", "access");
    case "late":
      return buttonLink(
        href(["topics", diagnosis.topic, "partitions"]),
        "Show the topic's partitions",
        "topic",
      );
  }
}

/** Names the member that a stuck or late partition is assigned to, with a leading space. */
function assignmentSentence(/** @type {Details} */ { group: { diagnosis }, members }) {
  if (diagnosis.verdict !== "stuck" && diagnosis.verdict !== "late") return undefined;

  const member = members.find(({ id }) => id === diagnosis.member);
  return member && ` The partition is assigned to ${member.client_id} on ${member.host}.`;
}

/** @param {Details} details */
function Explanation(details) {
  const { explanation } = details.group.diagnosis;
  const { label, tone } = verdictOf(details.group);
  const assignment = assignmentSentence(details);
  const steps = nextSteps(details);
  const advice = adviceFor(details);

  return html`<${Notice} tone=${tone} title=${tone && `${label}.`}>
    ${explanation}${assignment}
    ${advice && html`<p class="soft">${advice}</p>`}
    ${steps && html`<div class="row">${steps}</div>`}
  <//>`;
}

function retentionTone(/** @type {Api.GroupSummary} */ group) {
  if (Number(group.deleted) > 0) return "bad";
  if (expiresSoon(group) && !keepsUp(group)) return "warn";
  return undefined;
}

/**
 * Says when retention deletes unread records of the group.
 * @returns {{value: Children, detail?: string}}
 */
function untilRetention(/** @type {Details} */ { group, partitions }) {
  const { deleted, expires_in_ms: expiresInMs, lag } = group;

  // Retention has already reached the unread records.
  if (Number(deleted) > 0) {
    return { value: "Passed", detail: `${plural(deleted ?? 0, "unread record")} deleted` };
  }
  if (expiresInMs === "0") return { value: "Now", detail: "Unread records may be deleted" };

  // A limit will reach them later. A size limit can do so before the time limit.
  const time = expiresInMs && html`<${Duration} value=${expiresInMs} />`;
  if (group.has_size_limit) {
    const value = time ? html`≤ ${time}` : "By size";
    return { value, detail: "A size limit also deletes records" };
  }
  if (time) return { value: time, detail: "Then unread records are lost" };

  // No time is known: nothing is unread, a lookup has failed, or there is no limit.
  if (lag === "0") return { value: html`<${Absent} />`, detail: "No unread records" };
  const unknownPartition = partitions.find(hasUnknownExpiry);
  if (unknownPartition || lag === null) {
    const reason = unknownPartition?.expiry_error ?? unknownPartition?.time_lag_error;
    return { value: html`<${Unknown} reason=${reason} />` };
  }
  return { value: "Unlimited", detail: "The topics have no time limit" };
}

/** Returns whether a partition may have unread records whose expiry is unknown. */
function hasUnknownExpiry(/** @type {Api.PartitionView} */ { offset, lag, expiry }) {
  return offset !== null && lag !== "0" && expiry === null;
}

/** @param {Details} details */
function Retention(details) {
  const { value, detail } = untilRetention(details);
  const tone = retentionTone(details.group);
  return html`<${Stat} label="Until retention" detail=${detail} tone=${tone}>${value}<//>`;
}

/** Says which records the lag counts, or which part of it is known. */
function lagDetail(/** @type {Details} */ { group, partitions }) {
  const { known_lag: knownLag, unknown_partitions: unknown } = group.diagnosis;
  if (group.lag === null && knownLag !== null) {
    const known = integer(partitions.length - unknown);
    return `${compact(knownLag)} in ${known} of ${plural(partitions.length, "partition")}`;
  }

  return group.type === "share" ? "Unread or in flight" : "Unread records";
}

function timeLagDetail(/** @type {Details} */ { group, partitions }) {
  const reason = partitions.find((partition) => partition.time_lag_error)?.time_lag_error;
  if (reason) return `Unknown: ${reason}`;

  const allowed = group.diagnosis.allowed_delay;
  if (typeof allowed === "object") return `The allowed delay is ${duration(allowed.ms)}`;
  return "Age of the oldest unread record";
}

function trendDetail(/** @type {Details} */ { group }) {
  const { trend, catch_up_ms: catchUpMs } = group.diagnosis;
  if (catchUpMs && !keepsUp(group)) return `Catches up in ${duration(catchUpMs)}`;
  return trend && `${rate(trend.written_per_second)} written, ${rate(trend.read_per_second)} read`;
}

/** @param {NonNullable<Details["dead_letters"]>} props */
function DeadLetters({ topic, records }) {
  // The topic is null if it is unknown, and empty if the group has no dead-letter queue.
  const link = topic && html`<a href=${href(["topics", topic])}>${topic}</a>`;
  const detail = topic === "" ? "No dead-letter queue" : link;
  return html`<${Stat} label="Dead letters" detail=${detail}>
    <${Count} value=${records} />
  <//>`;
}

/** @param {Details} details */
function Figures(details) {
  const { group, dead_letters: deadLetters } = details;
  return html`<${Stats}>
    <${Stat} label="Lag" detail=${lagDetail(details)}>
      <${Lag} value=${group.lag} isCompacted=${group.has_compacted_lag} />
    <//>
    <${Stat} label="Time lag" detail=${timeLagDetail(details)}>
      <${TimeLag} ms=${group.time_lag_ms} />
    <//>
    <${Stat} label="Trend" detail=${trendDetail(details)}><${LagChange} group=${group} /><//>
    <${Retention} ...${details} />
    ${deadLetters && html`<${DeadLetters} ...${deadLetters} />`}
  <//>`;
}

/** @param {Details} details */
function Description({ group, coordinator, assignor }) {
  const type = `${group.type[0].toUpperCase()}${group.type.slice(1)} group`;
  const facts = [type, group.state, assignor && `assignor ${assignor}`].filter(Boolean);
  const link = html`<a href=${href(["cluster", "brokers", coordinator])}>broker ${coordinator}</a>`;
  return html`${facts.join(" · ")} · coordinated by ${link}`;
}

/** @param {Details} details */
function Actions(details) {
  const { group } = details;
  const deleteOffsets = html`<${Action} id="delete-offsets" text="Delete offsets"
    denied=${denial(details, "Delete")}>
    <${DeleteOffsets} group=${group} />
  <//>`;

  return html`
    <${Action} id="reset" icon="reload" text="Reset offsets" denied=${denial(details, "Read")}>
      <${ResetOffsets} group=${group} />
    <//>
    <${Action} id="allow-delay" icon="clock" text="Allowed delay">
      <${AllowDelay} group=${group} />
    <//>
    ${group.topics.length > 1 && deleteOffsets}
    <${Action} id="delete" icon="trash" text="Delete" denied=${denial(details, "Delete")}>
      <${DeleteGroup} group=${group} />
    <//>
    <${SkipRecord} group=${group} />`;
}

/** @param {{name: string, details: Details}} props */
function Consumption({ name, details }) {
  // A user without the permission already sees a notice.
  const hasHistory =
    !details.omissions.some((omission) => omission.subject === "history") &&
    !hasKafkaCoordinator(details);

  return html`
    <${Figures} ...${details} />
    ${hasHistory && html`<${History} charts=${CHARTS} subject=${name} hidesOmissions />`}
    <${Partitions} ...${details} denied=${denial(details, "Read")} />`;
}

/**
 * Everything below the header.
 * @param {{name: string, details: Details}} props
 */
function Body({ name, details }) {
  const needsExplanation = details.group.diagnosis.verdict !== "current";
  return html`
    ${needsExplanation && html`<${Explanation} ...${details} />`}
    ${hasTopics(details.group) && html`<${Consumption} name=${name} details=${details} />`}
    <${Members} ...${details} />
    <${Rebalances} ...${details} />`;
}

/** @param {{group: string}} props */
export default function Group({ group: name }) {
  const resource = /** @type {Resource<Details>} */ (
    useApi("group", { group: name }, { everyMs: 5000 })
  );
  const details = resource.data;

  const crumbs = [{ label: "Groups", href: href(["groups"]) }];
  const status = details && html`<${Verdict} group=${details.group} />`;
  const description = details && html`<${Description} ...${details} />`;

  return html`
    <${PageHeader} title=${name} crumbs=${crumbs} status=${status} description=${description}>
      ${details && html`<${Actions} ...${details} />`}
    <//>
    <${Loaded} resource=${resource}>
      ${(details) => html`<${Body} name=${name} details=${details} />`}
    <//>`;
}
