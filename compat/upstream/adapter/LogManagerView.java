package upstream;

import java.io.File;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import org.apache.kafka.common.TopicPartition;

/** The log directories of a broker. */
record LogManagerView(BrokerView broker) implements View {
    public List<File> liveLogDirs() { return broker.node.config.logDirs().stream().map(dir -> new File(dir).getAbsoluteFile()).toList(); }
    public Optional<LogView> getLog(TopicPartition partition) { return getLog(partition, false); }

    public Optional<LogView> getLog(TopicPartition partition, boolean isFuture) {
        String name = Pattern.quote(partition.toString()) + (isFuture ? "\\.\\w+-future" : "");
        return liveLogDirs().stream().flatMap(dir -> LogView.files(dir, name)).findFirst().map(dir -> new LogView(broker, partition, dir));
    }

    public View cleaner() {
        return new View() {
            public boolean awaitCleaned(TopicPartition partition, long offset, long maxWaitMs) {
                File checkpoint = new File(getLog(partition).orElseThrow().parentDir(), "cleaner-offset-checkpoint");
                String prefix = partition.topic() + " " + partition.partition() + " ";
                broker.node.await("the log cleaner", () -> LogView.checkpointEntries(checkpoint)
                    .anyMatch(entry -> entry.startsWith(prefix) && Long.parseLong(entry.substring(prefix.length())) >= offset));
                return true;
            }
        };
    }
}
