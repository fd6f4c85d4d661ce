//! All metric families, with their help texts. `docs/operating/metrics.md` is generated from this table.
//!
//! The names equal those which the JMX exporter's rules for Kafka (`kafka-2_0_0.yml`) and Strimzi's rules produce from Kafka's MBeans.
//! Metrics of groups and topic offsets have the names of kafka-exporter.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Summary,
}

#[derive(Debug)]
pub struct Family {
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

macro_rules! families {
    ($($id:ident $kind:ident $name:literal [$($label:literal)*] $help:literal;)*) => {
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
    MESSAGES_IN Counter "kafka_server_brokertopicmetrics_messagesin_total" ["topic"]
        "Records appended by leaders on this node, derived from offsets; without a topic label, the sum of all topics.";
    BYTES_IN Counter "kafka_server_brokertopicmetrics_bytesin_total" ["topic"]
        "Bytes of batches appended by leaders on this node.";
    BYTES_OUT Counter "kafka_server_brokertopicmetrics_bytesout_total" ["topic"]
        "Bytes of batches sent to consumers.";
    PRODUCE_REQUESTS Counter "kafka_server_brokertopicmetrics_totalproducerequests_total" ["topic"]
        "Produced batches. Each partition of a request counts.";
    PRODUCE_FAILURES Counter "kafka_server_brokertopicmetrics_failedproducerequests_total" ["topic"]
        "Produced batches that failed for a reason other than size, corruption or a leader change.";
    FETCH_REQUESTS Counter "kafka_server_brokertopicmetrics_totalfetchrequests_total" ["topic"]
        "Fetched partitions. Each partition of a response counts.";
    FETCH_FAILURES Counter "kafka_server_brokertopicmetrics_failedfetchrequests_total" ["topic"]
        "Fetched partitions that failed with an unexpected error.";
    REPLICATION_BYTES_IN Counter "kafka_server_brokertopicmetrics_replicationbytesin_total" []
        "Bytes fetched from leaders on other brokers.";
    REPLICATION_BYTES_OUT Counter "kafka_server_brokertopicmetrics_replicationbytesout_total" []
        "Bytes sent to followers on other brokers.";

    LEADER_COUNT Gauge "kafka_server_replicamanager_leadercount" []
        "Partitions led by this node.";
    PARTITION_COUNT Gauge "kafka_server_replicamanager_partitioncount" []
        "Partitions with an online replica on this node.";
    OFFLINE_REPLICAS Gauge "kafka_server_replicamanager_offlinereplicacount" []
        "Replicas of this node in failed log directories.";
    UNDER_REPLICATED Gauge "kafka_server_replicamanager_underreplicatedpartitions" []
        "Partitions led by this node with replicas outside the ISR, except those that a reassignment adds.";
    UNDER_MIN_ISR Gauge "kafka_server_replicamanager_underminisrpartitioncount" []
        "Partitions led by this node with fewer in-sync replicas than min.insync.replicas.";
    AT_MIN_ISR Gauge "kafka_server_replicamanager_atminisrpartitioncount" []
        "Partitions led by this node with exactly min.insync.replicas in-sync replicas.";
    REASSIGNING Gauge "kafka_server_replicamanager_reassigningpartitions" []
        "Partitions led by this node that are being reassigned.";
    PRODUCER_IDS Gauge "kafka_server_replicamanager_produceridcount" []
        "Producer ids in the state of the replicas of this node. Each replica counts.";
    LATE_TRANSACTIONS Gauge "kafka_server_replicamanager_partitionswithlatetransactionscount" []
        "Partitions led by this node whose oldest open transaction has been idle for 5 minutes more than transaction.max.timeout.ms.";
    LEADER_THROTTLED_RATE Gauge "kafka_server_leaderreplication_byte_rate" []
        "Bytes per second sent for throttled replicas, while leader.replication.throttled.rate is set.";
    FOLLOWER_THROTTLED_RATE Gauge "kafka_server_followerreplication_byte_rate" []
        "Bytes per second fetched for throttled replicas, while follower.replication.throttled.rate is set.";
    ISR_SHRINKS Counter "kafka_server_replicamanager_isrshrinks_total" []
        "Replicas removed from the ISR of partitions led by this node.";
    ISR_EXPANDS Counter "kafka_server_replicamanager_isrexpands_total" []
        "Replicas added to the ISR of partitions led by this node.";
    ISR_FAILURES Counter "kafka_server_replicamanager_failedisrupdates_total" []
        "ISR changes rejected by the controller.";

    ACTIVE_CONTROLLERS Gauge "kafka_controller_kafkacontroller_activecontrollercount" []
        "1 on the active controller, 0 on others. Only controllers serve the families kafka_controller.";
    OFFLINE_PARTITIONS Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" []
        "Partitions of the cluster without a leader.";
    IMBALANCE Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" []
        "Partitions of the cluster whose leader is not the preferred replica.";
    COMMITTED_OFFSET Gauge "kafka_controller_kafkacontroller_lastcommittedrecordoffset" []
        "Offset of the last metadata record that this controller knows as committed.";
    APPLIED_OFFSET Gauge "kafka_controller_kafkacontroller_lastappliedrecordoffset" []
        "Offset of the last metadata record that this controller has applied.";
    APPLIED_TIMESTAMP Gauge "kafka_controller_kafkacontroller_lastappliedrecordtimestamp" []
        "Timestamp of that record in milliseconds since 1970.";
    APPLIED_LAG Gauge "kafka_controller_kafkacontroller_lastappliedrecordlagms" []
        "Milliseconds since that timestamp.";
    METADATA_ERRORS Gauge "kafka_controller_kafkacontroller_metadataerrorcount" []
        "Operations whose records could not be applied, and snapshots that could not be written. Other metadata errors stop the node.";
    GLOBAL_TOPICS Gauge "kafka_controller_kafkacontroller_globaltopiccount" []
        "Topics of the cluster.";
    GLOBAL_PARTITIONS Gauge "kafka_controller_kafkacontroller_globalpartitioncount" []
        "Partitions of the cluster.";
    ACTIVE_BROKERS Gauge "kafka_controller_kafkacontroller_activebrokercount" []
        "Registered brokers that are not fenced.";
    FENCED_BROKERS Gauge "kafka_controller_kafkacontroller_fencedbrokercount" []
        "Registered brokers that are fenced.";

    UNCLEAN_ELECTIONS Counter "kafka_controller_controllerstats_uncleanleaderelections_total" []
        "Elections of leaders outside the ISR. Acknowledged records may be lost.";

    RAFT_LEADER Gauge "kafka_server_raftmetrics_current_leader" []
        "Node id of the active controller, -1 if none is known.";
    RAFT_EPOCH Gauge "kafka_server_raftmetrics_current_epoch" []
        "Leader epoch of the metadata log.";
    RAFT_HIGH_WATERMARK Gauge "kafka_server_raftmetrics_high_watermark" []
        "High watermark of the metadata log.";
    RAFT_LOG_END Gauge "kafka_server_raftmetrics_log_end_offset" []
        "Log end offset of this node's copy of the metadata log.";
    RAFT_STATE Gauge "kafka_server_raftmetrics_current_state" ["current_state"]
        "Always 1. The label is the state of this node in the quorum, such as leader, follower or observer.";
    RAFT_VOTE Gauge "kafka_server_raftmetrics_current_vote" []
        "Node id for which this node has voted in the current epoch, -1 if there is none.";
    RAFT_APPENDS Gauge "kafka_server_raftmetrics_append_records_rate" []
        "Metadata records per second that this node has appended as the leader, in the last minute.";
    RAFT_FETCHES Gauge "kafka_server_raftmetrics_fetch_records_rate" []
        "Metadata records per second that this node has fetched, in the last minute.";
    RAFT_COMMIT_LATENCY Gauge "kafka_server_raftmetrics_commit_latency_avg" []
        "Average milliseconds from an append of this leader to its commit, in the last minute. NaN on other nodes.";
    RAFT_REQUESTS Counter "kafka_server_raftchannelmetrics_request_total" []
        "Requests for votes and for the metadata log that this node has sent.";
    RAFT_RESPONSES Counter "kafka_server_raftchannelmetrics_response_total" []
        "Responses to the requests for votes and for the metadata log.";
    RAFT_BYTES_OUT Counter "kafka_server_raftchannelmetrics_outgoing_byte_total" []
        "Bytes of the requests for votes and for the metadata log.";
    RAFT_BYTES_IN Counter "kafka_server_raftchannelmetrics_incoming_byte_total" []
        "Bytes of the responses to the requests for votes and for the metadata log.";

    REQUESTS Counter "kafka_network_requestmetrics_requests_total" ["request" "version"]
        "Requests by API and version. As in Kafka, fetches also count as FetchConsumer or FetchFollower.";
    REQUEST_TIMES Summary "kafka_network_requestmetrics_totaltimems" ["request" "quantile"]
        "Milliseconds from receiving a request to its response, over the last minutes. Of Produce and Fetch, every 16th request is measured.";
    REQUEST_LOCAL_TIMES Summary "kafka_network_requestmetrics_localtimems" ["request" "quantile"]
        "Milliseconds until a request is answered or starts to wait.";
    REQUEST_REMOTE_TIMES Summary "kafka_network_requestmetrics_remotetimems" ["request" "quantile"]
        "Milliseconds that a request waits for replicas, records, disks or other group members.";
    REQUEST_BYTES Summary "kafka_network_requestmetrics_requestbytes" ["request" "quantile"]
        "Size of the measured requests.";
    NETWORK_IDLE Gauge "kafka_network_socketserver_networkprocessoravgidlepercent" []
        "Idle share of the threads that handle requests, from 0 to 1.";
    HANDLER_IDLE Gauge "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent" []
        "Same as the network processor idle share: Ottla has one thread pool for both.";
    NETWORK_IDLE_STRIMZI Gauge "kafka_network_socketserver_networkprocessoravgidle_percent" []
        "Idle share of the threads that handle requests, under the name of Strimzi's rules.";
    HANDLER_IDLE_STRIMZI Gauge "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent" []
        "Idle share of the threads that handle requests, under the name of Strimzi's rules.";
    CONNECTIONS Gauge "kafka_server_socket_server_metrics_connection_count" ["listener"]
        "Open connections.";
    BROKER_STATE Gauge "kafka_server_kafkaserver_brokerstate" []
        "3 while the broker runs, 6 during a controlled shutdown.";
    CLUSTER_ID Gauge "kafka_server_kafkaserver_clusterid" ["clusterid"]
        "Id of the cluster; always 1.";
    DISK_READ Counter "kafka_server_kafkaserver_linux_disk_read_bytes" []
        "Bytes read from disks by the process.";
    DISK_WRITTEN Counter "kafka_server_kafkaserver_linux_disk_write_bytes" []
        "Bytes written to disks by the process.";
    DISK_CANCELLED Counter "kafka_server_kafkaserver_linux_disk_cancelled_write_bytes" []
        "Bytes that were deleted or truncated before they were written to a disk.";
    DISK_RCHAR Counter "kafka_server_kafkaserver_linux_disk_rchar" []
        "Bytes returned by read system calls, including those from the page cache.";
    DISK_WCHAR Counter "kafka_server_kafkaserver_linux_disk_wchar" []
        "Bytes passed to write system calls.";
    DISK_SYSCR Counter "kafka_server_kafkaserver_linux_disk_syscr" []
        "Read system calls of the process.";
    DISK_SYSCW Counter "kafka_server_kafkaserver_linux_disk_syscw" []
        "Write system calls of the process.";

    LOG_SIZE Gauge "kafka_log_log_size" ["topic" "partition"]
        "Size of a replica's log in bytes.";
    LOG_START Gauge "kafka_log_log_logstartoffset" ["topic" "partition"]
        "Log start offset of a replica.";
    LOG_END Gauge "kafka_log_log_logendoffset" ["topic" "partition"]
        "Log end offset of a replica.";
    LOG_SEGMENTS Gauge "kafka_log_log_numlogsegments" ["topic" "partition"]
        "Number of segments of a replica.";
    OFFLINE_DIRS Gauge "kafka_log_logmanager_offlinelogdirectorycount" []
        "Failed log directories.";
    DAMAGED_REPLICAS Gauge "ottla_log_damaged_replicas" []
        "Replicas of this node with damaged records that are not repaired yet.";
    LOST_OFFSETS Gauge "ottla_log_lost_offsets" []
        "Damaged offsets in the replicas of this node of which no replica has an intact copy.";
    REPAIRED_SEGMENTS Counter "ottla_log_repaired_segments_total" []
        "Segments that were rewritten because of damage.";
    REPAIR_BYTES Counter "ottla_log_repair_fetched_bytes_total" []
        "Bytes that repairs have fetched from other replicas.";
    DROPPED_OFFSETS Counter "ottla_log_dropped_offsets_total" []
        "Lost offsets that were dropped with `ottla repair --accept-loss`.";
    SCRUB_BYTES Counter "ottla_scrub_read_bytes_total" []
        "Bytes that the scrubber has read.";
    SCRUB_FINDINGS Counter "ottla_scrub_findings_total" ["kind"]
        "Segments in which the scrubber has found a problem.";
    SCRUB_AGE Gauge "ottla_scrub_pass_age_seconds" ["logDirectory"]
        "Time since the scrubber completed its last pass, or started the first one. Only served if background passes are enabled.";

    CLEANER_DIRTY Gauge "kafka_log_logcleanermanager_max_dirty_percent" []
        "Highest share of uncompacted data among all logs. This and the next six families are served while the log cleaner runs.";
    CLEANER_UNCLEANABLE Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" ["logDirectory"]
        "Partitions excluded from compaction after an error.";
    CLEANER_UNCLEANABLE_BYTES Gauge "kafka_log_logcleanermanager_uncleanable_bytes" ["logDirectory"]
        "Uncompacted bytes in partitions excluded from compaction.";
    CLEANER_RECOPIED Gauge "kafka_log_logcleaner_cleaner_recopy_percent" []
        "Bytes written in percent of bytes read, in the last compactions.";
    CLEANER_TIME Gauge "kafka_log_logcleaner_max_clean_time_secs" []
        "Duration of the longest of the last compactions in seconds.";
    CLEANER_DELAY Gauge "kafka_log_logcleaner_max_compaction_delay_secs" []
        "Seconds by which the oldest uncompacted record exceeds max.compaction.lag.ms.";
    CLEANER_DEAD Gauge "kafka_log_logcleaner_deadthreadcount" []
        "Log cleaner threads that have failed.";

    REPLICAS_COUNT Gauge "kafka_cluster_partition_replicascount" ["topic" "partition"]
        "Replicas of a partition. The families kafka_cluster_partition and kafka_topic_partition contain the partitions led by this node.";
    ISR_COUNT Gauge "kafka_cluster_partition_insyncreplicascount" ["topic" "partition"]
        "In-sync replicas of a partition.";
    PARTITION_UNDER_REPLICATED Gauge "kafka_cluster_partition_underreplicated" ["topic" "partition"]
        "1 if a replica is outside the ISR.";
    PARTITION_UNDER_MIN_ISR Gauge "kafka_cluster_partition_underminisr" ["topic" "partition"]
        "1 if there are fewer in-sync replicas than min.insync.replicas.";
    PARTITION_AT_MIN_ISR Gauge "kafka_cluster_partition_atminisr" ["topic" "partition"]
        "1 if there are exactly min.insync.replicas in-sync replicas.";
    STABLE_LAG Gauge "kafka_cluster_partition_laststableoffsetlag" ["topic" "partition"]
        "Offsets between the last stable offset and the high watermark, held back by open transactions.";

    BROKERS Gauge "kafka_brokers" []
        "Brokers in the cluster.";
    BROKER_INFO Gauge "kafka_broker_info" ["id" "address"]
        "Address of this broker; always 1.";
    TOPIC_PARTITIONS Gauge "kafka_topic_partitions" ["topic"]
        "Partitions of a topic, reported by the leader of partition 0.";
    TOPIC_CURRENT Gauge "kafka_topic_partition_current_offset" ["topic" "partition"]
        "High watermark of a partition.";
    TOPIC_OLDEST Gauge "kafka_topic_partition_oldest_offset" ["topic" "partition"]
        "Log start offset of a partition.";
    TOPIC_LEADER Gauge "kafka_topic_partition_leader" ["topic" "partition"]
        "Node id of the leader.";
    TOPIC_PREFERRED Gauge "kafka_topic_partition_leader_is_preferred" ["topic" "partition"]
        "1 if the leader is the preferred replica.";
    TOPIC_REPLICAS Gauge "kafka_topic_partition_replicas" ["topic" "partition"]
        "Replicas of a partition.";
    TOPIC_ISR Gauge "kafka_topic_partition_in_sync_replica" ["topic" "partition"]
        "In-sync replicas of a partition.";
    TOPIC_UNDER_REPLICATED Gauge "kafka_topic_partition_under_replicated_partition" ["topic" "partition"]
        "1 if a replica is outside the ISR.";

    GROUP_MEMBERS Gauge "kafka_consumergroup_members" ["consumergroup"]
        "Members of a group coordinated by this node.";
    GROUP_OFFSET Gauge "kafka_consumergroup_current_offset" ["consumergroup" "topic" "partition"]
        "Committed offset; for share groups the share-partition start offset.";
    GROUP_OFFSET_SUM Gauge "kafka_consumergroup_current_offset_sum" ["consumergroup" "topic"]
        "Sum of the committed offsets of a topic.";
    GROUP_LAG Gauge "kafka_consumergroup_lag" ["consumergroup" "topic" "partition"]
        "Offsets between the committed offset and the high watermark; NaN if the leader of the partition does not report it within 2 s.";
    GROUP_LAG_SUM Gauge "kafka_consumergroup_lag_sum" ["consumergroup" "topic"]
        "Sum of the lag of a topic; NaN if the lag of a partition is unknown.";
    GROUPS Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" []
        "Groups coordinated by this node.";
    CLASSIC_GROUPS Gauge "kafka_server_group_coordinator_metrics_classic_group_count" ["state"]
        "Classic groups coordinated by this node.";
    COORDINATOR_PARTITIONS Gauge "kafka_server_group_coordinator_metrics_num_partitions" ["state"]
        "Partitions of the offsets topic led by this node that are active, loading or failed.";
    OFFSET_COUNT Gauge "kafka_server_group_coordinator_metrics_offset_count" []
        "Committed offsets of the groups coordinated by this node.";
    GROUPS_LEFT_OUT Gauge "ottla_consumergroups_left_out" []
        "Groups omitted from the output after 100,000 committed offsets.";
    ACKNOWLEDGEMENTS Counter "kafka_server_sharegroupmetrics_recordacknowledgements_total" ["ackType"]
        "Records that members of share groups have acknowledged with Accept, Release, Reject or Renew.";
    DEAD_LETTER_RECORDS Counter "kafka_server_sharegroupmetrics_deadletterqueuerecordcount_count" ["group"]
        "Records that this node has written to the dead-letter queue of a share group.";
    DEAD_LETTER_REQUESTS Counter "kafka_server_sharegroupmetrics_deadletterqueuetotalproducerequests_total" ["group"]
        "Attempts to write a batch to the dead-letter queue.";
    DEAD_LETTER_FAILURES Counter "kafka_server_sharegroupmetrics_deadletterqueuefailedproducerequests_total" ["group"]
        "Batches for the dead-letter queue whose last attempt has failed.";
    DEAD_LETTERS_DROPPED Counter "ottla_deadletterqueue_dropped_records_total" ["group"]
        "Records that were archived without reaching the dead-letter queue, including those for a missing or unsuitable topic.";

    REMOTE_COPY_LAG_BYTES Gauge "kafka_server_brokertopicmetrics_remotecopylagbytes" ["topic"]
        "Size of the segments that are due to be copied to remote storage.";
    REMOTE_COPY_LAG_SEGMENTS Gauge "kafka_server_brokertopicmetrics_remotecopylagsegments" ["topic"]
        "Segments that are due to be copied to remote storage.";
    REMOTE_DELETE_LAG_BYTES Gauge "kafka_server_brokertopicmetrics_remotedeletelagbytes" ["topic"]
        "Size of the remote segments whose deletion is not finished.";
    REMOTE_DELETE_LAG_SEGMENTS Gauge "kafka_server_brokertopicmetrics_remotedeletelagsegments" ["topic"]
        "Remote segments whose deletion is not finished.";
    REMOTE_SIZE Gauge "kafka_server_brokertopicmetrics_remotelogsizebytes" ["topic"]
        "Size of the remote segments of the partitions that this node leads, before compression.";
    REMOTE_SEGMENTS Gauge "kafka_server_brokertopicmetrics_remotelogmetadatacount" ["topic"]
        "Remote segments of the partitions that this node leads.";
    REMOTE_COPY_BYTES Counter "kafka_server_brokertopicmetrics_remotecopybytes_total" ["topic"]
        "Bytes uploaded to remote storage.";
    REMOTE_COPY_REQUESTS Counter "kafka_server_brokertopicmetrics_remotecopyrequests_total" ["topic"]
        "Attempts to copy a segment.";
    REMOTE_COPY_ERRORS Counter "kafka_server_brokertopicmetrics_remotecopyerrors_total" ["topic"]
        "Failed attempts to copy a segment.";
    REMOTE_FETCH_BYTES Counter "kafka_server_brokertopicmetrics_remotefetchbytes_total" ["topic"]
        "Bytes of records downloaded from remote storage, including read-ahead.";
    REMOTE_FETCH_REQUESTS Counter "kafka_server_brokertopicmetrics_remotefetchrequests_total" ["topic"]
        "Downloads of manifests and records.";
    REMOTE_FETCH_ERRORS Counter "kafka_server_brokertopicmetrics_remotefetcherrors_total" ["topic"]
        "Failed downloads of manifests and records.";
    REMOTE_DELETE_REQUESTS Counter "kafka_server_brokertopicmetrics_remotedeleterequests_total" ["topic"]
        "Attempts to delete a batch of remote segments.";
    REMOTE_DELETE_ERRORS Counter "kafka_server_brokertopicmetrics_remotedeleteerrors_total" ["topic"]
        "Failed attempts to delete a batch of remote segments.";
    REMOTE_FOLLOWER_STARTS Counter "kafka_server_brokertopicmetrics_buildremotelogauxstaterequests_total" ["topic"]
        "Attempts to start a follower after the remote segments.";
    REMOTE_FOLLOWER_START_ERRORS Counter "kafka_server_brokertopicmetrics_buildremotelogauxstateerrors_total" ["topic"]
        "Failed attempts to start a follower after the remote segments.";
    REMOTE_WAITS Gauge "ottla_tiered_waiting_partitions" ["topic" "kind"]
        "Partitions whose work has waited for more than 5 seconds: a copy, deletion, read or follower for the object store, a quota, memory or the metadata topic, or a copy for a transaction.";

    REQUEST_ERRORS Counter "kafka_network_requestmetrics_errors_total" ["request" "error"]
        "Error codes in responses, other than NONE. Each partition or group of a response counts. ShareFetch responses with records do not count.";
    FAILED_AUTHENTICATIONS Counter "kafka_server_socket_server_metrics_failed_authentication_total" ["listener"]
        "Failed SASL authentications and TLS handshakes.";
    AUTHENTICATIONS Counter "kafka_server_socket_server_metrics_successful_authentication_total" ["listener"]
        "Successful SASL authentications. Kafka also counts connections without SASL.";
    REAUTHENTICATIONS Counter "kafka_server_socket_server_metrics_successful_reauthentication_total" ["listener"]
        "Successful SASL reauthentications.";
    FAILED_REAUTHENTICATIONS Counter "kafka_server_socket_server_metrics_failed_reauthentication_total" ["listener"]
        "Failed SASL reauthentications.";
    EXPIRED_CONNECTIONS Counter "kafka_server_socket_server_metrics_expired_connections_killed_count" ["listener"]
        "Connections that were closed because of a request after the end of their SASL session.";
    ALL_EXPIRED_CONNECTIONS Gauge "kafka_network_socketserver_expiredconnectionskilledcount" []
        "Sum of the expired connections of all listeners.";
    INVALID_CHECKSUMS Counter "kafka_server_brokertopicmetrics_invalidmessagecrcrecords_total" []
        "Produced batches with a wrong checksum.";
    INVALID_OFFSETS Counter "kafka_server_brokertopicmetrics_invalidoffsetorsequencerecords_total" []
        "Produced batches with invalid offsets or a negative sequence number, and control batches of clients.";
    MISSING_KEYS Counter "kafka_server_brokertopicmetrics_nokeycompactedtopicrecords_total" []
        "Records without a key that a compacted topic has rejected.";
    PRODUCE_QUOTA_RATE Gauge "kafka_server_produce_byte_rate" ["user" "client_id"]
        "Produced bytes per second. This and the next five families cover the quota windows, for up to 500 clients with such a quota, throttled ones first.";
    PRODUCE_QUOTA_THROTTLE Gauge "kafka_server_produce_throttle_time" ["user" "client_id"]
        "Average throttle time in milliseconds because of producer_byte_rate; NaN without throttling.";
    FETCH_QUOTA_RATE Gauge "kafka_server_fetch_byte_rate" ["user" "client_id"]
        "Fetched bytes per second.";
    FETCH_QUOTA_THROTTLE Gauge "kafka_server_fetch_throttle_time" ["user" "client_id"]
        "Average throttle time in milliseconds because of consumer_byte_rate; NaN without throttling.";
    REQUEST_QUOTA_RATE Gauge "kafka_server_request_request_time" ["user" "client_id"]
        "Time spent on requests, in percent of one thread.";
    REQUEST_QUOTA_THROTTLE Gauge "kafka_server_request_throttle_time" ["user" "client_id"]
        "Average throttle time in milliseconds because of request_percentage, or from the controller; NaN without throttling.";
    EXEMPT_REQUEST_TIME Gauge "kafka_server_request_exempt_request_time" []
        "Time spent on the requests of other nodes, in percent of one thread. It is measured while any client quota is set.";
    THROTTLED_REQUESTS Counter "ottla_throttled_requests_total" ["request"]
        "Requests after which the client was throttled, because it exceeded a quota.";
    THROTTLE_TIME Counter "ottla_throttle_time_seconds_total" ["request"]
        "Sum of the throttle times of these requests.";
    CERTIFICATE_EXPIRY Gauge "ottla_certificate_expiry_time_seconds" ["listener" "subject"]
        "Expiry of a certificate in the key store of a listener, in seconds since 1970.";
    DISK_TOTAL Gauge "ottla_log_directory_total_bytes" ["logDirectory"]
        "Size of the file system of a log directory or of the metadata log.";
    DISK_USABLE Gauge "ottla_log_directory_usable_bytes" ["logDirectory"]
        "Free space of that file system for unprivileged users.";

    BALANCER_ACTIVE Gauge "ottla_balancer_active" []
        "1 while the balancer has work and runs on this node. Otherwise the next six families are 0.";
    BALANCER_FAILING Gauge "ottla_balancer_failing" []
        "1 if the last round of the balancer has failed.";
    BALANCER_MOVES Gauge "ottla_balancer_moves" ["state"]
        "Moves of the balancer that are running or planned.";
    BALANCER_REMAINING Gauge "ottla_balancer_remaining_bytes" []
        "Bytes that these moves still have to copy.";
    BALANCER_BLOCKED Gauge "ottla_balancer_blocked_partitions" ["reason"]
        "Partitions that should move but cannot.";
    BALANCER_DEVIATION Gauge "ottla_balancer_deviation_percent" []
        "Largest deviation of an active broker from its share of the disk usage, the traffic, the replicas or the leaders.";
    BALANCER_PLANNING_TIME Gauge "ottla_balancer_planning_seconds" []
        "Time for which the last round has planned.";

    CLIENT_REQUESTS Counter "ottla_client_requests_total" ["principal" "client_id"]
        "Requests of clients. This and the next five families have the label client_id only on request.";
    CLIENT_RECORDS_IN Counter "ottla_client_produced_records_total" ["principal" "client_id"]
        "Records that clients have written.";
    CLIENT_BYTES_IN Counter "ottla_client_produced_bytes_total" ["principal" "client_id"]
        "Bytes of the batches that clients have written.";
    CLIENT_BYTES_OUT Counter "ottla_client_fetched_bytes_total" ["principal" "client_id"]
        "Bytes of the batches that clients have read.";
    CLIENT_ERRORS Counter "ottla_client_errors_total" ["principal" "client_id"]
        "Failed batches, and failed fetches of a partition.";
    CLIENT_THROTTLE_TIME Counter "ottla_client_throttle_time_seconds_total" ["principal" "client_id"]
        "Time for which quotas have delayed clients.";

    PROCESS_CPU Counter "process_cpu_seconds_total" []
        "CPU time in seconds.";
    PROCESS_RESIDENT Gauge "process_resident_memory_bytes" []
        "Resident memory.";
    PROCESS_VIRTUAL Gauge "process_virtual_memory_bytes" []
        "Virtual memory, including mapped files.";
    PROCESS_FDS Gauge "process_open_fds" []
        "Open file descriptors.";
    PROCESS_FDS_MAX Gauge "process_max_fds" []
        "Limit of open file descriptors.";
    PROCESS_START Gauge "process_start_time_seconds" []
        "Start time in seconds since 1970.";
    BUILD Gauge "ottla_build_info" ["version"]
        "Version of Ottla; always 1.";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use super::*;

    const BEGIN: &str = "<!-- metrics: begin -->\n";
    const END: &str = "<!-- metrics: end -->";

    fn table() -> String {
        let mut table = "| name | labels | type | meaning |\n|-|-|-|-|\n".to_owned();
        for family in ALL {
            let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
            let kind = format!("{:?}", family.kind).to_lowercase();
            table.push_str(&format!(
                "| `{}` | {} | {kind} | {} |\n",
                family.name,
                labels.join(", "),
                family.help
            ));
        }
        table
    }

    #[test]
    fn metrics_page_matches_the_table() {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operating/metrics.md");
        let page = std::fs::read_to_string(&path).expect("docs/operating/metrics.md exists");
        let (head, rest) = page.split_once(BEGIN).expect("start marker");
        let (old, tail) = rest.split_once(END).expect("end marker");
        if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
            std::fs::write(&path, format!("{head}{BEGIN}{}{END}{tail}", table()))
                .expect("docs/operating/metrics.md is writable");
        } else {
            assert!(
                old == table(),
                "docs/operating/metrics.md is out of date: OTTLA_WRITE_DOCS=1 cargo test -p ottla-monitoring families"
            );
        }
    }

    #[test]
    fn names_are_unique_and_have_help_texts() {
        let names: BTreeSet<&str> = ALL.iter().map(|family| family.name).collect();
        assert_eq!(names.len(), ALL.len());
        for family in ALL {
            assert!(
                family.help.ends_with('.') && !family.help.contains('\\'),
                "{}",
                family.name
            );
        }
    }
}
