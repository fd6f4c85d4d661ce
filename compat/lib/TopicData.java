// Writes records to topics, reads them, and waits until a group has read all of them. The checks of
// whole applications
// (../comparisons/streams) need this, and the console tools do not support it. Called like a
// console tool:
//
//   TopicData create <server> <topic>:<partitions>...
//   TopicData send <server>
//     Reads lines of topic, partition, timestamp, key and value from stdin, separated by tabs. An
// empty key is null. If
//     the partition is empty, the key determines it.
//   TopicData settled <server> <group> <seconds> <topic>...
//     Waits until the group has no lag in these topics, in all others that it has read, and in the
// internal topics that
//     Streams created for it.
//   TopicData read <server> <topic>
//     Prints key and value of every committed record, separated by a tab.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Future;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListOffsetsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class TopicData {
  private static final long RETRY_BACKOFF_MS = 200;
  private static final Duration POLL_TIMEOUT = Duration.ofMillis(100);

  private final String server;

  private TopicData(String server) {
    this.server = server;
  }

  public static void main(String[] args) throws Exception {
    TopicData data = new TopicData(args[1]);
    List<String> rest = Arrays.asList(args).subList(2, args.length);
    switch (args[0]) {
      case "create" -> data.create(rest);
      case "send" -> data.send();
      case "settled" ->
          data.settled(rest.get(0), Long.parseLong(rest.get(1)), rest.subList(2, rest.size()));
      case "read" -> data.read(rest.get(0));
      default -> throw new IllegalArgumentException(args[0]);
    }
  }

  private void create(List<String> topics) throws Exception {
    try (Admin admin = admin()) {
      admin
          .createTopics(
              topics.stream()
                  .map(topic -> topic.split(":"))
                  .map(parts -> new NewTopic(parts[0], Integer.parseInt(parts[1]), (short) 1))
                  .toList())
          .all()
          .get();
    }
  }

  private void send() throws Exception {
    BufferedReader lines =
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    List<Future<?>> sent = new ArrayList<>();
    // Allow one request in flight. While a topic is being created, a broker may reject the first of
    // several
    // requests and accept the second. The first one is then out of order until the producer gives
    // up.
    Map<String, Object> config =
        Map.of(
            "bootstrap.servers",
            server,
            "linger.ms",
            20,
            "max.in.flight.requests.per.connection",
            1);
    try (KafkaProducer<String, String> producer =
        new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
      for (String line = lines.readLine(); line != null; line = lines.readLine()) {
        String[] cells = line.split("\t", 5);
        Integer partition = cells[1].isEmpty() ? null : Integer.valueOf(cells[1]);
        String key = cells[3].isEmpty() ? null : cells[3];
        sent.add(
            producer.send(
                new ProducerRecord<>(cells[0], partition, Long.valueOf(cells[2]), key, cells[4])));
      }
      for (Future<?> future : sent) {
        future.get();
      }
    }
    System.out.println(sent.size());
  }

  private void settled(String group, long seconds, List<String> topics) throws Exception {
    long deadlineMs = System.currentTimeMillis() + seconds * 1000;
    try (Admin admin = admin();
        KafkaConsumer<String, String> consumer = consumer()) {
      Set<TopicPartition> required = new TreeSet<>(Comparator.comparing(TopicPartition::toString));
      for (String topic : topics) {
        required.addAll(partitions(consumer, topic));
      }
      while (true) {
        Map<String, String> lagging = laggingPartitions(admin, consumer, group, required);
        if (lagging.isEmpty()) {
          return;
        }
        if (System.currentTimeMillis() > deadlineMs) {
          throw new IllegalStateException("not read after " + seconds + " s: " + lagging);
        }
        Thread.sleep(RETRY_BACKOFF_MS);
      }
    }
  }

  /**
   * Returns at least one partition with lag, or an empty map if the group has no lag. Control
   * records do not count.
   *
   * <p>The committed offsets are fetched before the end offsets. If the sources are fully
   * committed, the intermediate topics are therefore complete. An intermediate partition without a
   * commit is read from its start, because its task may still be restoring its stores.
   */
  private static Map<String, String> laggingPartitions(
      Admin admin,
      KafkaConsumer<String, String> consumer,
      String group,
      Set<TopicPartition> required)
      throws Exception {
    Map<TopicPartition, OffsetAndMetadata> committed =
        new HashMap<>(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get());
    Map<String, String> lagging = new TreeMap<>();
    required.stream()
        .filter(partition -> committed.get(partition) == null)
        .forEach(partition -> lagging.put(partition.toString(), "no commit"));
    if (!lagging.isEmpty()) {
      return lagging;
    }
    intermediatePartitions(admin, group)
        .forEach(partition -> committed.putIfAbsent(partition, new OffsetAndMetadata(0)));
    Map<TopicPartition, Long> ends = ends(admin, committed.keySet());
    Set<TopicPartition> behind =
        committed.keySet().stream()
            .filter(p -> committed.get(p).offset() < ends.get(p))
            .collect(Collectors.toSet());
    consumer.assign(behind);
    behind.forEach(partition -> consumer.seek(partition, committed.get(partition)));
    while (lagging.isEmpty() && isBehind(consumer, ends)) {
      ConsumerRecords<String, String> unread = consumer.poll(POLL_TIMEOUT);
      unread
          .partitions()
          .forEach(p ->
              lagging.put(p.toString(), unread.records(p).get(0).offset() + " of " + ends.get(p)));
    }
    return lagging;
  }

  /**
   * Returns the partitions that the application writes and reads itself. Changelogs are excluded,
   * because their consumers do not commit.
   */
  private static List<TopicPartition> intermediatePartitions(Admin admin, String group)
      throws Exception {
    List<String> names =
        admin.listTopics().names().get().stream()
            .filter(name ->
                name.startsWith(group + "-")
                    && (name.endsWith("-repartition") || name.endsWith("-topic")))
            .toList();
    return admin.describeTopics(names).allTopicNames().get().values().stream()
        .flatMap(topic ->
            topic.partitions().stream()
                .map(info -> new TopicPartition(topic.name(), info.partition())))
        .toList();
  }

  private void read(String topic) throws Exception {
    StringBuilder text = new StringBuilder();
    try (Admin admin = admin();
        KafkaConsumer<String, String> consumer = consumer()) {
      List<TopicPartition> partitions = partitions(consumer, topic);
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);
      Map<TopicPartition, Long> ends = ends(admin, partitions);
      while (isBehind(consumer, ends)) {
        consumer
            .poll(POLL_TIMEOUT)
            .forEach(record ->
                text.append(record.key()).append('\t').append(record.value()).append('\n'));
      }
    }
    System.out.print(text);
  }

  private static Map<TopicPartition, Long> ends(Admin admin, Collection<TopicPartition> partitions)
      throws Exception {
    Map<TopicPartition, OffsetSpec> latest =
        partitions.stream()
            .collect(Collectors.toMap(Function.identity(), partition -> OffsetSpec.latest()));
    return admin
        .listOffsets(latest, new ListOffsetsOptions(IsolationLevel.READ_COMMITTED))
        .all()
        .get()
        .entrySet()
        .stream()
        .collect(Collectors.toMap(Map.Entry::getKey, entry -> entry.getValue().offset()));
  }

  private static boolean isBehind(
      KafkaConsumer<String, String> consumer, Map<TopicPartition, Long> ends) {
    return consumer.assignment().stream()
        .anyMatch(partition -> consumer.position(partition) < ends.get(partition));
  }

  private static List<TopicPartition> partitions(
      KafkaConsumer<String, String> consumer, String topic) {
    return consumer.partitionsFor(topic).stream()
        .map(info -> new TopicPartition(topic, info.partition()))
        .toList();
  }

  private Admin admin() {
    return Admin.create(Map.of("bootstrap.servers", server));
  }

  /**
   * The application may delete records that it has processed, so the consumer resets to the
   * earliest offset.
   */
  private KafkaConsumer<String, String> consumer() {
    Map<String, Object> config =
        Map.of(
            "bootstrap.servers",
            server,
            "isolation.level",
            "read_committed",
            "fetch.max.wait.ms",
            50,
            "auto.offset.reset",
            "earliest");
    return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
  }
}
