//! Broker keys for groups of all types, committed offsets and the share coordinator.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { GROUP_COORDINATORS for Broker:
    ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE
        "errors.deadletterqueue.auto.create.topics.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Whether the broker creates missing dead-letter queues of share groups.";

    ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX
        "errors.deadletterqueue.topic.name.prefix" String = "dlq.",
        Any, Medium ClusterWide Used,
        "Required prefix of the names of dead-letter queues; empty allows every name.";

    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS
        "group.consumer.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a consumer group.";

    GROUP_CONSUMER_ASSIGNOR_OFFLOAD_ENABLE
        "group.consumer.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of consumer groups on a background thread.";

    GROUP_CONSUMER_ASSIGNORS
        "group.consumer.assignors" List = "uniform,range",
        NonEmptyDistinct, Medium ReadOnly Used,
        "Server-side assignors for consumer groups; the first is the default.";

    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS
        "group.consumer.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of consumer groups.";

    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS
        "group.consumer.max.assignment.interval.ms" Int = "15000",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `consumer.assignment.interval.ms` for a group.";

    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS
        "group.consumer.max.heartbeat.interval.ms" Int = "15000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `consumer.heartbeat.interval.ms` for a group.";

    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS
        "group.consumer.max.session.timeout.ms" Int = "60000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `consumer.session.timeout.ms` for a group.";

    GROUP_CONSUMER_MAX_SIZE
        "group.consumer.max.size" Int = "2147483647",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a consumer group.";

    GROUP_CONSUMER_MIGRATION_POLICY
        "group.consumer.migration.policy" String = "bidirectional",
        OneOfIgnoringCase(&["BIDIRECTIONAL", "DISABLED", "DOWNGRADE", "UPGRADE"]),
        Medium ReadOnly Used,
        "Conversions between the classic and the consumer protocol that are allowed while a group \
         has members.";

    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS
        "group.consumer.min.assignment.interval.ms" Int = "0",
        AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `consumer.assignment.interval.ms` for a group.";

    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS
        "group.consumer.min.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `consumer.heartbeat.interval.ms` for a group.";

    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS
        "group.consumer.min.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `consumer.session.timeout.ms` for a group.";

    GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS
        "group.consumer.regex.refresh.interval.ms" Int = "600000",
        AtLeast(10000), Medium ReadOnly Used internal,
        "Interval at which the topics that match a subscribed regular expression are updated.";

    GROUP_CONSUMER_SESSION_TIMEOUT_MS
        "group.consumer.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a consumer group is removed.";

    GROUP_COORDINATOR_APPEND_LINGER_MS
        "group.coordinator.append.linger.ms" Int = "-1",
        AtLeast(-1), Medium ReadOnly NotApplicable,
        "How long the group coordinator collects records before it writes them; -1 adapts to the \
         load.";

    GROUP_COORDINATOR_BACKGROUND_THREADS
        "group.coordinator.background.threads" Int = "2",
        AtLeast(1), High ReadOnly Used,
        "Maximum number of threads that resolve the regular expressions of consumer groups.";

    GROUP_COORDINATOR_CACHED_BUFFER_MAX_BYTES
        "group.coordinator.cached.buffer.max.bytes" Int = "1048588",
        AtLeast(524_288), Medium ClusterWide NotApplicable,
        "Maximum size of the write buffer that the coordinator keeps for reuse.";

    GROUP_COORDINATOR_REBALANCE_PROTOCOLS
        "group.coordinator.rebalance.protocols" List = "classic,consumer,streams",
        NonEmptyListOf(&["consumer", "classic", "share", "streams"]), Medium ReadOnly Used,
        "Enabled group protocols. Deprecated; feature versions replace it.";

    GROUP_COORDINATOR_THREADS
        "group.coordinator.threads" Int = "4",
        AtLeast(1), High ReadOnly NotApplicable,
        "Threads that run the group coordinator's partitions.";

    GROUP_INITIAL_REBALANCE_DELAY_MS
        "group.initial.rebalance.delay.ms" Int = "3000",
        Any, Medium ReadOnly Used,
        "How long the first rebalance of an empty classic group waits for more members.";

    GROUP_MAX_SESSION_TIMEOUT_MS
        "group.max.session.timeout.ms" Int = "1800000",
        Any, Medium ReadOnly Used,
        "Maximum session timeout of members of classic groups.";

    GROUP_MAX_SIZE
        "group.max.size" Int = "2147483647",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a classic group.";

    GROUP_MIN_SESSION_TIMEOUT_MS
        "group.min.session.timeout.ms" Int = "6000",
        Any, Medium ReadOnly Used,
        "Minimum session timeout of members of classic groups.";

    GROUP_SHARE_ASSIGNMENT_INTERVAL_MS
        "group.share.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a share group.";

    GROUP_SHARE_ASSIGNOR_OFFLOAD_ENABLE
        "group.share.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of share groups on a background thread.";

    GROUP_SHARE_ASSIGNORS
        "group.share.assignors" List = "simple",
        NonEmptyDistinct, Medium ReadOnly Accepted,
        "Server-side assignors for share groups.";

    GROUP_SHARE_DELIVERY_COUNT_LIMIT
        "group.share.delivery.count.limit" Int = "5",
        Between(2, 10), Medium ReadOnly Used,
        "Maximum number of delivery attempts for a record of a share group.";

    GROUP_SHARE_DLQ_MANAGER_CLASS_NAME
        "group.share.dlq.manager.class.name" String =
            "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager",
        Any, Medium ReadOnly Accepted internal,
        "Java class that writes to dead-letter queues; Ottla always uses its own implementation.";

    GROUP_SHARE_HEARTBEAT_INTERVAL_MS
        "group.share.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of share groups.";

    GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS
        "group.share.initialize.retry.interval.ms" Int = "30000",
        AtLeast(1), Low ReadOnly Used internal,
        "Backoff after a failed initialization of the state of a share partition.";

    GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS
        "group.share.max.assignment.interval.ms" Int = "15000",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `share.assignment.interval.ms` for a group.";

    GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT
        "group.share.max.delivery.count.limit" Int = "10",
        Between(5, 25), Medium ReadOnly Used,
        "Maximum value of `share.delivery.count.limit` for a group.";

    GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS
        "group.share.max.heartbeat.interval.ms" Int = "15000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `share.heartbeat.interval.ms` for a group.";

    GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS
        "group.share.max.partition.max.record.locks" Int = "4000",
        Between(2000, 10000), Medium ReadOnly Used,
        "Maximum value of `share.partition.max.record.locks` for a group.";

    GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS
        "group.share.max.record.lock.duration.ms" Int = "60000",
        Between(30000, 3_600_000), Medium ReadOnly Used,
        "Maximum value of `share.record.lock.duration.ms` for a group.";

    GROUP_SHARE_MAX_SESSION_TIMEOUT_MS
        "group.share.max.session.timeout.ms" Int = "60000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `share.session.timeout.ms` for a group.";

    GROUP_SHARE_MAX_SHARE_SESSIONS
        "group.share.max.share.sessions" Int = "2000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of share sessions.";

    GROUP_SHARE_MAX_SIZE
        "group.share.max.size" Int = "200",
        Between(1, 1000), Medium ReadOnly Used,
        "Maximum number of members of a share group.";

    GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS
        "group.share.min.assignment.interval.ms" Int = "0",
        AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `share.assignment.interval.ms` for a group.";

    GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT
        "group.share.min.delivery.count.limit" Int = "2",
        Between(2, 5), Medium ReadOnly Used,
        "Minimum value of `share.delivery.count.limit` for a group.";

    GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS
        "group.share.min.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `share.heartbeat.interval.ms` for a group.";

    GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS
        "group.share.min.partition.max.record.locks" Int = "100",
        Between(100, 2000), Medium ReadOnly Used,
        "Minimum value of `share.partition.max.record.locks` for a group.";

    GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS
        "group.share.min.record.lock.duration.ms" Int = "15000",
        Between(1000, 30000), Medium ReadOnly Used,
        "Minimum value of `share.record.lock.duration.ms` for a group.";

    GROUP_SHARE_MIN_SESSION_TIMEOUT_MS
        "group.share.min.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `share.session.timeout.ms` for a group.";

    GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS
        "group.share.partition.max.record.locks" Int = "2000",
        Between(100, 10000), Medium ReadOnly Used,
        "Maximum number of acquired records of a share partition.";

    GROUP_SHARE_PERSISTER_CLASS_NAME
        "group.share.persister.class.name" String =
            "org.apache.kafka.server.share.persister.DefaultStatePersister",
        Any, Medium ReadOnly Accepted internal,
        "Java class that stores the state of share groups; Ottla always keeps it in \
         `__share_group_state`.";

    GROUP_SHARE_RECORD_LOCK_DURATION_MS
        "group.share.record.lock.duration.ms" Int = "30000",
        Between(1000, 3_600_000), Medium ReadOnly Used,
        "Acquisition lock timeout: how long a consumer can hold a record before it is delivered \
         again.";

    GROUP_SHARE_SESSION_TIMEOUT_MS
        "group.share.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a share group is removed.";

    GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG
        "group.streams.acceptable.recovery.lag" Long = "10000",
        AtLeast(0), Medium ReadOnly Used internal,
        "Lag up to which a member of a streams group considers a task caught up.";

    GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS
        "group.streams.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a streams group.";

    GROUP_STREAMS_ASSIGNOR_OFFLOAD_ENABLE
        "group.streams.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of streams groups on a background thread.";

    GROUP_STREAMS_ASSIGNORS
        "group.streams.assignors" List = "sticky",
        NonEmptyDistinct, Medium ReadOnly Used,
        "Task assignors for streams groups; the first is the default.";

    GROUP_STREAMS_HEARTBEAT_INTERVAL_MS
        "group.streams.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of streams groups.";

    GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS
        "group.streams.initial.rebalance.delay.ms" Int = "3000",
        AtLeast(0), Medium ReadOnly Used,
        "How long the first assignment of an empty streams group waits for more members.";

    GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS
        "group.streams.max.assignment.interval.ms" Int = "15000",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `streams.assignment.interval.ms` for a group.";

    GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS
        "group.streams.max.heartbeat.interval.ms" Int = "15000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `streams.heartbeat.interval.ms` for a group.";

    GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS
        "group.streams.max.session.timeout.ms" Int = "60000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `streams.session.timeout.ms` for a group.";

    GROUP_STREAMS_MAX_SIZE
        "group.streams.max.size" Int = "2147483647",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a streams group.";

    GROUP_STREAMS_MAX_STANDBY_REPLICAS
        "group.streams.max.standby.replicas" Int = "2",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `streams.num.standby.replicas` for a group.";

    GROUP_STREAMS_MAX_WARMUP_REPLICAS
        "group.streams.max.warmup.replicas" Int = "20",
        AtLeast(0), Medium ReadOnly Used internal,
        "Maximum value of `streams.num.warmup.replicas` for a group.";

    GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS
        "group.streams.min.assignment.interval.ms" Int = "0",
        AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `streams.assignment.interval.ms` for a group.";

    GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS
        "group.streams.min.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `streams.heartbeat.interval.ms` for a group.";

    GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS
        "group.streams.min.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `streams.session.timeout.ms` for a group.";

    GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS
        "group.streams.min.task.offset.interval.ms" Int = "15000",
        AtLeast(1), Medium ReadOnly Used internal,
        "Minimum value of `streams.task.offset.interval.ms` for a group.";

    GROUP_STREAMS_NUM_STANDBY_REPLICAS
        "group.streams.num.standby.replicas" Int = "0",
        AtLeast(0), Medium ReadOnly Used,
        "Number of standby replicas of each stateful task.";

    GROUP_STREAMS_NUM_WARMUP_REPLICAS
        "group.streams.num.warmup.replicas" Int = "2",
        AtLeast(0), Medium ReadOnly NotApplicable internal,
        "Maximum number of warm-up tasks of a streams group. No assignor creates them yet.";

    GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS
        "group.streams.rack.aware.assignment.tags" List = "",
        Distinct, Low ReadOnly Used,
        "Client tags that every member of a streams group is expected to have.";

    GROUP_STREAMS_SESSION_TIMEOUT_MS
        "group.streams.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a streams group is removed.";

    GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS
        "group.streams.task.offset.interval.ms" Int = "60000",
        AtLeast(1), Medium ReadOnly Used internal,
        "Interval at which the members of streams groups report their task offsets.";

    GROUP_STREAMS_TOPOLOGY_DESCRIPTION_PLUGIN_CLASS
        "group.streams.topology.description.plugin.class" Class = null,
        Any, Medium ReadOnly Accepted,
        "Java class that stores the topology descriptions of streams groups; Ottla stores none.";

    OFFSET_METADATA_MAX_BYTES
        "offset.metadata.max.bytes" Int = "4096",
        Any, High ReadOnly Used,
        "Maximum size of the metadata of a committed offset.";

    OFFSETS_COMMIT_TIMEOUT_MS
        "offsets.commit.timeout.ms" Int = "5000",
        AtLeast(1), High ReadOnly Used,
        "Timeout for the replication of an offset commit.";

    OFFSETS_LOAD_BUFFER_SIZE
        "offsets.load.buffer.size" Int = "5242880",
        AtLeast(1), High ReadOnly Used,
        "Buffer in bytes with which `__consumer_offsets` is read at load. Ottla uses at most \
         128 KiB.";

    OFFSETS_RETENTION_CHECK_INTERVAL_MS
        "offsets.retention.check.interval.ms" Long = "600000",
        AtLeast(1), High ReadOnly Used,
        "Interval at which offsets are checked for expiry.";

    OFFSETS_RETENTION_MINUTES
        "offsets.retention.minutes" Int = "10080",
        AtLeast(1), High ReadOnly Used,
        "How long committed offsets are kept after the group becomes empty or no longer subscribes \
         to the topic.";

    OFFSETS_TOPIC_COMPRESSION_CODEC
        "offsets.topic.compression.codec" Int = "0",
        Any, High ReadOnly Used,
        "Codec number in which `__consumer_offsets` is written; 0 means none.";

    OFFSETS_TOPIC_NUM_PARTITIONS
        "offsets.topic.num.partitions" Int = "50",
        AtLeast(1), High ReadOnly Used,
        "Partitions of `__consumer_offsets`; must not be changed once it exists.";

    OFFSETS_TOPIC_REPLICATION_FACTOR
        "offsets.topic.replication.factor" Short = "3",
        AtLeast(1), High ReadOnly Used,
        "Replication factor of `__consumer_offsets` when it is created.";

    OFFSETS_TOPIC_SEGMENT_BYTES
        "offsets.topic.segment.bytes" Int = "104857600",
        AtLeast(1), High ReadOnly Used,
        "Segment size of `__consumer_offsets`.";

    SHARE_COORDINATOR_APPEND_LINGER_MS
        "share.coordinator.append.linger.ms" Int = "-1",
        AtLeast(-1), Medium ReadOnly NotApplicable,
        "How long the share coordinator collects records before it writes them; -1 adapts to the \
         load.";

    SHARE_COORDINATOR_CACHED_BUFFER_MAX_BYTES
        "share.coordinator.cached.buffer.max.bytes" Int = "1048588",
        AtLeast(524_288), Medium ClusterWide NotApplicable,
        "Maximum size of the write buffer that the share coordinator keeps for reuse.";

    SHARE_COORDINATOR_COLD_PARTITION_SNAPSHOT_INTERVAL_MS
        "share.coordinator.cold.partition.snapshot.interval.ms" Int = "300000",
        AtLeast(1), Low ReadOnly Used internal,
        "Interval at which the state of an inactive share partition is written as a snapshot \
         again.";

    SHARE_COORDINATOR_LOAD_BUFFER_SIZE
        "share.coordinator.load.buffer.size" Int = "5242880",
        AtLeast(1), High ReadOnly Used,
        "Buffer in bytes with which `__share_group_state` is read at load. Ottla uses at most \
         128 KiB.";

    SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT
        "share.coordinator.snapshot.update.records.per.snapshot" Int = "500",
        Between(0, 500), Medium ReadOnly Used,
        "Number of share state updates between two snapshots.";

    SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC
        "share.coordinator.state.topic.compression.codec" Int = "0",
        Any, High ReadOnly Used,
        "Codec number in which `__share_group_state` is written; 0 means none.";

    SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR
        "share.coordinator.state.topic.min.isr" Short = "2",
        AtLeast(1), High ReadOnly Used,
        "`min.insync.replicas` of `__share_group_state`.";

    SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS
        "share.coordinator.state.topic.num.partitions" Int = "50",
        AtLeast(1), High ReadOnly Used,
        "Partitions of `__share_group_state`; must not be changed once it exists.";

    SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS
        "share.coordinator.state.topic.prune.interval.ms" Int = "300000",
        AtLeast(1), Low ReadOnly Used internal,
        "How often records that are no longer needed are deleted from `__share_group_state`.";

    SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR
        "share.coordinator.state.topic.replication.factor" Short = "3",
        AtLeast(1), High ReadOnly Used,
        "Replication factor of `__share_group_state` when it is created.";

    SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES
        "share.coordinator.state.topic.segment.bytes" Int = "104857600",
        AtLeast(1), High ReadOnly Used,
        "Segment size of `__share_group_state`.";

    SHARE_COORDINATOR_THREADS
        "share.coordinator.threads" Int = "1",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Threads that run the share coordinator's partitions.";

    SHARE_COORDINATOR_WRITE_TIMEOUT_MS
        "share.coordinator.write.timeout.ms" Int = "5000",
        AtLeast(1), High ReadOnly Used,
        "Timeout for the replication of share group state.";

    SHARE_FETCH_PURGATORY_PURGE_INTERVAL_REQUESTS
        "share.fetch.purgatory.purge.interval.requests" Int = "1000",
        Any, Medium ReadOnly NotApplicable,
        "How many finished share fetches Kafka keeps before it purges them; Ottla has no \
         purgatory.";
}
