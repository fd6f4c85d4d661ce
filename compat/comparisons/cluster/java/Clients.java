import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Factory for the clients of one cluster. A system property client.KEY sets KEY in all of them. */
record Clients(String bootstrap) {
  private static final String PREFIX = "client.";

  KafkaProducer<String, String> producer(Map<String, Object> more) {
    return new KafkaProducer<>(with(more), new StringSerializer(), new StringSerializer());
  }

  /** Returns a read_committed consumer without automatic commits. */
  KafkaConsumer<String, String> consumer(Map<String, Object> more) {
    Map<String, Object> settings = with(more);
    settings.putAll(
        Map.of(
            "enable.auto.commit",
            false,
            "auto.offset.reset",
            "earliest",
            "isolation.level",
            "read_committed"));
    return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
  }

  private Map<String, Object> with(Map<String, Object> more) {
    Map<String, Object> settings = new HashMap<>(more);
    settings.put("bootstrap.servers", bootstrap);
    for (String name : System.getProperties().stringPropertyNames()) {
      if (name.startsWith(PREFIX)) {
        settings.put(name.substring(PREFIX.length()), System.getProperty(name));
      }
    }
    return settings;
  }
}
