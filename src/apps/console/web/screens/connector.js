/** One connector: its failures, key figures and actions, above its tabs. */

import { integer, plural } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/route.js";
import { CopyButton } from "../ui/button.js";
import { Loaded } from "../ui/feedback.js";
import { Facts, PageHeader, Stat, Stats, Tabs } from "../ui/page.js";
import { Badge, Count } from "../ui/value.js";
import { Operate } from "./connect/changes.js";
import { capitalized, simpleName, State, Topics } from "./connect/summary.js";

/** @typedef {Api.ConnectorDetails & {offsets: Resource<Api.ConnectorOffsets>}} TabProps */

const TABS = [
  { id: "tasks", label: "Tasks", load: () => import("./connect/tasks.js") },
  { id: "offsets", label: "Offsets", load: () => import("./connect/offsets.js") },
  { id: "settings", label: "Settings", load: () => import("./connect/settings.js") },
];
const FAILURES_MAX = 5;

const heading = (/** @type {Omit<Api.TraceCause, "frames">} */ { exception, message }) =>
  [exception, message].filter(Boolean).join(": ");

/** Names the failed instances: "Tasks 0, 2" or "The connector". */
function subjectOf(/** @type {Api.InstanceView[]} */ instances) {
  const tasks = instances.map(({ task }) => task).filter((task) => task !== null);
  if (tasks.length === 0) return "The connector";
  return `${tasks.length > 1 ? "Tasks" : "Task"} ${tasks.join(", ")}`;
}

/** An exception that the root cause has led to. */
function consequence(/** @type {Api.TraceCause} */ { exception, message }) {
  const text = heading({ exception: exception && simpleName(exception), message });
  return html`<li class="clamped">Led to ${text}</li>`;
}

/** Formats a chain of exceptions, root cause first. */
function stackTrace(/** @type {Api.TraceCause[]} */ causes) {
  const traces = causes.map((cause) => `${heading(cause)}\n${cause.frames.replace(/^/gm, "  ")}`);
  return traces.join("\nLed to: ");
}

/** @param {{instances: Api.InstanceView[]}} props Instances with the same root cause. */
function Failure({ instances }) {
  const { causes } = instances[0];
  const subject = subjectOf(instances);
  if (causes.length === 0) {
    return html`<section class="failure bad">
      <div class="row spread"><h2>${subject} failed</h2></div>
      <p>The worker reports no cause. See its log.</p>
    </section>`;
  }

  const [root, ...outer] = causes;
  const exception = root.exception && `: ${simpleName(root.exception)}`;
  const trace = stackTrace(causes);

  return html`<section class="failure bad">
    <div class="row spread">
      <h2>${subject} failed${exception}</h2>
      <${CopyButton} text=${trace} label="Copy the stack trace" />
    </div>
    ${root.message && html`<p class="mono">${root.message}</p>`}
    ${outer.length > 0 && html`<ul>${outer.map(consequence)}</ul>`}
    <details>
      <summary>Stack trace, root cause first</summary>
      <pre>${trace}</pre>
    </details>
  </section>`;
}

/** Groups instances by their root cause. Those without a cause form one group. */
function groupByRootCause(/** @type {Api.InstanceView[]} */ instances) {
  /** @type {Map<string | null, Api.InstanceView[]>} */
  const groups = new Map();
  for (const instance of instances) {
    const [root] = instance.causes;
    const key = root ? heading(root) : null;
    const group = groups.get(key) ?? [];
    group.push(instance);
    groups.set(key, group);
  }
  return [...groups.values()];
}

/** @param {TabProps} props */
function Failures({ instances }) {
  const groups = groupByRootCause(instances.filter(({ state }) => state === "failed"));

  const shown = groups
    .slice(0, FAILURES_MAX)
    .map((group) => html`<${Failure} instances=${group} />`);
  const more = html`<p class="soft">The tasks below list the other causes.</p>`;
  return html`
    ${shown}
    ${groups.length > FAILURES_MAX && more}`;
}

/**
 * The class of a connector, and links to the topics and the group that it uses.
 * @param {{connector: TabProps["connector"]}} props
 */
function ConnectorFacts({ connector }) {
  const { consumer_group: group, dead_letter_topic: deadLetters } = connector;
  const className = html`<code>${connector.class}</code>`;
  const topics = html`<${Topics} connector=${connector} />`;

  /** @type {[string, Children][]} */
  const facts = [
    ["Class", className],
    [connector.type === "sink" ? "Reads" : "Writes", topics],
  ];
  if (group) {
    const link = html`<a href=${href(["groups", group])}>${group}</a>`;
    facts.push(["Consumer group", link]);
  }
  if (deadLetters) {
    const link = html`<a href=${href(["topics", deadLetters])}>${deadLetters}</a>`;
    facts.push(["Dead-letter topic", link]);
  }

  return html`<${Facts} items=${facts} />`;
}

/** @param {{connector: TabProps["connector"]}} props */
function RunningTasks({ connector: { tasks, running_tasks: running, failed_tasks: failed } }) {
  const tone = failed ? "bad" : undefined;
  const detail = failed ? `${integer(failed)} failed` : "None failed";
  return html`<${Stat} label="Running tasks" tone=${tone} detail=${detail}>
    ${integer(running)} of ${integer(tasks)}
  <//>`;
}

/** @param {{offsets: TabProps["offsets"]}} props */
function SinkLag({ offsets }) {
  const lag = offsets.isLoading ? "…" : html`<${Count} value=${offsets.data?.lag} />`;
  return html`<${Stat} label="Lag" detail="Since the last commit">${lag}<//>`;
}

/** @param {TabProps} props */
function Figures({ connector, instances, offsets }) {
  const workers = new Set(instances.map(({ worker }) => worker).filter(Boolean));
  const isSink = connector.type === "sink";
  const topicsDetail = isSink ? "Read by this sink" : "Written by this source";

  return html`
    <${Stats}>
      <${RunningTasks} connector=${connector} />
      ${isSink && html`<${SinkLag} offsets=${offsets} />`}
      <${Stat} label="Topics" detail=${topicsDetail}>
        ${integer(connector.topics.length + connector.hidden_topics)}
      <//>
      <${Stat} label="Cluster" detail="Runs on ${plural(workers.size, "worker")}">
        ${connector.cluster}
      <//>
    <//>
    <${ConnectorFacts} connector=${connector} />`;
}

/** @param {TabProps} props */
function Actions({ connector, instances, operate_denied: denied }) {
  // The first instance is the connector itself, and the others are its tasks.
  const ownState = instances[0]?.state;
  const isStopped = ownState === "stopped";
  const canResume = isStopped || ownState === "paused";
  const hasFailure = connector.state === "failed";

  /**
   * @type {(action: Parameters<typeof Operate>[0]["action"], rest?: {kind: "primary"}) => Children}
   */
  const button = (action, rest) =>
    html`<${Operate} key=${action} connector=${connector} action=${action} denied=${denied}
      ...${rest} />`;

  return html`
    ${hasFailure && button("restart_failed", { kind: "primary" })}
    ${button(canResume ? "resume" : "pause")}
    ${!isStopped && button("stop")}
    ${!isStopped && button("restart")}
    ${button("delete")}`;
}

/** @param {{connector: TabProps["connector"]}} props */
const Badges = ({ connector }) => html`
  <${State} state=${connector.state} />
  <${Badge}>${capitalized(connector.type)}<//>`;

/**
 * Everything below the header. `base` is the path of the screen, without the tab.
 * @param {{props: TabProps, base: string[], tab?: string}} props
 */
const Body = ({ props, base, tab }) => html`
  <${Failures} ...${props} />
  <${Figures} ...${props} />
  <${Tabs} label="Connector" tabs=${TABS} base=${base} current=${tab} props=${props} />`;

/** @param {{cluster: string, connector: string, tab?: string}} props */
export default function Connector({ cluster, connector, tab }) {
  const resource = useApi("connector", { cluster, connector }, { everyMs: 3000 });
  const needsOffsets =
    resource.data && (resource.data.connector.type === "sink" || tab === "offsets");
  const offsets = useApi(
    needsOffsets ? "connector/offsets" : null,
    { cluster, connector },
    { everyMs: 10_000 },
  );

  /** @type {TabProps | undefined} */
  const props = resource.data && { ...resource.data, offsets };
  const crumbs = [{ label: "Connect", href: href(["connect"]) }];
  const status = props && html`<${Badges} connector=${props.connector} />`;
  const base = ["connect", cluster, connector];

  return html`
    <${PageHeader} title=${connector} crumbs=${crumbs} status=${status}>
      ${props && html`<${Actions} ...${props} />`}
    <//>
    <${Loaded} resource=${resource}>
      ${() => props && html`<${Body} props=${props} base=${base} tab=${tab} />`}
    <//>`;
}
