import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

/**
 * Reads all topics from the start after the clients have stopped, and compares them with the
 * records that were sent.
 */
final class FinalCheck {
  static void verify(Clients clients, Writer writer, String copied) {
    for (String topic : List.of(writer.topic, copied)) {
      long[] next = new long[Load.PARTITIONS];
      read(
          clients,
          topic,
          record -> {
            long wanted = next[record.partition()]++;
            if (Long.parseLong(record.value()) != wanted) {
              Load.fault(
                  topic
                      + "-"
                      + record.partition()
                      + " has "
                      + record.value()
                      + " instead of "
                      + wanted);
              next[record.partition()] = Long.parseLong(record.value()) + 1;
            }
          });
      for (int partition = 0; partition < Load.PARTITIONS; partition++) {
        if (next[partition] != writer.sent(partition)) {
          Load.fault(
              topic
                  + "-"
                  + partition
                  + " ends at "
                  + next[partition]
                  + " instead of "
                  + writer.sent(partition));
        }
      }
    }
    String[] latest = new String[Writer.KEYS];
    read(clients, writer.kept, record -> latest[Integer.parseInt(record.key())] = record.value());
    if (!Arrays.equals(latest, writer.latest())) {
      Load.fault(
          "the keys have "
              + Arrays.toString(latest)
              + " instead of "
              + Arrays.toString(writer.latest()));
    }
  }

  private static void read(
      Clients clients, String topic, Consumer<ConsumerRecord<String, String>> each) {
    try (KafkaConsumer<String, String> consumer = clients.consumer(Map.of())) {
      List<TopicPartition> partitions =
          IntStream.range(0, Load.PARTITIONS)
              .mapToObj(partition -> new TopicPartition(topic, partition))
              .toList();
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);
      Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
      while (partitions.stream()
          .anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
        consumer.poll(Duration.ofMillis(100)).forEach(each);
      }
    }
  }

  private FinalCheck() {}
}
