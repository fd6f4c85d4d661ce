/** The tasks of a connector, and the connector instance that starts them. */

import { html } from "../../lib/preact.js";
import { Empty } from "../../ui/feedback.js";
import { Table } from "../../ui/table.js";
import { Unknown } from "../../ui/value.js";
import { RestartTask } from "./changes.js";
import { State } from "./summary.js";

/** The name of an instance, above the root cause of its failure if it has failed. */
function instanceName(/** @type {Api.InstanceView} */ { task, causes: [rootCause] }) {
  const name = task === null ? "Connector" : `Task ${task}`;
  if (!rootCause) return name;
  return html`${name}<small class="clamped">${rootCause.message ?? rootCause.exception}</small>`;
}

function workerName(/** @type {Api.InstanceView} */ { worker }) {
  if (!worker) return html`<${Unknown} />`;
  return html`<code>${worker}</code>`;
}

/** @param {import("../connector.js").TabProps} props */
export default function Tasks({ connector, instances, operate_denied: denied }) {
  const restartButton = (/** @type {Api.InstanceView} */ { task }) =>
    task !== null && html`<${RestartTask} connector=${connector} task=${task} denied=${denied} />`;

  /** @type {Column<Api.InstanceView>[]} */
  const columns = [
    { label: "Instance", cell: instanceName },
    { label: "State", cell: ({ state }) => html`<${State} state=${state} />` },
    { label: "Worker", cell: workerName },
    { label: "Actions", isAction: true, cell: restartButton },
  ];
  // The connector instance has no task number.
  const keyOf = (/** @type {Api.InstanceView} */ { task }) => task ?? -1;
  const empty = html`<${Empty} icon="clock" title="No worker has started this connector yet" />`;

  return html`<${Table} caption="Tasks" columns=${columns} rows=${instances} rowKey=${keyOf}
    empty=${empty} />`;
}
