import java.util.ArrayList;
import java.util.Scanner;
import org.springframework.kafka.test.EmbeddedKafkaKraftBroker;

/** Starts a new broker like @EmbeddedKafka for each line of input, and prints its address. */
public final class StartEmbeddedKafka {
    public static void main(String[] args) {
        var brokers = new ArrayList<EmbeddedKafkaKraftBroker>();
        var output = System.out;
        // Apache Kafka prints messages while it formats the log directories.
        System.setOut(System.err);
        output.println("ready");
        for (var input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
            var broker = new EmbeddedKafkaKraftBroker(1, 1);
            broker.afterPropertiesSet();
            output.println(broker.getBrokersAsString());
            brokers.add(broker);
        }
        brokers.forEach(EmbeddedKafkaKraftBroker::destroy);
    }
}
