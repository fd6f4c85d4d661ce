/** Problems of groups, connectors and clients, from the first page of their lists. */

import { compact, plural } from "../../lib/format.js";
import { href } from "../../lib/route.js";

/**
 * Maximum number of problems from one list, so that one kind of problem does not push the others
 * off the screen.
 */
const SHOWN_MAX = 4;
/** A refusal is a problem for this long after its last occurrence. */
const REFUSAL_AGE_MAX_MS = 10 * 60_000;

/** @type {Record<string, [Problem["tone"], string]>} */
const VERDICTS = {
  stuck: ["bad", "is stuck"],
  not_committing: ["warn", "does not commit"],
  falling_behind: ["warn", "is falling behind"],
  throttled: ["warn", "is throttled"],
  skewed: ["warn", "lags on one partition"],
  rebalancing: ["warn", "keeps rebalancing"],
};

/**
 * Replaces the problems beyond the limit with a link to their list. A single surplus problem stays,
 * because the link would take the same room.
 * @param {Problem[]} problems
 * @param {string} title
 * @param {string} link
 * @param {string} area
 * @returns {Problem[]}
 */
function limited(problems, title, link, area) {
  if (problems.length <= SHOWN_MAX + 1) return problems;
  const { tone } = problems[SHOWN_MAX];
  return [
    ...problems.slice(0, SHOWN_MAX),
    { tone, title, cause: "The list shows all of them.", href: link, area },
  ];
}

function isProblem(/** @type {Api.Diagnosis} */ diagnosis) {
  if (diagnosis.verdict === "rebalancing") return diagnosis.rebalances !== null;
  return diagnosis.verdict in VERDICTS;
}

/** Makes the first letter a capital, and adds a full stop if it is missing. */
const asSentence = (/** @type {string} */ text) =>
  text.replace(/^./, (letter) => letter.toUpperCase()).replace(/([^.])$/, "$1.");

/**
 * Reports each hanging transaction once, with the groups that wait for it.
 * @returns {Problem[]}
 */
function transactionFindings(/** @type {Api.GroupSummary[]} */ groups) {
  // A transaction is identified by its producer, or by its partition if the producer is unknown.
  /** @type {Map<unknown, {partition: string, offset: string, groupNames: string[]}>} */
  const transactions = new Map();
  for (const { name, diagnosis } of groups) {
    if (diagnosis?.verdict !== "blocked") continue;

    const partition = `${diagnosis.topic}-${diagnosis.partition}`;
    const { producer_id: producerId, first_offset: offset } = diagnosis.transaction;
    const key = producerId ?? partition;
    const transaction = transactions.get(key);
    if (transaction) transaction.groupNames.push(name);
    else transactions.set(key, { partition, offset, groupNames: [name] });
  }

  return [...transactions.values()].map(({ partition, offset, groupNames }) => {
    const blocked = `${plural(groupNames.length, "group")}: ${groupNames.join(", ")}`;
    return {
      tone: "bad",
      title: `A transaction hangs in ${partition}`,
      cause: `It starts at offset ${offset}, and blocks ${blocked}.`,
      href: href(["cluster", "transactions"]),
      area: "Transactions",
    };
  });
}

/** Returns a sentence about the lag of a group with a leading space, or "" if it is unknown. */
function lagSentence(/** @type {Api.GroupSummary} */ { lag, has_compacted_lag: isCompacted }) {
  if (lag === null) return "";

  const bound = isCompacted ? "up to " : "";
  const unit = lag === "1" ? "record" : "records";
  return ` Lag: ${bound}${compact(lag)} ${unit}.`;
}

export function groupFindings(/** @type {Api.Output<"groups">} */ { items }) {
  const problems = transactionFindings(items);
  for (const group of items) {
    const { name, diagnosis } = group;
    if (!diagnosis || !isProblem(diagnosis)) continue;

    const [tone, state] = VERDICTS[diagnosis.verdict];
    const title = `Group ${name} ${state}`;
    const cause = asSentence(diagnosis.explanation) + lagSentence(group);
    problems.push({ tone, title, cause, href: href(["groups", name]), area: "Group" });
  }

  const listHref = href(["groups"], { sort: "verdict" });
  return limited(problems, "More groups are behind", listHref, "Groups");
}

/** @returns {Problem} */
function connectorProblem(/** @type {Api.ConnectorList["items"][number]} */ connector) {
  const { cluster, name, tasks, failed_tasks: failedTasks, failure } = connector;
  const sentences = [];
  if (failedTasks > 0) sentences.push(`${failedTasks} of ${plural(tasks, "task")} stopped.`);
  if (failure) sentences.push(failure);

  return {
    tone: "bad",
    title: `Connector ${name} has failed`,
    cause: sentences.join(" "),
    href: href(["connect", cluster, name]),
    area: "Connector",
  };
}

export function connectorFindings(/** @type {Api.ConnectorList} */ { items }) {
  const failed = items.filter(({ state }) => state.toLowerCase() === "failed");
  const problems = failed.map(connectorProblem);
  return limited(problems, "More connectors have failed", href(["connect"]), "Connect");
}

function refusalCause(/** @type {Api.RefusalRow} */ { client, cause }) {
  switch (cause.kind) {
    case "acl": {
      const resource =
        cause.resource === "cluster"
          ? "the cluster"
          : `${cause.resource.replace("_", " ")} ${cause.name}`;
      return `${client.principal} lacks the permission ${cause.operation} on ${resource}`;
    }
    case "tls":
      return `The TLS handshake fails: ${cause.reason}`;
    case "sasl": {
      const reason = cause.reason.replace(/^(authentication failed: )+/i, "");
      return `The login fails on listener ${client.listener}: ${reason}`;
    }
    case "connection_limit":
      return `A connection limit is reached: ${cause.reason}`;
    case "record_too_large":
      return `Its records exceed max.message.bytes of topic ${cause.topic}`;
    case "request_too_large":
      return "Its requests are too large";
    default:
      return "The cause is unknown to this version of Ottla";
  }
}

/** A user with few permissions causes denials by browsing the console. */
const isBrowsing = (/** @type {Api.RefusalRow} */ { cause, client }) =>
  cause.kind === "acl" && client.client_id === "ottla-console";

/** A quota only delays requests, so it is no problem by itself. */
function isCurrentProblem(/** @type {Api.RefusalRow} */ row) {
  if (row.cause.kind === "quota" || row.is_allowed_now || isBrowsing(row)) return false;
  return Date.now() - Number(row.last_ms) < REFUSAL_AGE_MAX_MS;
}

const clientName = (/** @type {Api.RefusalRow} */ { client }) =>
  client.client_id || client.principal || client.host;

/** @returns {Problem} */
function refusalProblem(/** @type {Api.RefusalRow} */ row) {
  const name = clientName(row);
  const subject = name === row.client.host ? `A client at ${name}` : `Client ${name}`;
  const reason = refusalCause(row).replace(/\.$/, "");

  return {
    tone: "warn",
    title: `${subject} is refused`,
    cause: `${reason}. Refused ${plural(row.count, "time")}.`,
    href: href(["clients", "refusals"], { filter: name }),
    area: "Refusals",
  };
}

/** Reports the latest refusal of each client. `items` has the latest refusals first. */
export function refusalFindings(/** @type {Api.Output<"refusals">} */ { items }) {
  const latestByClient = new Map();
  for (const row of items.filter(isCurrentProblem)) {
    const name = clientName(row);
    if (!latestByClient.has(name)) latestByClient.set(name, row);
  }

  const names = [...latestByClient.keys()].sort();
  const problems = names.map((name) => refusalProblem(latestByClient.get(name)));

  return limited(problems, "More clients are refused", href(["clients", "refusals"]), "Refusals");
}
