import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;

/**
 * A consumer group with either protocol. Checks that no record is skipped, and that none is
 * delivered again after its commit.
 */
final class Group {
  final Pauses pauses = new Pauses();
  private final Clients clients;
  private final String protocol;
  private final String topic;
  private final Writer writer;

  /**
   * By partition: the number of the first record that no member has received, and the committed
   * offset.
   */
  private final long[] next = new long[Load.PARTITIONS];

  private final long[] committed = new long[Load.PARTITIONS];

  Group(Clients clients, String protocol, String topic, Writer writer) {
    this.clients = clients;
    this.protocol = protocol;
    this.topic = topic;
    this.writer = writer;
  }

  String name() {
    return protocol;
  }

  /** Runs one member. */
  void read() {
    try (KafkaConsumer<String, String> consumer =
        clients.consumer(Map.of("group.id", "group-" + topic, "group.protocol", protocol))) {
      consumer.subscribe(List.of(topic));
      while (!isDone()) {
        ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(100));
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (ConsumerRecord<String, String> record : records) {
          see(record);
          offsets.put(
              new TopicPartition(topic, record.partition()),
              new OffsetAndMetadata(record.offset() + 1));
        }
        if (!offsets.isEmpty()) {
          commit(consumer, offsets);
        }
      }
    }
  }

  private void commit(
      KafkaConsumer<String, String> consumer, Map<TopicPartition, OffsetAndMetadata> offsets) {
    try {
      consumer.commitSync(offsets);
    } catch (RebalanceInProgressException | CommitFailedException rebalance) {
      // Another member takes over the partitions and reads the same records again. Applications
      // have to expect
      // this.
      System.out.println(Thread.currentThread().getName() + " could not commit: " + rebalance);
      return;
    }
    synchronized (this) {
      offsets.forEach((partition, offset) -> committed[partition.partition()] = offset.offset());
    }
  }

  private synchronized void see(ConsumerRecord<String, String> record) {
    int partition = record.partition();
    long number = Long.parseLong(record.value());
    if (number > next[partition]) {
      Load.fault(
          "after record "
              + (next[partition] - 1)
              + " of "
              + topic
              + "-"
              + partition
              + " comes "
              + number);
    }
    if (record.offset() < committed[partition]) {
      Load.fault(
          "offset "
              + record.offset()
              + " of "
              + topic
              + "-"
              + partition
              + " comes after "
              + committed[partition]
              + " was committed");
    }
    next[partition] = Math.max(next[partition], number + 1);
    pauses.progress(partition);
  }

  private synchronized boolean isDone() {
    for (int partition = 0; partition < Load.PARTITIONS; partition++) {
      if (!writer.isAll(partition, next[partition])) {
        return false;
      }
    }
    return true;
  }
}
