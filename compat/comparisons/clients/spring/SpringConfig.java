import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.EnableKafkaRetryTopic;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.requestreply.ReplyingKafkaTemplate;
import org.springframework.kafka.retrytopic.RetryTopicConfiguration;
import org.springframework.kafka.retrytopic.RetryTopicConfigurationBuilder;
import org.springframework.kafka.transaction.KafkaTransactionManager;
import org.springframework.scheduling.TaskScheduler;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.util.backoff.FixedBackOff;

/**
 * The application's beans, as the reference documentation shows them: one container factory for
 * each way to listen.
 */
@Configuration
@EnableKafka
@EnableKafkaRetryTopic
class SpringConfig {
  private static final List<String> TOPICS =
      List.of(
          "orders",
          "receipts",
          "batches",
          "retried",
          "refused",
          "refused-dlt",
          "questions",
          "replies");

  static String topic(String name) {
    return System.getProperty("prefix") + "-" + name;
  }

  @Bean
  KafkaAdmin admin() {
    KafkaAdmin admin = new KafkaAdmin(clientConfig());
    admin.setFatalIfBrokerNotAvailable(true);
    admin.setModifyTopicConfigs(true);
    return admin;
  }

  @Bean
  KafkaAdmin.NewTopics topics() {
    return new KafkaAdmin.NewTopics(
        TOPICS.stream()
            .map(name ->
                TopicBuilder.name(topic(name))
                    .partitions(3)
                    .replicas(1)
                    .config("retention.ms", "3600000")
                    .build())
            .toArray(NewTopic[]::new));
  }

  @Bean
  KafkaTemplate<String, String> template() {
    return new KafkaTemplate<>(producers());
  }

  @Bean
  DefaultKafkaProducerFactory<String, String> producers() {
    return new DefaultKafkaProducerFactory<>(
        clientConfig(), new StringSerializer(), new StringSerializer());
  }

  @Bean
  DefaultKafkaProducerFactory<String, String> transactionalProducers() {
    var producers =
        new DefaultKafkaProducerFactory<>(
            clientConfig(), new StringSerializer(), new StringSerializer());
    producers.setTransactionIdPrefix(topic("tx-"));
    return producers;
  }

  @Bean
  KafkaTemplate<String, String> transactionalTemplate() {
    return new KafkaTemplate<>(transactionalProducers());
  }

  @Bean
  DefaultKafkaConsumerFactory<String, String> consumers() {
    Map<String, Object> config = clientConfig();
    config.putAll(
        Map.of(
            "auto.offset.reset",
            "earliest",
            "isolation.level",
            "read_committed",
            "heartbeat.interval.ms",
            300,
            "session.timeout.ms",
            10_000));
    return new DefaultKafkaConsumerFactory<>(
        config, new StringDeserializer(), new StringDeserializer());
  }

  @Bean
  ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory() {
    var factory = listeners();
    factory.setReplyTemplate(template());
    return factory;
  }

  @Bean
  ConcurrentKafkaListenerContainerFactory<String, String> inTransactions() {
    var factory = listeners();
    factory.setConcurrency(3);
    factory
        .getContainerProperties()
        .setKafkaAwareTransactionManager(new KafkaTransactionManager<>(transactionalProducers()));
    return factory;
  }

  @Bean
  ConcurrentKafkaListenerContainerFactory<String, String> inBatches() {
    var factory = listeners();
    factory.setBatchListener(true);
    factory.getContainerProperties().setAckMode(ContainerProperties.AckMode.MANUAL_IMMEDIATE);
    return factory;
  }

  @Bean
  ConcurrentKafkaListenerContainerFactory<String, String> toDeadLetters() {
    var factory = listeners();
    factory.setCommonErrorHandler(
        new DefaultErrorHandler(
            new DeadLetterPublishingRecoverer(template()), new FixedBackOff(50, 2)));
    return factory;
  }

  @Bean
  RetryTopicConfiguration retryTopics() {
    return RetryTopicConfigurationBuilder.newInstance()
        .fixedBackOff(200)
        .maxAttempts(3)
        .autoCreateTopics(true, 3, (short) 1)
        .includeTopic(topic("retried"))
        .create(template());
  }

  @Bean
  TaskScheduler scheduler() {
    return new ThreadPoolTaskScheduler();
  }

  @Bean
  ReplyingKafkaTemplate<String, String, String> asking() {
    ContainerProperties replies = new ContainerProperties(topic("replies"));
    replies.setGroupId(topic("asking"));
    return new ReplyingKafkaTemplate<>(
        producers(), new ConcurrentMessageListenerContainer<>(consumers(), replies));
  }

  @Bean
  Listeners appListeners() {
    return new Listeners(transactionalTemplate());
  }

  @Bean
  SpringApp app(KafkaListenerEndpointRegistry registry) {
    return new SpringApp(this, registry);
  }

  private ConcurrentKafkaListenerContainerFactory<String, String> listeners() {
    var factory = new ConcurrentKafkaListenerContainerFactory<String, String>();
    factory.setConsumerFactory(consumers());
    return factory;
  }

  private static Map<String, Object> clientConfig() {
    return new HashMap<>(Map.of("bootstrap.servers", System.getProperty("bootstrap")));
  }
}
