//! All metric families, with their help texts. `docs/operating/metrics.md` is generated from this
//! table.
//!
//! Apache Kafka publishes each metric as an *MBean*, a Java object with a structured name and one
//! or more attributes. Many come from the *Yammer* metrics library. Such a metric has the name of
//! its MBean here, from which the rules of Prometheus' JMX exporter derive the name for Prometheus.
//! Metrics of groups and topic offsets have the names of *kafka-exporter*, a separate program that
//! commonly provides them.

/// Type of a metric. It determines the attributes of an MBean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A counter without an MBean.
    Counter,
    Gauge,
    /// A gauge whose value is a string.
    Text,
    /// Yammer's meter: `Count`, and four rates per second.
    Meter,
    /// A meter of nanoseconds, whose rates are shares from 0 to 1.
    TimeMeter,
    /// Yammer's histogram: `Count`, percentiles, `Mean` and others.
    Histogram,
    /// Two attributes with the suffixes `-total` and `-rate`.
    Total,
}

/// A metric with all its samples, which differ in their labels.
#[derive(Debug)]
pub struct Family {
    /// `DOMAIN:type=TYPE,name=NAME` or `DOMAIN:type=TYPE/ATTRIBUTE` for an MBean, and otherwise the
    /// name for Prometheus.
    pub name: &'static str,
    pub kind: Kind,
    /// The further keys of the MBean, in Kafka's order. A last one of the form `key=value` is
    /// constant.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// Declares a static [`Family`] for each entry, and the list [`ALL`]. An entry has this form:
///
/// ```text
/// IDENTIFIER Kind ["label" ...]
///     "name"
///     "Help text.";
/// ```
macro_rules! families {
    ($($id:ident $kind:ident [$($label:literal)*] $name:literal $help:literal;)*) => {
        $(pub static $id: Family = Family {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
        };)*

        /// All families, in the order of the table.
        pub static ALL: &[&Family] = &[$(&$id),*];
    };
}

families! {
    // Traffic
    MESSAGES_IN Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec"
        "Records appended by leaders on this node, derived from offsets; without a topic label, \
         the sum of all topics.";
    BYTES_IN Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec"
        "Bytes of batches appended by leaders on this node.";
    BYTES_OUT Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec"
        "Bytes of batches sent to consumers.";
    BYTES_REJECTED Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=BytesRejectedPerSec"
        "Bytes of produced batches that were rejected with MESSAGE_TOO_LARGE.";
    PRODUCE_REQUESTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec"
        "Produced batches. Each partition of a request counts.";
    PRODUCE_FAILURES Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec"
        "Produced batches that failed for a reason other than size, corruption or a leader change.";
    FETCH_REQUESTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec"
        "Partitions that fetches have read. A fetch session skips its idle partitions.";
    FETCH_FAILURES Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec"
        "Fetched partitions that failed with an unexpected error.";
    REPLICATION_BYTES_IN Meter []
        "kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesInPerSec"
        "Bytes fetched from leaders on other brokers.";
    REPLICATION_BYTES_OUT Meter []
        "kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesOutPerSec"
        "Bytes sent to followers on other brokers.";

    // Replicas and replication
    LEADER_COUNT Gauge []
        "kafka.server:type=ReplicaManager,name=LeaderCount"
        "Partitions led by this node.";
    PARTITION_COUNT Gauge []
        "kafka.server:type=ReplicaManager,name=PartitionCount"
        "Partitions with an online replica on this node.";
    OFFLINE_REPLICAS Gauge []
        "kafka.server:type=ReplicaManager,name=OfflineReplicaCount"
        "Replicas of this node in failed log directories.";
    UNDER_REPLICATED Gauge []
        "kafka.server:type=ReplicaManager,name=UnderReplicatedPartitions"
        "Partitions led by this node with replicas outside the ISR, except those that a \
         reassignment adds.";
    UNDER_MIN_ISR Gauge []
        "kafka.server:type=ReplicaManager,name=UnderMinIsrPartitionCount"
        "Partitions led by this node with fewer in-sync replicas than min.insync.replicas.";
    AT_MIN_ISR Gauge []
        "kafka.server:type=ReplicaManager,name=AtMinIsrPartitionCount"
        "Partitions led by this node with exactly min.insync.replicas in-sync replicas.";
    REASSIGNING Gauge []
        "kafka.server:type=ReplicaManager,name=ReassigningPartitions"
        "Partitions led by this node that are being reassigned.";
    PRODUCER_IDS Gauge []
        "kafka.server:type=ReplicaManager,name=ProducerIdCount"
        "Producer ids in the state of the replicas of this node. Each replica counts.";
    LATE_TRANSACTIONS Gauge []
        "kafka.server:type=ReplicaManager,name=PartitionsWithLateTransactionsCount"
        "Partitions led by this node whose oldest open transaction has been idle for 5 minutes \
         more than transaction.max.timeout.ms.";
    LEADER_THROTTLED_RATE Gauge []
        "kafka.server:type=LeaderReplication/byte-rate"
        "Bytes per second sent for throttled replicas, while leader.replication.throttled.rate is \
         set.";
    FOLLOWER_THROTTLED_RATE Gauge []
        "kafka.server:type=FollowerReplication/byte-rate"
        "Bytes per second fetched for throttled replicas, while \
         follower.replication.throttled.rate is set.";
    ISR_SHRINKS Meter []
        "kafka.server:type=ReplicaManager,name=IsrShrinksPerSec"
        "Replicas removed from the ISR of partitions led by this node.";
    ISR_EXPANDS Meter []
        "kafka.server:type=ReplicaManager,name=IsrExpandsPerSec"
        "Replicas added to the ISR of partitions led by this node.";
    ISR_FAILURES Meter []
        "kafka.server:type=ReplicaManager,name=FailedIsrUpdatesPerSec"
        "ISR changes rejected by the controller.";
    FOLLOWER_LAG_MAX Gauge ["clientId=Replica"]
        "kafka.server:type=ReplicaFetcherManager,name=MaxLag"
        "Highest lag of a follower on this node, in offsets.";
    FAILED_FOLLOWERS Gauge ["clientId=Replica"]
        "kafka.server:type=ReplicaFetcherManager,name=FailedPartitionsCount"
        "Followers on this node that cannot write, have failed to apply their last Fetch response, \
         or repeat a step without progress.";
    FOLLOWER_LAG Gauge ["clientId" "topic" "partition"]
        "kafka.server:type=FetcherLagMetrics,name=ConsumerLag"
        "Offsets between the log end of a follower and the high watermark that it has received \
         with its last records.";

    // Purgatories and fetch sessions
    DELAYED_REQUESTS Gauge ["delayedOperation"]
        "kafka.server:type=DelayedOperationPurgatory,name=NumDelayedOperations"
        "Produce requests that wait for replicas, and Fetch requests that wait for records.";
    PURGATORY_SIZE Gauge ["delayedOperation"]
        "kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize"
        "Same as the number of delayed operations. Kafka also counts each partition, and completed \
         requests.";
    FETCH_SESSIONS Gauge []
        "kafka.server:type=FetchSessionCache,name=NumIncrementalFetchSessions"
        "Fetch sessions in the cache.";
    FETCH_SESSION_PARTITIONS Gauge []
        "kafka.server:type=FetchSessionCache,name=NumIncrementalFetchPartitionsCached"
        "Partitions of all fetch sessions.";
    FETCH_SESSION_EVICTIONS Meter []
        "kafka.server:type=FetchSessionCache,name=IncrementalFetchSessionEvictionsPerSec"
        "Fetch sessions that were evicted for new ones.";

    // Controller and cluster metadata
    ACTIVE_CONTROLLERS Gauge []
        "kafka.controller:type=KafkaController,name=ActiveControllerCount"
        "1 on the active controller, 0 on others. Only controllers serve the families \
         kafka_controller.";
    NEW_ACTIVE_CONTROLLERS Gauge []
        "kafka.controller:type=KafkaController,name=NewActiveControllersCount"
        "Elections of an active controller that this node has seen since its start.";
    OFFLINE_PARTITIONS Gauge []
        "kafka.controller:type=KafkaController,name=OfflinePartitionsCount"
        "Partitions of the cluster without a leader.";
    IMBALANCE Gauge []
        "kafka.controller:type=KafkaController,name=PreferredReplicaImbalanceCount"
        "Partitions of the cluster whose leader is not the preferred replica.";
    COMMITTED_OFFSET Gauge []
        "kafka.controller:type=KafkaController,name=LastCommittedRecordOffset"
        "Offset of the last metadata record that this controller knows as committed.";
    APPLIED_OFFSET Gauge []
        "kafka.controller:type=KafkaController,name=LastAppliedRecordOffset"
        "Offset of the last metadata record that this controller has applied.";
    APPLIED_TIMESTAMP Gauge []
        "kafka.controller:type=KafkaController,name=LastAppliedRecordTimestamp"
        "Timestamp of that record in milliseconds since 1970.";
    APPLIED_LAG Gauge []
        "kafka.controller:type=KafkaController,name=LastAppliedRecordLagMs"
        "Milliseconds since that timestamp.";
    METADATA_ERRORS Gauge []
        "kafka.controller:type=KafkaController,name=MetadataErrorCount"
        "Operations whose records could not be applied, and snapshots that could not be written. \
         Other metadata errors stop the node.";
    GLOBAL_TOPICS Gauge []
        "kafka.controller:type=KafkaController,name=GlobalTopicCount"
        "Topics of the cluster.";
    GLOBAL_PARTITIONS Gauge []
        "kafka.controller:type=KafkaController,name=GlobalPartitionCount"
        "Partitions of the cluster.";
    ACTIVE_BROKERS Gauge []
        "kafka.controller:type=KafkaController,name=ActiveBrokerCount"
        "Registered brokers that are not fenced.";
    FENCED_BROKERS Gauge []
        "kafka.controller:type=KafkaController,name=FencedBrokerCount"
        "Registered brokers that are fenced.";
    BROKER_APPLIED_OFFSET Gauge []
        "kafka.server:type=broker-metadata-metrics/last-applied-record-offset"
        "Offset of the last metadata record that this broker has applied.";
    BROKER_APPLIED_TIMESTAMP Gauge []
        "kafka.server:type=broker-metadata-metrics/last-applied-record-timestamp"
        "Timestamp of the last applied metadata record in milliseconds since 1970.";
    BROKER_APPLIED_LAG Gauge []
        "kafka.server:type=broker-metadata-metrics/last-applied-record-lag-ms"
        "Age of the last applied metadata record in milliseconds.";
    BROKER_METADATA_ERRORS Gauge []
        "kafka.server:type=broker-metadata-metrics/metadata-load-error-count"
        "Metadata errors that do not stop the node, such as snapshots that could not be written.";
    BROKER_APPLY_ERRORS Gauge []
        "kafka.server:type=broker-metadata-metrics/metadata-apply-error-count"
        "Failures to create a replica, change its role or delete its log after a metadata change. \
         Failed retries do not count.";
    SNAPSHOT_AGE Gauge []
        "kafka.server:type=SnapshotEmitter,name=LatestSnapshotGeneratedAgeMs"
        "Milliseconds since this node has generated a metadata snapshot, or since its start.";
    CONTROLLER_ID Gauge []
        "kafka.server:type=MetadataLoader,name=CurrentControllerId"
        "Node id of the active controller, -1 if none is known.";
    UNCLEAN_ELECTIONS Meter []
        "kafka.controller:type=ControllerStats,name=UncleanLeaderElectionsPerSec"
        "Elections of leaders outside the ISR. Acknowledged records may be lost.";

    // Controller quorum
    RAFT_LEADER Gauge []
        "kafka.server:type=raft-metrics/current-leader"
        "Node id of the active controller, -1 if none is known.";
    RAFT_EPOCH Gauge []
        "kafka.server:type=raft-metrics/current-epoch"
        "Leader epoch of the metadata log.";
    RAFT_HIGH_WATERMARK Gauge []
        "kafka.server:type=raft-metrics/high-watermark"
        "High watermark of the metadata log.";
    RAFT_LOG_END Gauge []
        "kafka.server:type=raft-metrics/log-end-offset"
        "Log end offset of this node's copy of the metadata log.";
    RAFT_STATE Text []
        "kafka.server:type=raft-metrics/current-state"
        "State of this node in the quorum, such as leader, follower or observer.";
    RAFT_VOTE Gauge []
        "kafka.server:type=raft-metrics/current-vote"
        "Node id for which this node has voted in the current epoch, -1 if there is none.";
    RAFT_VOTERS Gauge []
        "kafka.server:type=raft-metrics/number-of-voters"
        "Voters of the quorum.";
    RAFT_APPENDS Gauge []
        "kafka.server:type=raft-metrics/append-records-rate"
        "Metadata records per second that this node has appended as the leader, in the last \
         minute.";
    RAFT_FETCHES Gauge []
        "kafka.server:type=raft-metrics/fetch-records-rate"
        "Metadata records per second that this node has fetched, in the last minute.";
    RAFT_COMMIT_LATENCY Gauge []
        "kafka.server:type=raft-metrics/commit-latency-avg"
        "Average milliseconds from an append of this leader to its commit, in the last minute. NaN \
         on other nodes.";
    RAFT_REQUESTS Total []
        "kafka.server:type=raft-channel-metrics/request"
        "Requests for votes and for the metadata log that this node has sent.";
    RAFT_RESPONSES Total []
        "kafka.server:type=raft-channel-metrics/response"
        "Responses to the requests for votes and for the metadata log.";
    RAFT_BYTES_OUT Total []
        "kafka.server:type=raft-channel-metrics/outgoing-byte"
        "Bytes of the requests for votes and for the metadata log.";
    RAFT_BYTES_IN Total []
        "kafka.server:type=raft-channel-metrics/incoming-byte"
        "Bytes of the responses to the requests for votes and for the metadata log.";

    // Requests, threads and connections
    REQUESTS Meter ["request" "version"]
        "kafka.network:type=RequestMetrics,name=RequestsPerSec"
        "Requests by API and version. As in Kafka, fetches also count as FetchConsumer or \
         FetchFollower.";
    REQUEST_TIMES Histogram ["request"]
        "kafka.network:type=RequestMetrics,name=TotalTimeMs"
        "Milliseconds from receiving a request to its response, over the last minutes. Of Produce \
         and Fetch, every 16th request is measured.";
    REQUEST_LOCAL_TIMES Histogram ["request"]
        "kafka.network:type=RequestMetrics,name=LocalTimeMs"
        "Milliseconds until a request is answered or starts to wait.";
    REQUEST_REMOTE_TIMES Histogram ["request"]
        "kafka.network:type=RequestMetrics,name=RemoteTimeMs"
        "Milliseconds that a request waits for replicas, records, disks or other group members.";
    REQUEST_THROTTLE_TIMES Histogram ["request"]
        "kafka.network:type=RequestMetrics,name=ThrottleTimeMs"
        "Milliseconds for which the client is throttled after a measured request; 0 within its \
         quotas.";
    REQUEST_BYTES Histogram ["request"]
        "kafka.network:type=RequestMetrics,name=RequestBytes"
        "Size of the measured requests.";
    NETWORK_IDLE Gauge []
        "kafka.network:type=SocketServer,name=NetworkProcessorAvgIdlePercent"
        "Idle share of the threads that handle requests, from 0 to 1.";
    HANDLER_IDLE TimeMeter []
        "kafka.server:type=KafkaRequestHandlerPool,name=RequestHandlerAvgIdlePercent"
        "Idle time of the threads that handle requests. They are also the network threads.";
    CONNECTIONS Gauge ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/connection-count"
        "Open connections.";
    CREATED_CONNECTIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/connection-creation"
        "Accepted connections.";
    CLOSED_CONNECTIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/connection-close"
        "Closed connections.";

    // State and disk I/O of the node
    BROKER_STATE Gauge []
        "kafka.server:type=KafkaServer,name=BrokerState"
        "3 while the broker runs, 6 during a controlled shutdown.";
    CLUSTER_ID Text []
        "kafka.server:type=KafkaServer,name=ClusterId"
        "Id of the cluster.";
    APP_VERSION Text []
        "kafka.server:type=app-info/version"
        "Version of Ottla with the prefix `ottla-`, which distinguishes it from Apache Kafka.";
    APP_VERSION_BY_ID Text ["id"]
        "kafka.server:type=app-info/Version"
        "The same version, with the node id. Kafka has both MBeans.";
    DISK_READ Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-read-bytes"
        "Bytes read from disks by the process.";
    DISK_WRITTEN Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-write-bytes"
        "Bytes written to disks by the process.";
    DISK_CANCELLED Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-cancelled-write-bytes"
        "Bytes that were deleted or truncated before they were written to a disk.";
    DISK_RCHAR Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-rchar"
        "Bytes returned by read system calls, including those from the page cache.";
    DISK_WCHAR Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-wchar"
        "Bytes passed to write system calls.";
    DISK_SYSCR Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-syscr"
        "Read system calls of the process.";
    DISK_SYSCW Gauge []
        "kafka.server:type=KafkaServer,name=linux-disk-syscw"
        "Write system calls of the process.";

    // Logs and log directories
    LOG_SIZE Gauge ["topic" "partition"]
        "kafka.log:type=Log,name=Size"
        "Size of a replica's log in bytes.";
    LOG_START Gauge ["topic" "partition"]
        "kafka.log:type=Log,name=LogStartOffset"
        "Log start offset of a replica.";
    LOG_END Gauge ["topic" "partition"]
        "kafka.log:type=Log,name=LogEndOffset"
        "Log end offset of a replica.";
    LOG_SEGMENTS Gauge ["topic" "partition"]
        "kafka.log:type=Log,name=NumLogSegments"
        "Number of segments of a replica.";
    OFFLINE_DIRS Gauge []
        "kafka.log:type=LogManager,name=OfflineLogDirectoryCount"
        "Failed log directories.";
    DIR_OFFLINE Gauge ["logDirectory"]
        "kafka.log:type=LogManager,name=LogDirectoryOffline"
        "1 if the log directory has failed.";

    // Repairs and scrubs
    DAMAGED_REPLICAS Gauge []
        "ottla_log_damaged_replicas"
        "Replicas of this node with damaged records that are not repaired yet.";
    LOST_OFFSETS Gauge []
        "ottla_log_lost_offsets"
        "Damaged offsets in the replicas of this node of which no replica has an intact copy.";
    REPAIRED_SEGMENTS Counter []
        "ottla_log_repaired_segments_total"
        "Segments that were rewritten because of damage.";
    REPAIR_BYTES Counter []
        "ottla_log_repair_fetched_bytes_total"
        "Bytes that repairs have fetched from other replicas.";
    DROPPED_OFFSETS Counter []
        "ottla_log_dropped_offsets_total"
        "Lost offsets that a repair has dropped: unsynced ones, or with `ottla repair \
         --accept-loss`.";
    SCRUB_BYTES Counter []
        "ottla_scrub_read_bytes_total"
        "Bytes that the scrubber has read.";
    SCRUB_FINDINGS Counter ["kind"]
        "ottla_scrub_findings_total"
        "Segments in which the scrubber has found a problem.";
    SCRUB_AGE Gauge ["logDirectory"]
        "ottla_scrub_pass_age_seconds"
        "Time since the scrubber completed its last pass, or started the first one. Only served if \
         background passes are enabled.";

    // Log cleaner
    CLEANER_DIRTY Gauge []
        "kafka.log:type=LogCleanerManager,name=max-dirty-percent"
        "Highest share of uncompacted data among all logs. This and the next seven families are \
         served while the log cleaner runs.";
    CLEANER_UNCLEANABLE Gauge ["logDirectory"]
        "kafka.log:type=LogCleanerManager,name=uncleanable-partitions-count"
        "Partitions excluded from compaction after an error.";
    CLEANER_UNCLEANABLE_BYTES Gauge ["logDirectory"]
        "kafka.log:type=LogCleanerManager,name=uncleanable-bytes"
        "Uncompacted bytes in partitions excluded from compaction.";
    CLEANER_LAST_RUN Gauge []
        "kafka.log:type=LogCleanerManager,name=time-since-last-run-ms"
        "Milliseconds since the log cleaner last searched for a log to compact.";
    CLEANER_RECOPIED Gauge []
        "kafka.log:type=LogCleaner,name=cleaner-recopy-percent"
        "Bytes written in percent of bytes read, in the last compactions.";
    CLEANER_TIME Gauge []
        "kafka.log:type=LogCleaner,name=max-clean-time-secs"
        "Duration of the longest of the last compactions in seconds.";
    CLEANER_DELAY Gauge []
        "kafka.log:type=LogCleaner,name=max-compaction-delay-secs"
        "Seconds by which the oldest uncompacted record exceeds max.compaction.lag.ms.";
    CLEANER_DEAD Gauge []
        "kafka.log:type=LogCleaner,name=DeadThreadCount"
        "Log cleaner threads that have failed.";

    // Partitions with a replica on this node
    REPLICAS_COUNT Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=ReplicasCount"
        "Replicas of a partition. In this and the next four families, followers report 0.";
    ISR_COUNT Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=InSyncReplicasCount"
        "In-sync replicas of a partition.";
    PARTITION_UNDER_REPLICATED Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=UnderReplicated"
        "1 if a replica is outside the ISR.";
    PARTITION_UNDER_MIN_ISR Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=UnderMinIsr"
        "1 if there are fewer in-sync replicas than min.insync.replicas.";
    PARTITION_AT_MIN_ISR Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=AtMinIsr"
        "1 if there are exactly min.insync.replicas in-sync replicas.";
    STABLE_LAG Gauge ["topic" "partition"]
        "kafka.cluster:type=Partition,name=LastStableOffsetLag"
        "Offsets between the last stable offset and the high watermark, held back by open \
         transactions. Each replica reports the value of its own log.";

    // Brokers and topics, with the names of kafka-exporter
    BROKERS Gauge []
        "kafka_brokers"
        "Brokers in the cluster.";
    BROKER_INFO Gauge ["id" "address"]
        "kafka_broker_info"
        "Address of this broker; always 1.";
    TOPIC_PARTITIONS Gauge ["topic"]
        "kafka_topic_partitions"
        "Partitions of a topic, reported by the leader of partition 0.";
    TOPIC_CURRENT Gauge ["topic" "partition"]
        "kafka_topic_partition_current_offset"
        "High watermark of a partition.";
    TOPIC_OLDEST Gauge ["topic" "partition"]
        "kafka_topic_partition_oldest_offset"
        "Log start offset of a partition.";
    TOPIC_LEADER Gauge ["topic" "partition"]
        "kafka_topic_partition_leader"
        "Node id of the leader, -1 if there is none.";
    TOPIC_PREFERRED Gauge ["topic" "partition"]
        "kafka_topic_partition_leader_is_preferred"
        "1 if the leader is the preferred replica.";
    TOPIC_REPLICAS Gauge ["topic" "partition"]
        "kafka_topic_partition_replicas"
        "Replicas of a partition.";
    TOPIC_ISR Gauge ["topic" "partition"]
        "kafka_topic_partition_in_sync_replica"
        "In-sync replicas of a partition.";
    TOPIC_UNDER_REPLICATED Gauge ["topic" "partition"]
        "kafka_topic_partition_under_replicated_partition"
        "1 if a replica is outside the ISR.";

    // Groups and coordinators
    GROUP_MEMBERS Gauge ["consumergroup"]
        "kafka_consumergroup_members"
        "Members of a group coordinated by this node.";
    GROUP_OFFSET Gauge ["consumergroup" "topic" "partition"]
        "kafka_consumergroup_current_offset"
        "Committed offset; for share groups the share-partition start offset.";
    GROUP_OFFSET_SUM Gauge ["consumergroup" "topic"]
        "kafka_consumergroup_current_offset_sum"
        "Sum of the committed offsets of a topic.";
    GROUP_LAG Gauge ["consumergroup" "topic" "partition"]
        "kafka_consumergroup_lag"
        "Offsets between the committed offset and the high watermark; NaN if the leader of the \
         partition does not report it within 2 s.";
    GROUP_LAG_SUM Gauge ["consumergroup" "topic"]
        "kafka_consumergroup_lag_sum"
        "Sum of the lag of a topic; NaN if the lag of a partition is unknown.";
    GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroups"
        "Classic groups coordinated by this node.";
    PREPARING_GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsPreparingRebalance"
        "Classic groups in the state PreparingRebalance.";
    COMPLETING_GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsCompletingRebalance"
        "Classic groups in the state CompletingRebalance.";
    STABLE_GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsStable"
        "Classic groups in the state Stable.";
    DEAD_GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsDead"
        "Classic groups in the state Dead.";
    EMPTY_GROUPS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsEmpty"
        "Classic groups in the state Empty.";
    GROUP_METADATA_OFFSETS Gauge []
        "kafka.coordinator.group:type=GroupMetadataManager,name=NumOffsets"
        "Committed offsets of the groups coordinated by this node.";
    GROUP_COUNT Gauge ["protocol"]
        "kafka.server:type=group-coordinator-metrics/group-count"
        "Groups of each protocol that this node coordinates.";
    CLASSIC_GROUPS Gauge ["state"]
        "kafka.server:type=group-coordinator-metrics/classic-group-count"
        "Classic groups coordinated by this node.";
    CONSUMER_GROUPS Gauge ["state"]
        "kafka.server:type=group-coordinator-metrics/consumer-group-count"
        "Consumer groups coordinated by this node.";
    SHARE_GROUPS Gauge ["state"]
        "kafka.server:type=group-coordinator-metrics/share-group-count"
        "Share groups coordinated by this node.";
    STREAMS_GROUPS Gauge ["state"]
        "kafka.server:type=group-coordinator-metrics/streams-group-count"
        "Streams groups coordinated by this node.";
    COORDINATOR_PARTITIONS Gauge ["state"]
        "kafka.server:type=group-coordinator-metrics/num-partitions"
        "Partitions of the offsets topic led by this node that are active, loading or failed.";
    OFFSET_COUNT Gauge []
        "kafka.server:type=group-coordinator-metrics/offset-count"
        "Committed offsets of the groups coordinated by this node.";
    GROUP_LOAD_AVG Gauge []
        "kafka.server:type=group-coordinator-metrics/partition-load-time-avg"
        "Average milliseconds to load a partition of the group coordinator, in the last minute; \
         NaN without a load.";
    GROUP_LOAD_MAX Gauge []
        "kafka.server:type=group-coordinator-metrics/partition-load-time-max"
        "Maximum milliseconds to load a partition of the group coordinator, in the last minute; \
         NaN without a load.";
    TRANSACTION_LOAD_AVG Gauge []
        "kafka.server:type=transaction-coordinator-metrics/partition-load-time-avg"
        "Average milliseconds to load a partition of the transaction coordinator, in the last \
         minute; NaN without a load.";
    TRANSACTION_LOAD_MAX Gauge []
        "kafka.server:type=transaction-coordinator-metrics/partition-load-time-max"
        "Maximum milliseconds to load a partition of the transaction coordinator, in the last \
         minute; NaN without a load.";
    FAILED_VERIFICATIONS Meter []
        "kafka.server:type=AddPartitionsToTxnManager,name=VerificationFailureRate"
        "Failed attempts to verify that a partition is part of a transaction.";
    GROUPS_LEFT_OUT Gauge []
        "ottla_consumergroups_left_out"
        "Groups omitted from the output after 100,000 committed offsets.";
    PROBLEMS Gauge ["kind" "subject" "severity"]
        "ottla_problems"
        "1 for each problem of an application that `ottla health` reports. The kinds are group, \
         hanging_transaction, refused_client, and unchecked if the check has failed.";

    // Share groups
    ACKNOWLEDGEMENTS Meter ["ackType"]
        "kafka.server:type=ShareGroupMetrics,name=RecordAcknowledgementsPerSec"
        "Records that members of share groups have acknowledged with Accept, Release, Reject or \
         Renew.";
    DEAD_LETTER_RECORDS Meter ["group"]
        "kafka.server:type=ShareGroupMetrics,name=DeadLetterQueueRecordCount"
        "Records that this node has written to the dead-letter queue of a share group.";
    DEAD_LETTER_REQUESTS Meter ["group"]
        "kafka.server:type=ShareGroupMetrics,name=DeadLetterQueueTotalProduceRequestsPerSec"
        "Attempts to write a batch to the dead-letter queue.";
    DEAD_LETTER_FAILURES Meter ["group"]
        "kafka.server:type=ShareGroupMetrics,name=DeadLetterQueueFailedProduceRequestsPerSec"
        "Batches for the dead-letter queue whose last attempt has failed.";
    DEAD_LETTERS_DROPPED Counter ["group"]
        "ottla_deadletterqueue_dropped_records_total"
        "Records that were archived without reaching the dead-letter queue, including those for a \
         missing or unsuitable topic.";

    // Tiered storage
    REMOTE_COPY_LAG_BYTES Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagBytes"
        "Size of the segments that are due to be copied to remote storage.";
    REMOTE_COPY_LAG_SEGMENTS Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagSegments"
        "Segments that are due to be copied to remote storage.";
    REMOTE_DELETE_LAG_BYTES Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteDeleteLagBytes"
        "Size of the remote segments whose deletion is not finished.";
    REMOTE_DELETE_LAG_SEGMENTS Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteDeleteLagSegments"
        "Remote segments whose deletion is not finished.";
    REMOTE_SIZE Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteLogSizeBytes"
        "Size of the remote segments of the partitions that this node leads, before compression.";
    REMOTE_SEGMENTS Gauge ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteLogMetadataCount"
        "Remote segments of the partitions that this node leads.";
    REMOTE_COPY_BYTES Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteCopyBytesPerSec"
        "Bytes uploaded to remote storage.";
    REMOTE_COPY_REQUESTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteCopyRequestsPerSec"
        "Attempts to copy a segment.";
    REMOTE_COPY_ERRORS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteCopyErrorsPerSec"
        "Failed attempts to copy a segment.";
    REMOTE_FETCH_BYTES Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteFetchBytesPerSec"
        "Bytes of records downloaded from remote storage, including read-ahead.";
    REMOTE_FETCH_REQUESTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteFetchRequestsPerSec"
        "Downloads of manifests and records.";
    REMOTE_FETCH_ERRORS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteFetchErrorsPerSec"
        "Failed downloads of manifests and records.";
    REMOTE_DELETE_REQUESTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteDeleteRequestsPerSec"
        "Attempts to delete a batch of remote segments.";
    REMOTE_DELETE_ERRORS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=RemoteDeleteErrorsPerSec"
        "Failed attempts to delete a batch of remote segments.";
    REMOTE_FOLLOWER_STARTS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=BuildRemoteLogAuxStateRequestsPerSec"
        "Attempts to start a follower after the remote segments.";
    REMOTE_FOLLOWER_START_ERRORS Meter ["topic"]
        "kafka.server:type=BrokerTopicMetrics,name=BuildRemoteLogAuxStateErrorsPerSec"
        "Failed attempts to start a follower after the remote segments.";
    REMOTE_WAITS Gauge ["topic" "kind"]
        "ottla_tiered_waiting_partitions"
        "Partitions whose work has waited for more than 5 seconds: a copy, deletion, read or \
         follower for the object store, a quota, memory or the metadata topic, or a copy for a \
         transaction.";

    // Errors and authentications
    REQUEST_ERRORS Meter ["request" "error"]
        "kafka.network:type=RequestMetrics,name=ErrorsPerSec"
        "Error codes in responses, other than NONE. Each partition or group of a response counts. \
         ShareFetch responses with records do not count.";
    FAILED_AUTHENTICATIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/failed-authentication"
        "Failed SASL authentications and TLS handshakes.";
    AUTHENTICATIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/successful-authentication"
        "Successful SASL authentications. Kafka also counts connections without SASL.";
    REAUTHENTICATIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/successful-reauthentication"
        "Successful SASL reauthentications.";
    FAILED_REAUTHENTICATIONS Total ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/failed-reauthentication"
        "Failed SASL reauthentications.";
    EXPIRED_CONNECTIONS Gauge ["listener" "networkProcessor=0"]
        "kafka.server:type=socket-server-metrics/expired-connections-killed-count"
        "Connections that were closed because of a request after the end of their SASL session.";
    ALL_EXPIRED_CONNECTIONS Gauge []
        "kafka.network:type=SocketServer,name=ExpiredConnectionsKilledCount"
        "Sum of the expired connections of all listeners.";
    INVALID_CHECKSUMS Meter []
        "kafka.server:type=BrokerTopicMetrics,name=InvalidMessageCrcRecordsPerSec"
        "Produced batches with a wrong checksum.";
    INVALID_OFFSETS Meter []
        "kafka.server:type=BrokerTopicMetrics,name=InvalidOffsetOrSequenceRecordsPerSec"
        "Produced batches with invalid offsets or a negative sequence number, and control batches \
         of clients.";
    MISSING_KEYS Meter []
        "kafka.server:type=BrokerTopicMetrics,name=NoKeyCompactedTopicRecordsPerSec"
        "Records without a key that a compacted topic has rejected.";

    // Quotas
    PRODUCE_QUOTA_RATE Gauge ["user" "client-id"]
        "kafka.server:type=Produce/byte-rate"
        "Produced bytes per second. This and the next five families cover the quota windows, for \
         up to 500 clients with such a quota, throttled ones first.";
    PRODUCE_QUOTA_THROTTLE Gauge ["user" "client-id"]
        "kafka.server:type=Produce/throttle-time"
        "Average throttle time in milliseconds because of producer_byte_rate; NaN without \
         throttling.";
    FETCH_QUOTA_RATE Gauge ["user" "client-id"]
        "kafka.server:type=Fetch/byte-rate"
        "Fetched bytes per second.";
    FETCH_QUOTA_THROTTLE Gauge ["user" "client-id"]
        "kafka.server:type=Fetch/throttle-time"
        "Average throttle time in milliseconds because of consumer_byte_rate; NaN without \
         throttling.";
    REQUEST_QUOTA_RATE Gauge ["user" "client-id"]
        "kafka.server:type=Request/request-time"
        "Time spent on requests, in percent of one thread.";
    REQUEST_QUOTA_THROTTLE Gauge ["user" "client-id"]
        "kafka.server:type=Request/throttle-time"
        "Average throttle time in milliseconds because of request_percentage, or from the \
         controller; NaN without throttling.";
    EXEMPT_REQUEST_TIME Gauge []
        "kafka.server:type=Request/exempt-request-time"
        "Time spent on the requests of other nodes, in percent of one thread. It is measured while \
         any client quota is set.";
    THROTTLED_REQUESTS Counter ["request"]
        "ottla_throttled_requests_total"
        "Requests after which the client was throttled, because it exceeded a quota.";
    THROTTLE_TIME Counter ["request"]
        "ottla_throttle_time_seconds_total"
        "Sum of the throttle times of these requests.";

    // Certificates and disk space
    CERTIFICATE_EXPIRY Gauge ["listener" "subject"]
        "ottla_certificate_expiry_time_seconds"
        "Expiry of a certificate in the key store of a listener, in seconds since 1970.";
    DISK_TOTAL Gauge ["logDirectory"]
        "ottla_log_directory_total_bytes"
        "Size of the file system of a log directory or of the metadata log.";
    DISK_USABLE Gauge ["logDirectory"]
        "ottla_log_directory_usable_bytes"
        "Free space of that file system for unprivileged users.";

    // Balancer
    BALANCER_ACTIVE Gauge []
        "ottla_balancer_active"
        "1 while the balancer has work and runs on this node. Otherwise the next six families are \
         0.";
    BALANCER_FAILING Gauge []
        "ottla_balancer_failing"
        "1 if the last round of the balancer has failed.";
    BALANCER_MOVES Gauge ["state"]
        "ottla_balancer_moves"
        "Moves of the balancer that are running or planned.";
    BALANCER_REMAINING Gauge []
        "ottla_balancer_remaining_bytes"
        "Bytes that these moves still have to copy.";
    BALANCER_BLOCKED Gauge ["reason"]
        "ottla_balancer_blocked_partitions"
        "Partitions that should move but cannot.";
    BALANCER_DEVIATION Gauge []
        "ottla_balancer_deviation_percent"
        "Largest deviation of an active broker from its share of the disk usage, the traffic, the \
         replicas or the leaders.";
    BALANCER_PLANNING_TIME Gauge []
        "ottla_balancer_planning_seconds"
        "Time for which the last round has planned.";

    // Traffic by principal
    CLIENT_REQUESTS Counter ["principal" "client_id"]
        "ottla_client_requests_total"
        "Requests of clients. This and the next five families have the label client_id only on \
         request.";
    CLIENT_RECORDS_IN Counter ["principal" "client_id"]
        "ottla_client_produced_records_total"
        "Records that clients have written.";
    CLIENT_BYTES_IN Counter ["principal" "client_id"]
        "ottla_client_produced_bytes_total"
        "Bytes of the batches that clients have written.";
    CLIENT_BYTES_OUT Counter ["principal" "client_id"]
        "ottla_client_fetched_bytes_total"
        "Bytes of the batches that clients have read.";
    CLIENT_ERRORS Counter ["principal" "client_id"]
        "ottla_client_errors_total"
        "Failed batches, and failed fetches of a partition.";
    CLIENT_THROTTLE_TIME Counter ["principal" "client_id"]
        "ottla_client_throttle_time_seconds_total"
        "Time for which quotas have delayed clients.";

    // The process and the scrape
    PROCESS_CPU Counter []
        "process_cpu_seconds_total"
        "CPU time in seconds.";
    PROCESS_RESIDENT Gauge []
        "process_resident_memory_bytes"
        "Resident memory.";
    PROCESS_VIRTUAL Gauge []
        "process_virtual_memory_bytes"
        "Virtual memory, including mapped files.";
    PROCESS_FDS Gauge []
        "process_open_fds"
        "Open file descriptors.";
    PROCESS_FDS_MAX Gauge []
        "process_max_fds"
        "Limit of open file descriptors.";
    PROCESS_START Gauge []
        "process_start_time_seconds"
        "Start time in seconds since 1970.";
    SCRAPE_DURATION Gauge []
        "jmx_scrape_duration_seconds"
        "Time that this scrape took to collect the metrics.";
    SCRAPE_ERROR Gauge []
        "jmx_scrape_error"
        "1 if this scrape lacks the metrics of groups, because a coordinator has not responded.";
    DROPPED_LOG_LINES Counter []
        "ottla_log_lines_dropped_total"
        "Log lines that the output did not accept.";
    BUILD Gauge ["version"]
        "ottla_build_info"
        "Version of Ottla; always 1.";
}
