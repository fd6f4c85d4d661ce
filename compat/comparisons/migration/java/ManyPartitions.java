import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.apache.zookeeper.*;

/**
 * Writes the znodes of a cluster without a broker. Arguments: the address of ZooKeeper, the number
 * of topics, and the partitions of each.
 */
public final class ManyPartitions {
  public static void main(String[] args) throws Exception {
    int partitions = Integer.parseInt(args[2]);
    String assignments =
        String.join(
            ",",
            IntStream.range(0, partitions).mapToObj(index -> "\"" + index + "\":[1,2,3]").toList());
    try (ZooKeeper client = new ZooKeeper(args[0], 30_000, event -> {})) {
      client.multi(
          List.of(
              create("/cluster", ""),
              create("/cluster/id", "{\"id\":\"large\"}"),
              create("/brokers", ""),
              create("/brokers/topics", "")));
      for (int topic = 0; topic < Integer.parseInt(args[1]); topic++) {
        String path = "/brokers/topics/t" + topic;
        List<Op> operations =
            new ArrayList<>(
                List.of(
                    create(path, "{\"partitions\":{" + assignments + "}}"),
                    create(path + "/partitions", "")));
        for (int index = 0; index < partitions; index++) {
          operations.add(create(path + "/partitions/" + index, ""));
          operations.add(
              create(
                  path + "/partitions/" + index + "/state",
                  "{\"controller_epoch\":1,\"leader\":1,\"version\":1,\"leader_epoch\":7,\"isr\":[1,2,3]}"));
        }
        client.multi(operations);
      }
    }
  }

  static Op create(String path, String data) {
    return Op.create(path, data.getBytes(), ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
  }
}
