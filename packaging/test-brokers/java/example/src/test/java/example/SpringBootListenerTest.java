package example;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.test.annotation.DirtiesContext;
import ottla.testing.EmbeddedOttla;
import ottla.testing.Fault;
import ottla.testing.OttlaCluster;

/**
 * Example test of a Spring Boot application. The first annotation starts first and stops last, so
 * the application stops before its broker.
 */
@EmbeddedOttla
@SpringBootTest(properties = "spring.kafka.consumer.auto-offset-reset=earliest")
@DirtiesContext
class SpringBootListenerTest {
  @SpringBootConfiguration
  @EnableAutoConfiguration
  static class Application {
    final CompletableFuture<String> received = new CompletableFuture<>();

    @KafkaListener(topics = "orders", groupId = "billing")
    void receive(String order) {
      received.complete(order);
    }
  }

  @Test
  void theListenerReceivesARecord(
      @Autowired KafkaTemplate<String, String> template,
      @Autowired Application application,
      OttlaCluster cluster)
      throws Exception {
    cluster.inject(Fault.error("Produce", "NOT_LEADER_OR_FOLLOWER"));
    template.send("orders", "first");
    assertEquals("first", application.received.get(60, TimeUnit.SECONDS));
    assertEquals(0, cluster.pendingFaults());
  }
}
