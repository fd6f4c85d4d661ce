package upstream;

import java.lang.reflect.InvocationHandler;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import kafka.server.SharedServer;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.controller.ControllerRequestContext;
import org.apache.kafka.controller.ResultOrError;

/** Replaces kafka.server.ControllerServer. */
public final class ControllerView extends ServerView {
    private ControllerView(SharedServer shared) {
        super(shared);
    }

    /** Called by the constructor that {@link Patcher} generates. */
    public static InvocationHandler handler(SharedServer shared) {
        return StandIn.handler(new ControllerView(shared));
    }

    public void startup() { node.startController(); }
    public void shutdown() { node.stop(); }
    public CompletableFuture<Integer> socketServerFirstBoundPortFuture() { return node.listeners.firstPort; }

    public View registrationsPublisher() {
        return new View() {
            public Map<Integer, ?> controllers() { return node.metadata.image().cluster().controllers(); }
        };
    }

    public View controller() {
        return new View() {
            public boolean isActive() {
                return node.metrics.value("kafka_controller_kafkacontroller_activecontrollercount", Map.of()) == 1;
            }

            public CompletableFuture<Void> waitForReadyBrokers(int count) {
                node.await(count + " brokers", () -> node.metadata.image().cluster().brokers().values().stream().filter(broker -> !broker.fenced()).count() >= count);
                return CompletableFuture.completedFuture(null);
            }

            public CompletableFuture<Map<String, Uuid>> findAllTopicIds(ControllerRequestContext context) {
                node.metadata.awaitApplied();
                return CompletableFuture.completedFuture(new HashMap<>(node.metadata.cache().topicNamesToIds()));
            }

            public CompletableFuture<Map<String, ResultOrError<Uuid>>> findTopicIds(ControllerRequestContext context, Collection<String> names) {
                return findAllTopicIds(context).thenApply(ids -> names.stream().collect(Collectors.toMap(name -> name,
                    name -> ids.containsKey(name) ? new ResultOrError<>(ids.get(name)) : new ResultOrError<>(Errors.UNKNOWN_TOPIC_OR_PARTITION, null))));
            }
        };
    }
}
