import java.time.Duration;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RecordDeserializationException;
import org.apache.kafka.common.errors.SerializationException;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Healthy and faulty consumers for test_consumer_problems.py, with the default timeouts.
 *
 * <p>Arguments: BOOTSTRAP NAME... Each name selects an application, which runs in its own thread.
 * The name is also its group id and its client id. The process ends at any unexpected exception.
 */
public final class Consumers {
  /** The offset in the topic `single` at which the faulty applications fail. */
  private static final long POISON_OFFSET = 80;

  private static final TopicPartition SINGLE = new TopicPartition("single", 0);
  private static final Map<String, Object> MANUAL = Map.of("enable.auto.commit", false);
  private static final Map<String, Object> NEW_PROTOCOL = Map.of("group.protocol", "consumer");
  private static final long SECOND_MS = 1000;
  private static final long MINUTE_MS = 60 * SECOND_MS;

  private static String bootstrap;

  private Consumers() {}

  public static void main(String[] arguments) {
    bootstrap = arguments[0];
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      Runtime.getRuntime().halt(1);
    });

    Map<String, Runnable> applications = applications();
    for (String name : List.of(arguments).subList(1, arguments.length)) {
      new Thread(applications.get(name), name).start();
    }
  }

  private static Map<String, Runnable> applications() {
    Map<String, Runnable> all = new LinkedHashMap<>();
    all.put("writer", Consumers::write);
    all.put("transactions", Consumers::writeLongTransactions);

    all.put("defaults", () -> readForever("single", Map.of()));
    all.put("defaults_new_protocol", () -> readForever("single", NEW_PROTOCOL));
    all.put(
        "rare_commits", () -> readForever("single", Map.of("auto.commit.interval.ms", 180_000)));
    all.put("old_timestamps", () -> readForever("replayed", Map.of()));
    all.put(
        "long_transactions",
        () -> readForever("long", Map.of("isolation.level", "read_committed")));
    all.put("changed_subscription", Consumers::changeSubscription);
    all.put("uneven_commits", Consumers::commitEachPartitionAfterSixRecords);
    all.put("long_jobs", Consumers::runLongJobs);
    all.put("delaying", Consumers::delayRecords);
    all.put("checkpoints", Consumers::assignWithCheckpoints);
    all.put("batch_job", Consumers::runBatchJob);
    all.put("declared_batch_job", Consumers::runBatchJob);

    all.put("retrying", () -> retry(POISON_OFFSET));
    all.put("retrying_first", () -> retry(0));
    all.put("undeserializable", Consumers::failToDeserialize);
    all.put("paused", Consumers::stayPaused);
    all.put("slow", Consumers::readSlowly);
    all.put("hanging", () -> hang(Map.of()));
    all.put("hanging_new_protocol", () -> hang(NEW_PROTOCOL));
    all.put("hanging_share", Consumers::hangInShareGroup);
    all.put("closed", Consumers::closeAtPoison);
    all.put("crash_loop", Consumers::crashRepeatedly);
    all.put("overlong_polls", Consumers::exceedEachPollInterval);
    // The check kills the process of this one.
    all.put("killed", () -> readForever("trimmed", Map.of()));
    return all;
  }

  // Producers

  /** Writes four records per second to each topic. */
  private static void write() {
    var producer = producer(Map.of());
    for (long number = 0; ; number++) {
      String value = Long.toString(number);
      producer.send(new ProducerRecord<>("single", value));
      producer.send(new ProducerRecord<>("trimmed", value));
      producer.send(new ProducerRecord<>("uneven", number % 11 == 0 ? 1 : 0, null, value));

      long yesterdayMs = System.currentTimeMillis() - 24 * 60 * MINUTE_MS;
      producer.send(new ProducerRecord<>("replayed", 0, yesterdayMs, null, value));
      if (number % 40 == 0) {
        producer.send(new ProducerRecord<>("jobs", value));
      }
      sleep(250);
    }
  }

  /** Each transaction is open for longer than the default allowed delay. */
  private static void writeLongTransactions() {
    var producer = producer(Map.of("transactional.id", "long", "transaction.timeout.ms", 900_000));
    producer.initTransactions();
    for (long openMs = 0; ; openMs = 6 * MINUTE_MS) {
      producer.beginTransaction();
      producer.send(new ProducerRecord<>("long", "record"));
      sleep(openMs);
      producer.commitTransaction();
    }
  }

  // Healthy applications

  private static void readForever(String topic, Map<String, Object> settings) {
    readUntil(subscribe(topic, settings), record -> false);
  }

  private static void changeSubscription() {
    var consumer = subscribe("single", Map.of());
    readFor(consumer, 20 * SECOND_MS);
    consumer.subscribe(List.of("uneven"));
    readUntil(consumer, record -> false);
  }

  private static void commitEachPartitionAfterSixRecords() {
    var consumer = subscribe("uneven", MANUAL);
    readUntil(
        consumer,
        record -> {
          if (record.offset() % 6 == 5) {
            commitAfter(consumer, record);
          }
          return false;
        });
  }

  /** One job in 25 takes two minutes. */
  private static void runLongJobs() {
    readUntil(
        subscribe("jobs", Map.of("max.poll.records", 1)),
        record -> {
          sleep(record.offset() % 25 == 5 ? 2 * MINUTE_MS : 0);
          return false;
        });
  }

  /** Processes each record two minutes after its write. */
  private static void delayRecords() {
    var consumer = subscribe("jobs", Map.of("enable.auto.commit", false, "max.poll.records", 1));
    readUntil(
        consumer,
        record -> {
          consumer.pause(consumer.assignment());
          readFor(consumer, record.timestamp() + 2 * MINUTE_MS - System.currentTimeMillis());
          commitAfter(consumer, record);
          consumer.resume(consumer.assignment());
          return false;
        });
  }

  private static void assignWithCheckpoints() {
    var consumer = consumer(MANUAL, new StringDeserializer());
    consumer.assign(List.of(SINGLE));
    while (true) {
      readFor(consumer, MINUTE_MS);
      consumer.commitSync();
    }
  }

  /** Pauses for longer than the default allowed delay. */
  private static void runBatchJob() {
    while (true) {
      try (var consumer = subscribe("single", Map.of())) {
        readFor(consumer, 30 * SECOND_MS);
      }
      sleep(6 * MINUTE_MS);
    }
  }

  // Faulty applications

  private static void retry(long offset) {
    var consumer = subscribe("single", MANUAL);
    while (true) {
      commitUntil(consumer, offset);
      sleep(2 * SECOND_MS);
      consumer.seek(SINGLE, offset);
    }
  }

  private static void failToDeserialize() {
    Deserializer<String> deserializer =
        (topic, bytes) -> {
          if (Long.parseLong(new String(bytes)) == POISON_OFFSET) {
            throw new SerializationException("poison");
          }
          return "";
        };
    var consumer = consumer(Map.of(), deserializer);
    consumer.subscribe(List.of("single"));

    while (true) {
      try {
        poll(consumer);
      } catch (RecordDeserializationException error) {
        sleep(SECOND_MS);
      }
    }
  }

  private static void stayPaused() {
    var consumer = subscribe("single", MANUAL);
    commitUntil(consumer, POISON_OFFSET);
    consumer.pause(consumer.assignment());
    readUntil(consumer, record -> false);
  }

  /** Processes a quarter of the written rate. */
  private static void readSlowly() {
    readUntil(
        subscribe("single", Map.of("max.poll.records", 10)),
        record -> {
          sleep(SECOND_MS);
          return false;
        });
  }

  private static void hang(Map<String, Object> settings) {
    // The consumer is not closed, so its heartbeats continue.
    readUntil(subscribe("single", settings), record -> record.offset() >= POISON_OFFSET);
    sleep(Long.MAX_VALUE);
  }

  private static void hangInShareGroup() {
    var consumer =
        new KafkaShareConsumer<>(
            settings(Map.of("group.id", name())),
            new StringDeserializer(),
            new StringDeserializer());
    consumer.subscribe(List.of("single"));

    for (int records = 0; records < POISON_OFFSET; ) {
      records += consumer.poll(Duration.ofSeconds(1)).count();
    }
    sleep(Long.MAX_VALUE);
  }

  private static void closeAtPoison() {
    try (var consumer = subscribe("single", MANUAL)) {
      commitUntil(consumer, POISON_OFFSET);
    }
  }

  /** Restarts with the back-off of Kubernetes. */
  private static void crashRepeatedly() {
    for (long pauseMs = 10 * SECOND_MS; ; pauseMs = Math.min(2 * pauseMs, 5 * MINUTE_MS)) {
      closeAtPoison();
      sleep(pauseMs);
    }
  }

  private static void exceedEachPollInterval() {
    var consumer =
        subscribe("single", Map.of("enable.auto.commit", false, "max.poll.interval.ms", 30_000));
    while (true) {
      if (poll(consumer).isEmpty()) {
        continue;
      }

      sleep(45 * SECOND_MS);
      try {
        consumer.commitSync();
      } catch (CommitFailedException error) {
        // The consumer has left its group, and rejoins with the next poll.
      }
    }
  }

  // Helpers

  private static String name() {
    return Thread.currentThread().getName();
  }

  private static Map<String, Object> settings(Map<String, Object> additional) {
    Map<String, Object> all = new HashMap<>(additional);
    all.put("bootstrap.servers", bootstrap);
    all.put("client.id", name());
    return all;
  }

  private static KafkaProducer<String, String> producer(Map<String, Object> additional) {
    return new KafkaProducer<>(
        settings(additional), new StringSerializer(), new StringSerializer());
  }

  private static KafkaConsumer<String, String> consumer(
      Map<String, Object> additional, Deserializer<String> values) {
    Map<String, Object> all = settings(additional);
    all.put("group.id", name());
    all.put("auto.offset.reset", "earliest");
    return new KafkaConsumer<>(all, new StringDeserializer(), values);
  }

  private static KafkaConsumer<String, String> subscribe(
      String topic, Map<String, Object> additional) {
    var consumer = consumer(additional, new StringDeserializer());
    consumer.subscribe(List.of(topic));
    return consumer;
  }

  private static ConsumerRecords<String, String> poll(KafkaConsumer<String, String> consumer) {
    return consumer.poll(Duration.ofSeconds(1));
  }

  private static void readUntil(
      KafkaConsumer<String, String> consumer, Predicate<ConsumerRecord<String, String>> isLast) {
    while (true) {
      for (var record : poll(consumer)) {
        if (isLast.test(record)) {
          return;
        }
      }
    }
  }

  private static void readFor(KafkaConsumer<String, String> consumer, long durationMs) {
    long endMs = System.currentTimeMillis() + durationMs;
    while (System.currentTimeMillis() < endMs) {
      poll(consumer);
    }
  }

  /** Commits each record before `offset`, and returns at the one with that offset. */
  private static void commitUntil(KafkaConsumer<String, String> consumer, long offset) {
    readUntil(
        consumer,
        record -> {
          if (record.offset() < offset) {
            commitAfter(consumer, record);
          }
          return record.offset() >= offset;
        });
  }

  private static void commitAfter(
      KafkaConsumer<String, String> consumer, ConsumerRecord<String, String> record) {
    var partition = new TopicPartition(record.topic(), record.partition());
    consumer.commitSync(Map.of(partition, new OffsetAndMetadata(record.offset() + 1)));
  }

  private static void sleep(long durationMs) {
    try {
      Thread.sleep(durationMs);
    } catch (InterruptedException error) {
      throw new IllegalStateException(error);
    }
  }
}
