/** The voters and observers of the metadata log. */

import { duration, integer } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { Loaded } from "../../ui/feedback.js";
import { Table } from "../../ui/table.js";
import { Badge, Integer, Unknown } from "../../ui/value.js";
import { brokerHref } from "./findings.js";

/** @type {Record<string, Children>} */
const ROLES = {
  leader: html`<${Badge} tone="info">Leader<//>`,
  voter: "Voter",
  observer: html`<span class="soft">Observer</span>`,
};

/** Followers fetch twice a second, so a shorter time is no sign of lag. */
const RECENT_MS = 2000;

function caughtUp(/** @type {Api.QuorumMember} */ { caught_up_ms_ago: ms }) {
  if (ms === null) return html`<${Unknown} />`;
  return Number(ms) < RECENT_MS ? "now" : `${duration(ms)} ago`;
}

/**
 * Links to a member that is also a broker.
 * @type {(member: Api.QuorumMember, brokers: Api.Broker[]) => Children}
 */
function nodeCell({ id }, brokers) {
  const isBroker = brokers.some((broker) => broker.id === id);
  if (isBroker) return html`<a href=${brokerHref(id)}>Node ${id}</a>`;
  return `Node ${id}`;
}

/** The log end offset of a member whose position the leader does not know. */
const UNKNOWN_OFFSET = "-1";

function offsetCell(/** @type {Api.QuorumMember} */ { log_end_offset: offset }) {
  const value = offset === UNKNOWN_OFFSET ? null : offset;
  return html`<${Integer} value=${value} />`;
}

function lagCell(/** @type {Api.QuorumMember} */ { log_end_offset: offset, lag }) {
  const value = offset === UNKNOWN_OFFSET ? null : lag;
  return html`<${Integer} value=${value} />`;
}

function endpointsCell(/** @type {Api.QuorumMember} */ { endpoints }) {
  if (endpoints.length === 0) return html`<span class="soft">–</span>`;
  return html`<code>${endpoints.join(", ")}</code>`;
}

/** @returns {Column<Api.QuorumMember>[]} */
const columns = (/** @type {Api.Broker[]} */ brokers) => [
  { label: "Node", cell: (member) => nodeCell(member, brokers) },
  { label: "Role", isBesideName: true, cell: ({ role }) => ROLES[role] },
  { label: "Log end offset", isNumeric: true, cell: offsetCell },
  { label: "Lag", isNumeric: true, cell: lagCell },
  { label: "Caught up", cell: caughtUp },
  { label: "Endpoints", isWide: true, cell: endpointsCell },
];

function describe(
  /** @type {Api.Quorum} */ { members, leader_epoch: epoch, high_watermark: highWatermark },
) {
  const voters = members.filter(({ role }) => role !== "observer").length;
  const majority =
    voters === 1 ? "the only voter" : `${Math.floor(voters / 2) + 1} of the ${voters} voters`;
  const position = `Leader epoch ${epoch}, high watermark ${integer(highWatermark)}`;
  return `Changes of the metadata need ${majority}. ${position}.`;
}

/** @param {{quorum: Api.Quorum, brokers: Api.Broker[]}} props */
const Members = ({ quorum, brokers }) => html`
  <p class="soft">${describe(quorum)}</p>
  <${Table} caption="Members of the quorum" columns=${columns(brokers)} rows=${quorum.members}
    rowKey=${({ id, directory }) => `${id} ${directory}`} />`;

/** @param {import("./summary.js").TabProps} props */
export default function Quorum({ cluster }) {
  const resource = useApi("cluster/quorum", {}, { everyMs: 5000 });

  const brokers = cluster.data?.brokers ?? [];

  return html`<${Loaded} resource=${resource}>
    ${(quorum) => html`<${Members} quorum=${quorum} brokers=${brokers} />`}
  <//>`;
}
