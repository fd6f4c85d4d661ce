/** The buttons and dialogs that operate a connector. */

import { html } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { IntegerField, TextArea } from "../../ui/form.js";

/**
 * `text` labels the button, and `title` the dialog. In the toast, the connector's name follows
 * `done`.
 * @satisfies {Record<string, {icon: IconName, text: string, title: string, done: string}>}
 */
const ACTIONS = {
  pause: { icon: "pause", text: "Pause", title: "Pause connector", done: "Pausing" },
  resume: { icon: "play", text: "Resume", title: "Resume connector", done: "Resuming" },
  stop: { icon: "stop", text: "Stop", title: "Stop connector", done: "Stopping" },
  restart: { icon: "reload", text: "Restart", title: "Restart connector", done: "Restarting" },
  restart_failed: {
    icon: "reload",
    text: "Restart failed tasks",
    title: "Restart failed tasks",
    done: "Restarting the failed tasks of",
  },
  reset_offsets: {
    icon: "trim",
    text: "Reset offsets",
    title: "Reset offsets",
    done: "Reset the offsets of",
  },
  delete: { icon: "trash", text: "Delete", title: "Delete connector", done: "Deleted" },
};

/**
 * Other props go to `Action`.
 * @param {{connector: Api.ConnectorSummary, action: keyof typeof ACTIONS}
 *   & import("../../ui/button.js").ButtonProps} props
 */
export function Operate({ connector: { cluster, name }, action, ...rest }) {
  const { icon, text, title, done } = ACTIONS[action];
  const leaveIfDeleted = () => {
    if (action === "delete") navigate(href(["connect"]), { replace: true });
  };

  return html`<${Action} id=${action} icon=${icon} text=${text} ...${rest}>
    <${ChangeDialog} name="operate-connector" title=${title} done="${done} ${name}."
      onApplied=${leaveIfDeleted} change=${() => ({ cluster, connector: name, action })} />
  <//>`;
}

/** @param {{connector: Api.ConnectorSummary, task: number, denied: string | null}} props */
export const RestartTask = ({ connector: { cluster, name }, task, denied }) =>
  html`<${Action} id="restart:${task}" kind="quiet" icon="reload" label="Restart task ${task}"
    denied=${denied}>
    <${ChangeDialog} name="operate-connector" title="Restart task"
      done="Restarting task ${task} of ${name}."
      change=${() => ({ cluster, connector: name, action: { restart_task: task } })} />
  <//>`;

/**
 * The offset of a sink is a Kafka offset. A source defines its own JSON format.
 * @param {{row: Api.OffsetView}} props
 */
function OffsetField({ row: { offset, sink } }) {
  if (sink) {
    return html`<${IntegerField} label="Offset in ${sink.topic}-${sink.partition}" name="offset"
      required defaultValue=${sink.offset} hint="The next record that the connector reads." />`;
  }

  return html`<${TextArea} label="Offset" name="offset" isCode defaultValue=${offset}
    hint="JSON in the format of the connector. An empty field resets the offset." />`;
}

/** @param {{connector: Api.ConnectorSummary, row: Api.OffsetView, denied: string | null}} props */
export function EditOffset({ connector: { cluster, name }, row, denied }) {
  const { partition, offset, sink } = row;
  const change = (/** @type {Fields} */ fields) => {
    const entered = sink ? `{"kafka_offset":${BigInt(fields.offset)}}` : fields.offset.trim();
    if (entered === offset) return null;
    return { cluster, connector: name, partition, offset: entered || null };
  };
  const partitionName = sink ? `${sink.topic}-${sink.partition}` : partition;

  return html`<${Action} id="offset:${partition}" kind="quiet" icon="edit"
    label="Edit the offset of ${partitionName}" denied=${denied}>
    <${ChangeDialog} name="set-connector-offset" title="Edit offset" submit="Set offset"
      change=${change} done="Set an offset of ${name}.">
      <${OffsetField} row=${row} />
    <//>
  <//>`;
}
