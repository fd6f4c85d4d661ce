package upstream;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.apache.kafka.common.config.types.Password;

/** Converts the configuration of a Java node to the server.properties of its Ottla process. */
final class ServerProperties {
  private static final String AUTHORIZER = "authorizer.class.name";
  private static final String STANDARD_AUTHORIZER =
      "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
  private static final String SERVER_CERTIFICATES =
      "RULE:^O=A server.*$/server/,RULE:^.*CN=super-user$/server/,";

  /** Plugins of the tests, and the settings that have the same effect. */
  private static final Map<String, Map<String, String>> EQUIVALENTS =
      Map.of(
          "kafka.api.SslEndToEndAuthorizationTest$TestPrincipalBuilder",
          Map.of("ssl.principal.mapping.rules", SERVER_CERTIFICATES + "DEFAULT"),
          "kafka.api.SslAdminIntegrationTest$TestPrincipalBuilder",
          Map.of(
              "ssl.principal.mapping.rules",
              SERVER_CERTIFICATES + "RULE:^.*CN=client$/client/,RULE:^.*$/ANONYMOUS/"),
          "kafka.api.SslAdminIntegrationTest$TestableStandardAuthorizer",
          Map.of(AUTHORIZER, STANDARD_AUTHORIZER),
          "kafka.server.RequestQuotaTest$KraftTestAuthorizer",
          Map.of(AUTHORIZER, STANDARD_AUTHORIZER, "super.users", "User:ANONYMOUS"));

  static Map<String, String> of(Node node, boolean withBroker) throws IOException {
    Map<String, String> settings = new TreeMap<>();
    node.config
        .originals()
        .forEach((key, value) -> settings.compute(key, (same, absent) -> text(value)));
    replacePlugins(settings);
    if (node.objectStore.isPresent()) {
      node.objectStore.get().configure(settings);
    }
    if (!withBroker) {
      settings.put("process.roles", "controller");
      settings.put("log.dirs", node.config.metadataLogDir());
    }
    node.listeners.configure(settings, withBroker);
    node.metrics.configure(settings);
    // Some harnesses know the voters only after the listeners have their ports.
    Map<Integer, InetSocketAddress> voters = node.shared.controllerQuorumVotersFuture().join();
    if (!voters.isEmpty()) {
      settings.put(
          "controller.quorum.voters",
          voters.entrySet().stream()
              .map(voter ->
                  voter.getKey()
                      + "@"
                      + voter.getValue().getHostString()
                      + ":"
                      + voter.getValue().getPort())
              .collect(Collectors.joining(",")));
    }
    return settings;
  }

  private static void replacePlugins(Map<String, String> settings) {
    EQUIVALENTS.forEach((plugin, equivalent) -> {
      if (settings.values().removeIf(plugin::equals)) {
        settings.putAll(equivalent);
      }
    });
    // The authorizer of the SCRAM tests allows all requests of this principal.
    if (settings
        .values()
        .removeIf(value -> value.endsWith("$TestPrincipalBuilderReturningAuthorized"))) {
      settings.remove(AUTHORIZER);
    }
    // Tests without a persister do not configure the topic of share groups, which Ottla always
    // writes.
    if (settings.containsKey("group.share.persister.class.name")) {
      List.of("replication.factor", "min.isr", "num.partitions")
          .forEach(key -> settings.putIfAbsent("share.coordinator.state.topic." + key, "1"));
    }
  }

  private static String text(Object value) {
    if (value instanceof Password password) {
      return password.value();
    }
    if (value instanceof Collection<?> list) {
      return list.stream().map(ServerProperties::text).collect(Collectors.joining(","));
    }
    return value instanceof Class<?> type ? type.getName() : Objects.toString(value, null);
  }
}
