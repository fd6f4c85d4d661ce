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
function levelCell({ level }) {
  const isVerbose = level === "DEBUG" || level === "TRACE";
  if (isVerbose) return html`<${Badge} tone="warn">${level}<//>`;
  return html`<span class="soft">${level}</span>`;
}

/** @param {{broker: number, logger: Api.Logger, denied: Denial}} props */
const EditAction = ({ broker, logger, denied }) =>
  html`<${Action} id="level:${logger.name}" kind="quiet" icon="edit"
    label="Change the level of ${logger.name}" denied=${denied}>
    <${SetLevel} broker=${broker} logger=${logger} />
  <//>`;

/**
 * The loggers that pass the filter, with the root logger first.
 * @param {object} props
 * @param {number} props.broker
 * @param {Api.Logger[]} props.loggers
 * @param {import("../../ui/table.js").List} props.list
 * @param {Denial} props.denied
 */
function LoggerTable({ broker, loggers, list, denied }) {
  /** @type {Column<Api.Logger>[]} */
  const columns = [
    { label: "Logger", cell: ({ name }) => html`<code>${name}</code>` },
    { label: "Level", isBesideName: true, cell: levelCell },
    {
      label: "Actions",
      isAction: true,
      cell: (logger) => html`<${EditAction} broker=${broker} logger=${logger} denied=${denied} />`,
    },
  ];

  const root = loggers.filter(({ name }) => name === ROOT);
  const others = loggers.filter(({ name }) => name !== ROOT);
  const page = localPage(
    list,
    [...root, ...others],
    columns,
    ({ name, level }) => `${name} ${level}`,
  );

  return html`<${Table} caption="Log levels" columns=${columns} rowKey=${({ name }) => name}
    list=${list} page=${page} />`;
}

/** @param {import("../broker.js").TabProps} props */
export default function Loggers({ broker, denied }) {
  const list = useList();
  const resource = useApi("cluster/loggers", { broker: broker.id });
  const denial = denied("alter_configs");

  return html`
    <div class="toolbar"><${Filter} list=${list} label="Filter by logger or level" /></div>
    <${Loaded} resource=${resource}>${({ loggers }) => html`
      <${LoggerTable} broker=${broker.id} loggers=${loggers} list=${list} denied=${denial} />`}
    <//>`;
}
