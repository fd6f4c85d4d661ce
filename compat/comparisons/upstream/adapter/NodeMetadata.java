package upstream;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.OptionalLong;
import java.util.Properties;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.CorruptRecordException;
import org.apache.kafka.common.message.ApiVersionsRequestData;
import org.apache.kafka.common.message.ApiVersionsResponseData;
import org.apache.kafka.common.metadata.BeginTransactionRecord;
import org.apache.kafka.common.metadata.EndTransactionRecord;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.MetadataRecordSerde;
import org.apache.kafka.server.common.KRaftVersion;

/**
 * The metadata of a node: its own metadata log, which Apache Kafka's classes replay up to the
 * offset that the node has applied.
 */
final class NodeMetadata {
  private final Node node;
  private final KRaftMetadataCache cache;

  NodeMetadata(Node node) {
    this.node = node;
    cache = new KRaftMetadataCache(node.id, () -> KRaftVersion.KRAFT_VERSION_0);
  }

  MetadataImage image() {
    return cache().currentImage();
  }

  Properties config(ConfigResource.Type type, String name) {
    return cache().config(new ConfigResource(type, name));
  }

  synchronized KRaftMetadataCache cache() {
    MetadataImage image = cache.currentImage();
    List<RecordBatch> batches = node.isAlive() ? batchesAfter(image.offset()) : List.of();
    long appliedOffset = batches.isEmpty() ? -1 : appliedOffset().orElse(-1);
    List<RecordBatch> applied =
        batches.stream().filter(batch -> batch.lastOffset() <= appliedOffset).toList();
    if (!applied.isEmpty()) {
      MetadataDelta delta = new MetadataDelta.Builder().setImage(image).build();
      if (applied.get(0).baseOffset() > image.offset() + 1) {
        replaySnapshot(applied.get(0).baseOffset(), delta);
      }
      applied.forEach(batch -> replay(batch, delta));
      cache.setImage(
          delta.apply(
              new MetadataProvenance(applied.get(applied.size() - 1).lastOffset(), 0, 0, true)));
    }
    return cache;
  }

  /**
   * The epoch of the finalized features is the offset of the node's image. Empty if the node does
   * not respond.
   */
  OptionalLong appliedOffset() {
    try {
      var request =
          new ApiVersionsRequestData()
              .setClientSoftwareName("adapter")
              .setClientSoftwareVersion("1");
      return OptionalLong.of(
          ((ApiVersionsResponseData) node.listeners.call(request, 4)).finalizedFeaturesEpoch());
    } catch (IOException noResponse) {
      return OptionalLong.empty();
    }
  }

  File logDir() {
    return new File(node.config.metadataLogDir(), "__cluster_metadata-0");
  }

  long logEndOffset() {
    return batchesAfter(-1).stream().mapToLong(RecordBatch::nextOffset).max().orElse(0);
  }

  /** Waits until the node has applied the records that are in its log now. */
  void awaitApplied() {
    long endOffset = logEndOffset();
    node.await("its metadata log", () -> appliedOffset().orElse(-1) >= endOffset - 1);
  }

  /** The log of a node that has fetched a snapshot starts at the end offset of that snapshot. */
  private void replaySnapshot(long endOffset, MetadataDelta delta) {
    File snapshot =
        LogView.files(logDir(), "0*" + endOffset + "-\\d+\\.checkpoint")
            .findFirst()
            .orElseThrow(() ->
                new IllegalStateException(
                    "Node " + node.id + " has no snapshot at offset " + endOffset));
    try {
      batches(snapshot).forEach(batch -> replay(batch, delta));
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
    delta.finishSnapshot();
  }

  private static Iterable<? extends RecordBatch> batches(File file) throws IOException {
    return MemoryRecords.readableRecords(ByteBuffer.wrap(Files.readAllBytes(file.toPath())))
        .batches();
  }

  private static void replay(RecordBatch batch, MetadataDelta delta) {
    if (batch.isControlBatch()) {
      return;
    }
    for (var record : batch) {
      ApiMessage message =
          MetadataRecordSerde.INSTANCE
              .read(new ByteBufferAccessor(record.value()), record.valueSize())
              .message();
      if (!(message instanceof BeginTransactionRecord || message instanceof EndTransactionRecord)) {
        delta.replay(message);
      }
    }
  }

  private List<RecordBatch> batchesAfter(long offset) {
    List<RecordBatch> batches = new ArrayList<>();
    try {
      for (File segment : LogView.segmentFiles(logDir())) {
        batches(segment).forEach(batches::add);
      }
    } catch (IOException | CorruptRecordException concurrentWrite) {
      // The next call reads the rest.
    }
    batches.removeIf(batch -> batch.lastOffset() <= offset);
    return batches;
  }
}
