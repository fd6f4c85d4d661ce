import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.DockerClientFactory;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/**
 * Starts an image with Testcontainers, and writes and reads a record. Arguments: image, "apache" or
 * "confluent", value.
 */
public final class FirstRecord {
  public static void main(String[] args) throws Exception {
    var image = DockerImageName.parse(args[0]);
    // A test suite connects to Docker once, so this is not part of the measured time.
    DockerClientFactory.instance().client();
    long start = System.nanoTime();
    if (args[1].equals("apache")) {
      try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), args[2], start);
      }
    } else {
      try (var kafka =
          new ConfluentKafkaContainer(image.asCompatibleSubstituteFor("confluentinc/cp-kafka"))) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), args[2], start);
      }
    }
  }

  private static void roundTrip(String servers, String value, long start) throws Exception {
    System.out.println("started " + (System.nanoTime() - start) / 1_000_000);
    try (var producer =
        new KafkaProducer<>(
            Map.of("bootstrap.servers", servers), new StringSerializer(), new StringSerializer())) {
      producer.send(new ProducerRecord<>("first", value)).get();
    }
    Map<String, Object> settings =
        Map.of("bootstrap.servers", servers, "group.id", "first", "auto.offset.reset", "earliest");
    try (var consumer =
        new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(List.of("first"));
      for (var record : consumer.poll(Duration.ofSeconds(60))) {
        System.out.println(
            "read " + (System.nanoTime() - start) / 1_000_000 + " " + record.value());
      }
    }
  }
}
