import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.common.utils.Utils;

/**
 * Clients that stay open during a migration. The argument is their configuration file. Each input
 * line is a command, whose output ends with "done".
 */
public final class Application {
  static final List<String> TOPICS = List.of("events", "table", "moving");
  static Properties settings;
  static Admin admin;
  static KafkaProducer<String, String> producer;
  static int written;

  public static void main(String[] args) {
    try {
      settings = Utils.loadProps(args[0]);
      admin = Admin.create(settings);
      BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
      for (String line = lines.readLine(); line != null; line = lines.readLine()) {
        run(line);
        System.out.println("done");
      }
    } catch (Exception error) {
      error.printStackTrace(System.out);
    }
    Runtime.getRuntime().halt(0);
  }

  static void run(String command) throws Exception {
    switch (command) {
      case "create" -> {
        Map<String, String> compacted =
            Map.of(
                "cleanup.policy",
                "compact",
                "segment.ms",
                "100",
                "min.cleanable.dirty.ratio",
                "0.01");
        admin
            .createTopics(
                List.of(
                    new NewTopic("events", 3, (short) 2)
                        .configs(Map.of("message.downconversion.enable", "false")),
                    new NewTopic("table", 1, (short) 2).configs(compacted),
                    new NewTopic("moving", Map.of(0, List.of(1)))))
            .all()
            .get();
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
      }
      case "write" -> {
        producer.beginTransaction();
        for (int index = 0; index < 30; index++, written++) {
          producer.send(
              new ProducerRecord<>(
                  TOPICS.get(index % 3),
                  "k" + written % 50,
                  written % 7 == 0 ? null : "v" + written));
        }
        producer.flush();
        producer.sendOffsetsToTransaction(
            Map.of(new TopicPartition("events", 0), new OffsetAndMetadata(written)),
            new ConsumerGroupMetadata("group"));
      }
      case "commit" -> producer.commitTransaction();
      case "abort" -> producer.abortTransaction();
      case "move" ->
          admin
              .alterPartitionReassignments(
                  Map.of(
                      new TopicPartition("moving", 0),
                      Optional.of(new NewPartitionReassignment(List.of(3)))))
              .all()
              .get();
      case "token" -> {
        var options =
            new CreateDelegationTokenOptions()
                .renewers(List.of(new KafkaPrincipal("User", "CN=a b,O=c")));
        var token = admin.createDelegationToken(options).delegationToken().get();
        System.out.println(token.tokenInfo().tokenId() + "\n" + token.hmacAsBase64String());
      }
      case "read" -> read();
      default -> throw new IllegalArgumentException(command);
    }
  }

  /**
   * Prints the committed records and offsets; of the compacted topic, the last record of each key.
   */
  static void read() throws Exception {
    Map<String, String> found = new TreeMap<>();
    try (var consumer =
        new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
      var partitions =
          TOPICS.stream()
              .flatMap(topic -> consumer.partitionsFor(topic).stream())
              .map(it -> new TopicPartition(it.topic(), it.partition()))
              .toList();
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);
      Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
      while (partitions.stream()
          .anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
        for (var record : consumer.poll(Duration.ofMillis(100))) {
          String place = record.topic() + " " + record.partition() + " " + record.offset();
          found.put(
              record.topic().equals("table") ? record.key() : place,
              place + " " + record.timestamp() + " " + record.key() + " " + record.value());
        }
      }
    }
    found.values().forEach(System.out::println);
    admin
        .listConsumerGroupOffsets("group")
        .partitionsToOffsetAndMetadata()
        .get()
        .values()
        .forEach(it -> System.out.println("offset " + it.offset()));
  }
}
