/** The log levels of a broker. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Loaded } from "../../ui/feedback.js";
import { Select } from "../../ui/form.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { Badge } from "../../ui/value.js";

const ROOT = "root";
const LEVELS = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"].map((value) => ({
  value,
  label: value,
}));
const INHERIT = { value: "", label: "Inherit from the parent logger" };

/** @param {{broker: number, logger: Api.Logger}} props */
function SetLevel({ broker, logger: { name, level: current } }) {
  const change = (/** @type {Fields} */ { level }) =>
    level === current ? null : { broker, logger: name, level: level || null };
  const options = name === ROOT ? LEVELS : [...LEVELS, INHERIT];

  return html`<${ChangeDialog} name="set-log-level" title="Log level of ${name}" submit="Apply"
    change=${change} done="Changed the log level of ${name}.">
    <${Select} label="Level" name="level" options=${options} defaultValue=${current} />
  <//>`;
}

/** @param {Api.Logger} logger */
const level = ({ level }) =>
  level === "DEBUG" || level === "TRACE"
    ? html`<${Badge} tone="warn">${level}<//>`
    : html`<span class="soft">${level}</span>`;

/** @param {import("../broker.js").TabProps} props */
export default function Loggers({ broker, denied }) {
  const list = useList();

  const edit = (/** @type {Api.Logger} */ logger) =>
    html`<${Action} id="level:${logger.name}" kind="quiet" icon="edit"
      label="Change the level of ${logger.name}" denied=${denied("alter_configs")}>
      <${SetLevel} broker=${broker.id} logger=${logger} />
    <//>`;
  /** @type {Column<Api.Logger>[]} */
  const columns = [
    { label: "Logger", cell: ({ name }) => html`<code>${name}</code>` },
    { label: "Level", isBesideName: true, cell: level },
    { label: "Actions", isAction: true, cell: edit },
  ];

  const page = (/** @type {Api.Logger[]} */ loggers) => {
    const rows = [...loggers].sort((a, b) => Number(b.name === ROOT) - Number(a.name === ROOT));
    return localPage(list, rows, columns, ({ name, level }) => `${name} ${level}`);
  };

  return html`
    <div class="toolbar"><${Filter} list=${list} label="Filter by logger or level" /></div>
    <${Loaded} resource=${useApi("cluster/loggers", { broker: broker.id })}>${({ loggers }) => html`
      <${Table} caption="Log levels" columns=${columns} rowKey=${({ name }) => name} list=${list}
        page=${page(loggers)} />`}
    <//>`;
}
