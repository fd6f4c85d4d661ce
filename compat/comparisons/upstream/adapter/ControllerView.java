package upstream;

import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import kafka.server.SharedServer;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.BrokerRegistrationRequestData;
import org.apache.kafka.common.message.BrokerRegistrationResponseData;
import org.apache.kafka.common.message.IncrementalAlterConfigsResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.IncrementalAlterConfigsRequest;
import org.apache.kafka.common.requests.IncrementalAlterConfigsResponse;
import org.apache.kafka.controller.ControllerRequestContext;
import org.apache.kafka.controller.QuorumController;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.metadata.BrokerRegistrationReply;
import org.apache.kafka.metadata.KafkaConfigSchema;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;

/** Replaces kafka.server.ControllerServer. */
public final class ControllerView extends ServerView {
  private ControllerView(SharedServer shared, BootstrapMetadata bootstrap) {
    super(shared);
    node.bootstrap = bootstrap;
  }

  /** Called by the constructor that {@link Patcher} generates. */
  public static InvocationHandler handler(
      SharedServer shared, KafkaConfigSchema schema, BootstrapMetadata bootstrap) {
    return StandIn.handler(new ControllerView(shared, bootstrap));
  }

  public void startup() {
    node.startController();
  }

  public void shutdown() {
    node.stop();
  }

  public CompletableFuture<Integer> socketServerFirstBoundPortFuture() {
    return node.listeners.firstPort;
  }

  public View registrationsPublisher() {
    return new View() {
      public Map<Integer, ?> controllers() {
        return node.metadata.image().cluster().controllers();
      }
    };
  }

  public QuorumController controller() {
    return StandIn.of(
        QuorumController.class,
        new View() {
          public int nodeId() {
            return node.id;
          }

          public boolean isActive() {
            return node.metrics.value(
                    "kafka_controller_kafkacontroller_activecontrollercount", Map.of())
                == 1;
          }

          public CompletableFuture<Void> waitForReadyBrokers(int count) {
            node.await(
                count + " brokers",
                () ->
                    node.metadata.image().cluster().brokers().values().stream()
                            .filter(broker -> !broker.fenced())
                            .count()
                        >= count);
            return CompletableFuture.completedFuture(null);
          }

          public CompletableFuture<?> registerBroker(
              ControllerRequestContext context, BrokerRegistrationRequestData request)
              throws IOException {
            var response = (BrokerRegistrationResponseData) node.listeners.call(request, 4);
            Errors.forCode(response.errorCode()).maybeThrow();
            return CompletableFuture.completedFuture(
                new BrokerRegistrationReply(response.brokerEpoch()));
          }

          public CompletableFuture<?> incrementalAlterConfigs(
              ControllerRequestContext context,
              Map<ConfigResource, Map<String, Map.Entry<AlterConfigOp.OpType, String>>> changes,
              boolean validateOnly,
              boolean forwarded)
              throws IOException {
            Map<ConfigResource, Collection<AlterConfigOp>> operations = new HashMap<>();
            changes.forEach((resource, configs) ->
                configs.forEach((key, change) ->
                    operations
                        .computeIfAbsent(resource, absent -> new ArrayList<>())
                        .add(
                            new AlterConfigOp(
                                new ConfigEntry(key, change.getValue()), change.getKey()))));
            var request =
                new IncrementalAlterConfigsRequest.Builder(
                        changes.keySet(), operations, validateOnly)
                    .build()
                    .data();
            var response = (IncrementalAlterConfigsResponseData) node.listeners.call(request, 1);
            return CompletableFuture.completedFuture(
                IncrementalAlterConfigsResponse.fromResponseData(response));
          }

          public CompletableFuture<Map<String, Uuid>> findAllTopicIds(
              ControllerRequestContext context) {
            node.metadata.awaitApplied();
            return CompletableFuture.completedFuture(
                new HashMap<>(node.metadata.cache().topicNamesToIds()));
          }

          public CompletableFuture<Map<String, ResultOrError<Uuid>>> findTopicIds(
              ControllerRequestContext context, Collection<String> names) {
            return findAllTopicIds(context)
                .thenApply(ids ->
                    names.stream()
                        .collect(
                            Collectors.toMap(
                                name -> name,
                                name ->
                                    ids.containsKey(name)
                                        ? new ResultOrError<>(ids.get(name))
                                        : new ResultOrError<>(
                                            Errors.UNKNOWN_TOPIC_OR_PARTITION, null))));
          }
        });
  }
}
