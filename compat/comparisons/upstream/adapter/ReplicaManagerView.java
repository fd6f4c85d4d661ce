package upstream;

import java.io.IOException;
import java.util.Optional;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.server.HostedPartition;
import scala.jdk.javaapi.CollectionConverters;

/** The replicas of a broker: leaders and ISRs from its metadata, and logs from its directories. */
record ReplicaManagerView(BrokerView broker) implements View {
  public int localBrokerId() {
    return broker.node.id;
  }

  public Object metadataCache() {
    return broker.metadataCache();
  }

  public View logManager() {
    return broker.logManager();
  }

  public Optional<LogView> getLog(TopicPartition partition) {
    return broker.logManager().getLog(partition);
  }

  public Optional<LogView> localLog(TopicPartition partition) {
    return getLog(partition);
  }

  public View localLogOrException(TopicPartition partition) {
    return getLog(partition).orElseThrow();
  }

  public View getPartitionOrException(TopicPartition partition) {
    return onlinePartition(partition).orElseThrow();
  }

  public void handleLogDirFailure(String dir, boolean notifyController) throws IOException {
    broker.logManager().fail(dir);
  }

  /** Scala calls this method for the default of notifyController. */
  public boolean handleLogDirFailure$default$2() {
    return true;
  }

  /** Waits for the periodic checkpoint. */
  public void checkpointHighWatermarks() {
    Utils.sleep(broker.node.config.getLong("replica.high.watermark.checkpoint.interval.ms"));
  }

  public long getLogEndOffsetLag(TopicPartition partition, long logEndOffset, boolean isFuture) {
    LogView log = getLog(partition).orElseThrow();
    return Math.max(0, (isFuture ? log.logEndOffset() : log.highWatermark()) - logEndOffset);
  }

  public HostedPartition<?> getPartition(TopicPartition partition) {
    return onlinePartition(partition)
        .<HostedPartition<?>>map(HostedPartition.Online::new)
        .orElse(new HostedPartition.None<>());
  }

  public Optional<View> onlinePartition(TopicPartition partition) {
    return getLog(partition)
        .filter(log -> broker.node.metadata.cache().contains(partition))
        .map(log -> new Partition(broker, partition));
  }

  record Partition(BrokerView broker, TopicPartition partition) implements View {
    public Optional<LogView> log() {
      return broker.logManager().getLog(partition);
    }

    public View localLogOrException() {
      return log().orElseThrow();
    }

    public Optional<Integer> leaderReplicaIdOpt() {
      return state().map(LeaderAndIsr::leader);
    }

    public Optional<Integer> leaderIdIfLocal() {
      return leaderReplicaIdOpt()
          .filter(leader -> leader == broker.node.id && !broker.isShutdown());
    }

    public boolean isLeader() {
      return leaderIdIfLocal().isPresent();
    }

    public Optional<LogView> leaderLogIfLocal() {
      return log().filter(log -> isLeader());
    }

    public int getLeaderEpoch() {
      return state().orElseThrow().leaderEpoch();
    }

    public Object inSyncReplicaIds() {
      return CollectionConverters.asScala(state().orElseThrow().isr()).toSet();
    }

    private Optional<LeaderAndIsr> state() {
      return broker.node.metadata.cache().getLeaderAndIsr(partition.topic(), partition.partition());
    }
  }
}
