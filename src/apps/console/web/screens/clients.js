/**
 * The applications of the cluster and its refusals. With a principal and a client id in the URL,
 * one application.
 */

import { html } from "../lib/preact.js";
import { useRoute } from "../lib/route.js";
import { Lazy } from "../ui/feedback.js";
import { PageHeader, Tabs } from "../ui/page.js";

const TABS = [
  { id: "applications", label: "Applications", load: () => import("./clients/applications.js") },
  { id: "refusals", label: "Refusals", load: () => import("./clients/refusals.js") },
];
const loadApplication = () => import("./clients/application.js");

/** @param {{tab?: string}} props */
export default function Clients({ tab }) {
  const { principal, client_id: clientId } = useRoute().query;
  if (!tab && principal && clientId !== undefined) {
    return html`<${Lazy} key=${[principal, clientId].join()} load=${loadApplication}
      props=${{ principal, clientId }} />`;
  }

  return html`
    <${PageHeader} title="Clients"
      description="Counted by the brokers since their start, for at most 24 hours." />
    <${Tabs} label="Clients" tabs=${TABS} base=${["clients"]} current=${tab} />`;
}
