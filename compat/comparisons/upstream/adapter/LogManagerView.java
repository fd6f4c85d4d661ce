package upstream;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.message.DescribeLogDirsRequestData;
import org.apache.kafka.common.message.DescribeLogDirsResponseData;
import org.apache.kafka.storage.internals.log.LogConfig;

/** The log directories of a broker. */
record LogManagerView(BrokerView broker) implements View {
  public List<File> liveLogDirs() {
    return broker.node.config.logDirs().stream()
        .map(dir -> new File(dir).getAbsoluteFile())
        .toList();
  }

  public Optional<LogView> getLog(TopicPartition partition) {
    return getLog(partition, false);
  }

  public Optional<LogView> getLog(TopicPartition partition, boolean isFuture) {
    String name = Pattern.quote(partition.toString()) + (isFuture ? "\\.\\w+-future" : "");
    return liveLogDirs().stream()
        .flatMap(dir -> LogView.files(dir, name))
        .findFirst()
        .map(dir -> new LogView(broker, partition, dir));
  }

  public LogConfig currentDefaultConfig() {
    return new LogConfig(broker.config().extractLogConfigMap());
  }

  public boolean isLogDirOnline(String dir) {
    try {
      var response =
          (DescribeLogDirsResponseData)
              broker.node.listeners.call(new DescribeLogDirsRequestData(), 4);
      return response.results().stream()
          .anyMatch(result -> result.logDir().equals(dir) && result.errorCode() == 0);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  /** Replaces a log directory with a file, and waits until the broker has taken it offline. */
  void fail(String dir) throws IOException {
    Files.move(Path.of(dir), Path.of(dir + ".failed"));
    Files.createFile(Path.of(dir));
    broker.node.await("the failure of " + dir, () -> !isLogDirOnline(dir));
  }

  public View cleaner() {
    return new View() {
      public boolean awaitCleaned(TopicPartition partition, long offset, long maxWaitMs) {
        broker.node.await(
            "the log cleaner",
            () ->
                getLog(partition).orElseThrow().checkpoint("cleaner-offset-checkpoint") >= offset);
        return true;
      }
    };
  }
}
