/** The bootstrap servers of each listener, as a client configuration to copy. */

import { html } from "../../lib/preact.js";
import { setQuery, useRoute } from "../../lib/route.js";
import { Command, Segmented } from "../../ui/button.js";
import { Section } from "../../ui/page.js";

const CLIENTS = [
  { value: "java", label: "Java" },
  { value: "librdkafka", label: "librdkafka" },
];
const SECURITY = "org.apache.kafka.common.security";

/** @type {(mechanism: string, isJava: boolean) => string[]} */
function credentials(mechanism, isJava) {
  if (mechanism === "GSSAPI") return ["# Add the Kerberos service name, principal and keytab."];
  if (mechanism === "OAUTHBEARER")
    return ["# Add the token endpoint, client id and secret of your identity provider."];
  if (!isJava) return ["sasl.username=USER", "sasl.password=PASSWORD"];

  const module = mechanism === "PLAIN" ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
  return [`sasl.jaas.config=${SECURITY}.${module} required username="USER" password="PASSWORD";`];
}

/**
 * @type {(listener: Api.ClientListener, mechanism: string | undefined, isJava: boolean) => string}
 */
function configuration(
  { bootstrap_servers: servers, security_protocol: protocol },
  mechanism,
  isJava,
) {
  const lines = [`bootstrap.servers=${servers.join()}`, `security.protocol=${protocol}`];
  if (mechanism) lines.push(`sasl.mechanism=${mechanism}`, ...credentials(mechanism, isJava));
  if (protocol.endsWith("SSL")) {
    if (isJava) lines.push("ssl.truststore.type=PEM", "ssl.truststore.location=CA_FILE");
    else lines.push("ssl.ca.location=CA_FILE");
  }
  if (protocol === "SSL") {
    lines.push("# Add the client's certificate and key if the listener requires them.");
  }

  return lines.join("\n");
}

/**
 * A switch that stores its value in the URL parameter `name`. It is hidden if there is no choice.
 * @param {{label: string, name: string, values: string[], current: string}} props
 */
function Choice({ label, name, values, current }) {
  if (values.length <= 1) return null;

  const options = values.map((value) => ({ value, label: value }));
  return html`<${Segmented} label=${label} value=${current} options=${options}
    onChange=${(value) => setQuery({ [name]: value })} />`;
}

/** @param {{listeners: Api.ClientListener[]}} props At least one listener. */
export function Connection({ listeners }) {
  const { query } = useRoute();
  const listener = listeners.find(({ name }) => name === query.listener) ?? listeners[0];
  const mechanisms = listener.sasl_mechanisms;
  const mechanism = mechanisms.find((name) => name === query.mechanism) ?? mechanisms[0];
  const client = query.client === "librdkafka" ? "librdkafka" : "java";

  const names = listeners.map(({ name }) => name);
  const clientChoice =
    listener.security_protocol !== "PLAINTEXT" &&
    html`<${Segmented} label="Client" options=${CLIENTS} value=${client}
      onChange=${(client) => setQuery({ client })} />`;
  const choices = html`<div class="row wrapping">
    ${clientChoice}
    <${Choice} label="Mechanism" name="mechanism" values=${mechanisms} current=${mechanism} />
    <${Choice} label="Listener" name="listener" values=${names} current=${listener.name} />
  </div>`;

  const text = configuration(listener, mechanism, client === "java");
  const placeholders = text.match(/(?<=[="])(USER|PASSWORD|CA_FILE)\b/g);
  const description = placeholders
    ? `Replace ${new Intl.ListFormat("en").format(placeholders)}.`
    : "Add these settings to a Kafka client.";

  return html`<${Section} title="Connect a client" actions=${choices} description=${description}>
    <${Command} text=${text} label="Copy the configuration" />
  <//>`;
}
