/**
 * Screens, tabs and search results of the console. A new one needs one line here and one module.
 */

import { href } from "./lib/route.js";
import { session } from "./lib/session.js";

/** @typedef {() => Promise<{default: import("preact").ComponentType<any>}>} Loader */

/**
 * @typedef {object} Screen
 * @property {string} path
 *   Segments after `#/`. `:name` becomes a prop of the screen; `:name?` is optional.
 * @property {Loader} load
 * @property {string} [label] Text of the sidebar entry. A screen without it has no entry.
 * @property {IconName} [icon]
 * @property {string} [section]
 *   Heading in the sidebar. Sections appear in the order of their first screen.
 * @property {(session: Api.SessionView) => boolean} [when] Hides the sidebar entry if false.
 */

/**
 * @typedef {object} Tab
 * @property {string} id
 * @property {string} label
 * @property {Loader} load
 * @property {(session: Api.SessionView) => boolean} [when] Hides the tab if false.
 */

/**
 * `#/` opens the screen with the path "", or else the first one.
 * @type {Screen[]}
 */
export const screens = [
  { path: "", label: "Overview", icon: "overview", load: () => import("./screens/overview.js") },
  {
    path: "topics",
    label: "Topics",
    icon: "topic",
    section: "Data",
    load: () => import("./screens/topics.js"),
  },
  { path: "topics/:topic/:tab?", load: () => import("./screens/topic.js") },
  {
    path: "groups",
    label: "Groups",
    icon: "group",
    section: "Data",
    load: () => import("./screens/groups.js"),
  },
  { path: "groups/:group", load: () => import("./screens/group.js") },
  {
    path: "clients/:tab?",
    label: "Clients",
    icon: "client",
    section: "Data",
    load: () => import("./screens/clients.js"),
  },
  {
    path: "lineage/:tab?",
    label: "Lineage",
    icon: "lineage",
    section: "Data",
    load: () => import("./screens/lineage.js"),
  },
  {
    path: "connect",
    label: "Connect",
    icon: "connect",
    section: "Integrations",
    load: () => import("./screens/connect.js"),
  },
  { path: "connect/:cluster/:connector/:tab?", load: () => import("./screens/connector.js") },
  {
    path: "schemas",
    label: "Schemas",
    icon: "schema",
    section: "Integrations",
    load: () => import("./screens/schemas.js"),
  },
  { path: "schemas/:subject", load: () => import("./screens/subject.js") },
  {
    path: "cluster/:tab?",
    label: "Cluster",
    icon: "cluster",
    section: "Operations",
    load: () => import("./screens/cluster.js"),
  },
  { path: "cluster/brokers/:broker/:tab?", load: () => import("./screens/broker.js") },
  {
    path: "balance",
    label: "Balance",
    icon: "balance",
    section: "Operations",
    load: () => import("./screens/balance.js"),
  },
  {
    path: "access/:tab?",
    label: "Access",
    icon: "access",
    section: "Operations",
    load: () => import("./screens/access.js"),
  },
];

/**
 * Tabs of a topic; the first is the default. Their props are `TabProps` of `screens/topic.js`.
 * @type {Tab[]}
 */
export const topicTabs = [
  {
    id: "records",
    label: "Records",
    load: () => import("./screens/topic/records.js"),
    when: ({ features }) => features.records,
  },
  { id: "producers", label: "Producers", load: () => import("./screens/topic/producers.js") },
  { id: "consumers", label: "Consumers", load: () => import("./screens/topic/consumers.js") },
  { id: "partitions", label: "Partitions", load: () => import("./screens/topic/partitions.js") },
  { id: "settings", label: "Settings", load: () => import("./screens/topic/settings.js") },
  { id: "schema", label: "Schema", load: () => import("./screens/topic/schema.js") },
  { id: "access", label: "Access", load: () => import("./screens/topic/access.js") },
];

/**
 * Tabs of the cluster. Their props are `TabProps` of `screens/cluster/summary.js`.
 * @type {Tab[]}
 */
export const clusterTabs = [
  { id: "brokers", label: "Brokers", load: () => import("./screens/cluster/brokers.js") },
  {
    id: "reassignments",
    label: "Reassignments",
    load: () => import("./screens/cluster/reassignments.js"),
  },
  {
    id: "transactions",
    label: "Transactions",
    load: () => import("./screens/cluster/transactions.js"),
  },
  { id: "quorum", label: "Quorum", load: () => import("./screens/cluster/quorum.js") },
  { id: "features", label: "Features", load: () => import("./screens/cluster/features.js") },
];

/**
 * Tabs of a broker. Their props are `TabProps` of `screens/broker.js`.
 * @type {Tab[]}
 */
export const brokerTabs = [
  { id: "status", label: "Status", load: () => import("./screens/broker/status.js") },
  { id: "settings", label: "Settings", load: () => import("./screens/broker/settings.js") },
  { id: "loggers", label: "Log levels", load: () => import("./screens/broker/loggers.js") },
];

/**
 * Links to a setting of the broker whose screen is open, or else of the console's own node.
 * @param {string} name
 * @param {string[]} segments The path of the open screen.
 */
function brokerSettingHref(name, segments) {
  // The path of a broker's screen is `cluster/brokers/ID`.
  const openBroker = segments[0] === "cluster" ? segments[2] : undefined;
  const broker = openBroker || String(session.get()?.node.id);
  return href(["cluster", "brokers", broker, "settings"], { filter: name });
}

/**
 * Links to a setting of the topic whose screen is open, or else to the list of topics.
 * @param {string} name
 * @param {string[]} segments The path of the open screen.
 */
function topicSettingHref(name, segments) {
  // The path of a topic's screen is `topics/NAME`.
  const openTopic = segments[0] === "topics" ? segments[1] : undefined;
  if (openTopic) return href(["topics", openTopic, "settings"], { filter: name });
  return href(["topics"], { setting: name });
}

/**
 * Kinds of results of the quick search. The palette ignores other kinds.
 *
 * `href` gets the name of a result, the path of the open screen, and the detail of the result, such
 * as the cluster of a connector or the principal of a client.
 * @type {Record<string, {
 *   icon: IconName,
 *   href: (name: string, segments: string[], detail: string) => string,
 * }>}
 */
export const searchKinds = {
  topic: { icon: "topic", href: (name) => href(["topics", name]) },
  group: { icon: "group", href: (name) => href(["groups", name]) },
  connector: { icon: "connect", href: (name, _, cluster) => href(["connect", cluster, name]) },
  subject: { icon: "schema", href: (name) => href(["schemas", name]) },
  user: { icon: "user", href: (name) => href(["access", "acls"], { principal: name }) },
  broker_setting: { icon: "cluster", href: brokerSettingHref },
  client: {
    icon: "client",
    href: (name, _, principal) => href(["clients"], { principal, client_id: name }),
  },
  topic_setting: { icon: "settings", href: topicSettingHref },
};
