/** One topic: its key figures and actions, above the tabs of `topicTabs`. */

import { integer } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html, stylesheet, useEffect, useRef, useState } from "../lib/preact.js";
import { href, setQuery, useRoute } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { topicTabs } from "../registry.js";
import { Button } from "../ui/button.js";
import { Loaded, Notice } from "../ui/feedback.js";
import { PageHeader, Tabs } from "../ui/page.js";
import { Badge, Bytes, Count } from "../ui/value.js";
import { SetReplicationFactor } from "./balance/changes.js";
import { AddPartitions, DeleteTopic, EditSetting, TrimTopic } from "./topic/changes.js";
import { hasRetention, Health, Retention, retentionText, sizeLimit } from "./topic/summary.js";

await stylesheet(import.meta.resolve("./topic/topic.css"));

/**
 * @typedef {object} TabProps
 * @property {Api.TopicSummary} topic
 * @property {Api.PartitionRow[]} partitions
 * @property {(operation: string) => string | null} denied Why the user may not perform an
 *   operation, such as "write".
 */

/** @returns {TabProps} */
function tabProps(/** @type {Api.TopicDetails} */ { topic, partitions, operations }) {
  const aclName = (/** @type {string} */ operation) =>
    operation.replace(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase());
  const denied = (/** @type {string} */ operation) =>
    operations.includes(operation)
      ? null
      : `You lack the permission ${aclName(operation)} on topic ${topic.name}.`;
  return { topic, partitions, denied };
}

/** @param {{label: string, hint?: string | null, children: Children}} props */
const Figure = ({ label, hint, children }) =>
  html`<div title=${hint}><dt>${label}</dt><dd>${children}</dd></div>`;

/**
 * Enter opens the dialog. Escape discards the entered text, by passing undefined to `onValue`.
 * @param {{value: string, onValue: (value: string | undefined) => void}} props
 */
function RetentionField({ value, onValue }) {
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    setQuery({ dialog: "retention" });
  };
  const discardOnEscape = (/** @type {KeyboardEvent} */ { key }) => {
    if (key === "Escape") onValue(undefined);
  };

  return html`<form onSubmit=${submit}>
    <input aria-label="Retention" title="Type a retention such as 12h or 3d, and press Enter"
      autocomplete="off" autocapitalize="off" enterkeyhint="go" value=${value}
      onFocus=${(event) => event.currentTarget.select()}
      onInput=${(event) => onValue(event.currentTarget.value)} onKeyDown=${discardOnEscape} />
  </form>`;
}

/**
 * The retention is a field. Enter opens the dialog with the preview of the entered value.
 * @param {Omit<TabProps, "partitions">} props
 */
function RetentionFigure({ topic, denied }) {
  // The text that the user has typed but not applied. Closing the dialog discards it.
  const [entered, setEntered] = useState(/** @type {string | undefined} */ (undefined));
  const isDialogOpen = useRoute().query.dialog === "retention";
  useEffect(() => {
    if (!isDialogOpen) setEntered(undefined);
  }, [isDialogOpen]);

  const denial = useSession().read_only_reason ?? denied("alter_configs");
  const isEditable = hasRetention(topic) && !denial;
  const isKnown = topic.retention_ms !== null;
  const value =
    isEditable && isKnown
      ? html`<${RetentionField} value=${entered ?? retentionText(topic)} onValue=${setEntered} />`
      : html`<${Retention} topic=${topic} />`;

  const dialog = html`<${EditSetting} topic=${topic.name} name="retention.ms"
    entered=${entered} />`;
  const hint = topic.cleanup_policy && `cleanup.policy=${topic.cleanup_policy}`;

  return html`<${Figure} label="Retention" hint=${hint}>
    ${value}
    <${RetentionNote} topic=${topic} isEdited=${entered !== undefined} />
    ${isEditable && isDialogOpen && dialog}
  <//>`;
}

/** @param {{topic: Api.TopicSummary, isEdited: boolean}} props */
function RetentionNote({ topic, isEdited }) {
  if (isEdited) return html`<small>Not saved. Press Enter.</small>`;

  const limit = sizeLimit(topic);
  return limit && html`<small>or ${limit}</small>`;
}

/** @param {{remote: Api.Remote}} props */
const RemoteFigure = ({ remote }) => html`<${Figure} label="Remote size">
  <${Bytes} value=${remote.size_bytes} />
  <small>Copy lag: <${Bytes} value=${remote.copy_lag_bytes} /></small>
<//>`;

/** @param {TabProps & {remote?: Api.Remote | null}} props */
const Figures = ({ topic, denied, remote }) => html`<dl class="topic-figures">
  <${Figure} label="Records" hint="Compacted records and transaction markers also have offsets">
    ${Number(topic.records) > 0 && html`<small>up to</small>`}<${Count} value=${topic.records} />
  <//>
  <${Figure} label=${remote ? "Local size" : "Size"} hint="Without replication">
    <${Bytes} value=${topic.size_bytes} />
  <//>
  ${remote && html`<${RemoteFigure} remote=${remote} />`}
  <${Figure} label="Partitions">${integer(topic.partitions)}<//>
  <${Figure} label="Replication factor">${integer(topic.replication_factor)}<//>
  <${RetentionFigure} key=${topic.name} topic=${topic} denied=${denied} />
</dl>`;

/**
 * The entries of the menu. `needs` is the operation that the user must be allowed on the topic.
 * @type {{id: string, icon: IconName, text: string, needs?: string,
 *   Form: (props: {topic: Api.TopicSummary}) => Children}[]}
 */
const ACTIONS = [
  {
    id: "add-partitions",
    icon: "plus",
    text: "Add partitions",
    needs: "alter",
    Form: AddPartitions,
  },
  {
    id: "replication-factor",
    icon: "cluster",
    text: "Change the replication factor",
    Form: SetReplicationFactor,
  },
  { id: "trim", icon: "trim", text: "Trim", needs: "delete", Form: TrimTopic },
  { id: "delete", icon: "trash", text: "Delete", needs: "delete", Form: DeleteTopic },
];

/**
 * Calls `onOutside` after a click or a key press outside of `element`. It keeps the callback of the
 * first render.
 * @param {{current: HTMLElement | null}} element
 * @param {() => void} onOutside
 */
function useOutsideInput(element, onOutside) {
  useEffect(() => {
    const abort = new AbortController();
    const listener = (/** @type {Event} */ { target }) => {
      if (!element.current?.contains(/** @type {Node} */ (target))) onOutside();
    };

    for (const type of ["pointerdown", "keyup"])
      document.addEventListener(type, listener, { signal: abort.signal });
    return () => abort.abort();
  }, []);
}

/**
 * The menu of changes, and the dialog that the URL names. The dialog is outside of the menu,
 * because the menu closes first.
 * @param {TabProps} props
 */
function Actions({ topic, denied }) {
  const { dialog } = useRoute().query;
  const { read_only_reason: readOnlyReason } = useSession();

  const denialOf = (/** @type {{needs?: string}} */ { needs }) =>
    readOnlyReason ?? (needs && denied(needs));
  const chosenAction = ACTIONS.find((action) => action.id === dialog && !denialOf(action));
  const Form = chosenAction?.Form;

  return html`
    <${ActionMenu} denialOf=${denialOf} />
    ${Form && html`<${Form} topic=${topic} />`}`;
}

/**
 * A button that opens the list of `ACTIONS`. Choosing one puts its id into the URL.
 * @param {{denialOf: (action: {needs?: string}) => Denial}} props
 */
function ActionMenu({ denialOf }) {
  const [isOpen, setOpen] = useState(false);
  const menu = useRef(/** @type {HTMLElement | null} */ (null));
  useOutsideInput(menu, () => setOpen(false));

  const closeMenu = () => {
    setOpen(false);
    menu.current?.querySelector("button")?.focus();
  };
  const choose = (/** @type {string} */ id) => {
    closeMenu();
    setQuery({ dialog: id });
  };
  const closeOnEscape = (/** @type {KeyboardEvent} */ { key }) => {
    if (key !== "Escape") return;
    closeMenu();
    setQuery({ dialog: null });
  };

  const entries = ACTIONS.map(
    (action) =>
      html`<${Button} kind="quiet" icon=${action.icon} aria-haspopup="dialog"
        denied=${denialOf(action)} onClick=${() => choose(action.id)}>${action.text}<//>`,
  );

  return html`
    <div class="topic-menu" ref=${menu} onKeyDown=${closeOnEscape}>
      <${Button} icon="down" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Actions<//>
      ${isOpen && html`<div>${entries}</div>`}
    </div>`;
}

/** @param {{topic: Api.TopicSummary}} props */
const Badges = ({ topic }) => html`
  <${Health} topic=${topic} />
  ${topic.is_internal && html`<${Badge}>internal<//>`}`;

/**
 * Everything below the header.
 * @param {{name: string, tab?: string, props: TabProps, remote?: Api.Remote | null}} props
 */
function Body({ name, tab, props, remote }) {
  const remoteError =
    remote?.error && html`<${Notice} tone="bad" title="Tiered storage fails.">${remote.error}<//>`;
  return html`
    ${remoteError}
    <${Tabs} label="Topic" tabs=${topicTabs} base=${["topics", name]} current=${tab}
      props=${props} />`;
}

/** @param {{topic: string, tab?: string}} props */
export default function Topic({ topic: name, tab }) {
  const resource = useApi("topic", { topic: name }, { everyMs: 5000 });
  const props = resource.data && tabProps(resource.data);
  const remote = resource.data?.remote;

  const crumbs = [{ label: "Topics", href: href(["topics"]) }];
  const status = props && html`<${Badges} topic=${props.topic} />`;

  return html`
    <${PageHeader} title=${name} crumbs=${crumbs} status=${status}>
      ${props && html`<${Figures} ...${props} remote=${remote} /><${Actions} ...${props} />`}
    <//>
    <${Loaded} resource=${resource}>
      ${() => props && html`<${Body} name=${name} tab=${tab} props=${props} remote=${remote} />`}
    <//>`;
}
