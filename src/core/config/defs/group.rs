//! Group keys. Most of them inherit their default from a broker key; see [`crate::synonyms`].
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { GROUP for Group:
    CONSUMER_ASSIGNMENT_INTERVAL_MS
        "consumer.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this consumer group.";

    CONSUMER_ASSIGNOR_OFFLOAD_ENABLE
        "consumer.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this consumer group on a background \
         thread.";

    CONSUMER_HEARTBEAT_INTERVAL_MS
        "consumer.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this consumer group.";

    CONSUMER_SESSION_TIMEOUT_MS
        "consumer.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this consumer group is removed.";

    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE
        "errors.deadletterqueue.copy.record.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "Whether records in the dead-letter queue contain the key and value of the original \
         record.";

    ERRORS_DEADLETTERQUEUE_TOPIC_NAME
        "errors.deadletterqueue.topic.name" String = "",
        Any, Medium ClusterWide Used,
        "Dead-letter queue of this share group: the topic for rejected and undeliverable records.";

    SHARE_ASSIGNMENT_INTERVAL_MS
        "share.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this share group.";

    SHARE_ASSIGNOR_OFFLOAD_ENABLE
        "share.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this share group on a background thread.";

    SHARE_AUTO_OFFSET_RESET
        "share.auto.offset.reset" String = "latest",
        ShareOffsetReset, Medium ClusterWide Used,
        "Initial offset of this share group in a partition: `latest`, `earliest`, or \
         `by_duration:` followed by an ISO 8601 duration.";

    SHARE_DELIVERY_COUNT_LIMIT
        "share.delivery.count.limit" Int = "5",
        AtLeast(2), Medium ClusterWide Used,
        "Maximum number of delivery attempts for a record of this share group.";

    SHARE_HEARTBEAT_INTERVAL_MS
        "share.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this share group.";

    SHARE_ISOLATION_LEVEL
        "share.isolation.level" String = "read_uncommitted",
        OneOf(&["read_committed", "read_uncommitted"]), Medium ClusterWide Used,
        "Isolation level of this share group: `read_committed` or `read_uncommitted`.";

    SHARE_PARTITION_MAX_RECORD_LOCKS
        "share.partition.max.record.locks" Int = "2000",
        AtLeast(100), Medium ClusterWide Used,
        "Maximum number of acquired records of a share partition of this group.";

    SHARE_RECORD_LOCK_DURATION_MS
        "share.record.lock.duration.ms" Int = "30000",
        AtLeast(1000), Medium ClusterWide Used,
        "Acquisition lock timeout: how long a consumer of this share group can hold a record \
         before it is delivered again.";

    SHARE_RENEW_ACKNOWLEDGE_ENABLE
        "share.renew.acknowledge.enable" Boolean = "true",
        Any, Medium ClusterWide Used,
        "Whether consumers of this share group can renew acquisition locks.";

    SHARE_SESSION_TIMEOUT_MS
        "share.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this share group is removed.";

    STREAMS_ACCEPTABLE_RECOVERY_LAG
        "streams.acceptable.recovery.lag" Long = "10000",
        AtLeast(0), Medium ClusterWide Used internal,
        "Lag up to which a member of this streams group considers a task caught up.";

    STREAMS_ASSIGNMENT_INTERVAL_MS
        "streams.assignment.interval.ms" Int = "1000",
        AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this streams group.";

    STREAMS_ASSIGNOR_NAME
        "streams.assignor.name" String = null,
        Any, Medium ClusterWide Used,
        "Task assignor of this streams group; one of `group.streams.assignors`.";

    STREAMS_ASSIGNOR_OFFLOAD_ENABLE
        "streams.assignor.offload.enable" Boolean = "true",
        Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this streams group on a background \
         thread.";

    STREAMS_HEARTBEAT_INTERVAL_MS
        "streams.heartbeat.interval.ms" Int = "5000",
        AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this streams group.";

    STREAMS_INITIAL_REBALANCE_DELAY_MS
        "streams.initial.rebalance.delay.ms" Int = "3000",
        AtLeast(0), Medium ClusterWide Used,
        "How long the first assignment of this streams group waits for more members.";

    STREAMS_NUM_STANDBY_REPLICAS
        "streams.num.standby.replicas" Int = "0",
        AtLeast(0), Medium ClusterWide Used,
        "Number of standby replicas of each stateful task of this streams group.";

    STREAMS_NUM_WARMUP_REPLICAS
        "streams.num.warmup.replicas" Int = "2",
        AtLeast(0), Medium ClusterWide NotApplicable internal,
        "Maximum number of warm-up tasks of this streams group. No assignor creates them yet.";

    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS
        "streams.rack.aware.assignment.tags" List = "",
        Distinct, Low ClusterWide Used,
        "Client tags that every member of this streams group is expected to have.";

    STREAMS_SESSION_TIMEOUT_MS
        "streams.session.timeout.ms" Int = "45000",
        AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this streams group is removed.";

    STREAMS_TASK_OFFSET_INTERVAL_MS
        "streams.task.offset.interval.ms" Int = "60000",
        AtLeast(1), Medium ClusterWide Used internal,
        "Interval at which the members of this streams group report their task offsets.";
}
