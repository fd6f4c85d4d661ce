package upstream;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.record.internal.FileRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.storage.internals.checkpoint.PartitionMetadataFile;
import org.apache.kafka.storage.internals.log.EpochEntry;
import org.apache.kafka.storage.internals.log.FetchDataInfo;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogFileUtils;
import org.apache.kafka.storage.internals.log.LogOffsetMetadata;

/**
 * The log of a replica: offsets from the metrics, segments from the disk, and the configuration
 * from the metadata.
 */
record LogView(BrokerView broker, TopicPartition topicPartition, File dir) implements View {
  public String parentDir() {
    return dir.getParent();
  }

  public File parentDirFile() {
    return dir.getParentFile();
  }

  public long logStartOffset() {
    return metric("kafka_log_log_logstartoffset");
  }

  public long logEndOffset() {
    return metric("kafka_log_log_logendoffset");
  }

  public long size() {
    return metric("kafka_log_log_size");
  }

  public int numberOfSegments() {
    return logSegments().size();
  }

  public List<Segment> logSegments() {
    return segmentFiles(dir).stream().map(Segment::new).toList();
  }

  public View activeSegment() {
    return logSegments().stream().reduce((earlier, later) -> later).orElseThrow();
  }

  public long localLogStartOffset() {
    return Math.max(logStartOffset(), logSegments().get(0).baseOffset());
  }

  public boolean remoteLogEnabled() {
    return config().remoteStorageEnable();
  }

  public LogConfig config() {
    return LogConfig.fromProps(
        broker.config().extractLogConfigMap(),
        broker.node.metadata.config(ConfigResource.Type.TOPIC, topicPartition.topic()));
  }

  /** Only leaders have a metric, so the value of a follower is that of its last checkpoint. */
  public long highWatermark() {
    long offset = metric("kafka_topic_partition_current_offset");
    return offset >= 0 ? offset : checkpoint("replication-offset-checkpoint");
  }

  /** Restarts the broker with an empty segment at the end of the log. */
  public View roll() throws IOException {
    broker.shutdown();
    Segment last = (Segment) activeSegment();
    try (FileRecords records = last.log()) {
      new File(
              dir,
              "%020d.log"
                  .formatted(
                      records.lastBatch().map(RecordBatch::nextOffset).orElse(last.baseOffset())))
          .createNewFile();
    }
    broker.startup();
    return activeSegment();
  }

  public Optional<PartitionMetadataFile> partitionMetadataFile() {
    return Optional.of(PartitionMetadataFile.newFile(dir))
        .filter(File::exists)
        .map(file -> new PartitionMetadataFile(file, null));
  }

  public View leaderEpochCache() {
    return new View() {
      public Optional<EpochEntry> earliestEntry() {
        return checkpointEntries(new File(dir, "leader-epoch-checkpoint"))
            .findFirst()
            .map(entry -> entry.split(" "))
            .map(fields -> new EpochEntry(Integer.parseInt(fields[0]), Long.parseLong(fields[1])));
      }
    };
  }

  record Segment(File file) implements View {
    public long baseOffset() {
      return LogFileUtils.offsetFromFile(file);
    }

    public int size() {
      return (int) file.length();
    }

    public FileRecords log() throws IOException {
      return FileRecords.open(file, false);
    }

    public FetchDataInfo read(long offset, int maxBytes) throws IOException {
      FileRecords records = log();
      var start = records.searchForOffsetFromPosition(offset, 0);
      return start == null
          ? null
          : new FetchDataInfo(
              new LogOffsetMetadata(offset), records.slice(start.position, maxBytes));
    }
  }

  /** The offset of this partition in a checkpoint file of its log directory, or 0. */
  long checkpoint(String file) {
    String prefix = topicPartition.topic() + " " + topicPartition.partition() + " ";
    return checkpointEntries(new File(parentDir(), file))
        .filter(entry -> entry.startsWith(prefix))
        .mapToLong(entry -> Long.parseLong(entry.substring(prefix.length())))
        .findFirst()
        .orElse(0);
  }

  private long metric(String name) {
    return broker.node.metrics.value(
        name,
        Map.of(
            "topic",
            topicPartition.topic(),
            "partition",
            String.valueOf(topicPartition.partition())));
  }

  static List<File> segmentFiles(File dir) {
    return files(dir, "\\d+\\.log").sorted().toList();
  }

  static Stream<File> files(File dir, String namePattern) {
    return Stream.ofNullable(dir.listFiles(file -> file.getName().matches(namePattern)))
        .flatMap(Arrays::stream);
  }

  /** The lines of a checkpoint file after its version and count. A missing file has none. */
  private static Stream<String> checkpointEntries(File file) {
    try {
      return Files.readAllLines(file.toPath()).stream().skip(2);
    } catch (IOException missing) {
      return Stream.empty();
    }
  }
}
