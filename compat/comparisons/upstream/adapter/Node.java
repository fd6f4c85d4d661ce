package upstream;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.BrokerRegistration;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.metadata.util.BatchFileWriter;
import org.apache.kafka.test.TestUtils;
import scala.Option;

/**
 * An Ottla process with the configuration and the directories that a test harness has prepared for
 * a Java node.
 */
final class Node {
  private static final long WAIT_MAX_MS = 60_000;
  private static final long LEADER_DISCOVERY_MAX_MS = 2_000;
  private static final List<String> JAVA_PROPERTIES =
      List.of(
          "java.security.auth.login.config",
          "java.security.krb5.conf",
          "org.apache.kafka.sasl.oauthbearer.allowed.urls");
  private static final Pattern REFUSED_PLUGIN =
      Pattern.compile("(support|data of) the class \\S+|unsupported assignor \\S+");

  /** The exit codes after SIGKILL and SIGTERM. */
  private static final Set<Integer> ADAPTER_EXIT_CODES = Set.of(137, 143);

  final SharedServer shared;
  final KafkaConfig config;
  final int id;
  final boolean isBroker;
  final boolean isController;
  final Listeners listeners = new Listeners(this);
  final NodeMetrics metrics = new NodeMetrics(this);
  final NodeMetadata metadata;
  final Optional<ObjectStore> objectStore;

  /** The first metadata records. Only controllers have them. */
  volatile BootstrapMetadata bootstrap;

  private final Path directory = TestUtils.tempDirectory("node").toPath();
  private volatile Process process;
  private volatile boolean hasCrashed;
  private boolean runsBroker;

  Node(SharedServer shared) {
    this.shared = shared;
    config = shared.brokerConfig();
    id = config.nodeId();
    isBroker = config.getList("process.roles").contains("broker");
    isController = config.getList("process.roles").contains("controller");
    metadata = new NodeMetadata(this);
    objectStore = ObjectStore.of(config);
    config.dynamicConfig().initialize(Option.empty());
  }

  boolean isAlive() {
    return process != null && process.isAlive();
  }

  /** Whether the node has panicked, or has ended by a signal that the adapter does not send. */
  boolean hasCrashed() {
    boolean bySignal =
        process != null
            && !process.isAlive()
            && process.exitValue() > 128
            && !ADAPTER_EXIT_CODES.contains(process.exitValue());
    return hasCrashed || bySignal || read("server.log").contains("panicked");
  }

  boolean hasAuthorizer() {
    return !Objects.toString(config.originals().get("authorizer.class.name"), "").isEmpty();
  }

  void startController() {
    start(isBroker);
  }

  /** Returns when the broker is unfenced, like the startup of a Java broker. */
  void startBroker() {
    long epochMin;
    synchronized (this) {
      epochMin = isAlive() && runsBroker ? -1 : metadata.logEndOffset();
      start(true);
    }
    await(
        "its registration",
        () -> {
          BrokerRegistration registration = metadata.image().cluster().broker(id);
          return registration != null && !registration.fenced() && registration.epoch() >= epochMin;
        });
    // A Java broker starts so slowly that all controllers have found the quorum leader by then.
    // Tests rely on this.
    long deadlineMs = System.currentTimeMillis() + LEADER_DISCOVERY_MAX_MS;
    for (Node other : CurrentTest.nodes()) {
      while (other.isController
          && other.isAlive()
          && other.metadata.appliedOffset().orElse(-1) < 0
          && System.currentTimeMillis() < deadlineMs) {
        Utils.sleep(40);
      }
    }
  }

  /** A process cannot stop one of its roles, so a combined node restarts as a controller. */
  synchronized void stopBroker() {
    if (!isController) {
      stop();
    } else if (isAlive() && !CurrentTest.inTeardown()) {
      start(false);
    }
  }

  private synchronized void start(boolean withBroker) {
    if (isAlive() && runsBroker == withBroker) {
      return;
    }
    stop();
    hasCrashed = hasCrashed();
    runsBroker = withBroker;
    try {
      if (process == null && isController && metadata.logEndOffset() == 0) {
        writeDirectoryId();
        writeBootstrapRecords();
      }
      launch(ServerProperties.of(this, withBroker));
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
    await("its first response", () -> metadata.appliedOffset().isPresent());
  }

  private void launch(Map<String, String> settings) throws IOException {
    Path file = directory.resolve("server.properties");
    try (OutputStream out = Files.newOutputStream(file)) {
      Utils.mkProperties(settings).store(out, null);
    }
    ProcessBuilder builder =
        new ProcessBuilder(System.getenv("OTTLA_BIN"), file.toString())
            .redirectErrorStream(true)
            .redirectOutput(
                ProcessBuilder.Redirect.appendTo(directory.resolve("server.log").toFile()));
    builder
        .environment()
        .put(
            "KAFKA_OPTS",
            JAVA_PROPERTIES.stream()
                .filter(key -> System.getProperty(key) != null)
                .map(key -> "-D" + key + "=" + System.getProperty(key))
                .collect(Collectors.joining(" ")));
    // Until its exec, a child process holds all sockets of the JVM, including the ports that
    // another node is about to bind.
    synchronized (Node.class) {
      process = builder.start();
    }
  }

  /**
   * The test kit passes a directory id to a Java controller that differs from the one that it
   * writes to the disk.
   */
  private void writeDirectoryId() throws IOException {
    Path file = Path.of(config.metadataLogDir(), "meta.properties");
    var passed = shared.metaPropsEnsemble().logDirProps().get(config.metadataLogDir());
    if (passed != null && passed.directoryId().isPresent() && Files.exists(file)) {
      Files.writeString(
          file,
          Files.readString(file)
              .replaceAll("directory.id=.*", "directory.id=" + passed.directoryId().get()));
    }
  }

  /**
   * Before release 4.4, the test kit passes feature levels only in memory, and writes the defaults
   * to this file.
   */
  private void writeBootstrapRecords() throws IOException {
    Path file = Path.of(config.metadataLogDir(), "bootstrap.checkpoint");
    if (Files.deleteIfExists(file)) {
      try (BatchFileWriter writer = BatchFileWriter.open(file)) {
        writer.append(bootstrap.records());
      }
    }
  }

  /** Sends SIGTERM during a test, and SIGKILL in its teardown. */
  void stop() {
    try {
      if (isAlive() && !CurrentTest.inTeardown()) {
        // Tests also read the last metadata of a stopped node.
        metadata.image();
        process.destroy();
        if (!process.waitFor(WAIT_MAX_MS, TimeUnit.MILLISECONDS)) {
          throw new AssertionError("Node " + id + " did not stop after SIGTERM");
        }
      }
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    } finally {
      kill();
    }
  }

  private void kill() {
    if (process != null) {
      process.destroyForcibly();
      while (process.isAlive()) {
        LockSupport.parkNanos(1_000_000);
      }
    }
    listeners.close();
    objectStore.ifPresent(ObjectStore::close);
  }

  void close() {
    kill();
    Utils.closeQuietly(() -> Utils.delete(directory.toFile()), "node directory");
  }

  void await(String event, BooleanSupplier condition) {
    for (long deadlineMs = System.currentTimeMillis() + WAIT_MAX_MS;
        !condition.getAsBoolean();
        Utils.sleep(40)) {
      if (!isAlive()) {
        String log = read("server.log");
        Matcher plugin = REFUSED_PLUGIN.matcher(log);
        if (plugin.find()) {
          throw CurrentTest.unsupported("refused plugin: " + plugin.group());
        }
        throw new IllegalStateException(
            "Node " + id + " has ended: " + log.substring(Math.max(0, log.length() - 500)));
      }
      if (System.currentTimeMillis() > deadlineMs || Thread.currentThread().isInterrupted()) {
        throw new IllegalStateException("Node " + id + " still waits for " + event);
      }
    }
  }

  /** Returns server.properties or server.log, which are empty before the first start. */
  String read(String file) {
    try (InputStream in = new FileInputStream(directory.resolve(file).toFile())) {
      return new String(in.readAllBytes(), StandardCharsets.UTF_8);
    } catch (IOException missing) {
      return "";
    }
  }
}
