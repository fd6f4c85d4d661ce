package upstream;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalDouble;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.ReentrantLock;
import java.util.regex.Pattern;
import org.apache.kafka.common.utils.Utils;

/** Reads the Prometheus metrics of a node. */
final class NodeMetrics {
  /**
   * These tests compare the list of a broker's configs, which would include the metrics listener.
   */
  private static final Set<String> TESTS_WITHOUT_METRICS = Set.of("testDescribeAndAlterConfigs");

  private static final Pattern LABEL = Pattern.compile("(\\w+)=\"((?:[^\"\\\\]|\\\\.)*)\"");

  private final Node node;
  private final int port = Listeners.freePort();
  private final ReentrantLock fairLock = new ReentrantLock(true);
  private Page page;
  private long requestedNs;

  record Sample(String name, Map<String, String> labels, double value) {
    static Sample parse(String line) {
      Map<String, String> labels = new LinkedHashMap<>();
      LABEL
          .matcher(line)
          .results()
          .forEach(label -> labels.put(label.group(1), label.group(2).translateEscapes()));
      return new Sample(
          line.split("[{ ]", 2)[0],
          labels,
          Double.parseDouble(line.substring(line.lastIndexOf(' ') + 1)));
    }
  }

  /** One scrape. Some tests read it from 80 threads, so each prefix is parsed once. */
  private record Page(List<String> lines, Map<String, List<Sample>> byPrefix) {
    List<Sample> samples(String prefix) {
      return byPrefix.computeIfAbsent(
          prefix,
          key -> lines.stream().filter(line -> line.startsWith(key)).map(Sample::parse).toList());
    }
  }

  NodeMetrics(Node node) {
    this.node = node;
  }

  void configure(Map<String, String> settings) {
    if (!TESTS_WITHOUT_METRICS.contains(CurrentTest.method())) {
      settings.put("ottla.metrics.listeners", "127.0.0.1:" + port);
    }
  }

  /** The sum of the series with this name and at least these labels. Empty if there is none. */
  OptionalDouble sum(String name, Map<String, String> labels) {
    return sum(name, labels, 0);
  }

  OptionalDouble sum(String name, Map<String, String> labels, long ageMaxMs) {
    return scrape(name, ageMaxMs).stream()
        .filter(sample ->
            sample.name().equals(name) && sample.labels().entrySet().containsAll(labels.entrySet()))
        .mapToDouble(Sample::value)
        .reduce(Double::sum);
  }

  /** Returns -1 if there is no such series. */
  long value(String name, Map<String, String> labels) {
    return (long) sum(name, labels).orElse(-1);
  }

  /** A stopped node has no samples. */
  List<Sample> scrape(String prefix) {
    return scrape(prefix, 0);
  }

  private List<Sample> scrape(String prefix, long ageMaxMs) {
    long sinceNs = System.nanoTime() - ageMaxMs * 1_000_000;
    return node.isAlive() ? pageSince(sinceNs).samples(prefix) : List.of();
  }

  /** Threads that wait here share the next scrape. */
  private Page pageSince(long sinceNs) {
    fairLock.lock();
    try {
      if (page == null || requestedNs - sinceNs < 0) {
        if (page == null) {
          node.await("its metrics listener", this::isListening);
        }
        long nowNs = System.nanoTime();
        page = new Page(request().lines().toList(), new ConcurrentHashMap<>());
        requestedNs = nowNs;
      }
      return page;
    } finally {
      fairLock.unlock();
    }
  }

  /** A node opens its metrics listener only after its other listeners. */
  private boolean isListening() {
    try (Socket socket = new Socket("127.0.0.1", port)) {
      return socket.isConnected();
    } catch (IOException error) {
      return false;
    }
  }

  private String request() {
    try (Socket socket = new Socket("127.0.0.1", port)) {
      socket.setSoTimeout(20_000);
      socket
          .getOutputStream()
          .write(Utils.utf8("GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n"));
      return Utils.utf8(socket.getInputStream().readAllBytes());
    } catch (IOException error) {
      throw new UncheckedIOException("Failed to read the metrics of node " + node.id, error);
    }
  }
}
