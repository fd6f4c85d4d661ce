// Runs one cluster of Apache Kafka after another in the same JVM, which is several times faster
// than a JVM for each node.
// Each input line replaces the cluster: it has the arguments of kafka-storage for each node,
// separated by ";", with the properties file last.
// The answer is a line with "started" or the reason of the failure.

import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

public final class KafkaNodes {
  public static void main(String[] argv) {
    List<KafkaRaftServer> nodes = new ArrayList<>();
    for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
      String line = input.nextLine();
      nodes.forEach(KafkaRaftServer::shutdown);
      nodes.clear();
      try {
        for (String node : line.split(";")) {
          String[] arguments = node.split("\t");
          StorageTool.execute(arguments, System.err);
          KafkaConfig config =
              KafkaConfig.fromProps(Utils.loadProps(arguments[arguments.length - 1]), false);
          // The controller starts first and stops last.
          nodes.add(0, new KafkaRaftServer(config, Time.SYSTEM));
          nodes.get(0).startup();
        }
        System.out.println("started");
      } catch (Exception failure) {
        System.out.println(failure.toString().replace('\n', ' '));
      }
    }
    Runtime.getRuntime().halt(0);
  }
}
