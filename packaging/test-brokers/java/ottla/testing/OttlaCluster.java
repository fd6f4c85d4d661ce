package ottla.testing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;

/**
 * Brokers with the ids 1, 2, 3 and so on in a child process. They stop and remove their data when
 * the cluster is closed or the JVM ends.
 */
public final class OttlaCluster implements AutoCloseable {
  private static Path binary;

  private final Process process;
  private final String bootstrapServers;
  private final URI controlUrl;

  private OttlaCluster(Process process, String started) {
    this.process = process;
    bootstrapServers = field(started, "bootstrap_servers");
    controlUrl = URI.create(field(started, "control_url"));
  }

  /**
   * Starts a cluster that serves clients when this returns. Each setting has the form "key=value",
   * with a key of server.properties.
   */
  public static OttlaCluster start(int nodes, String... settings) {
    try {
      var command =
          new ArrayList<>(List.of(binary().toString(), "test-cluster", "--nodes=" + nodes));
      for (String setting : settings) {
        command.add("--override=" + setting);
      }
      Process process =
          new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
      String started = process.inputReader(UTF_8).readLine();
      if (started == null) {
        int code = process.onExit().join().exitValue();
        throw new IllegalStateException(
            "ottla test-cluster exited with code " + code + "; the reason is on standard error");
      }
      return new OttlaCluster(process, started);
    } catch (IOException error) {
      throw new UncheckedIOException("failed to run ottla test-cluster", error);
    }
  }

  /** Returns the value for the client setting bootstrap.servers. */
  public String bootstrapServers() {
    return bootstrapServers;
  }

  /** Freezes a broker, like SIGSTOP. */
  public void pause(int broker) {
    send("pause", Map.of("broker", broker));
  }

  /** Continues a paused broker. */
  public void resume(int broker) {
    send("resume", Map.of("broker", broker));
  }

  /**
   * Ends a broker without a clean shutdown. The other brokers know the new leaders when this
   * returns.
   */
  public void kill(int broker) {
    send("kill", Map.of("broker", broker));
  }

  /** Starts a broker again with the same port and data, and kills it first if it is running. */
  public void restart(int broker) {
    send("restart", Map.of("broker", broker));
  }

  /** Adds a fault for the requests that clients send from now on. */
  public void inject(Fault fault) {
    send("inject", fault.fields);
  }

  /** Returns the number of faults that are not used up. */
  public int pendingFaults() {
    return Integer.parseInt(field(send("status", Map.of()), "pending_faults"));
  }

  /** Removes all request faults. */
  public void clearFaults() {
    send("clear_faults", Map.of());
  }

  /** Advances the time for retention, group sessions and transaction timeouts. */
  public void advanceClock(Duration by) {
    send("advance_clock", Map.of("ms", by.toMillis()));
  }

  /** Stops the cluster and removes its data. */
  @Override
  public void close() {
    process.destroy();
    process.onExit().join();
  }

  private String send(String command, Map<String, Object> fields) {
    var body = new StringBuilder("{\"command\":" + quote(command));
    fields.forEach((key, value) ->
        body.append(",")
            .append(quote(key))
            .append(":")
            .append(value instanceof String text ? quote(text) : value));
    try {
      var connection = (HttpURLConnection) controlUrl.toURL().openConnection(Proxy.NO_PROXY);
      connection.setDoOutput(true);
      connection.getOutputStream().write(body.append("}").toString().getBytes(UTF_8));
      boolean succeeded = connection.getResponseCode() == HttpURLConnection.HTTP_OK;
      try (var input = succeeded ? connection.getInputStream() : connection.getErrorStream()) {
        String response = new String(input.readAllBytes(), UTF_8);
        if (!succeeded) {
          throw new IllegalStateException(field(response, "error"));
        }
        return response;
      }
    } catch (IOException error) {
      throw new UncheckedIOException("failed to send " + command + " to the cluster", error);
    }
  }

  private static String quote(String text) {
    return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"") + '"';
  }

  /**
   * Returns a string or number from the flat JSON objects that Ottla writes, so that the jar needs
   * no JSON library.
   */
  private static String field(String json, String name) {
    var found =
        Pattern.compile(quote(name) + ":(?:(\\d+)|\"((?:[^\"\\\\]++|\\\\.)*)\")").matcher(json);
    if (!found.find()) {
      throw new IllegalStateException("ottla test-cluster sent no " + name + ": " + json);
    }
    return found.group(1) != null ? found.group(1) : found.group(2).replace("\\\"", "\"");
  }

  /** Extracts the program from the jar, once per JVM. */
  private static synchronized Path binary() throws IOException {
    if (binary == null) {
      String platform =
          System.getProperty("os.name").replace(" ", "") + "-" + System.getProperty("os.arch");
      try (var resource = OttlaCluster.class.getResourceAsStream(platform + "/ottla")) {
        if (resource == null) {
          throw new IllegalStateException("this jar contains no Ottla binary for " + platform);
        }
        Path file =
            Files.createTempFile(
                "ottla-",
                "",
                PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
        file.toFile().deleteOnExit();
        try (var output = Files.newOutputStream(file)) {
          resource.transferTo(output);
        }
        binary = file;
      }
    }
    return binary;
  }
}
