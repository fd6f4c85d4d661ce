//! Topic keys. Most of them inherit their default from a broker key; see [`crate::synonyms`].
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { TOPIC for Topic:
    CLEANUP_POLICY
        "cleanup.policy" List = "delete",
        ListOf(&["compact", "delete"]), Medium ClusterWide Used,
        "What happens to old segments: `delete` drops them by age and size, `compact` keeps the \
         last record of each key, both together do both, and an empty list keeps everything.";

    COMPRESSION_GZIP_LEVEL
        "compression.gzip.level" Int = "-1",
        GzipLevel, Medium ClusterWide Used,
        "Gzip level used when the broker itself compresses because `compression.type` is `gzip`.";

    COMPRESSION_LZ4_LEVEL
        "compression.lz4.level" Int = "9",
        Between(1, 17), Medium ClusterWide Used,
        "LZ4 level used when the broker itself compresses because `compression.type` is `lz4`.";

    COMPRESSION_TYPE
        "compression.type" String = "producer",
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        Medium ClusterWide Used,
        "Codec of the stored batches. `producer` keeps the codec of the producer, `uncompressed` \
         stores the records without compression.";

    COMPRESSION_ZSTD_LEVEL
        "compression.zstd.level" Int = "3",
        Between(-131_072, 22), Medium ClusterWide Used,
        "Zstandard level used when the broker itself compresses because `compression.type` is \
         `zstd`.";

    DELETE_RETENTION_MS
        "delete.retention.ms" Long = "86400000",
        AtLeast(0), Medium ClusterWide Used,
        "How long a compacted topic keeps tombstones after cleaning, so that consumers that read \
         from the beginning see the deletion.";

    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE
        "errors.deadletterqueue.group.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Whether share groups may use this topic as their dead-letter queue.";

    FILE_DELETE_DELAY_MS
        "file.delete.delay.ms" Long = "60000",
        AtLeast(0), Medium ClusterWide Used,
        "Delay between renaming a deleted segment file to `.deleted` and removing it.";

    FLUSH_MESSAGES
        "flush.messages" Long = "9223372036854775807",
        AtLeast(1), Medium ClusterWide Used,
        "Number of records of a partition after which the log is flushed to disk. With 1, every \
         acknowledged record is durable on the broker's own disk.";

    FLUSH_MS
        "flush.ms" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum time before appended records are flushed to disk.";

    FOLLOWER_REPLICATION_THROTTLED_REPLICAS
        "follower.replication.throttled.replicas" List = "",
        ThrottledReplicas, Medium ClusterWide Used,
        "Replicas that are throttled on the follower side, as `partition:broker` pairs, or `*` for \
         all.";

    INDEX_INTERVAL_BYTES
        "index.interval.bytes" Int = "4096",
        AtLeast(0), Medium ClusterWide Used,
        "Bytes of the log between two entries of the offset index. Smaller values give larger \
         indexes and shorter scans.";

    INTERNAL_SEGMENT_BYTES
        "internal.segment.bytes" Int = null,
        Any, Medium ClusterWide Used internal,
        "Segment size below the normal minimum, for Kafka's own tests.";

    LEADER_REPLICATION_THROTTLED_REPLICAS
        "leader.replication.throttled.replicas" List = "",
        ThrottledReplicas, Medium ClusterWide Used,
        "Replicas that are throttled on the leader side, as `partition:broker` pairs, or `*` for \
         all.";

    LOCAL_RETENTION_BYTES
        "local.retention.bytes" Long = "-2",
        AtLeast(-2), Medium ClusterWide Used,
        "With tiered storage, bytes of a partition kept on local disk; -2 means the value of \
         `retention.bytes`.";

    LOCAL_RETENTION_MS
        "local.retention.ms" Long = "-2",
        AtLeast(-2), Medium ClusterWide Used,
        "With tiered storage, age up to which segments are kept on local disk; -2 means the value \
         of `retention.ms`.";

    MAX_COMPACTION_LAG_MS
        "max.compaction.lag.ms" Long = "9223372036854775807",
        AtLeast(1), Medium ClusterWide Used,
        "Maximum time before a record becomes eligible for compaction.";

    MAX_DECOMPRESSED_MESSAGE_BYTES
        "max.decompressed.message.bytes" Int = "2147483639",
        Between(1, 2_147_483_639), Medium ClusterWide Used,
        "Maximum size of a record in a produced compressed batch, after decompression. Unlike in \
         Apache Kafka, compaction and ListOffsets still read larger records that are already in \
         the log.";

    MAX_MESSAGE_BYTES
        "max.message.bytes" Int = "1048588",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum size of a record batch, after compression.";

    MESSAGE_TIMESTAMP_AFTER_MAX_MS
        "message.timestamp.after.max.ms" Long = "3600000",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum time by which a record's timestamp may be later than the broker's clock. Checked \
         only with `CreateTime`.";

    MESSAGE_TIMESTAMP_BEFORE_MAX_MS
        "message.timestamp.before.max.ms" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum time by which a record's timestamp may be earlier than the broker's clock. \
         Checked only with `CreateTime`.";

    MESSAGE_TIMESTAMP_TYPE
        "message.timestamp.type" String = "CreateTime",
        OneOf(&["CreateTime", "LogAppendTime"]), Medium ClusterWide Used,
        "`CreateTime` keeps the timestamps of the producer, `LogAppendTime` replaces them with the \
         time of the append.";

    MIN_CLEANABLE_DIRTY_RATIO
        "min.cleanable.dirty.ratio" Double = "0.5",
        BetweenDouble(0.0, 1.0), Medium ClusterWide Used,
        "Minimum ratio of uncleaned bytes at which a log is compacted.";

    MIN_COMPACTION_LAG_MS
        "min.compaction.lag.ms" Long = "0",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum time before a record can be compacted.";

    MIN_INSYNC_REPLICAS
        "min.insync.replicas" Int = "1",
        AtLeast(1), Medium ClusterWide Used,
        "Minimum number of in-sync replicas for a write with `acks=all`.";

    PREALLOCATE
        "preallocate" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Preallocate the file of a new segment.";

    REMOTE_COPY_LAG_BYTES
        "remote.copy.lag.bytes" Long = "-1",
        AtLeast(-1), Medium ClusterWide Used,
        "With tiered storage, distance from the log end at which a segment is copied.";

    REMOTE_COPY_LAG_MS
        "remote.copy.lag.ms" Long = "0",
        AtLeast(-1), Medium ClusterWide Used,
        "With tiered storage, age at which a segment is copied.";

    REMOTE_LOG_COPY_DISABLE
        "remote.log.copy.disable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "With tiered storage, stop copying segments to the remote tier. Segments that are already \
         there can still be read.";

    REMOTE_LOG_DELETE_ON_DISABLE
        "remote.log.delete.on.disable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "With tiered storage, delete the remote data when `remote.storage.enable` is set to false.";

    REMOTE_STORAGE_ENABLE
        "remote.storage.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Move closed segments of this topic to the remote tier.";

    RETENTION_BYTES
        "retention.bytes" Long = "-1",
        Any, Medium ClusterWide Used,
        "Size of a partition above which its oldest segments are deleted under the `delete` \
         policy; -1 means no limit.";

    RETENTION_MS
        "retention.ms" Long = "604800000",
        AtLeast(-1), Medium ClusterWide Used,
        "Age above which segments are deleted under the `delete` policy; -1 means no limit.";

    SEGMENT_BYTES
        "segment.bytes" Int = "1073741824",
        AtLeast(1_048_576), Medium ClusterWide Used,
        "Size at which the log rolls to a new segment.";

    SEGMENT_INDEX_BYTES
        "segment.index.bytes" Int = "10485760",
        AtLeast(4), Medium ClusterWide Used,
        "Maximum size of the offset index and the time index of a segment. The log rolls when an \
         index is full.";

    SEGMENT_JITTER_MS
        "segment.jitter.ms" Long = "0",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum random time subtracted from `segment.ms`, so that partitions do not roll at the \
         same time.";

    SEGMENT_MS
        "segment.ms" Long = "604800000",
        AtLeast(1), Medium ClusterWide Used,
        "Age at which the log rolls to a new segment even if the active segment is not full.";

    UNCLEAN_LEADER_ELECTION_ENABLE
        "unclean.leader.election.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Allow replicas outside the ISR to become leader if no in-sync replica is available. \
         Records can be lost.";
}
