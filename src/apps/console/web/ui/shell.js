/**
 * The frame around every screen: a sidebar, which becomes a drawer on a phone, and the quick
 * search.
 */

import { post } from "../lib/api.js";
import { html, useEffect, useState } from "../lib/preact.js";
import { href, useRoute } from "../lib/route.js";
import { session, useSession } from "../lib/session.js";
import { theme, zone } from "../lib/store.js";
import { screens } from "../registry.js";
import { Button, Segmented } from "./button.js";
import { ClusterName } from "./cluster-name.js";
import { Dialog } from "./dialog.js";
import { Icon } from "./icon.js";
import { Palette } from "./palette.js";
import { toast } from "./toast.js";

const SHORTCUT = /Mac|iPhone|iPad/.test(navigator.userAgent) ? "⌘K" : "Ctrl K";
/** @type {{value: string, label: string, icon: IconName}[]} */
const THEMES = [
  { value: "system", label: "Theme of the system", icon: "system" },
  { value: "light", label: "Light theme", icon: "light" },
  { value: "dark", label: "Dark theme", icon: "dark" },
];
const ZONES = [
  { value: "local", label: "Local" },
  { value: "utc", label: "UTC" },
];

const Brand = () =>
  html`<a class="brand" href="#/"><img src="mark.svg" alt="" width="24" height="24" />Ottla</a>`;

function Account() {
  const { user, login, read_only_reason: readOnlyReason } = useSession();
  const { segments, query } = useRoute();
  if (!user) return null;

  const canLogOut = user.method === "password" || user.method === "oidc";
  const logOut = () => post("logout", {}).then(session.set, (error) => toast(error.message, "bad"));
  const name = user.method === "anonymous" ? "Anonymous" : user.principal.replace(/^User:/, "");
  const canLogIn = !canLogOut && (login.password || login.oidc);
  const loginHref = () => href(["login"], { return_to: href(segments, query) });

  return html`<div class="account">
    <span class="avatar"><${Icon} name=${readOnlyReason ? "lock" : "user"} /></span>
    <div>
      <strong title=${user.principal}>${name}</strong>
      ${readOnlyReason && html`<small title=${readOnlyReason}>Read-only</small>`}
    </div>
    ${canLogOut && html`<${Button} kind="quiet" icon="logout" label="Log out" onClick=${logOut} />`}
    ${canLogIn && html`<a class="button" href=${loginHref()}>Log in</a>`}
  </div>`;
}

/**
 * @param {object} props
 * @param {import("../registry.js").Screen[]} props.entries
 * @param {() => void} props.onSearch
 * @param {() => void} [props.onClose]
 */
function Sidebar({ entries, onSearch, onClose }) {
  const { node } = useSession();
  const current = useRoute().segments[0] ?? "";
  const sections = [...new Set(entries.map((entry) => entry.section))];

  const link = (/** @type {import("../registry.js").Screen} */ { path, icon, label }) => {
    const [first] = path.split("/");
    const ariaCurrent = first === current ? "page" : undefined;
    return html`<a href=${href([first])} aria-current=${ariaCurrent} onClick=${onClose}>
      <${Icon} name=${icon} />${label}
    </a>`;
  };
  const navigation = sections.map((section) => {
    const links = entries.filter((entry) => entry.section === section).map(link);
    return html`${section && html`<p>${section}</p>`}${links}`;
  });

  const closeButton =
    onClose &&
    html`<${Button} kind="quiet" icon="close" label="Close the menu" onClick=${onClose} />`;
  const searchButton =
    node.is_broker &&
    html`<button class="search-button" aria-keyshortcuts="Control+K Meta+K" onClick=${onSearch}>
      <${Icon} name="search" />Search<kbd aria-hidden="true">${SHORTCUT}</kbd>
    </button>`;

  return html`<div class="sidebar">
    <div class="row spread"><${Brand} />${closeButton}</div>
    <${ClusterName} />
    ${searchButton}
    <nav aria-label="Console">${navigation}</nav>
    <div class="row spread">
      <${Segmented} label="Theme" options=${THEMES} value=${theme.use()} onChange=${theme.set} />
      <${Segmented} label="Time zone" options=${ZONES} value=${zone.use()} onChange=${zone.set} />
    </div>
    <${Account} />
    <p class="node-version">Node ${node.id} · Ottla ${node.version}</p>
  </div>`;
}

/** @param {{children: Children}} props */
export function Shell({ children }) {
  const current = useSession();
  const isBroker = current.node.is_broker;
  const [overlay, setOverlay] = useState(/** @type {"menu" | "search" | null} */ (null));
  const close = () => setOverlay(null);
  const search = () => setOverlay("search");
  const entries = screens.filter(
    (screen) => isBroker && screen.label && (screen.when?.(current) ?? true),
  );

  useEffect(() => {
    const keydown = (/** @type {KeyboardEvent} */ event) => {
      const isShortcut = (event.ctrlKey || event.metaKey) && event.key?.toLowerCase() === "k";
      if (!isBroker || !isShortcut) return;
      event.preventDefault();
      setOverlay((open) => (open === "search" ? null : "search"));
    };
    addEventListener("keydown", keydown);
    return () => removeEventListener("keydown", keydown);
  }, [isBroker]);

  const searchButton =
    isBroker && html`<${Button} kind="quiet" icon="search" label="Search" onClick=${search} />`;
  const drawer =
    overlay === "menu" &&
    html`<${Dialog} kind="drawer" label="Menu" onClose=${close}>
      <${Sidebar} entries=${entries} onSearch=${search} onClose=${close} />
    <//>`;

  return html`<div class="shell">
    <header class="shell-header">
      <button class="button skip" onClick=${() => document.querySelector("main")?.focus()}>
        Skip to content
      </button>
      <div class="topbar">
        <${Button} kind="quiet" icon="menu" label="Menu" aria-haspopup="dialog"
          onClick=${() => setOverlay("menu")} />
        <${Brand} /><${ClusterName} />
        ${searchButton}
      </div>
      <${Sidebar} entries=${entries} onSearch=${search} />
    </header>
    <main tabindex="-1"><div class="page stack">${children}</div></main>
    ${drawer}
    ${overlay === "search" && html`<${Palette} entries=${entries} onClose=${close} />`}
  </div>`;
}
