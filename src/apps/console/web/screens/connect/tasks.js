/** The tasks of a connector, and the connector instance that starts them. */

import { html } from "../../lib/preact.js";
import { Empty } from "../../ui/feedback.js";
import { Table } from "../../ui/table.js";
import { Unknown } from "../../ui/value.js";
import { RestartTask } from "./changes.js";
import { State } from "./summary.js";

/** @param {import("../connector.js").TabProps} props */
export default function Tasks({ connector, instances, operate_denied: denied }) {
  /** @type {Column<Api.InstanceView>[]} */
  const columns = [
    {
      label: "Instance",
      cell: ({ task, causes: [root] }) => html`${task === null ? "Connector" : `Task ${task}`}
        ${root && html`<small class="clamped">${root.message ?? root.exception}</small>`}`,
    },
    { label: "State", cell: ({ state }) => html`<${State} state=${state} />` },
    {
      label: "Worker",
      cell: ({ worker }) => (worker ? html`<code>${worker}</code>` : html`<${Unknown} />`),
    },
    {
      label: "Actions",
      isAction: true,
      cell: ({ task }) =>
        task !== null &&
        html`<${RestartTask} connector=${connector} task=${task} denied=${denied} />`,
    },
  ];

  return html`<${Table} caption="Tasks" columns=${columns} rows=${instances}
    rowKey=${({ task }) => task ?? -1}
    empty=${html`<${Empty} icon="clock" title="No worker has started this connector yet" />`} />`;
}
