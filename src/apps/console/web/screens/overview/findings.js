// @ts-check
/** Problems of groups, connectors and clients, from the first page of their lists. */

import { compact, plural } from "../../lib/format.js";
import { href } from "../../lib/route.js";

/** @typedef {import("../../ui/problems.js").Problem} Problem */

/** Maximum number of problems from one list, so that one kind of problem does not push the others off the screen. */
const SHOWN_MAX = 4;
/** A refusal is a problem for this long after its last occurrence. */
const REFUSAL_AGE_MAX_MS = 10 * 60_000;
/** A single rebalance is normal. */
const REBALANCES_MIN = 3;

const VERDICTS = {
  stuck: ["bad", "is stuck"],
  blocked: ["bad", "is blocked by a transaction"],
  too_slow: ["warn", "is falling behind"],
  throttled: ["warn", "is throttled"],
  skewed: ["warn", "lags on one partition"],
  rebalancing: ["warn", "keeps rebalancing"],
};

/**
 * Replaces the problems beyond the limit with a link to their list.
 * @param {Problem[]} problems
 * @returns {Problem[]}
 */
function limited(problems, title, link, area) {
  if (problems.length <= SHOWN_MAX + 1) return problems;
  const { tone } = problems[SHOWN_MAX];
  return [...problems.slice(0, SHOWN_MAX), { tone, title, cause: "The list shows all of them.", href: link, area }];
}

function isProblem({ diagnosis }) {
  if (diagnosis?.verdict === "rebalancing") return diagnosis.rebalances?.count >= REBALANCES_MIN;
  return diagnosis && diagnosis.verdict in VERDICTS;
}

const capitalized = (text) => text.replace(/^./, (letter) => letter.toUpperCase()).replace(/([^.])$/, "$1.");

export function groupFindings({ items }) {
  const problems = items.filter(isProblem).map(({ name, lag, diagnosis }) => {
    const [tone, state] = VERDICTS[diagnosis.verdict];
    const amount = lag === null ? "" : ` Lag: ${compact(lag)} ${lag === "1" ? "record" : "records"}.`;
    const cause = capitalized(diagnosis.explanation) + amount;
    return { tone, title: `Group ${name} ${state}`, cause, href: href(["groups", name]), area: "Group" };
  });
  return limited(problems, "More groups are behind", href(["groups"], { sort: "verdict" }), "Groups");
}

export function connectorFindings({ items }) {
  const problems = items
    .filter(({ state }) => state.toLowerCase() === "failed")
    .map(({ cluster, name, tasks, failed_tasks: failed, failure }) => ({
      tone: "bad",
      title: `Connector ${name} has failed`,
      cause: [failed > 0 && `${failed} of ${plural(tasks, "task")} stopped.`, failure].filter(Boolean).join(" "),
      href: href(["connect", cluster, name]),
      area: "Connector",
    }));
  return limited(problems, "More connectors have failed", href(["connect"]), "Connect");
}

function refusalCause({ client, cause }) {
  switch (cause.kind) {
    case "acl": {
      const resource =
        cause.resource === "cluster" ? "the cluster" : `${cause.resource.replace("_", " ")} ${cause.name}`;
      return `${client.principal} lacks the permission ${cause.operation} on ${resource}`;
    }
    case "tls":
      return `The TLS handshake fails: ${cause.reason}`;
    case "sasl":
      return `The login fails: ${cause.reason}`;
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
const isBrowsing = ({ cause, client }) => cause.kind === "acl" && client.client_id === "ottla-console";

/** Reports the latest refusal of each client. A quota only delays requests, so it is no problem by itself. */
export function refusalFindings({ items }) {
  const current = items
    .filter((row) => row.cause.kind !== "quota" && !isBrowsing(row))
    .filter((row) => !row.is_allowed_now && Date.now() - Number(row.last_ms) < REFUSAL_AGE_MAX_MS);
  const nameOf = ({ client }) => client.client_id || client.principal || client.host;
  const names = [...new Set(current.map(nameOf))].sort();
  const problems = names.map((name) => {
    const row = current.find((row) => nameOf(row) === name);
    return {
      tone: /** @type {const} */ ("warn"),
      title: name === row.client.host ? `A client at ${name} is refused` : `Client ${name} is refused`,
      cause: `${refusalCause(row).replace(/\.$/, "")}. Refused ${plural(row.count, "time")}.`,
      href: href(["clients", "refusals"], { filter: name }),
      area: "Refusals",
    };
  });
  return limited(problems, "More clients are refused", href(["clients", "refusals"]), "Refusals");
}
