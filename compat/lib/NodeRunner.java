// Runs one Apache Kafka node after another in the same JVM, because loading and compiling Kafka's classes takes most of the CPU time of a start.
//
// For each node, the standard input contains three lines: the path of server.properties, the path of the log file, and "stop" or "discard".
// "stop" shuts the node down as SIGTERM does. "discard" skips the controlled shutdown. Both take effect after the node has started. After the
// shutdown, the program prints "stopped". It exits if a node fails or shuts itself down, as Kafka does.

import com.yammer.metrics.core.MetricsRegistry;
import java.io.BufferedReader;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicBoolean;
import kafka.server.BrokerServer;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;
import scala.Option;

public final class NodeRunner {
    private static volatile OutputStream log = System.err;

    public static void main(String[] argv) {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream replies = System.out;
        redirectToLog();
        try {
            for (String properties = commands.readLine(); properties != null; properties = commands.readLine()) {
                log = new FileOutputStream(commands.readLine(), true);
                runNode(properties, commands);
                log.close();
                replies.println("stopped");
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
        }
        Runtime.getRuntime().halt(1);
    }

    private static void runNode(String properties, BufferedReader commands) throws IOException, ReflectiveOperationException {
        KafkaRaftServer node = new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(properties), false), Time.SYSTEM);
        node.startup();
        AtomicBoolean isShutdownRequested = new AtomicBoolean();
        new Thread(() -> {
            node.awaitShutdown();
            if (!isShutdownRequested.get()) {
                Runtime.getRuntime().halt(1);
            }
        }).start();
        String command = commands.readLine();
        isShutdownRequested.set(true);
        if (!"stop".equals(command)) {
            shutDownBrokerImmediately(node);
        }
        node.shutdown();
        // The remaining gauges would keep the node in memory.
        MetricsRegistry metrics = KafkaYammerMetrics.defaultRegistry();
        metrics.allMetrics().keySet().forEach(metrics::removeMetric);
    }

    private static void shutDownBrokerImmediately(KafkaRaftServer node) throws ReflectiveOperationException {
        Field field = KafkaRaftServer.class.getDeclaredField("broker");
        field.setAccessible(true);
        if (field.get(node) instanceof Option<?> broker && broker.isDefined()) {
            ((BrokerServer) broker.get()).shutdown(Duration.ZERO);
        }
    }

    /** Log4j captures System.err once, so all nodes share one stream that forwards to the current log file. */
    private static void redirectToLog() {
        PrintStream stream = new PrintStream(new OutputStream() {
            @Override
            public void write(int b) throws IOException {
                log.write(b);
            }

            @Override
            public void write(byte[] buffer, int offset, int length) throws IOException {
                log.write(buffer, offset, length);
            }
        });
        System.setOut(stream);
        System.setErr(stream);
    }
}
