import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java clients of benches/run failover, with default settings. Arguments: WORKLOAD BOOTSTRAP
 * TOPIC PARTITIONS REQUEST_TIMEOUT_MS.
 *
 * <p>Prints the partition and the time in milliseconds for each acknowledgement. Transactions and
 * offset commits count for partition 0. Any error that the client does not retry ends the program.
 */
public final class Progress {
  private static final int INTERVAL_MS = 5;

  private final Map<String, Object> settings = new HashMap<>();
  private final String topic;
  private final int partitions;

  private Progress(String bootstrap, String topic, int partitions) {
    settings.put("bootstrap.servers", bootstrap);
    this.topic = topic;
    this.partitions = partitions;
  }

  public static void main(String[] args) throws InterruptedException {
    Progress progress = new Progress(args[1], args[2], Integer.parseInt(args[3]));
    progress.settings.put("request.timeout.ms", args[4]);
    switch (args[0]) {
      case "records" -> progress.records();
      case "transactions" -> progress.transactions();
      case "commits" -> progress.commits();
      default -> throw new IllegalArgumentException("unknown workload: " + args[0]);
    }
  }

  private void records() throws InterruptedException {
    KafkaProducer<byte[], byte[]> producer = producer();
    while (true) {
      for (int partition = 0; partition < partitions; partition++) {
        producer.send(
            record(partition),
            (metadata, error) -> {
              if (error != null) {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
              }
              acknowledged(metadata.partition());
            });
      }
      Thread.sleep(INTERVAL_MS);
    }
  }

  private void transactions() throws InterruptedException {
    settings.put("transactional.id", "failover");
    KafkaProducer<byte[], byte[]> producer = producer();
    producer.initTransactions();
    while (true) {
      producer.beginTransaction();
      for (int partition = 0; partition < partitions; partition++) {
        producer.send(record(partition));
      }
      producer.commitTransaction();
      acknowledged(0);
      Thread.sleep(INTERVAL_MS);
    }
  }

  private void commits() {
    settings.putAll(Map.of("group.id", "failover", "enable.auto.commit", false));
    KafkaConsumer<byte[], byte[]> consumer =
        new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    consumer.subscribe(List.of(topic));
    while (true) {
      consumer.poll(Duration.ofMillis(INTERVAL_MS));
      if (!consumer.assignment().isEmpty()) {
        consumer.commitSync(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(0)));
        acknowledged(0);
      }
    }
  }

  private KafkaProducer<byte[], byte[]> producer() {
    return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
  }

  private ProducerRecord<byte[], byte[]> record(int partition) {
    return new ProducerRecord<>(topic, partition, null, new byte[100]);
  }

  private static void acknowledged(int partition) {
    System.out.println(partition + " " + System.currentTimeMillis());
  }
}
