import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * A job that copies a topic to another exactly once, in a cluster of its own process; see
 * ../README.md. Arguments: BOOTSTRAP PREFIX CHECKPOINTS INCREMENTING|POOLING. The job fails by
 * itself two times, and the broker may go and come back meanwhile.
 */
public final class FlinkJob {
  static final int RECORDS = 12_000;
  private static final int PARTITIONS = 4;

  public static void main(String[] args) {
    Kafka kafka = new Kafka(args[0], args[1]);
    Map<String, Steps.Step> steps = new LinkedHashMap<>();
    steps.put(
        "job",
        () -> {
          String from = kafka.create("from", PARTITIONS, Map.of());
          kafka.create("to", PARTITIONS, Map.of());
          kafka.send(kafka.records(from, PARTITIONS, 0, RECORDS), Map.of("linger.ms", 20));
          run(args[0], kafka, args[2], TransactionNamingStrategy.valueOf(args[3]));
          Check.equal(2, Copy.FAILURES.get(), "times that the job failed by itself");
        });
    steps.put(
        "exactly-once",
        () -> {
          try (var consumer =
              kafka.consumer(
                  Map.of("group.id", kafka.name("reader"), "isolation.level", "read_committed"))) {
            consumer.subscribe(List.of(kafka.name("to")));
            List<String> want =
                kafka.records("", PARTITIONS, 0, RECORDS).stream()
                    .map(record -> record.value())
                    .sorted()
                    .toList();
            Check.equal(want, Kafka.values(Kafka.poll(consumer, RECORDS)), "values copied");
            Check.equal(
                0, consumer.poll(Check.WAIT.dividedBy(30)).count(), "records after the last one");
          }
        });
    Steps.run(steps);
  }

  private static void run(
      String bootstrap, Kafka kafka, String checkpoints, TransactionNamingStrategy naming)
      throws Exception {
    Configuration config = new Configuration();
    config.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, "file://" + checkpoints);
    config.setString("restart-strategy.type", "fixed-delay");
    config.setString("restart-strategy.fixed-delay.attempts", "20");
    config.setString("restart-strategy.fixed-delay.delay", "200 ms");
    StreamExecutionEnvironment environment =
        StreamExecutionEnvironment.createLocalEnvironment(2, config);
    environment.enableCheckpointing(300);
    environment
        .fromSource(source(bootstrap, kafka), WatermarkStrategy.noWatermarks(), "from")
        .map(new Copy())
        .sinkTo(sink(bootstrap, kafka, naming));
    environment.execute();
  }

  private static KafkaSource<String> source(String bootstrap, Kafka kafka) {
    return KafkaSource.<String>builder()
        .setBootstrapServers(bootstrap)
        .setTopics(kafka.name("from"))
        .setGroupId(kafka.name("job"))
        .setStartingOffsets(OffsetsInitializer.earliest())
        .setBounded(OffsetsInitializer.latest())
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
  }

  private static KafkaSink<String> sink(
      String bootstrap, Kafka kafka, TransactionNamingStrategy naming) {
    return KafkaSink.<String>builder()
        .setBootstrapServers(bootstrap)
        .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
        .setTransactionalIdPrefix(kafka.name("sink"))
        .setTransactionNamingStrategy(naming)
        .setProperty("transaction.timeout.ms", "600000")
        .setRecordSerializer(
            KafkaRecordSerializationSchema.builder()
                .setTopic(kafka.name("to"))
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
        .build();
  }

  /**
   * Passes records on, slowly enough that a run has a middle, and fails in its middle and at its
   * end.
   */
  private static final class Copy implements MapFunction<String, String> {
    private static final long serialVersionUID = 1;
    static final AtomicInteger FAILURES = new AtomicInteger();
    private static final AtomicInteger SEEN = new AtomicInteger();

    @Override
    public String map(String value) throws Exception {
      int seen = SEEN.incrementAndGet();
      if (seen == RECORDS / 2 || seen == RECORDS) {
        FAILURES.incrementAndGet();
        throw new IllegalStateException("planned, after " + seen + " records");
      }
      if (seen % 100 == 0) {
        System.out.println("copied " + seen);
        Thread.sleep(40);
      }
      return value;
    }
  }
}
