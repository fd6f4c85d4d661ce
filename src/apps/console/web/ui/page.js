/** The structure of a screen: header, tiles, tabs and sections. */

import { useTitle } from "../lib/hooks.js";
import { classes, html, useEffect, useRef } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { Empty, Lazy } from "./feedback.js";
import { Icon } from "./icon.js";

/** @typedef {import("../registry.js").Tab} Tab */

/**
 * The heading of a screen, which also sets the title of the browser tab. The children are its
 * buttons.
 * @param {object} props
 * @param {string} props.title
 * @param {{label: string, href: string}[]} [props.crumbs] The screens above this one.
 * @param {Children} [props.status] Badges beside the title.
 * @param {Children} [props.description]
 * @param {Children} [props.children]
 */
export function PageHeader({ title, crumbs, status, description, children }) {
  useTitle(title);

  const links = crumbs?.map(
    (crumb) => html`<a href=${crumb.href}>${crumb.label}</a><${Icon} name="right" />`,
  );
  const breadcrumb =
    links &&
    html`<nav class="crumbs" aria-label="Breadcrumb">
      ${links}<span aria-current="page">${title}</span>
    </nav>`;

  return html`<header class="page-header">
    ${breadcrumb}
    <div class="page-title">
      <div class="row"><h1>${title}</h1>${status}</div>
      ${description && html`<p class="soft">${description}</p>`}
    </div>
    ${children && html`<div class="row">${children}</div>`}
  </header>`;
}

/**
 * A row of `Stat` tiles.
 * @param {{children: Children}} props
 */
export const Stats = ({ children }) => html`<dl class="stats">${children}</dl>`;

/**
 * @param {{label: Children, detail?: Children, action?: Children, tone?: Tone, children: Children}}
 *   props
 */
export const Stat = ({ label, detail, action, tone, children }) =>
  html`<div class=${classes("stat", tone)}>
    <dt>${label}</dt>
    <dd class="stat-value">${children}</dd>
    ${detail && html`<dd class="stat-detail">${detail}</dd>`}
    ${action && html`<dd class="stat-action">${action}</dd>`}
  </div>`;

/**
 * Links to the tabs, followed by the current tab. The tab's id is the path segment after `base`.
 * @param {{label: string, tabs: Tab[], base: string[], current?: string, props?: object}} props
 */
export function Tabs({ label, tabs, base, current, props }) {
  const session = useSession();
  const offered = tabs.filter((tab) => tab.when?.(session) ?? true);
  const active = current ? offered.find((tab) => tab.id === current) : offered[0];

  const nav = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    const link = nav.current?.querySelector("[aria-current]");
    if (link instanceof HTMLElement) nav.current?.scrollTo(link.offsetLeft - 120, 0);
  }, [active]);

  const links = offered.map((tab) => {
    const ariaCurrent = tab === active ? "page" : undefined;
    return html`<a href=${href([...base, tab.id])} aria-current=${ariaCurrent}>${tab.label}</a>`;
  });
  const content = active
    ? html`<${Lazy} key=${active.id} load=${active.load} props=${props} />`
    : html`<${Empty} icon="search" title="Tab not found"><p>Choose one of the tabs above.</p><//>`;

  return html`<nav class="tabs" aria-label=${label} ref=${nav}>${links}</nav>${content}`;
}

/**
 * @param {{title: string, description?: Children, actions?: Children, children: Children}} props
 */
export const Section = ({ title, description, actions, children }) =>
  html`<section class="stack section">
    <div class="row spread">
      <div><h2>${title}</h2>${description && html`<p class="soft">${description}</p>`}</div>
      ${actions}
    </div>
    ${children}
  </section>`;

/**
 * Pairs of a name and its value.
 * @param {{items: Children[][]}} props
 */
export const Facts = ({ items }) =>
  html`<dl class="facts">
    ${items.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}
  </dl>`;
