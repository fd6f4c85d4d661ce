/** The addresses of this cluster, and commands that connect to it. */

import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { Command } from "./button.js";

/** The command line connects to this address by default. */
const DEFAULT_ADDRESS = "localhost:9092";
/** Matches quoted text, or captures the separator before a call of `ottla`. */
const CALL = /'[^']*'|"[^"]*"|\\.|(^|[|&;] )(?=ottla )/gm;

/** Returns the listeners for clients. An address without a host gets the host of this page. */
export const useListeners = () =>
  (useApi("node").data?.listeners ?? []).map((listener) => ({
    ...listener,
    bootstrap_servers: listener.bootstrap_servers.map((address) =>
      address.replace(/^:/, `${location.hostname}:`),
    ),
  }));

/** @param {{text: string}} props */
export function ClusterCommand({ text }) {
  const address = useListeners()[0]?.bootstrap_servers[0] ?? DEFAULT_ADDRESS;
  const variable =
    address === DEFAULT_ADDRESS ? "" : `OTTLA_BROKERS=${address.replace(/[^\w.:[\]-]/g, "\\$&")} `;
  const addressed = text.replace(CALL, (match, separator) =>
    separator === undefined ? match : match + variable,
  );
  return html`<${Command} text=${addressed} />`;
}
