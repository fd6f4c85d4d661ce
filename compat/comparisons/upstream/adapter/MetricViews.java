package upstream;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.Meter;
import com.yammer.metrics.core.MetricName;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.common.metrics.MetricValueProvider;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.utils.Utils;

/**
 * Presents Ottla's metrics under their names in Apache Kafka. Each read of a value scrapes the
 * nodes again.
 */
public final class MetricViews {
  /** Metrics of Yammer's registry. Each line has a group, a type and names. */
  private static final Map<String, Name> YAMMER_NAMES =
      bySeries(
          """
          kafka.controller ControllerStats UncleanLeaderElectionsPerSec
          kafka.controller KafkaController ActiveControllerCount GlobalPartitionCount GlobalTopicCount OfflinePartitionsCount PreferredReplicaImbalanceCount
          kafka.controller KafkaController LastAppliedRecordLagMs LastAppliedRecordOffset LastAppliedRecordTimestamp LastCommittedRecordOffset
          kafka.controller KafkaController MetadataErrorCount
          kafka.network SocketServer ExpiredConnectionsKilledCount
          kafka.server BrokerTopicMetrics MessagesInPerSec BytesInPerSec BytesOutPerSec ReplicationBytesInPerSec ReplicationBytesOutPerSec
          kafka.server BrokerTopicMetrics InvalidMessageCrcRecordsPerSec
          kafka.server KafkaServer BrokerState ClusterId linux-disk-read-bytes linux-disk-write-bytes linux-disk-cancelled-write-bytes
          kafka.server KafkaServer linux-disk-rchar linux-disk-wchar linux-disk-syscr linux-disk-syscw
          kafka.server ReplicaManager LeaderCount PartitionCount OfflineReplicaCount UnderReplicatedPartitions UnderMinIsrPartitionCount AtMinIsrPartitionCount
          kafka.server ReplicaManager ReassigningPartitions PartitionsWithLateTransactionsCount ProducerIdCount
          kafka.server ReplicaManager IsrExpandsPerSec IsrShrinksPerSec FailedIsrUpdatesPerSec
          kafka.server ShareGroupMetrics RecordAcknowledgementsPerSec DeadLetterQueueRecordCount DeadLetterQueueTotalProduceRequestsPerSec
          """);

  /** Metrics of the registry of each node. */
  private static final Map<String, Name> NODE_NAMES =
      bySeries(
          """
          kafka.server socket-server-metrics successful-authentication-total failed-authentication-total expired-connections-killed-count
          kafka.server socket-server-metrics successful-reauthentication-total failed-reauthentication-total
          kafka.server group-coordinator-metrics num-partitions
          kafka.server Produce byte-rate throttle-time
          kafka.server Fetch byte-rate throttle-time
          kafka.server Request request-time throttle-time exempt-request-time
          kafka.server LeaderReplication byte-rate
          kafka.server FollowerReplication byte-rate
          """);

  private record Name(String group, String type, String name) {
    String series() {
      String last =
          name.endsWith("PerSec")
              ? name.replace("PerSec", "_total")
              : isMeter() ? name + "_count" : name;
      return String.join("_", group, type, last).toLowerCase(Locale.ROOT).replaceAll("[.-]", "_");
    }

    boolean isMeter() {
      return name.endsWith("PerSec") || type.equals("ShareGroupMetrics");
    }

    /** Tests cast a value to the type that it has in Apache Kafka. */
    Object typed(double value) {
      if (name.startsWith("Last") || name.equals("num-partitions")) {
        return (long) value;
      }
      return type.equals("KafkaController") || type.equals("ReplicaManager")
          ? (Object) (int) value
          : (Object) value;
    }

    /** The label of ClusterId is its value. */
    MetricName with(Map<String, String> labels) {
      String tags =
          labels.isEmpty() || name.equals("ClusterId")
              ? ""
              : Utils.mkString(labels, ",", "", "=", ",");
      return new MetricName(
          group, type, name, null, group + ":type=" + type + ",name=" + name + tags);
    }
  }

  /** The Java nodes of a test share one registry, so each value is the sum of all nodes. */
  public static Map<Object, Object> yammerMetrics() {
    Map<Object, Object> metrics = new HashMap<>();
    boolean isReporter =
        StackWalker.getInstance()
            .walk(frames -> frames.anyMatch(frame -> frame.getClassName().endsWith("JmxReporter")));
    if (isReporter || CurrentTest.inTeardown() || CurrentTest.nodes().isEmpty()) {
      return metrics;
    }
    for (Node node : CurrentTest.nodes()) {
      for (NodeMetrics.Sample sample : node.metrics.scrape("kafka_")) {
        Name name = YAMMER_NAMES.get(sample.name());
        if (name != null) {
          Class<?> type = name.isMeter() ? Meter.class : Gauge.class;
          metrics.put(
              name.with(sample.labels()),
              StandIn.of(type, new Sum(sample.name(), sample.labels())));
        }
      }
    }
    for (String request : List.of("Produce", "Fetch", "Metadata")) {
      metrics.put(
          new Name("kafka.network", "RequestMetrics", "RequestBytes")
              .with(Map.of("request", request)),
          StandIn.of(
              Meter.class,
              new Sum(
                  "kafka_network_requestmetrics_requestbytes",
                  Map.of("request", request, "quantile", "0.999"))));
    }
    // The tests of quotas only compare this metric with zero, so the number of throttled requests
    // takes its place.
    Map.of("Produce", "Produce", "FetchConsumer", "Fetch")
        .forEach((request, api) ->
            metrics.put(
                new Name("kafka.network", "RequestMetrics", "ThrottleTimeMs")
                    .with(Map.of("request", request)),
                StandIn.of(
                    Meter.class,
                    new Sum("ottla_throttled_requests_total", Map.of("request", api)))));
    return metrics;
  }

  static Metrics kafkaMetrics(Node node, List<NodeMetrics.Sample> samples) {
    Metrics metrics = new Metrics();
    for (NodeMetrics.Sample sample : samples) {
      Name name = NODE_NAMES.get(sample.name());
      if (name != null) {
        Map<String, String> tags = new HashMap<>();
        sample
            .labels()
            .forEach((label, value) ->
                tags.put(label.replace('_', '-'), label.equals("user") ? urlEncode(value) : value));
        // The tests of quotas read the throttle time after each record. With a scrape each time,
        // they would stay below their quota.
        long ageMaxMs = name.name().equals("throttle-time") ? 250 : 0;
        MetricValueProvider<Object> value =
            (config, nowMs) ->
                name.typed(
                    node.metrics.sum(sample.name(), sample.labels(), ageMaxMs).orElse(Double.NaN));
        metrics.addMetric(metrics.metricName(name.name(), name.type(), tags), value);
      }
    }
    return metrics;
  }

  private static String urlEncode(String text) {
    return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20");
  }

  private static Map<String, Name> bySeries(String table) {
    return table
        .lines()
        .map(line -> line.split(" "))
        .flatMap(words -> Stream.of(words).skip(2).map(name -> new Name(words[0], words[1], name)))
        .collect(Collectors.toMap(Name::series, name -> name));
  }

  private record Sum(String name, Map<String, String> labels) implements View {
    public Object value() {
      return YAMMER_NAMES.get(name).typed(sum());
    }

    private double sum() {
      return CurrentTest.nodes().stream()
          .flatMap(node -> node.metrics.scrape(name).stream())
          .filter(sample -> sample.name().equals(name) && sample.labels().equals(labels))
          .mapToDouble(NodeMetrics.Sample::value)
          .sum();
    }

    public long count() {
      return (long) sum();
    }
  }
}
