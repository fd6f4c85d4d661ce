package upstream;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule;
import org.apache.kafka.common.utils.Utils;

/**
 * The listeners of a node: their ports, their proxies, and the connection for the adapter's own
 * requests.
 */
final class Listeners {
  private static final String BUILDER = "principal.builder.class";
  private static final String ADAPTER = "ADAPTER";
  private static final AtomicInteger NEXT_PORT = new AtomicInteger();

  final CompletableFuture<Integer> firstPort = new CompletableFuture<>();
  private final Node node;
  private final Map<String, Integer> ports = new ConcurrentHashMap<>();
  private final List<LoginProxy> proxies = new CopyOnWriteArrayList<>();

  /** The listener that the adapter connects to. */
  private volatile String adapterListener;

  private Connection connection;

  private record Listener(String name, String host, int port) {
    static List<Listener> parse(String list) {
      return Pattern.compile("([^,\\s]+?)://([^,]*):(\\d+)")
          .matcher(list)
          .results()
          .map(match ->
              new Listener(
                  match.group(1).toUpperCase(Locale.ROOT),
                  match.group(2),
                  Integer.parseInt(match.group(3))))
          .toList();
    }

    String at(int actualPort) {
      return name + "://" + host + ":" + actualPort;
    }
  }

  Listeners(Node node) {
    this.node = node;
  }

  /** The JVM has its own network namespace, and these ports are below the ephemeral range. */
  static int freePort() {
    return 20_000 + NEXT_PORT.getAndIncrement() % 10_000;
  }

  int port(String listener) {
    return Optional.ofNullable(ports.get(listener.toUpperCase(Locale.ROOT)))
        .orElseThrow(() -> new KafkaException("No port for " + listener));
  }

  /** Replaces each port 0, and each principal builder of a plaintext listener. */
  void configure(Map<String, String> settings, boolean withBroker) throws IOException {
    Map<String, String> protocols = new TreeMap<>();
    node.config
        .effectiveListenerSecurityProtocolMap()
        .forEach((name, protocol) -> protocols.put(name.value(), protocol.name));
    Predicate<Listener> isActive =
        listener -> withBroker || node.config.controllerListenerNames().contains(listener.name());
    List<Listener> listeners =
        Listener.parse(settings.get("listeners")).stream().filter(isActive).toList();
    for (Listener listener : listeners) {
      if (!ports.containsKey(listener.name())) {
        ports.put(
            listener.name(),
            listener.port() == 0 ? reservedPort(listener.name()) : listener.port());
      }
      firstPort.complete(port(listener.name()));
    }
    List<String> bound = new ArrayList<>();
    for (Listener listener : listeners) {
      bound.add(listener.at(proxyIfNeeded(listener.name(), settings, protocols)));
    }
    settings.keySet().removeIf(key -> !proxies.isEmpty() && key.endsWith(BUILDER));

    // Tests write ACLs through the controller's authorizer, for which the adapter needs a super
    // user.
    adapterListener =
        node.isController && node.hasAuthorizer()
            ? ADAPTER
            : listeners.stream()
                .map(Listener::name)
                .filter(name -> protocols.get(name).equals("PLAINTEXT"))
                .findFirst()
                .orElse(ADAPTER);
    if (adapterListener.equals(ADAPTER)) {
      bound.add(addAdapterListener(settings, protocols));
    }
    boolean changed = adapterListener.equals(ADAPTER) || !proxies.isEmpty();
    if (changed) {
      settings.put("listener.security.protocol.map", Utils.mkString(protocols, "", "", ":", ","));
      settings.putIfAbsent("advertised.listeners", settings.get("listeners"));
    }
    settings.put("listeners", String.join(",", bound));
    settings.computeIfPresent(
        "advertised.listeners",
        (key, list) ->
            Listener.parse(list).stream()
                .filter(isActive)
                .map(listener ->
                    listener.at(listener.port() == 0 ? port(listener.name()) : listener.port()))
                .reduce((a, b) -> a + "," + b)
                .orElse(null));
  }

  /** The test kit binds ports in advance, and has already published those of the controllers. */
  private int reservedPort(String listener) throws IOException {
    try (var channel =
        node.shared
            .socketFactory()
            .openServerSocket(listener, new InetSocketAddress("127.0.0.1", freePort()), 1, -1)) {
      return channel.socket().getLocalPort();
    }
  }

  /** Returns the port that the node binds. */
  private int proxyIfNeeded(
      String listener, Map<String, String> settings, Map<String, String> protocols)
      throws IOException {
    String builder =
        settings.getOrDefault(
            new ListenerName(listener).configPrefix() + BUILDER, settings.get(BUILDER));
    if (builder == null || builder.endsWith(".DefaultKafkaPrincipalBuilder")) {
      return port(listener);
    }
    if (!protocols.get(listener).equals("PLAINTEXT")) {
      throw CurrentTest.unsupported("refused plugin: " + builder);
    }
    LoginProxy proxy = new LoginProxy(listener, port(listener), builder);
    proxies.add(proxy);
    enableSasl(listener, proxy.user(), settings, protocols);
    if (node.config.controllerListenerNames().contains(listener)) {
      settings.put("sasl.mechanism.controller.protocol", Connection.MECHANISM);
    } else if (node.config.interBrokerListenerName().value().equals(listener)) {
      settings.remove("security.inter.broker.protocol");
      settings.put("inter.broker.listener.name", listener);
      settings.put("sasl.mechanism.inter.broker.protocol", Connection.MECHANISM);
    }
    return proxy.nodePort;
  }

  private String addAdapterListener(Map<String, String> settings, Map<String, String> protocols) {
    enableSasl(ADAPTER, ADAPTER, settings, protocols);
    if (node.isController) {
      settings.merge("controller.listener.names", "," + ADAPTER, String::concat);
      settings.merge("super.users", "User:" + ADAPTER, (others, adapter) -> others + ";" + adapter);
    }
    return ADAPTER + "://127.0.0.1:" + ports.computeIfAbsent(ADAPTER, name -> freePort());
  }

  private static void enableSasl(
      String listener,
      String nodeUser,
      Map<String, String> settings,
      Map<String, String> protocols) {
    ListenerName name = new ListenerName(listener);
    protocols.put(listener, "SASL_PLAINTEXT");
    settings.put(name.configPrefix() + "sasl.enabled.mechanisms", Connection.MECHANISM);
    settings.put(
        name.saslMechanismConfigPrefix(Connection.MECHANISM) + "connections.max.reauth.ms", "0");
    settings.put(
        name.saslMechanismConfigPrefix(Connection.MECHANISM) + "sasl.jaas.config",
        OAuthBearerLoginModule.class.getName()
            + " required unsecuredLoginStringClaim_sub=\""
            + nodeUser
            + "\";");
  }

  /**
   * Sends a request of the adapter. Reconnects once, because the node may have closed an idle
   * connection.
   */
  synchronized ApiMessage call(ApiMessage request, int version) throws IOException {
    boolean isNew = connection == null;
    try {
      if (isNew) {
        connection = new Connection(port(adapterListener));
        connection.socket.setSoTimeout(20_000);
        if (adapterListener.equals(ADAPTER)) {
          connection.login(ADAPTER);
        }
      }
      return connection.call(request, version);
    } catch (IOException error) {
      disconnect();
      if (isNew) {
        throw error;
      }
      return call(request, version);
    }
  }

  private synchronized void disconnect() {
    Utils.closeQuietly(connection, "connection");
    connection = null;
  }

  void close() {
    disconnect();
    proxies.forEach(proxy -> Utils.closeQuietly(proxy, "proxy"));
    proxies.clear();
  }
}
