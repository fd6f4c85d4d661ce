import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaOperations;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.requestreply.ReplyingKafkaTemplate;

/**
 * What applications do with Spring for Apache Kafka, a step for each of its features; see
 * ../README.md. Arguments: BOOTSTRAP PREFIX. While the step `transactions` works, the broker may go
 * and come back.
 */
public final class SpringApp {
  static final int ORDERS = 1500;

  private final KafkaAdmin admin;
  private final Listeners listeners;
  private final KafkaListenerEndpointRegistry registry;
  private final ConsumerFactory<String, String> consumers;
  private final KafkaTemplate<String, String> template;
  private final KafkaTemplate<String, String> transactional;
  private final ReplyingKafkaTemplate<String, String, String> asking;

  SpringApp(SpringConfig config, KafkaListenerEndpointRegistry registry) {
    this.admin = config.admin();
    this.listeners = config.appListeners();
    this.registry = registry;
    this.consumers = config.consumers();
    this.template = config.template();
    this.transactional = config.transactionalTemplate();
    this.asking = config.asking();
  }

  public static void main(String[] args) {
    System.setProperty("bootstrap", args[0]);
    System.setProperty("prefix", args[1]);
    var context = new AnnotationConfigApplicationContext(SpringConfig.class);
    SpringApp app = context.getBean(SpringApp.class);
    Map<String, Steps.Step> steps = new LinkedHashMap<>();
    steps.put("topics", app::topics);
    steps.put("transactions", app::transactions);
    steps.put("batches", app::batches);
    steps.put("retry-topics", app::retryTopics);
    steps.put("dead-letters", app::deadLetters);
    steps.put("request-reply", app::requestReply);
    steps.put("pause-and-stop", app::pauseAndStop);
    steps.put("close", context::close);
    Steps.run(steps);
  }

  /** The beans of type NewTopic have been made, with their settings. */
  private void topics() {
    var described = admin.describeTopics(SpringConfig.topic("orders"));
    Check.equal(3, described.get(SpringConfig.topic("orders")).partitions().size(), "partitions");
  }

  /**
   * Each order is consumed, and its receipt sent, in one transaction. Some listeners fail after
   * they have sent, and what a sender takes back is never seen: one receipt for each order.
   */
  private void transactions() throws Exception {
    transactional.executeInTransaction(sender -> send(sender, "orders", ORDERS));
    Check.equal("taken back", takenBack(), "what the sender threw");
    List<String> receipts = new ArrayList<>();
    try (Consumer<String, String> consumer =
        consumers.createConsumer(SpringConfig.topic("reader"), null)) {
      // A member of a group rebalances when it loses its only broker, and then repeats the records
      // after its last commit.
      consumer.assign(
          IntStream.range(0, 3)
              .mapToObj(partition -> new TopicPartition(SpringConfig.topic("receipts"), partition))
              .toList());
      // Each order has its own transaction, and the broker restarts meanwhile, so only the time
      // without progress is limited.
      while (receipts.size() < ORDERS) {
        int before = receipts.size();
        Check.eventually(
            Check.WAIT.multipliedBy(4),
            "more than " + before + " receipts",
            () -> {
              consumer.poll(Duration.ofMillis(100)).forEach(record -> receipts.add(record.value()));
              return receipts.size() > before;
            });
      }
      consumer.poll(Duration.ofSeconds(1)).forEach(record -> receipts.add(record.value()));
    }
    Check.equal(ORDERS, receipts.size(), "receipts");
    Check.equal(ORDERS, new HashSet<>(receipts).size(), "orders with a receipt");
    Check.equal(
        ORDERS / Listeners.ORDERS_PER_FAILURE,
        listeners.failedOnce.size(),
        "orders that failed once");
  }

  private String takenBack() {
    try {
      return transactional.executeInTransaction(sender -> {
        sender.send(SpringConfig.topic("orders"), "never", "-1");
        throw new IllegalStateException("taken back");
      });
    } catch (IllegalStateException thrown) {
      return thrown.getMessage();
    }
  }

  private void batches() throws Exception {
    send(template, "batches", 500);
    Check.eventually("500 records in batches", () -> listeners.batched.size() == 500);
  }

  /**
   * Three attempts, the later ones by way of topics that Spring makes, and then the topic of those
   * that never succeed.
   */
  private void retryTopics() throws Exception {
    send(template, "retried", 5);
    Check.eventually("all given up", () -> listeners.givenUp.size() == 5);
    Check.equal(15, listeners.attempts.get(), "attempts");
  }

  private void deadLetters() throws Exception {
    template.send(SpringConfig.topic("refused"), "letter").get();
    Check.eventually("the dead letter", () -> listeners.deadLetters.contains("letter"));
  }

  private void requestReply() throws Exception {
    Check.that(asking.waitForAssignment(Check.WAIT), "the replies' partitions are assigned");
    var question = new ProducerRecord<String, String>(SpringConfig.topic("questions"), "hello");
    Check.equal("HELLO", asking.sendAndReceive(question, Check.WAIT).get().value(), "reply");
  }

  /** A paused listener gets nothing and keeps its place; a stopped one goes on where it was. */
  private void pauseAndStop() throws Exception {
    MessageListenerContainer container = registry.getListenerContainer("batches");
    container.pause();
    Check.eventually("paused", container::isContainerPaused);
    template.send(SpringConfig.topic("batches"), "while paused").get();
    Thread.sleep(300);
    Check.that(!listeners.batched.contains("while paused"), "a paused listener got a record");
    container.resume();
    Check.eventually("the record sent meanwhile", () -> listeners.batched.contains("while paused"));
    container.stop();
    template.send(SpringConfig.topic("batches"), "while stopped").get();
    container.start();
    Check.eventually(
        "the record sent meanwhile", () -> listeners.batched.contains("while stopped"));
  }

  private static boolean send(KafkaOperations<String, String> sender, String topic, int count) {
    IntStream.range(0, count)
        .mapToObj(Integer::toString)
        .forEach(i -> sender.send(SpringConfig.topic(topic), i, i));
    return true;
  }
}
