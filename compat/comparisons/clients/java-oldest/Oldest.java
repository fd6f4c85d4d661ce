import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.AdminClient;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The clients of 2.1, which speak the oldest versions of the protocol that are still served.
 * Arguments: BOOTSTRAP PREFIX.
 */
public final class Oldest {
  private static final int RECORDS = 400;
  private static final int PARTITIONS = 4;

  private final String bootstrap;
  private final String prefix;
  private final AdminClient admin;

  private Oldest(String bootstrap, String prefix) {
    this.bootstrap = bootstrap;
    this.prefix = prefix;
    this.admin = AdminClient.create(Map.of("bootstrap.servers", bootstrap));
  }

  public static void main(String[] args) {
    Oldest oldest = new Oldest(args[0], args[1]);
    Map<String, Steps.Step> steps = new LinkedHashMap<>();
    for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
      steps.put("codec-" + codec, () -> oldest.filled(codec, codec));
    }
    steps.put("group", oldest::group);
    steps.put("transactions", oldest::transactions);
    steps.put("fenced", oldest::fenced);
    steps.put("admin", oldest::admin);
    Steps.run(steps);
  }

  private String create(String suffix) throws Exception {
    String topic = prefix + "-" + suffix;
    admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 1))).all().get();
    Check.eventually(topic + " is there", () -> admin.listTopics().names().get().contains(topic));
    return topic;
  }

  private KafkaProducer<String, String> producer(Map<String, Object> config) {
    return new KafkaProducer<>(
        with(config, Map.of("acks", "all")), new StringSerializer(), new StringSerializer());
  }

  private KafkaConsumer<String, String> consumer(String group) {
    Map<String, Object> config =
        Map.of(
            "group.id",
            prefix + "-" + group,
            "auto.offset.reset",
            "earliest",
            "enable.auto.commit",
            false,
            "isolation.level",
            "read_committed",
            "heartbeat.interval.ms",
            300,
            "metadata.max.age.ms",
            500);
    return new KafkaConsumer<>(
        with(config, Map.of()), new StringDeserializer(), new StringDeserializer());
  }

  private Map<String, Object> with(Map<String, Object> config, Map<String, Object> more) {
    Map<String, Object> all = new HashMap<>(config);
    all.putAll(more);
    all.put("bootstrap.servers", bootstrap);
    return all;
  }

  /**
   * Fills a topic and reads it back: offsets as they were acknowledged, times, headers, offsets by
   * time.
   */
  private String filled(String suffix, String codec) throws Exception {
    String topic = create(suffix);
    long baseMs = System.currentTimeMillis() - 3_600_000;
    List<Future<RecordMetadata>> sent = new ArrayList<>();
    try (KafkaProducer<String, String> producer =
        producer(Map.of("compression.type", codec, "enable.idempotence", true, "linger.ms", 20))) {
      for (int i = 0; i < RECORDS; i++) {
        var record =
            new ProducerRecord<String, String>(
                topic, i % PARTITIONS, baseMs + i, "key", "value-" + i);
        record.headers().add("n", new byte[] {(byte) i});
        sent.add(producer.send(record));
      }
    }
    try (KafkaConsumer<String, String> consumer = consumer(suffix)) {
      List<TopicPartition> all =
          consumer.partitionsFor(topic).stream()
              .map(found -> new TopicPartition(topic, found.partition()))
              .toList();
      consumer.assign(all);
      consumer.seekToBeginning(all);
      for (ConsumerRecord<String, String> record : poll(List.of(consumer), RECORDS)) {
        int i = Integer.parseInt(record.value().substring("value-".length()));
        Check.equal(sent.get(i).get().offset(), record.offset(), "offset of record " + i);
        Check.equal(baseMs + i, record.timestamp(), "time of record " + i);
        Check.equal((byte) i, record.headers().lastHeader("n").value()[0], "header of record " + i);
      }
      TopicPartition first = new TopicPartition(topic, 0);
      Check.equal(
          50L,
          consumer.offsetsForTimes(Map.of(first, baseMs + 197)).get(first).offset(),
          "offset by time");
      Check.equal((long) RECORDS / PARTITIONS, consumer.endOffsets(all).get(first), "end");
    }
    return topic;
  }

  /** Two members, one of them by a pattern, share the partitions and read every record. */
  private void group() throws Exception {
    String topic = filled("group", "none");
    try (KafkaConsumer<String, String> one = consumer("members");
        KafkaConsumer<String, String> two = consumer("members")) {
      one.subscribe(List.of(topic));
      two.subscribe(java.util.regex.Pattern.compile(topic));
      List<KafkaConsumer<String, String>> both = List.of(one, two);
      Set<String> values = new TreeSet<>();
      Check.eventually(
          "two partitions each and every record",
          () -> {
            both.forEach(member ->
                member.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value())));
            // Nothing was committed, so the records that one member has read alone are delivered
            // again to the new
            // owner of the partition.
            return values.size() == RECORDS
                && both.stream()
                    .allMatch(member ->
                        member.assignment().size() == 2
                            && member.assignment().stream()
                                .allMatch(partition ->
                                    member.position(partition) == RECORDS / PARTITIONS));
          });
      both.forEach(KafkaConsumer::commitSync);
      ConsumerGroupDescription described =
          admin
              .describeConsumerGroups(List.of(prefix + "-members"))
              .all()
              .get()
              .get(prefix + "-members");
      Check.equal(
          "Stable 2 range",
          described.state()
              + " "
              + described.members().size()
              + " "
              + described.partitionAssignor(),
          "described");
    }
    Check.equal((long) RECORDS, committed("members"), "committed offsets");
    admin.deleteConsumerGroups(List.of(prefix + "-members")).all().get();
  }

  /** Every other transaction is aborted, with the offsets that it took along. */
  private void transactions() throws Exception {
    String topic = create("transactions");
    try (KafkaProducer<String, String> producer = producer(Map.of("transactional.id", topic))) {
      producer.initTransactions();
      for (int round = 0; round < 6; round++) {
        producer.beginTransaction();
        for (int i = 0; i < 10; i++) {
          producer.send(new ProducerRecord<>(topic, i % PARTITIONS, "", round + "/" + i));
        }
        producer.sendOffsetsToTransaction(
            Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(round + 1)),
            prefix + "-moved");
        if (round % 2 == 0) {
          producer.commitTransaction();
        } else {
          producer.abortTransaction();
        }
      }
    }
    Check.equal(5L, committed("moved"), "offset of the last transaction that was committed");
    try (KafkaConsumer<String, String> consumer = consumer("committed")) {
      consumer.subscribe(List.of(topic));
      List<ConsumerRecord<String, String>> read = poll(List.of(consumer), 30);
      Check.that(
          read.stream().allMatch(record -> record.value().matches("[024]/.")),
          "a record of an aborted transaction was read");
    }
  }

  private void fenced() throws Exception {
    String topic = create("fenced");
    Map<String, Object> id = Map.of("transactional.id", topic);
    try (KafkaProducer<String, String> first = producer(id);
        KafkaProducer<String, String> second = producer(id)) {
      first.initTransactions();
      first.beginTransaction();
      first.send(new ProducerRecord<>(topic, "first")).get();
      second.initTransactions();
      // ProducerFencedException in 2.1, InvalidProducerEpochException since KIP-588.
      Check.fails(
          Errors.INVALID_PRODUCER_EPOCH.exception().getClass(),
          () -> first.send(new ProducerRecord<>(topic, "late")).get());
      second.beginTransaction();
      second.send(new ProducerRecord<>(topic, "second")).get();
      second.commitTransaction();
    }
  }

  private void admin() throws Exception {
    String topic = filled("admin", "none");
    var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
    admin
        .alterConfigs(
            Map.of(resource, new Config(List.of(new ConfigEntry("retention.ms", "7200000")))))
        .all()
        .get();
    Check.eventually(
        "the setting",
        () ->
            admin
                .describeConfigs(List.of(resource))
                .all()
                .get()
                .get(resource)
                .get("retention.ms")
                .value()
                .equals("7200000"));
    admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(PARTITIONS + 1))).all().get();
    Check.eventually(
        "another partition",
        () ->
            admin.describeTopics(List.of(topic)).all().get().get(topic).partitions().size()
                == PARTITIONS + 1);
    TopicPartition first = new TopicPartition(topic, 0);
    Check.equal(
        7L,
        admin
            .deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(7)))
            .lowWatermarks()
            .get(first)
            .get()
            .lowWatermark(),
        "low watermark");
    Check.equal(1, admin.describeCluster().nodes().get().size(), "brokers");
    admin.deleteTopics(List.of(topic)).all().get();
    Check.eventually("the topic is gone", () -> !admin.listTopics().names().get().contains(topic));
  }

  private long committed(String group) throws Exception {
    Collection<OffsetAndMetadata> offsets =
        admin
            .listConsumerGroupOffsets(prefix + "-" + group)
            .partitionsToOffsetAndMetadata()
            .get()
            .values();
    return offsets.stream().mapToLong(OffsetAndMetadata::offset).sum();
  }

  private static List<ConsumerRecord<String, String>> poll(
      List<KafkaConsumer<String, String>> consumers, int count) throws Exception {
    List<ConsumerRecord<String, String>> records = new ArrayList<>();
    Check.eventually(
        count + " records",
        () -> {
          consumers.forEach(
              consumer -> consumer.poll(Duration.ofMillis(100)).forEach(records::add));
          return records.size() >= count;
        });
    Check.equal(count, records.size(), "records");
    return records;
  }
}
