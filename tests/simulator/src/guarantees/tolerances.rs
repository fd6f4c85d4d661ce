//! The cases in which a check accepts a violation of a guarantee.
//!
//! Each names its basis: a documented guarantee of Apache Kafka that excludes the case, code of
//! Apache Kafka 4.3.1 that behaves in the same way, or a decision of Ottla. The checks with the
//! same names in `compat/comparisons/tolerances` show that behaviour on Apache Kafka. A check of
//! the simulator counts a tolerance only if it would have reported a finding without it.

super::rows! {
    TOLERANCES:

    // Replication.

    /// A replica that has lost data may violate any guarantee until it is repaired. Kafka's design
    /// documentation ("Replication") covers only nodes that stop and recover, and
    /// `docs/developing/repair.md` lets a replica serve its intact records meanwhile.
    DAMAGED_REPLICA_IS_NOT_CHECKED,
    /// An unclean election that the topic allows loses committed records. The checks apply up to
    /// that election, and to the log after it. Documentation of `unclean.leader.election.enable`.
    LOSS_IN_UNCLEAN_ELECTION,
    /// A power loss of all replicas loses committed records that one of them had not synced.
    /// KIP-966 (motivation) tolerates only `min.insync.replicas` - 1 such shutdowns.
    UNSYNCED_RECORDS_IN_BLACKOUT,
    /// A replica may have compacted a key because of a record that a blackout then loses. This
    /// requires an election without ELR, or an unrepairable range (`docs/developing/repair.md`). It
    /// follows from the loss that KIP-966 (motivation) describes.
    COMPACTED_REPLICAS_DIFFER_AFTER_BLACKOUT,
    /// No log directory of a second broker fails during a loss. A record may have only two copies,
    /// and Kafka keeps it only while one in-sync replica stays alive (design documentation,
    /// "Replication"). Counts omitted faults.
    SECOND_REPLICA_FAILS_DURING_LOSS,
    /// The ELR is neither cleared nor disabled during a loss, and a loss without ELR or with a
    /// minimum ISR of 1 runs alone. KIP-966 promises nothing then. Counts omitted actions.
    LOSS_NEEDS_ELR,
    /// The metadata log is damaged only in an otherwise healthy cluster, and a combined node keeps
    /// its first volume. Raft requires stable storage (section 5.1 of the paper, and figure 2).
    /// Counts restricted actions.
    METADATA_LOG_IS_SPARED,
    /// No deleted segment of a compacted log returns. It would bring back deleted keys, as in
    /// Apache Kafka (`docs/developing/repair-limits.md`). Counts omitted files.
    COMPACTED_SEGMENTS_STAY_DELETED,
    /// A cluster with tiered storage has no blackout, in which the metadata of the remote segments
    /// could be lost like any unsynced records (KIP-966, motivation). Counts omitted blackouts.
    NO_BLACKOUT_WITH_TIERED_STORAGE,
    /// A leader that has not applied a higher `min.insync.replicas` yet commits records that the
    /// ELR lacks. Kafka's `Partition.effectiveMinIsr` also uses the setting of the local log.
    ELR_AFTER_RAISED_MIN_ISR,

    // Producers and transactions.

    /// A replica that has loaded a producer snapshot recognizes only the retry of a producer's last
    /// batch. The file has no others: see Kafka's `ProducerStateManager.readSnapshot`.
    SNAPSHOT_HAS_ONE_BATCH,
    /// After a correct OUT_OF_ORDER_SEQUENCE_NUMBER, a producer writes its batches again with a new
    /// epoch or id. The Java client bumps its epoch and retries (`TransactionManager.canRetry`).
    DUPLICATE_AFTER_CORRECT_REFUSAL,
    /// A leader forgets a producer whose last batch has left the local log, or is older than
    /// `producer.id.expiration.ms`, and then appends its retries. Documentation of that setting.
    DUPLICATE_OF_FORGOTTEN_BATCH,
    /// After a replica has loaded a producer snapshot, its last stable offset does not wait for the
    /// replication of the markers in it (`ProducerStateManager.loadProducerEntry` in Apache Kafka).
    SNAPSHOT_OMITS_ENDED_TRANSACTIONS,
    /// Before `transaction.version` 2, a deposed coordinator takes the EndTxn request of an empty
    /// transaction for a retry, and reports success to a fenced producer. Kafka's
    /// `TransactionCoordinator.endTransactionWithTV1` also responds to a retry from its cache.
    FENCED_PRODUCER_ENDS_EMPTY_TRANSACTION,
    /// An operator who accepts the loss of records gives up the producer state of their partition,
    /// and the transactions that depend on them. `docs/developing/repair.md`; Apache Kafka has no
    /// such operation.
    PRODUCER_STATE_AFTER_ACCEPTED_LOSS,
    /// After a power loss, a coordinator without other replicas aborts a transaction if a partition
    /// has an abort marker of its producer with a timestamp after its start. Log recovery writes
    /// such markers (`docs/developing/repair.md`), but one may also be a repetition. Apache Kafka
    /// keeps it open.
    ONLY_REPLICA_ABORTS_AFTER_POWER_LOSS,

    // Classic and consumer groups.

    /// After a failover, the offsets of an empty consumer group expire by the time of their commit,
    /// even if the group has only just become empty. Kafka's
    /// `ConsumerGroup.offsetExpirationCondition` always counts from the commit, contrary to the
    /// documentation of `offsets.retention.minutes`.
    CONSUMER_OFFSETS_EXPIRE_FROM_COMMIT,

    // Share and streams groups.

    /// A leader confirms any acknowledgement below the start offset, so two members can both accept
    /// a record. Kafka's `SharePartition.acknowledge` does the same, but refuses the
    /// acknowledgement of a finished record at or above the start offset.
    SHARE_FINISHED_RECORD_IS_ACKNOWLEDGED,
    /// A former leader that has not noticed its successor delivers a record that was acknowledged
    /// there. Kafka's `SharePartition.acquire` does not write to the share coordinator either, and
    /// KIP-932 promises only at-least-once delivery.
    SHARE_FORMER_LEADER_DELIVERS,
    /// The session and the locks of a member in one process are not checked once two of its
    /// requests have overlapped there. Kafka orders only the requests of one connection (protocol
    /// guide, "Network"), and the abandoned one may acquire records at any time. Counts members.
    SHARE_REQUESTS_OVERLAP,

    // Retention, compaction and tiered storage.

    /// After a crash, a replica has the log start offset of its last checkpoint, so deleted records
    /// return. KIP-107 specifies a periodic checkpoint. A comment in Kafka's
    /// `UnifiedLog.maybeIncrementLogStartOffset` accepts the loss if all in-sync replicas crash
    /// within `log.flush.start.offset.checkpoint.interval.ms`. That checkpoint is checked too.
    LOG_START_IS_CHECKPOINTED_LATER,
    /// Objects remain of a topic that was deleted during faults. Apache Kafka deletes them in a
    /// single attempt of the running leader (`RemoteLogManager.stopPartitions`). The limits in
    /// `docs/operating/tiered-storage.md` name the case.
    OBJECTS_OUTLIVE_INTERRUPTED_DELETION,
    /// An object remains if a former leader completes its upload after its deletion. Kafka's
    /// `RemoteLogManager.copyLogSegment` does not remove such an object either. The limits in
    /// `docs/operating/tiered-storage.md` name the case.
    OBJECTS_OUTLIVE_LATE_UPLOAD,
    /// An obsolete remote segment stays while another one with the same records is not obsolete.
    /// Kafka's `RemoteLogManager.cleanupExpiredRemoteLogSegments` stops at the first that it keeps.
    OVERLAPPED_SEGMENT_STAYS,

    // Availability.

    /// Writes stall if a leader's disk hangs, or if the followers that the minimum ISR requires
    /// cannot reach it. Kafka's controller assumes that a leader works while its heartbeats arrive
    /// (KIP-858, motivation), and Kafka promises no availability in a network partition (design
    /// documentation, "Replication").
    LEADER_WITH_SESSION_STAYS,
    /// A node is killed if it is still stopping after a minute, while the network or a running node
    /// has a fault, or the quorum lacks a majority. Kafka's `BrokerServer.shutdown` waits up to 5
    /// minutes for the controller, and then stops without its approval.
    FAULT_BLOCKS_SHUTDOWN,
    /// The operator restarts a node that has exited or has a log directory offline after an I/O
    /// error. In Apache Kafka, such a directory also needs a restart (`LogDirFailureChannel`).
    RESTART_AFTER_DISK_ERROR,
    /// The operator restarts a node whose log directory was too full for its recovery. Apache Kafka
    /// stays online, but its `LogLoader` truncates the segment, and so loses acknowledged records.
    RESTART_AFTER_START_ON_FULL_DISK,
    /// The operator restarts a node that has run out of space or descriptors during a truncation.
    /// Kafka's `UnifiedLog.truncateTo` takes the directory offline after any `IOException`.
    RESTART_AFTER_INCOMPLETE_TRUNCATION,
    /// The operator removes the older of two copies of a replica that keep a broker from starting.
    /// Kafka's `LogManager.loadLog` also fails, and advises the removal of one copy.
    OPERATOR_REMOVES_SECOND_COPY,
    /// After a restart of the node, a sync writes the pages of an earlier, failed sync. Linux does
    /// not, so they would be damage of that replica, which the losses cover for replicated logs.
    /// Kafka's `LogSegment.recover` also trusts what it reads from the page cache.
    RESTART_REPEATS_FAILED_SYNC,
}
