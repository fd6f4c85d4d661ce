/** The delegation tokens that the user may see. The API never returns their secrets. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { Time } from "../../ui/value.js";
import { Principal, userName } from "./parts.js";

function ownerCell(/** @type {Api.TokenRow} */ { owner, requester }) {
  const note = requester !== owner && html`<small>Requested by ${userName(requester)}</small>`;
  return html`<${Principal} principal=${owner} />${note}`;
}

function renewersCell(/** @type {Api.TokenRow} */ { renewers }) {
  const names = renewers.map(userName).join(", ");
  if (!names) return html`<span class="soft">none</span>`;
  return names;
}

function expireAction(/** @type {Api.TokenRow} */ { id, may_expire: mayExpire }) {
  const denied = !mayExpire && "Only the owner and the renewers can expire a token.";
  return html`<${Action} id="expire:${id}" kind="quiet" icon="trash" label="Expire token ${id}"
    denied=${denied}>
    <${ChangeDialog} name="expire-token" title="Expire token" change=${() => ({ token: id })}
      done="Expired token ${id}." />
  <//>`;
}

/** @type {Column<Api.TokenRow>[]} */
const COLUMNS = [
  { label: "Token", cell: ({ id }) => html`<code>${id}</code>` },
  { label: "Owner", sort: "owner", cell: ownerCell },
  { label: "Renewers", cell: renewersCell },
  {
    label: "Expires",
    sort: "expires_ms",
    isWide: true,
    cell: (token) => html`<${Time} ms=${token.expires_ms} />`,
  },
  {
    label: "Renewable until",
    isOptional: true,
    cell: (token) => html`<${Time} ms=${token.max_ms} />`,
  },
  {
    label: "Actions",
    isAction: true,
    cell: expireAction,
  },
];

const PURPOSE =
  "A delegation token lets a process log in as its owner for a limited time, without the " +
  "owner's password.";

/** @param {{title: string, children: Children}} props */
const NoTokens = ({ title, children }) =>
  html`<${Empty} icon="lock" title=${title}>
    <p>${PURPOSE}</p>
    <p>${children}</p>
  <//>`;

export default function Tokens() {
  const list = useList({ sort: "expires_ms" });
  const tokens = useApi("tokens", list.query, { everyMs: 10_000 });
  if (tokens.error?.code === "disabled") {
    return html`<div class="table">
      <${NoTokens} title="Tokens are not available">${tokens.error.message}<//>
    </div>`;
  }

  const empty = html`<${NoTokens} title="No tokens">
    Create one with <code>kafka-delegation-tokens.sh</code>.
  <//>`;
  return html`
    <div class="toolbar"><${Filter} list=${list} label="Filter tokens" /></div>
    <${Loaded} resource=${tokens}>${(page) => html`
      <${Table} caption="Delegation tokens" columns=${COLUMNS} rowKey=${({ id }) => id}
        list=${list} page=${page} isLoading=${tokens.isLoading} empty=${empty} />`}
    <//>`;
}
