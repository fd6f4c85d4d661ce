/** The principals that have a SCRAM password or ACLs, and the dialogs that change passwords. */

import { integer } from "../../lib/format.js";
import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { ChangeDialog } from "../../ui/change.js";
import { Action } from "../../ui/dialog.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Field } from "../../ui/form.js";
import { Filter, Table, useList } from "../../ui/table.js";
import { denied, Principal, userName } from "./parts.js";

/** @param {{user?: string}} props Without a user, the dialog creates one. */
function SetPassword({ user }) {
  const change = (/** @type {Fields} */ { name, password, repeated }) => {
    if (password !== repeated) throw new Error("The two passwords differ.");
    return { user: user ?? name.trim(), password };
  };
  const done = (/** @type {{user: string}} */ applied) =>
    user ? `Changed the password of ${user}.` : `Created user ${applied.user}.`;
  const changeName = user ? "change-password" : "create-user";
  const title = user ? "Change password" : "Create user";
  const secret = { type: "password", required: true, autocomplete: "new-password" };

  return html`<${ChangeDialog} name=${changeName} change=${change} title=${title} done=${done}>
    ${!user && html`<${Field} label="Name" name="name" required placeholder="alice" />`}
    <div class="pair">
      <${Field} label="Password" name="password" ...${secret} />
      <${Field} label="Repeat the password" name="repeated" ...${secret} />
    </div>
  <//>`;
}

/** @param {Api.UserRow} user */
function quotaLink({ principal }) {
  if (!principal.startsWith("User:") || principal === "User:*") return null;
  const user = userName(principal);
  return html`<a href=${href(["access", "quotas"], { dialog: "set", user })}
    aria-label="Edit the quota of ${user}">Edit</a>`;
}

function loginCell(/** @type {Api.UserRow} */ { mechanisms }) {
  if (mechanisms.length === 0) return html`<span class="soft">Not managed here</span>`;
  return mechanisms.join(", ");
}

/**
 * The buttons of a user with a SCRAM password. Other users have none.
 * @type {(row: Api.UserRow, reason: string | null) => Children}
 */
function actions({ principal, mechanisms }, reason) {
  if (mechanisms.length === 0) return null;

  const user = userName(principal);
  return html`
    <${Action} id="password:${user}" kind="quiet" icon="edit"
      label="Change the password of ${user}" denied=${reason}>
      <${SetPassword} user=${user} />
    <//>
    <${Action} id="delete:${user}" kind="quiet" icon="trash" label="Delete user ${user}"
      denied=${reason}>
      <${ChangeDialog} name="delete-user" title="Delete user" change=${() => ({ user })}
        done="Deleted user ${user}." />
    <//>`;
}

/** @type {(reason: string | null) => Column<Api.UserRow>[]} */
const columns = (reason) => [
  {
    label: "User",
    sort: "principal",
    cell: ({ principal }) => html`<${Principal} principal=${principal} />`,
  },
  {
    label: "Login",
    isWide: true,
    cell: loginCell,
  },
  { label: "ACLs", sort: "acls", isNumeric: true, cell: ({ acls }) => integer(acls) },
  {
    label: "Activity",
    cell: ({ principal }) => html`<a href=${href(["clients"], { principal })}>Clients</a>`,
  },
  { label: "Quota", cell: quotaLink },
  {
    label: "Actions",
    isAction: true,
    cell: (row) => actions(row, reason),
  },
];

const LOGIN_ADVICE =
  "Users with a SCRAM password or with ACLs appear here. To log in with a password, a client " +
  "needs a listener that enables SCRAM-SHA-256 or SCRAM-SHA-512.";
const OTHER_USERS_HINT =
  "The console manages SCRAM passwords. Other users are listed because they have ACLs; they may " +
  "log in with PLAIN, a certificate, Kerberos or OAuth.";

const NoUsers = () =>
  html`<${Empty} icon="user" title="No users yet">
    <p>${LOGIN_ADVICE}</p>
    <${Command} text="ottla user create alice" />
  <//>`;

/** @param {{access: Api.AccessSummary}} props */
export default function Users({ access }) {
  const list = useList({ sort: "principal" });
  const users = useApi("users", list.query, { everyMs: 10_000 });
  const reason = denied(access, "alter");

  return html`
    <div class="toolbar spread">
      <${Filter} list=${list} label="Filter users" />
      <${Action} id="create" kind="primary" icon="plus" text="Create user" denied=${reason}>
        <${SetPassword} />
      <//>
    </div>
    <${Loaded} resource=${users}>${(page) => html`
      <${Table} caption="Users" columns=${columns(reason)} rowKey=${({ principal }) => principal}
        list=${list} page=${page} isLoading=${users.isLoading} empty=${html`<${NoUsers} />`} />
      <p class="hint">${OTHER_USERS_HINT}</p>`}
    <//>`;
}
