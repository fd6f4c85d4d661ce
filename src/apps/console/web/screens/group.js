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
  reading:
    "The lag counts from the last commit, so it includes records that the consumers have already fetched.",
  not_committing:
    "Either the application commits this rarely, or it hangs while its client prefetches.",
  blocked: "Consumers with read_committed cannot continue until the transaction is aborted.",
  waiting: "Consumers with read_committed continue when the transaction commits or aborts.",
  rebalancing: "Frequent rebalances mean that members restart, or exceed max.poll.interval.ms.",
  skewed: "A frequent key or one slow member is the usual cause.",
};

const UNSAMPLED =
  "Apache Kafka coordinates this group and keeps no samples, so it is unknown whether the group is stuck.";

const hasKafkaCoordinator = (/** @type {Details} */ { omissions, coordinator }) =>
  omissions.some((omission) => omission.broker === coordinator && omission.code === "unsupported");

const denial = (
  /** @type {Details} */ { group, operations },
  /** @type {"Read" | "Delete"} */ operation,
) =>
  !operations.includes(operation.toLowerCase()) &&
  `You lack the permission ${operation} on group ${group.name}.`;

/** Returns false if several partitions have stopped, and nothing points to one of their records. */
const suspectsRecord = (/** @type {Api.Diagnosis} */ diagnosis) =>
  diagnosis.verdict === "stuck" &&
  (diagnosis.cause === "refetching" || diagnosis.stuck_partitions === 1);

function scalingAdvice(/** @type {Details} */ { members, partitions }) {
  const assigned = partitions.filter(({ member }) => member !== null).length;
  if (assigned === 0) return undefined;
  const size = `The group has ${plural(members.length, "member")} for ${plural(assigned, "partition")}`;
  return assigned > members.length
    ? `${size}, so more members can share the work.`
    : `${size}, so more members would be idle. Process records faster, or add partitions and members.`;
}

function adviceFor(/** @type {Details} */ details) {
  const { diagnosis } = details.group;
  switch (diagnosis.verdict) {
    case "stuck":
      return suspectsRecord(diagnosis)
        ? "A consumer that commits in batches restarts before the failing record. Find its offset in the application's log."
        : "Several partitions have stopped. Check the application and the services that it depends on.";
    case "falling_behind":
      return scalingAdvice(details);
    case "behind":
      return hasKafkaCoordinator(details) && UNSAMPLED;
    case "rebalancing":
      return diagnosis.rebalances && ADVICE.rebalancing;
    default:
      return ADVICE[diagnosis.verdict];
  }
}

/** The links and buttons that lead from a verdict to its cause. */
function nextSteps(/** @type {Details} */ details) {
  const { diagnosis } = details.group;
  /** @type {(to: string, text: string, icon: IconName) => Children} */
  const link = (to, text, icon) =>
    html`<a class="button" href=${to}><${Icon} name=${icon} />${text}</a>`;
  switch (diagnosis.verdict) {
    case "stuck": {
      const { topic, partition, offset } = diagnosis;
      if (!suspectsRecord(diagnosis)) return undefined;
      const row = details.partitions.find(
        (row) => row.topic === topic && row.partition === partition,
      );
      const open = link(recordLink(topic, partition, offset), "Open the record", "search");
      // Skipping a later record would also skip the uncommitted records before it.
      if ((row?.first_unread ?? row?.offset) !== offset) return open;
      return html`${open}
        <${Action} id=${skipAction(topic, partition, offset)} icon="skip" text="Skip the record"
          denied=${denial(details, "Read")} />`;
    }
    case "waiting":
    case "blocked": {
      const { topic, partition, transaction } = diagnosis;
      return html`${link(href(["cluster", "transactions"]), "Show open transactions", "clock")}
        ${link(recordLink(topic, partition, transaction.first_offset), "Open the record", "search")}`;
    }
    case "throttled":
      return link(href(["access", "quotas"]), "Show quotas", "access");
    case "skewed":
      return link(
        href(["topics", diagnosis.topic, "partitions"]),
        "Show the topic's partitions",
        "topic",
      );
  }
}

/** @param {Details} details */
function Explanation(details) {
  const { group, members } = details;
  const { verdict, explanation } = group.diagnosis;
  const id = verdict === "stuck" || verdict === "skewed" ? group.diagnosis.member : null;
  const { label, tone } = verdictOf(group);
  const member = members.find((member) => member.id === id);
  const steps = nextSteps(details);
  const advice = adviceFor(details);
  return html`<${Notice} tone=${tone} title=${tone && `${label}.`}>
    ${explanation}${member && ` The partition is assigned to ${member.client_id} on ${member.host}.`}
    ${advice && html`<p class="soft">${advice}</p>`}
    ${steps && html`<div class="row">${steps}</div>`}
  <//>`;
}

/** @param {Details} details */
function Retention({ group, partitions }) {
  const tone =
    Number(group.deleted) > 0 ? "bad" : expiresSoon(group) && !keepsUp(group) ? "warn" : undefined;
  /** @type {(value: Children, detail?: string) => Children} */
  const stat = (value, detail) =>
    html`<${Stat} label="Until retention" detail=${detail} tone=${tone}>${value}<//>`;
  if (tone === "bad")
    return stat("Passed", `${plural(group.deleted ?? 0, "unread record")} deleted`);
  if (group.expires_in_ms === "0") return stat("Now", "Unread records may be deleted");
  const time = group.expires_in_ms && html`<${Duration} value=${group.expires_in_ms} />`;
  if (group.has_size_limit)
    return stat(time ? html`≤ ${time}` : "By size", "A size limit also deletes records");
  if (time) return stat(time, "Then unread records are lost");
  if (group.lag === "0") return stat(html`<${Absent} />`, "No unread records");
  const unknown = partitions.find(
    (one) => one.offset !== null && one.lag !== "0" && one.expiry === null,
  );
  if (!unknown && group.lag !== null) return stat("Unlimited", "The topics have no time limit");
  return stat(html`<${Unknown} reason=${unknown?.expiry_error ?? unknown?.time_lag_error} />`);
}

/** @param {Details} details */
function Figures(details) {
  const { group, partitions, dead_letters: deadLetters } = details;
  const {
    verdict,
    trend,
    catch_up_ms: catchUpMs,
    known_lag: knownLag,
    unknown_partitions: unknown,
  } = group.diagnosis;
  const known = `${integer(partitions.length - unknown)} of ${plural(partitions.length, "partition")}`;
  const records =
    group.type === "share"
      ? "Unread or in flight"
      : verdict === "reading"
        ? "Uncommitted records"
        : "Unread records";
  const lagDetail =
    group.lag === null && knownLag !== null ? `${compact(knownLag)} in ${known}` : records;
  const reason = partitions.find((partition) => partition.time_lag_error)?.time_lag_error;
  const rates =
    trend && `${rate(trend.written_per_second)} written, ${rate(trend.read_per_second)} read`;
  const trendDetail = catchUpMs && !keepsUp(group) ? `Catches up in ${duration(catchUpMs)}` : rates;
  const queue =
    deadLetters?.topic &&
    html`<a href=${href(["topics", deadLetters.topic])}>${deadLetters.topic}</a>`;
  return html`<${Stats}>
    <${Stat} label="Lag" detail=${lagDetail}><${Lag} value=${group.lag} isCompacted=${group.has_compacted_lag} /><//>
    <${Stat} label="Time lag" detail=${reason ? `Unknown: ${reason}` : `Age of the oldest ${verdict === "reading" ? "uncommitted" : "unread"} record`}>
      <${TimeLag} ms=${group.time_lag_ms} /><//>
    <${Stat} label="Trend" detail=${trendDetail}><${LagChange} group=${group} /><//>
    <${Retention} ...${details} />
    ${
      deadLetters &&
      html`<${Stat} label="Dead letters" detail=${deadLetters.topic === "" ? "No dead-letter queue" : queue}>
      <${Count} value=${deadLetters.records} /><//>`
    }
  <//>`;
}

/** @param {Details} details */
const Description = ({ group, coordinator, assignor }) => html`
  ${[
    `${group.type[0].toUpperCase()}${group.type.slice(1)} group`,
    group.state,
    assignor && `assignor ${assignor}`,
  ]
    .filter(Boolean)
    .join(
      " · ",
    )}${" · coordinated by "}<a href=${href(["cluster", "brokers", coordinator])}>broker ${coordinator}</a>`;

/** @param {Details} details */
const Actions = (details) => html`
  <${Action} id="reset" icon="reload" text="Reset offsets" denied=${denial(details, "Read")}>
    <${ResetOffsets} group=${details.group} /><//>
  ${
    details.group.topics.length > 1 &&
    html`<${Action} id="delete-offsets" text="Delete offsets" denied=${denial(details, "Delete")}>
      <${DeleteOffsets} group=${details.group} /><//>`
  }
  <${Action} id="delete" icon="trash" text="Delete" denied=${denial(details, "Delete")}>
    <${DeleteGroup} group=${details.group} /><//>
  <${SkipRecord} group=${details.group} />`;

/** @param {{group: string}} props */
export default function Group({ group: name }) {
  const resource = /** @type {Resource<Details>} */ (
    useApi("group", { group: name }, { everyMs: 5000 })
  );
  const details = resource.data;
  // Brokers do not sample share groups, and a user without the permission already sees a notice.
  const hasHistory =
    details?.group.type !== "share" &&
    !details?.omissions.some((omission) => omission.subject === "history");
  return html`
    <${PageHeader} title=${name} crumbs=${[{ label: "Groups", href: href(["groups"]) }]}
      status=${details && html`<${Verdict} group=${details.group} />`}
      description=${details && html`<${Description} ...${details} />`}>
      ${details && html`<${Actions} ...${details} />`}
    <//>
    <${Loaded} resource=${resource}>${(details) => html`
      ${details.group.diagnosis.verdict !== "current" && html`<${Explanation} ...${details} />`}
      ${
        hasTopics(details.group) &&
        html`<${Figures} ...${details} />
        ${hasHistory && !hasKafkaCoordinator(details) && html`<${History} charts=${CHARTS} subject=${name} hidesOmissions />`}
        <${Partitions} ...${details} denied=${denial(details, "Read")} />`
      }
      <${Members} ...${details} />
      <${Rebalances} ...${details} />`}
    <//>`;
}
