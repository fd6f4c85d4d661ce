//! Broker keys for groups of all types, committed offsets and the share coordinator.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { GROUP_COORDINATORS:
    "errors.deadletterqueue.auto.create.topics.enable" Boolean = "false", Any, Medium ClusterWide Used,
        "Whether the broker creates missing dead-letter queues of share groups.";
    "errors.deadletterqueue.topic.name.prefix" String = "dlq.", Any, Medium ClusterWide Used,
        "Required prefix of the names of dead-letter queues; empty allows every name.";
    "group.consumer.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a consumer group.";
    "group.consumer.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of consumer groups on a background thread.";
    "group.consumer.assignors" List = "uniform,range", DistinctSome, Medium ReadOnly Used,
        "Server-side assignors for consumer groups; the first is the default.";
    "group.consumer.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of consumer groups.";
    "group.consumer.max.assignment.interval.ms" Int = "15000", AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `consumer.assignment.interval.ms` for a group.";
    "group.consumer.max.heartbeat.interval.ms" Int = "15000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `consumer.heartbeat.interval.ms` for a group.";
    "group.consumer.max.session.timeout.ms" Int = "60000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `consumer.session.timeout.ms` for a group.";
    "group.consumer.max.size" Int = "2147483647", AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a consumer group.";
    "group.consumer.migration.policy" String = "bidirectional",
        OneOfIgnoringCase(&["BIDIRECTIONAL", "DISABLED", "DOWNGRADE", "UPGRADE"]), Medium ReadOnly Used,
        "Conversions between the classic and the consumer protocol that are allowed while a group has members.";
    "group.consumer.min.assignment.interval.ms" Int = "0", AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `consumer.assignment.interval.ms` for a group.";
    "group.consumer.min.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `consumer.heartbeat.interval.ms` for a group.";
    "group.consumer.min.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `consumer.session.timeout.ms` for a group.";
    "group.consumer.regex.refresh.interval.ms" Int = "600000",
        AtLeast(10000), Medium ReadOnly Used internal,
        "Interval at which the topics that match a subscribed regular expression are updated.";
    "group.consumer.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a consumer group is removed.";
    "group.coordinator.append.linger.ms" Int = "-1", AtLeast(-1), Medium ReadOnly NotApplicable,
        "How long the group coordinator collects records before it writes them; -1 adapts to the load.";
    "group.coordinator.background.threads" Int = "2", AtLeast(1), High ReadOnly Used,
        "Maximum number of threads that resolve the regular expressions of consumer groups.";
    "group.coordinator.cached.buffer.max.bytes" Int = "1048588",
        AtLeast(524_288), Medium ClusterWide NotApplicable,
        "Maximum size of the write buffer that the coordinator keeps for reuse.";
    "group.coordinator.rebalance.protocols" List = "classic,consumer,streams",
        SomeOf(&["consumer", "classic", "share", "streams"]), Medium ReadOnly Used,
        "Enabled group protocols. Deprecated; feature versions replace it.";
    "group.coordinator.threads" Int = "4", AtLeast(1), High ReadOnly NotApplicable,
        "Threads that run the group coordinator's partitions.";
    "group.initial.rebalance.delay.ms" Int = "3000", Any, Medium ReadOnly Used,
        "How long the first rebalance of an empty classic group waits for more members.";
    "group.max.session.timeout.ms" Int = "1800000", Any, Medium ReadOnly Used,
        "Maximum session timeout of members of classic groups.";
    "group.max.size" Int = "2147483647", AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a classic group.";
    "group.min.session.timeout.ms" Int = "6000", Any, Medium ReadOnly Used,
        "Minimum session timeout of members of classic groups.";
    "group.share.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a share group.";
    "group.share.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of share groups on a background thread.";
    "group.share.assignors" List = "simple", DistinctSome, Medium ReadOnly Accepted,
        "Server-side assignors for share groups.";
    "group.share.delivery.count.limit" Int = "5", Between(2, 10), Medium ReadOnly Used,
        "Maximum number of delivery attempts for a record of a share group.";
    "group.share.dlq.manager.class.name" String = "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager",
        Any, Medium ReadOnly Accepted internal,
        "Java class that writes to dead-letter queues; Ottla always uses its own implementation.";
    "group.share.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of share groups.";
    "group.share.initialize.retry.interval.ms" Int = "30000", AtLeast(1), Low ReadOnly Used internal,
        "Backoff after a failed initialization of the state of a share partition.";
    "group.share.max.assignment.interval.ms" Int = "15000", AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `share.assignment.interval.ms` for a group.";
    "group.share.max.delivery.count.limit" Int = "10", Between(5, 25), Medium ReadOnly Used,
        "Maximum value of `share.delivery.count.limit` for a group.";
    "group.share.max.heartbeat.interval.ms" Int = "15000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `share.heartbeat.interval.ms` for a group.";
    "group.share.max.partition.max.record.locks" Int = "4000", Between(2000, 10000), Medium ReadOnly Used,
        "Maximum value of `share.partition.max.record.locks` for a group.";
    "group.share.max.record.lock.duration.ms" Int = "60000",
        Between(30000, 3_600_000), Medium ReadOnly Used,
        "Maximum value of `share.record.lock.duration.ms` for a group.";
    "group.share.max.session.timeout.ms" Int = "60000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `share.session.timeout.ms` for a group.";
    "group.share.max.share.sessions" Int = "2000", AtLeast(1), Medium ReadOnly Used,
        "Maximum number of share sessions.";
    "group.share.max.size" Int = "200", Between(1, 1000), Medium ReadOnly Used,
        "Maximum number of members of a share group.";
    "group.share.min.assignment.interval.ms" Int = "0", AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `share.assignment.interval.ms` for a group.";
    "group.share.min.delivery.count.limit" Int = "2", Between(2, 5), Medium ReadOnly Used,
        "Minimum value of `share.delivery.count.limit` for a group.";
    "group.share.min.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `share.heartbeat.interval.ms` for a group.";
    "group.share.min.partition.max.record.locks" Int = "100", Between(100, 2000), Medium ReadOnly Used,
        "Minimum value of `share.partition.max.record.locks` for a group.";
    "group.share.min.record.lock.duration.ms" Int = "15000", Between(1000, 30000), Medium ReadOnly Used,
        "Minimum value of `share.record.lock.duration.ms` for a group.";
    "group.share.min.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `share.session.timeout.ms` for a group.";
    "group.share.partition.max.record.locks" Int = "2000", Between(100, 10000), Medium ReadOnly Used,
        "Maximum number of acquired records of a share partition.";
    "group.share.persister.class.name" String = "org.apache.kafka.server.share.persister.DefaultStatePersister",
        Any, Medium ReadOnly Accepted internal,
        "Java class that stores the state of share groups; Ottla always keeps it in \
         `__share_group_state`.";
    "group.share.record.lock.duration.ms" Int = "30000", Between(1000, 3_600_000), Medium ReadOnly Used,
        "Acquisition lock timeout: how long a consumer can hold a record before it is delivered again.";
    "group.share.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a share group is removed.";
    "group.streams.acceptable.recovery.lag" Long = "10000", AtLeast(0), Medium ReadOnly Used internal,
        "Lag up to which a member of a streams group considers a task caught up.";
    "group.streams.assignment.interval.ms" Int = "1000", AtLeast(0), Medium ClusterWide Used,
        "Minimum interval between two assignments of a streams group.";
    "group.streams.assignor.offload.enable" Boolean = "true", Any, Medium ClusterWide NotApplicable internal,
        "Whether Apache Kafka computes the assignments of streams groups on a background thread.";
    "group.streams.assignors" List = "sticky", DistinctSome, Medium ReadOnly Used,
        "Task assignors for streams groups; the first is the default.";
    "group.streams.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Heartbeat interval of the members of streams groups.";
    "group.streams.initial.rebalance.delay.ms" Int = "3000", AtLeast(0), Medium ReadOnly Used,
        "How long the first assignment of an empty streams group waits for more members.";
    "group.streams.max.assignment.interval.ms" Int = "15000", AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `streams.assignment.interval.ms` for a group.";
    "group.streams.max.heartbeat.interval.ms" Int = "15000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `streams.heartbeat.interval.ms` for a group.";
    "group.streams.max.session.timeout.ms" Int = "60000", AtLeast(1), Medium ReadOnly Used,
        "Maximum value of `streams.session.timeout.ms` for a group.";
    "group.streams.max.size" Int = "2147483647", AtLeast(1), Medium ReadOnly Used,
        "Maximum number of members of a streams group.";
    "group.streams.max.standby.replicas" Int = "2", AtLeast(0), Medium ReadOnly Used,
        "Maximum value of `streams.num.standby.replicas` for a group.";
    "group.streams.max.warmup.replicas" Int = "20", AtLeast(0), Medium ReadOnly Used internal,
        "Maximum value of `streams.num.warmup.replicas` for a group.";
    "group.streams.min.assignment.interval.ms" Int = "0", AtLeast(0), Medium ReadOnly Used,
        "Minimum value of `streams.assignment.interval.ms` for a group.";
    "group.streams.min.heartbeat.interval.ms" Int = "5000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `streams.heartbeat.interval.ms` for a group.";
    "group.streams.min.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Minimum value of `streams.session.timeout.ms` for a group.";
    "group.streams.min.task.offset.interval.ms" Int = "15000", AtLeast(1), Medium ReadOnly Used internal,
        "Minimum value of `streams.task.offset.interval.ms` for a group.";
    "group.streams.num.standby.replicas" Int = "0", AtLeast(0), Medium ReadOnly Used,
        "Number of standby replicas of each stateful task.";
    "group.streams.num.warmup.replicas" Int = "2", AtLeast(0), Medium ReadOnly NotApplicable internal,
        "Maximum number of warm-up tasks of a streams group. No assignor creates them yet.";
    "group.streams.rack.aware.assignment.tags" List = "", Distinct, Low ReadOnly Used,
        "Client tags that every member of a streams group is expected to have.";
    "group.streams.session.timeout.ms" Int = "45000", AtLeast(1), Medium ReadOnly Used,
        "Time without a heartbeat after which a member of a streams group is removed.";
    "group.streams.task.offset.interval.ms" Int = "60000", AtLeast(1), Medium ReadOnly Used internal,
        "Interval at which the members of streams groups report their task offsets.";
    "group.streams.topology.description.plugin.class" Class = null, Any, Medium ReadOnly Accepted,
        "Java class that stores the topology descriptions of streams groups; Ottla stores none.";
    "offset.metadata.max.bytes" Int = "4096", Any, High ReadOnly Used,
        "Maximum size of the metadata of a committed offset.";
    "offsets.commit.timeout.ms" Int = "5000", AtLeast(1), High ReadOnly Used,
        "Timeout for the replication of an offset commit.";
    "offsets.load.buffer.size" Int = "5242880", AtLeast(1), High ReadOnly Used,
        "Buffer in bytes with which `__consumer_offsets` is read at load.";
    "offsets.retention.check.interval.ms" Long = "600000", AtLeast(1), High ReadOnly Used,
        "Interval at which offsets are checked for expiry.";
    "offsets.retention.minutes" Int = "10080", AtLeast(1), High ReadOnly Used,
        "How long committed offsets are kept after the group becomes empty or no longer subscribes to the topic.";
    "offsets.topic.compression.codec" Int = "0", Any, High ReadOnly Used,
        "Codec number in which `__consumer_offsets` is written; 0 means none.";
    "offsets.topic.num.partitions" Int = "50", AtLeast(1), High ReadOnly Used,
        "Partitions of `__consumer_offsets`; must not be changed once it exists.";
    "offsets.topic.replication.factor" Short = "3", AtLeast(1), High ReadOnly Used,
        "Replication factor of `__consumer_offsets` when it is created.";
    "offsets.topic.segment.bytes" Int = "104857600", AtLeast(1), High ReadOnly Used,
        "Segment size of `__consumer_offsets`.";
    "share.coordinator.append.linger.ms" Int = "-1", AtLeast(-1), Medium ReadOnly NotApplicable,
        "How long the share coordinator collects records before it writes them; -1 adapts to the load.";
    "share.coordinator.cached.buffer.max.bytes" Int = "1048588",
        AtLeast(524_288), Medium ClusterWide NotApplicable,
        "Maximum size of the write buffer that the share coordinator keeps for reuse.";
    "share.coordinator.cold.partition.snapshot.interval.ms" Int = "300000",
        AtLeast(1), Low ReadOnly Used internal,
        "Interval at which the state of an inactive share partition is written as a snapshot again.";
    "share.coordinator.load.buffer.size" Int = "5242880", AtLeast(1), High ReadOnly Used,
        "Buffer in bytes with which `__share_group_state` is read at load.";
    "share.coordinator.snapshot.update.records.per.snapshot" Int = "500",
        Between(0, 500), Medium ReadOnly Used,
        "Number of share state updates between two snapshots.";
    "share.coordinator.state.topic.compression.codec" Int = "0", Any, High ReadOnly Used,
        "Codec number in which `__share_group_state` is written; 0 means none.";
    "share.coordinator.state.topic.min.isr" Short = "2", AtLeast(1), High ReadOnly Used,
        "`min.insync.replicas` of `__share_group_state`.";
    "share.coordinator.state.topic.num.partitions" Int = "50", AtLeast(1), High ReadOnly Used,
        "Partitions of `__share_group_state`; must not be changed once it exists.";
    "share.coordinator.state.topic.prune.interval.ms" Int = "300000",
        AtLeast(1), Low ReadOnly Used internal,
        "How often records that are no longer needed are deleted from `__share_group_state`.";
    "share.coordinator.state.topic.replication.factor" Short = "3", AtLeast(1), High ReadOnly Used,
        "Replication factor of `__share_group_state` when it is created.";
    "share.coordinator.state.topic.segment.bytes" Int = "104857600", AtLeast(1), High ReadOnly Used,
        "Segment size of `__share_group_state`.";
    "share.coordinator.threads" Int = "1", AtLeast(1), Medium ReadOnly NotApplicable,
        "Threads that run the share coordinator's partitions.";
    "share.coordinator.write.timeout.ms" Int = "5000", AtLeast(1), High ReadOnly Used,
        "Timeout for the replication of share group state.";
    "share.fetch.purgatory.purge.interval.requests" Int = "1000", Any, Medium ReadOnly NotApplicable,
        "How many finished share fetches Kafka keeps before it purges them; Ottla has no purgatory.";
}
