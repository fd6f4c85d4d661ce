package example;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import ottla.testing.EmbeddedOttla;
import ottla.testing.Fault;
import ottla.testing.OttlaCluster;

/** Example tests with Apache Kafka's producer. */
@EmbeddedOttla(nodes = 3, settings = "min.insync.replicas=2")
class ProducerTest {
  @Test
  void retriesWithoutDuplicates(OttlaCluster cluster) throws Exception {
    cluster.inject(Fault.error("Produce", "NOT_ENOUGH_REPLICAS").times(2));
    cluster.inject(Fault.dropRequest("Produce"));
    cluster.inject(Fault.dropResponse("Produce"));
    cluster.inject(Fault.delay("Produce", Duration.ofMillis(20)));
    try (var producer = producer(cluster)) {
      assertEquals(0, send(producer, "orders"));
      assertEquals(1, send(producer, "orders"));
      assertEquals(0, cluster.pendingFaults());
      cluster.inject(Fault.error("Produce", "TOPIC_AUTHORIZATION_FAILED").always());
      var failure = assertThrows(ExecutionException.class, () -> send(producer, "orders"));
      assertInstanceOf(TopicAuthorizationException.class, failure.getCause());
    } finally {
      cluster.clearFaults();
    }
  }

  @Test
  void followsTheLeader(OttlaCluster cluster) throws Exception {
    try (var producer = producer(cluster)) {
      assertEquals(0, send(producer, "payments"));
      int leader = producer.partitionsFor("payments").get(0).leader().id();
      cluster.pause(leader);
      cluster.advanceClock(Duration.ofMinutes(1));
      cluster.resume(leader);
      cluster.kill(leader);
      assertEquals(1, send(producer, "payments"));
      cluster.restart(leader);
    }
  }

  @Test
  void invalidFaultsAreRejected(OttlaCluster cluster) {
    var failure =
        assertThrows(
            IllegalStateException.class,
            () -> cluster.inject(Fault.dropRequest("Fetch").onBroker(4)));
    assertEquals("there is no broker 4; the ids are 1 to 3", failure.getMessage());
  }

  private static KafkaProducer<String, String> producer(OttlaCluster cluster) {
    Map<String, Object> settings =
        Map.of("bootstrap.servers", cluster.bootstrapServers(), "retry.backoff.ms", 10);
    return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
  }

  private static long send(KafkaProducer<String, String> producer, String topic) throws Exception {
    return producer.send(new ProducerRecord<>(topic, "value")).get().offset();
  }
}
