// Starts a broker and a few clients in one JVM, so that a JVM with -XX:ArchiveClassesAtExit
// archives their classes. With that archive, brokers
// and tools need half as much CPU time to start. kafka-home.sh runs this file with the class path
// of the tools.

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.kafka.common.utils.internals.Exit;

public final class ClassArchive {
  public static void main(String[] argv) throws Exception {
    Path directory = Path.of(argv[0]);
    String broker = "127.0.0.1:" + freePort();
    String controller = "127.0.0.1:" + freePort();
    Path properties = directory.resolve("server.properties");
    Files.write(
        properties,
        List.of(
            "process.roles=broker,controller",
            "node.id=1",
            "log.dirs=" + directory.resolve("data"),
            "listeners=PLAINTEXT://" + broker + ",CONTROLLER://" + controller,
            "advertised.listeners=PLAINTEXT://" + broker,
            "controller.listener.names=CONTROLLER",
            "controller.quorum.voters=1@" + controller,
            "offsets.topic.num.partitions=1",
            "offsets.topic.replication.factor=1",
            "group.initial.rebalance.delay.ms=0"));
    Exit.setExitProcedure((code, message) -> {
      throw new Ended();
    });
    run(
        "kafka.tools.StorageTool",
        "format",
        "-t",
        "abcdefghijklmnopqrstuv",
        "-c",
        properties.toString());
    Thread node = new Thread(() -> kafka.Kafka.main(new String[] {properties.toString()}));
    node.setDaemon(true);
    node.start();
    run(
        "org.apache.kafka.tools.TopicCommand",
        "--bootstrap-server",
        broker,
        "--create",
        "--topic",
        "t");
    System.setIn(new ByteArrayInputStream("a\nb\n".getBytes()));
    run("org.apache.kafka.tools.ConsoleProducer", "--bootstrap-server", broker, "--topic", "t");
    run(
        "org.apache.kafka.tools.consumer.ConsoleConsumer",
        "--bootstrap-server",
        broker,
        "--topic",
        "t",
        "--group",
        "g",
        "--from-beginning",
        "--max-messages",
        "2",
        "--timeout-ms",
        "30000");
    run(
        "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
        "--bootstrap-server",
        broker,
        "--describe",
        "--group",
        "g");
    Exit.resetExitProcedure();
    System.exit(0);
  }

  /** Thrown where a tool would end the JVM. */
  private static final class Ended extends Error {}

  private static void run(String tool, String... arguments) throws ReflectiveOperationException {
    try {
      Class.forName(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
    } catch (java.lang.reflect.InvocationTargetException end) {
      if (!(end.getCause() instanceof Ended)) {
        throw end;
      }
    }
  }

  private static int freePort() throws IOException {
    try (ServerSocket socket = new ServerSocket(0)) {
      return socket.getLocalPort();
    }
  }
}
