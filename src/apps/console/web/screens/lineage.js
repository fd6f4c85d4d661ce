/** Lineage: the graph around a topic, and the topics and ACLs that are not in use. */

import { html } from "../lib/preact.js";
import { PageHeader, Tabs } from "../ui/page.js";

const unused = (/** @type {"WithoutReaders" | "WithoutWriters" | "UnusedAcls"} */ name) => () =>
  import("./lineage/unused.js").then((module) => ({ default: module[name] }));

const TABS = [
  { id: "graph", label: "Graph", load: () => import("./lineage/graph.js") },
  { id: "without-readers", label: "Without readers", load: unused("WithoutReaders") },
  { id: "without-writers", label: "Without writers", load: unused("WithoutWriters") },
  { id: "unused-acls", label: "Unused ACLs", load: unused("UnusedAcls") },
];

/** @param {{tab?: string}} props */
export default function Lineage({ tab }) {
  return html`
    <${PageHeader} title="Lineage"
      description="How records flow between applications, connectors and topics." />
    <${Tabs} label="Lineage" tabs=${TABS} base=${["lineage"]} current=${tab} />`;
}
