import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.nio.ByteBuffer;
import java.util.Base64;
import kafka.server.KafkaConfig;
import kafka.server.KafkaServer;
import kafka.zk.KafkaZkClient;
import kafka.zk.ZkMigrationClient;
import org.apache.kafka.common.metadata.MetadataJsonConverters;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.MetadataRecordSerde;
import org.apache.kafka.security.PasswordEncoder;

/**
 * Prints the records that the migration of Apache Kafka 3.9 creates, and those of an export.
 * Arguments: server.properties and the export.
 */
public final class Judge {
  public static void main(String[] args) throws Exception {
    KafkaConfig config = new KafkaConfig(Utils.loadProps(args[0]), false);
    try (KafkaZkClient client =
        KafkaZkClient.createZkClient(
            "judge",
            Time.SYSTEM,
            config,
            KafkaServer.zkClientConfigFromKafkaConfig(config, false))) {
      // The controller does this during the upgrade that precedes a migration.
      var topics =
          client.getReplicaAssignmentAndTopicIdForTopics(
              client.getAllTopicsInCluster(false).toSet());
      client.setTopicIds(topics.toList().filter(topic -> topic.topicId().isEmpty()).toSet(), -1);
      PasswordEncoder encoder =
          PasswordEncoder.encrypting(
              config.passwordEncoderSecret().get(),
              null,
              config.passwordEncoderCipherAlgorithm(),
              config.passwordEncoderKeyLength(),
              config.passwordEncoderIterations());
      ZkMigrationClient.apply(client, encoder)
          .readAllMetadata(
              batch -> batch.forEach(record -> print("kafka", record.message())), broker -> {});
    }
    for (var text : new ObjectMapper().readTree(new File(args[1])).get("records")) {
      byte[] bytes = Base64.getDecoder().decode(text.asText());
      print(
          "ottla",
          MetadataRecordSerde.INSTANCE
              .read(new ByteBufferAccessor(ByteBuffer.wrap(bytes)), bytes.length)
              .message());
    }
    System.exit(0);
  }

  static void print(String source, ApiMessage record) {
    System.out.println(
        source
            + " "
            + record.getClass().getSimpleName()
            + " "
            + MetadataJsonConverters.writeJson(record, record.highestSupportedVersion()));
  }
}
