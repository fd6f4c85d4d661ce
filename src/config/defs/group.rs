//! Group keys. Most of them inherit their default from a broker key; see [`crate::synonyms`].
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { GROUP:
    "consumer.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this consumer group.";
    "consumer.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this consumer group on a background thread.";
    "consumer.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this consumer group.";
    "consumer.session.timeout.ms" Int = "45000", AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this consumer group is removed.";
    "errors.deadletterqueue.copy.record.enable" Boolean = "false", Any, Medium ClusterWide Used,
        "Whether records in the dead-letter queue contain the key and value of the original record.";
    "errors.deadletterqueue.topic.name" String = "", Any, Medium ClusterWide Used,
        "Dead-letter queue of this share group: the topic for rejected and undeliverable records.";
    "share.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this share group.";
    "share.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this share group on a background thread.";
    "share.auto.offset.reset" String = "latest", ShareOffsetReset, Medium ClusterWide Used,
        "Initial offset of this share group in a partition: `latest`, `earliest`, or `by_duration:` followed by an ISO 8601 \
         duration.";
    "share.delivery.count.limit" Int = "5", AtLeast(2), Medium ClusterWide Used,
        "Maximum number of delivery attempts for a record of this share group.";
    "share.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this share group.";
    "share.isolation.level" String = "read_uncommitted",
        OneOf(&["read_committed", "read_uncommitted"]), Medium ClusterWide Used,
        "Isolation level of this share group: `read_committed` or `read_uncommitted`.";
    "share.partition.max.record.locks" Int = "2000", AtLeast(100), Medium ClusterWide Used,
        "Maximum number of acquired records of a share partition of this group.";
    "share.record.lock.duration.ms" Int = "30000", AtLeast(1000), Medium ClusterWide Used,
        "Acquisition lock timeout: how long a consumer of this share group can hold a record before it is delivered again.";
    "share.renew.acknowledge.enable" Boolean = "true", Any, Medium ClusterWide Used,
        "Whether consumers of this share group can renew acquisition locks.";
    "share.session.timeout.ms" Int = "45000", AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this share group is removed.";
    "streams.acceptable.recovery.lag" Long = "10000", AtLeast(0), Medium ClusterWide Used internal,
        "Lag up to which a member of this streams group considers a task caught up.";
    "streams.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of this streams group.";
    "streams.assignor.name" String = null, Any, Medium ClusterWide Used,
        "Task assignor of this streams group; one of `group.streams.assignors`.";
    "streams.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of this streams group on a background thread.";
    "streams.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ClusterWide Used,
        "Heartbeat interval of the members of this streams group.";
    "streams.initial.rebalance.delay.ms" Int = "3000", AtLeast(0), Medium ClusterWide Used,
        "How long the first assignment of this streams group waits for more members.";
    "streams.num.standby.replicas" Int = "0", AtLeast(0), Medium ClusterWide Used,
        "Number of standby replicas of each stateful task of this streams group.";
    "streams.num.warmup.replicas" Int = "2", AtLeast(0), Medium ClusterWide NotApplicable internal,
        "Maximum number of warm-up tasks of this streams group. No assignor creates them yet.";
    "streams.rack.aware.assignment.tags" List = "", Distinct, Low ClusterWide Used,
        "Client tags that every member of this streams group is expected to have.";
    "streams.session.timeout.ms" Int = "45000", AtLeast(1), Medium ClusterWide Used,
        "Time without a heartbeat after which a member of this streams group is removed.";
    "streams.task.offset.interval.ms" Int = "60000", AtLeast(1), Medium ClusterWide Used internal,
        "Interval at which the members of this streams group report their task offsets.";
}
