package upstream;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.storage.LocalTieredStorage;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.test.TestUtils;

/**
 * Replaces the tiered storage plugins of the tests with an S3 endpoint for each broker. It repeats
 * each upload, download and deletion of a segment on LocalTieredStorage, whose files and events the
 * tests inspect.
 */
public final class ObjectStore {
  private static final String PLUGIN = "remote.log.storage.manager.class.name";
  private static final String BUCKET = "/bucket/";
  private static final Pattern SEGMENT_KEY =
      Pattern.compile(
          "(?<topic>.+)-(?<topicId>.{22})/(?<partition>\\d+)/(?<offset>\\d{20})-(?<id>.{22})\\.log");

  /** The objects of all brokers. Their keys contain topic ids, so clusters do not interfere. */
  private static final Path OBJECTS = TestUtils.tempDirectory("objects").toPath();

  /** Ottla drops downloaded records after 30 s without a read. */
  private static final long CACHE_EXPIRY_MS = 35_000;

  private final LocalTieredStorage plugin = new LocalTieredStorage();
  private final String prefix;
  private HttpServer server;

  private ObjectStore(KafkaConfig config) {
    prefix = config.getString("remote.log.storage.manager.impl.prefix");
    Map<String, Object> settings = new HashMap<>(config.originalsWithPrefix(prefix));
    settings.putAll(Map.of("node.id", config.nodeId(), "broker.id", config.nodeId()));
    plugin.configure(settings);
  }

  static Optional<ObjectStore> of(KafkaConfig config) {
    boolean isReplaced =
        Objects.toString(config.getString(PLUGIN))
            .matches(".*\\.(LocalTieredStorage|NoOpRemoteStorageManager)");
    return isReplaced && config.getBoolean("remote.log.storage.system.enable")
        ? Optional.of(new ObjectStore(config))
        : Optional.empty();
  }

  /**
   * Called before a test counts downloads. It expects one for each segment that it reads, because
   * LocalTieredStorage has no cache.
   */
  public static void awaitEmptyCaches() {
    Utils.sleep(CACHE_EXPIRY_MS);
  }

  LocalTieredStorage plugin() {
    return plugin;
  }

  synchronized void configure(Map<String, String> settings) throws IOException {
    if (server == null) {
      server = HttpServer.create(new InetSocketAddress("127.0.0.1", Listeners.freePort()), 0);
      server.createContext("/", this::handle);
      server.start();
    }
    settings.keySet().removeIf(key -> key.equals(PLUGIN) || key.startsWith(prefix));
    settings.values().removeIf(value -> value.endsWith(".NoOpRemoteLogMetadataManager"));
    settings.put("ottla.tiered.url", "s3:/" + BUCKET);
    settings.put(
        prefix + "storage.s3.endpoint.url", "http://127.0.0.1:" + server.getAddress().getPort());
    settings.put(prefix + "storage.aws.access.key.id", "test");
    settings.put(prefix + "storage.aws.secret.access.key", "test");
  }

  synchronized void close() {
    if (server != null) {
      server.stop(0);
      server = null;
    }
  }

  private void handle(HttpExchange exchange) throws IOException {
    try (exchange) {
      String key = exchange.getRequestURI().getPath().replaceFirst(BUCKET + "?", "");
      byte[] body = exchange.getRequestBody().readAllBytes();
      exchange.getResponseHeaders().add("ETag", "\"0\"");
      exchange.getResponseHeaders().add("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT");
      switch (exchange.getRequestMethod()
          + Objects.toString(exchange.getRequestURI().getQuery(), "")) {
        case "PUT" -> respond(exchange, 200, put(key, body));
        case "GET", "HEAD" -> get(exchange, key);
        case "DELETE" -> respond(exchange, 200, delete(List.of(key)));
        case "POSTdelete" ->
            respond(
                exchange,
                200,
                delete(
                    Pattern.compile("<Key>(.*?)</Key>")
                        .matcher(Utils.utf8(body))
                        .results()
                        .map(match -> match.group(1))
                        .toList()));
        default ->
            throw CurrentTest.unsupported(
                "S3 request " + exchange.getRequestMethod() + " " + exchange.getRequestURI());
      }
    } catch (RemoteStorageException error) {
      throw new IOException(error);
    }
  }

  private byte[] put(String key, byte[] body) throws IOException, RemoteStorageException {
    Path file = OBJECTS.resolve(key);
    Files.createDirectories(file.getParent());
    Files.write(file, body);
    // The manifest completes a segment. The tests read only the records, so it also takes the place
    // of the indexes.
    if (key.endsWith(".rsm-manifest")) {
      String records = key.replace(".rsm-manifest", ".log");
      plugin.copyLogSegmentData(
          segment(records),
          new LogSegmentData(
              OBJECTS.resolve(records), file, file, Optional.empty(), file, ByteBuffer.wrap(body)));
    }
    return new byte[0];
  }

  private void get(HttpExchange exchange, String key) throws IOException, RemoteStorageException {
    if (!Files.exists(OBJECTS.resolve(key))) {
      respond(exchange, 404, Utils.utf8("<Error><Code>NoSuchKey</Code></Error>"));
      return;
    }
    if (key.endsWith(".log") && exchange.getRequestMethod().equals("GET")) {
      plugin.fetchLogSegment(segment(key), 0).close();
    }
    byte[] object = Files.readAllBytes(OBJECTS.resolve(key));
    Matcher range =
        Pattern.compile("bytes=(\\d+)-(\\d+)")
            .matcher(Objects.toString(exchange.getRequestHeaders().getFirst("Range")));
    if (range.matches()) {
      int first = Integer.parseInt(range.group(1));
      int last = Math.min(Integer.parseInt(range.group(2)), object.length - 1);
      exchange
          .getResponseHeaders()
          .add("Content-Range", "bytes %d-%d/%d".formatted(first, last, object.length));
      respond(exchange, 206, Arrays.copyOfRange(object, first, last + 1));
    } else {
      respond(exchange, 200, object);
    }
  }

  private byte[] delete(List<String> keys) throws IOException, RemoteStorageException {
    StringBuilder deleted = new StringBuilder();
    for (String key : keys) {
      if (Files.deleteIfExists(OBJECTS.resolve(key)) && key.endsWith(".log")) {
        plugin.deleteLogSegmentData(segment(key));
      }
      deleted.append("<Deleted><Key>").append(key).append("</Key></Deleted>");
    }
    return Utils.utf8("<DeleteResult>" + deleted + "</DeleteResult>");
  }

  /** LocalTieredStorage uses only the id and the start offset. */
  private RemoteLogSegmentMetadata segment(String key) throws IOException {
    Matcher parts = SEGMENT_KEY.matcher(key);
    if (!parts.matches()) {
      throw new IOException("Not the key of a segment: " + key);
    }
    var partition =
        new TopicIdPartition(
            Uuid.fromString(parts.group("topicId")),
            Integer.parseInt(parts.group("partition")),
            parts.group("topic"));
    long offset = Long.parseLong(parts.group("offset"));
    var id = new RemoteLogSegmentId(partition, Uuid.fromString(parts.group("id")));
    return new RemoteLogSegmentMetadata(
        id, offset, offset, 0, plugin.brokerId(), 0, 1, Map.of(0, offset));
  }

  private static void respond(HttpExchange exchange, int status, byte[] body) throws IOException {
    if (body.length == 0 || exchange.getRequestMethod().equals("HEAD")) {
      exchange.getResponseHeaders().add("Content-Length", String.valueOf(body.length));
      exchange.sendResponseHeaders(status, -1);
    } else {
      exchange.sendResponseHeaders(status, body.length);
      exchange.getResponseBody().write(body);
    }
  }
}
