package upstream;

import java.net.InetAddress;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.Quota;
import org.apache.kafka.common.metrics.Sensor;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.network.Session;
import org.apache.kafka.server.quota.ClientSensors;

/** The quotas in the metadata of a node. Tests wait for them before they expect throttling. */
record QuotasView(Node node) implements View {
  public View produce() {
    return new Clients(node, "producer_byte_rate");
  }

  public View fetch() {
    return new Clients(node, "consumer_byte_rate");
  }

  public View request() {
    return new Clients(node, "request_percentage");
  }

  public View controllerMutation() {
    return new Clients(node, "controller_mutation_rate");
  }

  public View leader() {
    return new Replication(node, "leader.replication.throttled.");
  }

  public View follower() {
    return new Replication(node, "follower.replication.throttled.");
  }

  record Replication(Node node, String prefix) implements View {
    public long upperBound() {
      return Stream.of(String.valueOf(node.id), "")
          .map(name ->
              node.metadata.config(ConfigResource.Type.BROKER, name).getProperty(prefix + "rate"))
          .filter(Objects::nonNull)
          .findFirst()
          .map(Long::valueOf)
          .orElse(Long.MAX_VALUE);
    }

    public boolean isThrottled(TopicPartition partition) {
      String replicas =
          node.metadata
              .config(ConfigResource.Type.TOPIC, partition.topic())
              .getProperty(prefix + "replicas", "");
      return replicas.equals("*")
          || List.of(replicas.split(",")).contains(partition.partition() + ":" + node.id);
    }
  }

  record Clients(Node node, String key) implements View {
    /** Tests use the sensors only as locks while they read a metric. */
    public ClientSensors getOrCreateQuotaSensors(Session session, String clientId) {
      Sensor lock = exemptSensor();
      return new ClientSensors(Map.of(), lock, lock);
    }

    public Sensor exemptSensor() {
      return new Metrics().sensor("lock");
    }

    public Quota quota(KafkaPrincipal principal, String clientId) {
      return quota(principal.getName(), clientId);
    }

    public Quota quota(String user, String clientId) {
      var entities =
          candidates(ClientQuotaEntity.USER, user)
              .flatMap(ofUser ->
                  candidates(ClientQuotaEntity.CLIENT_ID, clientId)
                      .map(ofClient -> {
                        Map<String, String> entity = new HashMap<>(ofUser);
                        entity.putAll(ofClient);
                        return entity;
                      }));
      return Quota.upperBound(first(node, entities, key).orElse((double) Long.MAX_VALUE));
    }
  }

  record Connections(ServerView server) implements View {
    public int connectionRateForIp(InetAddress address) {
      return first(
              server.node,
              candidates(ClientQuotaEntity.IP, address.getHostAddress()),
              "connection_creation_rate")
          .map(Double::intValue)
          .orElse(Integer.MAX_VALUE);
    }

    public int maxConnectionsPerIpForIp(InetAddress address) {
      return maxConnectionsPerIpOverrideForIp(address)
          .orElse(server.config().getInt("max.connections.per.ip"));
    }

    public Optional<Integer> maxConnectionsPerIpOverrideForIp(InetAddress address) {
      Map<String, String> overrides =
          Utils.parseMap(server.config().getString("max.connections.per.ip.overrides"), ":", ",");
      return Optional.ofNullable(overrides.get(address.getHostName())).map(Integer::valueOf);
    }
  }

  /** In the order of precedence: the name, the default, and no entry of this type. */
  private static Stream<Map<String, String>> candidates(String type, String name) {
    return Stream.of(Map.of(type, name), Collections.singletonMap(type, null), Map.of());
  }

  private static Optional<Double> first(
      Node node, Stream<Map<String, String>> entities, String key) {
    var quotas = node.metadata.image().clientQuotas().entities();
    return entities
        .map(ClientQuotaEntity::new)
        .filter(quotas::containsKey)
        .map(entity -> quotas.get(entity).quotas().get(key))
        .filter(Objects::nonNull)
        .findFirst();
  }
}
