import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Recorder;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The Java clients of the benchmark `steady`. clients.py describes the commands. */
public final class Load {
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final Duration POLL_TIMEOUT = Duration.ofMillis(100);

  private final Map<String, Object> settings;
  private final String topic;
  private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
  private final List<Thread> consumers = new ArrayList<>();
  private Thread sender;

  private final Recorder latenciesUs = new Recorder(3);
  private final AtomicLong acknowledged = new AtomicLong();
  private final AtomicLong received = new AtomicLong();
  private volatile boolean isSending = true;
  private volatile boolean isConsuming = true;

  public static void main(String[] args) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));

    Load load = null;
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      JsonNode request = JSON.readTree(line);
      Map<String, Object> response = Map.of();
      switch (request.get("command").asText()) {
        case "connect" -> load = new Load(request);
        case "start" -> load.start(request);
        case "sample" -> response = load.sample();
        case "replay" -> response = load.replay(request.get("records").asLong());
        case "stop" -> load.stop();
        case "close" -> load.close();
        default -> throw new IllegalArgumentException("unknown command: " + line);
      }
      System.out.println(JSON.writeValueAsString(response));
    }
    System.exit(0);
  }

  private Load(JsonNode request) {
    settings = JSON.convertValue(request.get("settings"), new TypeReference<>() {});
    topic = request.get("topic").asText();

    for (int i = 0; i < request.get("clients").asInt(); i++) {
      var producer =
          new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
      // Otherwise, the first record would wait for the metadata.
      producer.partitionsFor(topic);
      producers.add(producer);
      consumers.add(spawn(this::consume));
    }
  }

  private void start(JsonNode request) {
    double intervalNs = 1e9 / request.get("records_per_s").asDouble();
    int recordBytes = request.get("record_bytes").asInt();
    boolean hasKeys = request.get("has_keys").asBoolean();
    sender = spawn(() -> produce(intervalNs, recordBytes, hasKeys));
  }

  private void produce(double intervalNs, int recordBytes, boolean hasKeys) {
    Random random = new Random(1);
    // `send` copies the value, so all records can share one array.
    byte[] value = new byte[recordBytes];
    random.nextBytes(value);

    long startNs = System.nanoTime();
    for (long number = 0; isSending; number++) {
      long intendedNs = startNs + (long) (number * intervalNs);
      while (System.nanoTime() < intendedNs) {
        LockSupport.parkNanos(intendedNs - System.nanoTime());
      }

      byte[] key = hasKeys ? ByteBuffer.allocate(8).putLong(random.nextLong()).array() : null;
      ByteBuffer.wrap(value).putLong(intendedNs);
      var producer = producers.get((int) (number % producers.size()));
      producer.send(new ProducerRecord<>(topic, key, value), this::onCompletion);
    }
  }

  private void onCompletion(RecordMetadata metadata, Exception error) {
    if (error != null) {
      fail(error);
    }
    acknowledged.incrementAndGet();
  }

  private void consume() {
    try (var consumer = consumer(Map.of("group.id", topic, "auto.offset.reset", "earliest"))) {
      consumer.subscribe(List.of(topic));
      while (isConsuming) {
        var records = consumer.poll(POLL_TIMEOUT);
        long nowNs = System.nanoTime();
        for (var record : records) {
          latenciesUs.recordValue((nowNs - ByteBuffer.wrap(record.value()).getLong()) / 1000);
        }
        received.addAndGet(records.count());
      }
    }
  }

  private Map<String, Object> sample() {
    Map<Long, Long> counts = new HashMap<>();
    for (var bucket : latenciesUs.getIntervalHistogram().recordedValues()) {
      counts.put(bucket.getValueIteratedTo(), bucket.getCountAtValueIteratedTo());
    }
    return Map.of(
        "latencies_us", counts, "acknowledged", acknowledged.get(), "received", received.get());
  }

  private Map<String, Object> replay(long records) {
    try (var consumer = consumer(Map.of())) {
      List<TopicPartition> partitions =
          consumer.partitionsFor(topic).stream()
              .map(info -> new TopicPartition(topic, info.partition()))
              .toList();
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);

      long readRecords = 0;
      long readBytes = 0;
      while (readRecords < records) {
        for (var record : consumer.poll(POLL_TIMEOUT)) {
          readRecords++;
          readBytes += record.serializedValueSize();
        }
      }
      return Map.of("bytes", readBytes);
    }
  }

  private void stop() throws InterruptedException {
    isSending = false;
    sender.join();
    producers.forEach(KafkaProducer::close);
  }

  private void close() throws InterruptedException {
    isConsuming = false;
    for (Thread consumer : consumers) {
      consumer.join();
    }
  }

  private KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> additionalSettings) {
    Map<String, Object> all = new HashMap<>(settings);
    all.putAll(additionalSettings);
    return new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
  }

  private static Thread spawn(Runnable work) {
    Thread thread = new Thread(work);
    thread.start();
    return thread;
  }

  private static void fail(Throwable error) {
    error.printStackTrace();
    Runtime.getRuntime().halt(1);
  }
}
