// Runs one Apache Kafka node after another in a ReusedJvm. The only argument is the path of server.properties.
//
// The command "stop" shuts the node down as SIGTERM does. "discard" skips the controlled shutdown. Both take effect after the node has
// started. The JVM exits if a node fails or shuts itself down, as Kafka does.

import com.yammer.metrics.core.MetricsRegistry;
import java.lang.reflect.Field;
import java.time.Duration;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicBoolean;
import kafka.server.BrokerServer;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;
import scala.Option;

public final class NodeRunner {
    public static void main(String[] argv) {
        ReusedJvm.serve(NodeRunner::runNode);
    }

    private static void runNode(String[] args, Callable<String> stopCommand) throws Exception {
        KafkaRaftServer node = new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(args[0]), false), Time.SYSTEM);
        node.startup();
        AtomicBoolean isShutdownRequested = new AtomicBoolean();
        new Thread(() -> {
            node.awaitShutdown();
            if (!isShutdownRequested.get()) {
                Runtime.getRuntime().halt(1);
            }
        }).start();
        String command = stopCommand.call();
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
}
