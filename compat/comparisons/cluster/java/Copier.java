import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ApplicationRecoverableException;
import org.apache.kafka.common.errors.InvalidTxnStateException;

/**
 * Copies a topic exactly once, in transactions that include the consumer offsets. Aborts some of
 * the transactions.
 */
final class Copier {
  private static final int ABORTED_ONE_IN = 7;

  final Pauses pauses = new Pauses();
  private final Clients clients;
  private final String from;
  private final String to;
  private final Writer writer;
  private final long[] copied = new long[Load.PARTITIONS];
  private int transactions;
  private int aborted;

  Copier(Clients clients, String from, String to, Writer writer) {
    this.clients = clients;
    this.from = from;
    this.to = to;
    this.writer = writer;
  }

  void work() {
    while (!isDone()) {
      try {
        copyAll();
      } catch (KafkaException ended) {
        if (!(ended.getCause() instanceof InvalidTxnStateException)) {
          throw ended;
        }
        // Apache Kafka's coordinator may return this error if it does not know its successor yet
        // (test_successor.py). The producer cannot continue, so the application has to create a new
        // one, which
        // aborts the open transaction.
        System.out.println("recreated producer because of " + Load.withCauses(ended));
      }
    }
  }

  private void copyAll() {
    try (KafkaProducer<String, String> producer =
            clients.producer(Map.of("transactional.id", "copier"));
        KafkaConsumer<String, String> consumer = clients.consumer(Map.of("group.id", "copier"))) {
      producer.initTransactions();
      consumer.subscribe(List.of(from));
      while (!isDone()) {
        ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(100));
        if (!records.isEmpty()) {
          copy(records, consumer, producer);
        }
      }
    }
  }

  private void copy(
      ConsumerRecords<String, String> records,
      KafkaConsumer<String, String> consumer,
      KafkaProducer<String, String> producer) {
    Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
    producer.beginTransaction();
    try {
      for (ConsumerRecord<String, String> record : records) {
        producer.send(new ProducerRecord<>(to, record.partition(), null, record.value()));
        next.put(
            new TopicPartition(from, record.partition()),
            new OffsetAndMetadata(record.offset() + 1));
      }
      producer.sendOffsetsToTransaction(next, consumer.groupMetadata());
      if (++transactions % ABORTED_ONE_IN != 0) {
        producer.commitTransaction();
        next.forEach((partition, offset) -> {
          copied[partition.partition()] = offset.offset();
          pauses.progress(partition.partition());
        });
        return;
      }
    } catch (ApplicationRecoverableException fatal) {
      throw fatal;
    } catch (KafkaException abortable) {
      // After this error, an application aborts the transaction and continues. If that is not
      // possible, the abort
      // throws an exception.
      System.out.println("aborted because of " + Load.withCauses(abortable));
    }
    producer.abortTransaction();
    aborted++;
    consumer
        .committed(consumer.assignment())
        .forEach(
            (partition, offset) -> consumer.seek(partition, offset == null ? 0 : offset.offset()));
  }

  int aborted() {
    return aborted;
  }

  private boolean isDone() {
    for (int partition = 0; partition < Load.PARTITIONS; partition++) {
      if (!writer.isAll(partition, copied[partition])) {
        return false;
      }
    }
    return true;
  }
}
