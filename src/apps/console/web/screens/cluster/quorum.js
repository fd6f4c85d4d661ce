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

/** @returns {Column<Api.QuorumMember>[]} */
const columns = (/** @type {Api.Broker[]} */ brokers) => [
  {
    label: "Node",
    cell: ({ id }) =>
      brokers.some((one) => one.id === id)
        ? html`<a href=${brokerHref(id)}>Node ${id}</a>`
        : `Node ${id}`,
  },
  { label: "Role", isBesideName: true, cell: ({ role }) => ROLES[role] },
  {
    label: "Log end offset",
    isNumeric: true,
    cell: (row) =>
      html`<${Integer} value=${row.log_end_offset === "-1" ? null : row.log_end_offset} />`,
  },
  {
    label: "Lag",
    isNumeric: true,
    cell: (row) => html`<${Integer} value=${row.log_end_offset === "-1" ? null : row.lag} />`,
  },
  { label: "Caught up", cell: caughtUp },
  {
    label: "Endpoints",
    isWide: true,
    cell: ({ endpoints }) =>
      endpoints.length
        ? html`<code>${endpoints.join(", ")}</code>`
        : html`<span class="soft">–</span>`,
  },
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

/** @param {import("./summary.js").TabProps} props */
export default function Quorum({ cluster }) {
  const resource = useApi("cluster/quorum", {}, { everyMs: 5000 });

  return html`<${Loaded} resource=${resource}>${(quorum) => html`
    <p class="soft">${describe(quorum)}</p>
    <${Table} caption="Members of the quorum" columns=${columns(cluster.data?.brokers ?? [])}
      rows=${quorum.members} rowKey=${({ id, directory }) => `${id} ${directory}`} />`}
  <//>`;
}
