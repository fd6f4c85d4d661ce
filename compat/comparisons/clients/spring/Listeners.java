import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.messaging.handler.annotation.SendTo;

/** The application's listeners, and what each has seen. */
class Listeners {
  static final int ORDERS_PER_FAILURE = 500;

  final Set<Integer> failedOnce = ConcurrentHashMap.newKeySet();
  final Set<String> batched = ConcurrentHashMap.newKeySet();
  final AtomicInteger attempts = new AtomicInteger();
  final Set<String> givenUp = ConcurrentHashMap.newKeySet();
  final Set<String> deadLetters = ConcurrentHashMap.newKeySet();
  private final AtomicInteger ordered = new AtomicInteger();
  private final KafkaTemplate<String, String> transactional;

  Listeners(KafkaTemplate<String, String> transactional) {
    this.transactional = transactional;
  }

  @KafkaListener(id = "orders", topics = "${prefix}-orders", containerFactory = "inTransactions")
  void order(ConsumerRecord<String, String> order) {
    transactional.send(SpringConfig.topic("receipts"), order.key(), order.value());
    int number = Integer.parseInt(order.value());
    if (number % ORDERS_PER_FAILURE == 0 && failedOnce.add(number)) {
      throw new IllegalStateException("the first time with order " + number);
    }
    int count = ordered.incrementAndGet();
    if (count % 100 == 0) {
      System.out.println("orders " + count);
    }
  }

  @KafkaListener(id = "batches", topics = "${prefix}-batches", containerFactory = "inBatches")
  void batch(List<ConsumerRecord<String, String>> records, Acknowledgment acknowledgment) {
    records.forEach(record -> batched.add(record.value()));
    acknowledgment.acknowledge();
  }

  @KafkaListener(id = "retried", topics = "${prefix}-retried")
  void retried(String value) {
    attempts.incrementAndGet();
    throw new IllegalStateException("always with " + value);
  }

  @KafkaListener(id = "given-up", topics = "${prefix}-retried-dlt")
  void givenUp(String value) {
    givenUp.add(value);
  }

  @KafkaListener(id = "refused", topics = "${prefix}-refused", containerFactory = "toDeadLetters")
  void refused(String value) {
    throw new IllegalStateException("always with " + value);
  }

  @KafkaListener(id = "dead", topics = "${prefix}-refused-dlt")
  void dead(String value) {
    deadLetters.add(value);
  }

  @KafkaListener(id = "questions", topics = "${prefix}-questions")
  @SendTo
  String answer(String question) {
    return question.toUpperCase();
  }
}
