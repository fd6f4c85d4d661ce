/** The links of the problems of groups, clients and connectors. */

import { plural } from "../../lib/format.js";
import { href } from "../../lib/route.js";
import { toneOf } from "../cluster/findings.js";

/**
 * Maximum number of problems from one list, so that one kind of problem does not push the others
 * off the screen.
 */
const SHOWN_MAX = 4;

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

/** Returns the page that explains a problem of an application. */
function target(/** @type {Api.ProblemRow} */ { kind, subject }) {
  const name = subject ?? "";
  switch (kind) {
    case "hanging_transaction":
      return { href: href(["cluster", "transactions"]), area: "Transactions" };
    case "refused_client":
      return { href: href(["clients", "refusals"], { filter: name }), area: "Refusals" };
    default:
      return { href: href(["groups", name]), area: "Group" };
  }
}

/** @returns {Problem} */
const applicationProblem = (/** @type {Api.ProblemRow} */ row) => ({
  tone: toneOf(row),
  title: row.title ?? "",
  cause: row.message,
  ...target(row),
});

export function applicationFindings(/** @type {Api.ApplicationProblems} */ { problems }) {
  const isRefusal = (/** @type {Api.ProblemRow} */ { kind }) => kind === "refused_client";
  const ofGroups = problems.filter((row) => !isRefusal(row)).map(applicationProblem);
  const ofClients = problems.filter(isRefusal).map(applicationProblem);

  const groupsHref = href(["groups"], { sort: "verdict" });
  return [
    ...limited(ofGroups, "More groups are behind", groupsHref, "Groups"),
    ...limited(ofClients, "More clients are refused", href(["clients", "refusals"]), "Refusals"),
  ];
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
