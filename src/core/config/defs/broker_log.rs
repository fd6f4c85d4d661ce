//! Broker keys for logs: defaults of topic keys, log directories, flushing, retention and
//! compaction.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { LOG for Broker:
    AUTO_CREATE_TOPICS_ENABLE
        "auto.create.topics.enable" Boolean = "true",
        Any, High ReadOnly Used,
        "Create topics that do not exist when a client requests their metadata and allows it.";

    COMPRESSION_GZIP_LEVEL
        "compression.gzip.level" Int = "-1",
        GzipLevel, Medium ClusterWide Used,
        "Default of the topic configuration `compression.gzip.level`.";

    COMPRESSION_LZ4_LEVEL
        "compression.lz4.level" Int = "9",
        Between(1, 17), Medium ClusterWide Used,
        "Default of the topic configuration `compression.lz4.level`.";

    COMPRESSION_TYPE
        "compression.type" String = "producer",
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        High ClusterWide Used,
        "Default of the topic configuration `compression.type`.";

    COMPRESSION_ZSTD_LEVEL
        "compression.zstd.level" Int = "3",
        Between(-131_072, 22), Medium ClusterWide Used,
        "Default of the topic configuration `compression.zstd.level`.";

    CORDONED_LOG_DIRS
        "cordoned.log.dirs" List = "",
        Distinct, Medium PerBroker Used,
        "Log dirs that receive no new partitions; `*` means all of them.";

    LOG_CLEANER_BACKOFF_MS
        "log.cleaner.backoff.ms" Long = "15000",
        AtLeast(0), Medium ClusterWide Used,
        "How long a cleaner thread sleeps when there is nothing to clean.";

    LOG_CLEANER_DEDUPE_BUFFER_SIZE
        "log.cleaner.dedupe.buffer.size" Long = "134217728",
        Any, Medium ClusterWide Used,
        "Total size of the offset maps of all cleaner threads, in bytes; more than 1 MiB per \
         thread.";

    LOG_CLEANER_DELETE_RETENTION_MS
        "log.cleaner.delete.retention.ms" Long = "86400000",
        AtLeast(0), Medium ClusterWide Used,
        "Default of the topic configuration `delete.retention.ms`.";

    LOG_CLEANER_ENABLE
        "log.cleaner.enable" Boolean = "true",
        Any, Medium ReadOnly Used,
        "Enables log compaction. Deprecated; compacted topics require it.";

    LOG_CLEANER_IO_BUFFER_LOAD_FACTOR
        "log.cleaner.io.buffer.load.factor" Double = "0.9",
        Any, Medium ClusterWide Used,
        "Maximum load factor of the offset map of a cleaner thread.";

    LOG_CLEANER_IO_BUFFER_SIZE
        "log.cleaner.io.buffer.size" Int = "524288",
        AtLeast(0), Medium ClusterWide Used,
        "Total size of the I/O buffers of all cleaner threads, in bytes.";

    LOG_CLEANER_IO_MAX_BYTES_PER_SECOND
        "log.cleaner.io.max.bytes.per.second" Double = "1.7976931348623157E308",
        Any, Medium ClusterWide Used,
        "Maximum bytes that all cleaner threads together read and write per second.";

    LOG_CLEANER_MAX_COMPACTION_LAG_MS
        "log.cleaner.max.compaction.lag.ms" Long = "9223372036854775807",
        AtLeast(1), Medium ClusterWide Used,
        "Default of the topic configuration `max.compaction.lag.ms`.";

    LOG_CLEANER_MIN_CLEANABLE_RATIO
        "log.cleaner.min.cleanable.ratio" Double = "0.5",
        BetweenDouble(0.0, 1.0), Medium ClusterWide Used,
        "Default of the topic configuration `min.cleanable.dirty.ratio`.";

    LOG_CLEANER_MIN_COMPACTION_LAG_MS
        "log.cleaner.min.compaction.lag.ms" Long = "0",
        AtLeast(0), Medium ClusterWide Used,
        "Default of the topic configuration `min.compaction.lag.ms`.";

    LOG_CLEANER_THREADS
        "log.cleaner.threads" Int = "1",
        AtLeast(0), Medium ClusterWide Used,
        "Number of threads that compact logs.";

    LOG_CLEANUP_POLICY
        "log.cleanup.policy" List = "delete",
        ListOf(&["compact", "delete"]), Medium ClusterWide Used,
        "Default of the topic configuration `cleanup.policy`.";

    LOG_DIR
        "log.dir" List = "/tmp/kafka-logs",
        NonEmptyDistinct, High ReadOnly Used,
        "Log directory if `log.dirs` is not set.";

    LOG_DIR_FAILURE_TIMEOUT_MS
        "log.dir.failure.timeout.ms" Long = "30000",
        AtLeast(1), Low ReadOnly Used,
        "Time after which a broker stops if it cannot report a failed log directory to the \
         controller.";

    LOG_DIRS
        "log.dirs" List = null,
        NonEmptyDistinct, High ReadOnly Used,
        "Log directories, separated by commas; takes precedence over `log.dir`.";

    LOG_FLUSH_INTERVAL_MESSAGES
        "log.flush.interval.messages" Long = "9223372036854775807",
        AtLeast(1), High ClusterWide Used,
        "Default of the topic configuration `flush.messages`.";

    LOG_FLUSH_INTERVAL_MS
        "log.flush.interval.ms" Long = null,
        Any, High ClusterWide Used,
        "Default of the topic configuration `flush.ms`; when not given, \
         `log.flush.scheduler.interval.ms` counts.";

    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS
        "log.flush.offset.checkpoint.interval.ms" Int = "60000",
        AtLeast(0), High ReadOnly Used,
        "Interval at which the recovery points of the logs are checkpointed.";

    LOG_FLUSH_SCHEDULER_INTERVAL_MS
        "log.flush.scheduler.interval.ms" Long = "9223372036854775807",
        Any, High ReadOnly Used,
        "Interval at which the broker checks which logs must be flushed.";

    LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS
        "log.flush.start.offset.checkpoint.interval.ms" Int = "60000",
        AtLeast(0), High ReadOnly Used,
        "Interval at which the log start offsets are checkpointed.";

    LOG_INDEX_INTERVAL_BYTES
        "log.index.interval.bytes" Int = "4096",
        AtLeast(0), Medium ClusterWide Used,
        "Default of the topic configuration `index.interval.bytes`.";

    LOG_INDEX_SIZE_MAX_BYTES
        "log.index.size.max.bytes" Int = "10485760",
        AtLeast(4), Medium ClusterWide Used,
        "Default of the topic configuration `segment.index.bytes`.";

    LOG_INITIAL_TASK_DELAY_MS
        "log.initial.task.delay.ms" Long = "30000",
        AtLeast(0), Low ReadOnly Used internal,
        "Delay after startup before the first retention check, flush and checkpoint.";

    LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS
        "log.message.timestamp.after.max.ms" Long = "3600000",
        AtLeast(0), Medium ClusterWide Used,
        "Default of the topic configuration `message.timestamp.after.max.ms`.";

    LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS
        "log.message.timestamp.before.max.ms" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Default of the topic configuration `message.timestamp.before.max.ms`.";

    LOG_MESSAGE_TIMESTAMP_TYPE
        "log.message.timestamp.type" String = "CreateTime",
        OneOf(&["CreateTime", "LogAppendTime"]), Medium ClusterWide Used,
        "Default of the topic configuration `message.timestamp.type`.";

    LOG_PREALLOCATE
        "log.preallocate" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Default of the topic configuration `preallocate`.";

    LOG_RETENTION_BYTES
        "log.retention.bytes" Long = "-1",
        Any, High ClusterWide Used,
        "Default of the topic configuration `retention.bytes`.";

    LOG_RETENTION_CHECK_INTERVAL_MS
        "log.retention.check.interval.ms" Long = "300000",
        AtLeast(1), Medium ReadOnly Used,
        "Interval at which logs are checked for segments to delete.";

    LOG_RETENTION_HOURS
        "log.retention.hours" Int = "168",
        Any, High ReadOnly Used,
        "Default of the topic configuration `retention.ms`, in hours; counts when neither \
         `log.retention.ms` nor `log.retention.minutes` is given.";

    LOG_RETENTION_MINUTES
        "log.retention.minutes" Int = null,
        Any, High ReadOnly Used,
        "Default of the topic configuration `retention.ms`, in minutes; counts when \
         `log.retention.ms` is not given.";

    LOG_RETENTION_MS
        "log.retention.ms" Long = null,
        Any, High ClusterWide Used,
        "Default of the topic configuration `retention.ms`; -1 means for ever.";

    LOG_ROLL_HOURS
        "log.roll.hours" Int = "168",
        AtLeast(1), High ReadOnly Used,
        "Default of the topic configuration `segment.ms`, in hours; counts when `log.roll.ms` is \
         not given.";

    LOG_ROLL_JITTER_HOURS
        "log.roll.jitter.hours" Int = "0",
        AtLeast(0), High ReadOnly Used,
        "Default of the topic configuration `segment.jitter.ms`, in hours; counts when \
         `log.roll.jitter.ms` is not given.";

    LOG_ROLL_JITTER_MS
        "log.roll.jitter.ms" Long = null,
        Any, High ClusterWide Used,
        "Default of the topic configuration `segment.jitter.ms`.";

    LOG_ROLL_MS
        "log.roll.ms" Long = null,
        Any, High ClusterWide Used,
        "Default of the topic configuration `segment.ms`.";

    LOG_SEGMENT_BYTES
        "log.segment.bytes" Int = "1073741824",
        AtLeast(1_048_576), High ClusterWide Used,
        "Default of the topic configuration `segment.bytes`.";

    LOG_SEGMENT_DELETE_DELAY_MS
        "log.segment.delete.delay.ms" Long = "60000",
        AtLeast(0), High ClusterWide Used,
        "Default of the topic configuration `file.delete.delay.ms`.";

    MAX_DECOMPRESSED_MESSAGE_BYTES
        "max.decompressed.message.bytes" Int = "2147483639",
        Between(1, 2_147_483_639), Medium ClusterWide Used,
        "Default of the topic configuration `max.decompressed.message.bytes`.";

    MIN_INSYNC_REPLICAS
        "min.insync.replicas" Int = "1",
        AtLeast(1), High ClusterWide Used,
        "Default of the topic configuration `min.insync.replicas`.";

    NUM_PARTITIONS
        "num.partitions" Int = "1",
        AtLeast(1), Medium ReadOnly Used,
        "Number of partitions of topics that are created without one.";

    NUM_RECOVERY_THREADS_PER_DATA_DIR
        "num.recovery.threads.per.data.dir" Int = "2",
        AtLeast(1), High ClusterWide Used,
        "Threads per log directory that recover logs at startup and flush them at shutdown.";

    UNCLEAN_LEADER_ELECTION_ENABLE
        "unclean.leader.election.enable" Boolean = "false",
        Any, High ClusterWide Used,
        "Default of the topic configuration `unclean.leader.election.enable`.";
}
