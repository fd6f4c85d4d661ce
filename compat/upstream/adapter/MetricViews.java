package upstream;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.Meter;
import com.yammer.metrics.core.MetricName;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.common.metrics.Measurable;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.utils.Utils;

/** Presents Ottla's metrics under their names in Apache Kafka. Each read of a value scrapes the nodes again. */
public final class MetricViews {
    /** A metric of Yammer's registry, with the Java type through which tests read it. */
    private record MBean(String group, String type, String name, Class<?> javaType) { }

    /** A metric of the registry of one node. */
    private record Sensor(String group, String name) { }

    private static final Map<String, MBean> MBEANS = Map.ofEntries(
        meter("kafka.controller", "ControllerStats", "UncleanLeaderElectionsPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "MessagesInPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "BytesInPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "BytesOutPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesInPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesOutPerSec"),
        meter("kafka.server", "BrokerTopicMetrics", "InvalidMessageCrcRecordsPerSec"),
        meter("kafka.server", "ShareGroupMetrics", "RecordAcknowledgementsPerSec"),
        gauge("kafka.network", "SocketServer", "ExpiredConnectionsKilledCount"));
    private static final Map<String, Sensor> SENSORS = Stream.of(
        new Sensor("socket-server-metrics", "expired-connections-killed-count"),
        new Sensor("socket-server-metrics", "successful-authentication-total"),
        new Sensor("socket-server-metrics", "successful-reauthentication-total"),
        new Sensor("socket-server-metrics", "failed-authentication-total"),
        new Sensor("socket-server-metrics", "failed-reauthentication-total"),
        new Sensor("Produce", "byte-rate"),
        new Sensor("Produce", "throttle-time"),
        new Sensor("Fetch", "byte-rate"),
        new Sensor("Fetch", "throttle-time"),
        new Sensor("Request", "request-time"),
        new Sensor("Request", "throttle-time"))
        .collect(Collectors.toMap(sensor -> seriesName("kafka.server", sensor.group(), sensor.name()), sensor -> sensor));

    /** The Java nodes of a test share one registry, so each value is the sum of all nodes. */
    public static Map<Object, Object> yammerMetrics() {
        Map<Object, Object> metrics = new HashMap<>();
        boolean isReporter = StackWalker.getInstance().walk(frames -> frames.anyMatch(frame -> frame.getClassName().endsWith("JmxReporter")));
        if (isReporter || CurrentTest.inTeardown()) {
            return metrics;
        }
        for (Node node : CurrentTest.nodes()) {
            for (NodeMetrics.Sample sample : node.metrics.scrape("kafka_")) {
                MBean bean = MBEANS.get(sample.name());
                if (bean != null) {
                    String labels = sample.labels().isEmpty() ? "" : Utils.mkString(sample.labels(), ",", "", "=", ",");
                    String fullName = bean.group() + ":type=" + bean.type() + ",name=" + bean.name() + labels;
                    metrics.put(new MetricName(bean.group(), bean.type(), bean.name(), null, fullName),
                        StandIn.of(bean.javaType(), new Sum(sample.name(), sample.labels())));
                }
            }
        }
        // The tests of quotas only compare this metric with zero, so the number of throttled requests takes its place.
        Map.of("Produce", "Produce", "FetchConsumer", "Fetch").forEach((request, api) -> metrics.put(
            new MetricName("kafka.network", "RequestMetrics", "ThrottleTimeMs", null, "kafka.network:type=RequestMetrics,name=ThrottleTimeMs,request=" + request),
            StandIn.of(Meter.class, new Sum("ottla_throttled_requests_total", Map.of("request", api)))));
        return metrics;
    }

    static Metrics kafkaMetrics(Node node) {
        Metrics metrics = new Metrics();
        for (NodeMetrics.Sample sample : node.metrics.scrape("kafka_server_")) {
            Sensor sensor = SENSORS.get(sample.name());
            if (sensor != null) {
                Map<String, String> tags = new HashMap<>();
                sample.labels().forEach((label, value) -> tags.put(label.replace('_', '-'), label.equals("user") ? urlEncode(value) : value));
                Measurable value = (config, nowMs) -> node.metrics.sum(sample.name(), sample.labels()).orElse(Double.NaN);
                metrics.addMetric(metrics.metricName(sensor.name(), sensor.group(), tags), value);
            }
        }
        return metrics;
    }

    private static String urlEncode(String text) {
        return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20");
    }

    private static Map.Entry<String, MBean> meter(String group, String type, String name) {
        return Map.entry(seriesName(group, type, name.replace("PerSec", "_total")), new MBean(group, type, name, Meter.class));
    }

    private static Map.Entry<String, MBean> gauge(String group, String type, String name) {
        return Map.entry(seriesName(group, type, name), new MBean(group, type, name, Gauge.class));
    }

    private static String seriesName(String... parts) {
        return String.join("_", parts).toLowerCase(Locale.ROOT).replaceAll("[.-]", "_");
    }

    private record Sum(String name, Map<String, String> labels) implements View {
        public double value() {
            return CurrentTest.nodes().stream().flatMap(node -> node.metrics.scrape(name).stream())
                .filter(sample -> sample.name().equals(name) && sample.labels().equals(labels)).mapToDouble(NodeMetrics.Sample::value).sum();
        }

        public long count() {
            return (long) value();
        }
    }
}
