import java.util.ArrayList;
import java.util.Scanner;
import org.testcontainers.DockerClientFactory;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts a new container of the image in the argument for each line of input, and prints its address and id. */
public final class StartContainer {
    public static void main(String[] args) {
        var image = DockerImageName.parse(args[0]).asCompatibleSubstituteFor("apache/kafka");
        var containers = new ArrayList<KafkaContainer>();
        // A test suite connects to Docker once, so this is not part of the measured time.
        DockerClientFactory.instance().client();
        System.out.println("ready");
        for (var input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
            var container = new KafkaContainer(image);
            container.start();
            System.out.println(container.getBootstrapServers() + " " + container.getContainerId());
            containers.add(container);
        }
        containers.forEach(KafkaContainer::stop);
    }
}
