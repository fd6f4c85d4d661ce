/** The settings of a connector. */

import { html } from "../../lib/preact.js";
import { CopyButton } from "../../ui/button.js";
import { Action } from "../../ui/dialog.js";
import { Filter, localPage, Table, useList } from "../../ui/table.js";
import { SettingValue } from "../../ui/value.js";
import { EditConnector } from "./editor.js";
import { MASK } from "./summary.js";

/** @type {Column<[string, string]>[]} */
const COLUMNS = [
  { label: "Setting", cell: ([name]) => html`<code>${name}</code>` },
  {
    label: "Value",
    isWide: true,
    cell: ([name, value]) => html`<${SettingValue} name=${name} value=${value} />`,
  },
];

/** @param {import("../connector.js").TabProps} props */
export default function Settings({ connector, settings, edit_denied: denied }) {
  const list = useList({ limit: 200 });
  const rows = Object.entries(settings);
  const hasMasks = rows.some(([, value]) => value.includes(MASK));
  const maskHint = html`<p class="hint">
    ${MASK} stands for a secret, or for a topic that you may not describe.
  </p>`;

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter settings" />
      <div class="row">
        <${CopyButton} text=${JSON.stringify(settings, null, 2)} label="Copy as JSON" />
        <${Action} id="edit" icon="edit" text="Edit settings" denied=${denied}>
          <${EditConnector} connector=${connector} settings=${settings} />
        <//>
      </div>
    </div>
    <${Table} caption="Settings" columns=${COLUMNS} rowKey=${([name]) => name} list=${list}
      page=${localPage(list, rows, COLUMNS, (row) => row.join(" "))} />
    ${hasMasks && maskHint}`;
}
