import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLongArray;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * An idempotent producer. It is the only producer of its topic, so record n of a partition must
 * have the value n and the offset n.
 */
final class Writer {
  static final int KEYS = 20;
  private static final int EVERY_MS = 50;

  final Pauses pauses = new Pauses();
  final String topic;
  final String kept;
  private final Clients clients;
  private final AtomicLongArray sent = new AtomicLongArray(Load.PARTITIONS);
  private long rounds;
  private volatile boolean ends;
  private volatile boolean hasEnded;

  Writer(Clients clients, String topic, String kept) {
    this.clients = clients;
    this.topic = topic;
    this.kept = kept;
  }

  void work() throws InterruptedException {
    try (KafkaProducer<String, String> producer = clients.producer(Map.of("acks", "all"))) {
      while (!ends) {
        for (int partition = 0; partition < Load.PARTITIONS; partition++) {
          send(producer, partition, sent.getAndIncrement(partition));
        }
        producer.send(
            new ProducerRecord<>(kept, String.valueOf(rounds % KEYS), String.valueOf(rounds)),
            (metadata, failed) -> {
              if (failed != null) {
                Load.fault("a record with a key was rejected: " + failed);
              }
            });
        rounds++;
        Thread.sleep(EVERY_MS);
      }
      producer.flush();
    } finally {
      hasEnded = true;
    }
  }

  private void send(KafkaProducer<String, String> producer, int partition, long number) {
    producer.send(
        new ProducerRecord<>(topic, partition, null, String.valueOf(number)),
        (metadata, failed) -> {
          if (failed != null) {
            Load.fault(
                "record " + number + " of partition " + partition + " was rejected: " + failed);
          } else if (metadata.hasOffset() && metadata.offset() != number) {
            Load.fault(
                "record "
                    + number
                    + " of partition "
                    + partition
                    + " has the offset "
                    + metadata.offset());
          }
          pauses.progress(partition);
        });
  }

  void end() {
    ends = true;
  }

  /**
   * Whether the writer has stopped after this number of records. After a fault, any number counts,
   * so that readers stop.
   */
  boolean isAll(int partition, long count) {
    return hasEnded && (Load.isFaulty() || count == sent(partition));
  }

  long sent(int partition) {
    return sent.get(partition);
  }

  long total() {
    long total = rounds;
    for (int partition = 0; partition < Load.PARTITIONS; partition++) {
      total += sent(partition);
    }
    return total;
  }

  /** The last value of each key. */
  String[] latest() {
    String[] latest = new String[KEYS];
    Arrays.setAll(latest, key -> String.valueOf((rounds - 1 - key) / KEYS * KEYS + key));
    return latest;
  }
}
