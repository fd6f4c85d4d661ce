//! The cases in which a check accepts a violation of a guarantee.
//!
//! Each names its basis: a documented guarantee of Apache Kafka that excludes the case, code of
//! Apache Kafka 4.3.1 that behaves in the same way, or a decision of Ottla. The checks with the
//! same names in `compat/comparisons/tolerances` show that behaviour on Apache Kafka. A check of
//! the simulator counts a tolerance only if it would have reported a finding without it, unless
//! the row says that it counts something else.

super::rows! {
    TOLERANCES:

    // The quorum.

    /// A node whose metadata log was damaged or replaced is exempt from the checks that compare it
    /// with its files, until the loss ends. Raft requires stable storage (section 5.1 of the
    /// paper). The committed log must still survive each election. Also counts omitted checks.
    DAMAGED_METADATA_LOG_IS_NOT_CHECKED,

    // Replication.

    /// A replica that has lost data may violate any guarantee until it is repaired. Kafka's design
    /// documentation ("Replication") covers only nodes that stop and recover, and
    /// `docs/developing/repair.md` lets a replica serve its intact records meanwhile.
    DAMAGED_REPLICA_IS_NOT_CHECKED,
    /// An unclean election that the topic allows loses committed records. The checks of replication
    /// apply up to that election, and to the log after it. Documentation of
    /// `unclean.leader.election.enable`.
    LOSS_IN_UNCLEAN_ELECTION,
    /// The checks of groups and of retention derive the state of a node from its files, which a
    /// loss may have changed. Until the repair, they omit the comparisons that need this state, and
    /// assume that such an ISR member has stored each batch. The states of share and streams groups
    /// remain unknown after a blackout, or after a repair has dropped records of their coordinator.
    /// This is a limit of the simulator, and has no basis in Apache Kafka. Counts omissions and
    /// assumptions.
    CHECK_IS_OMITTED_AFTER_LOSS,
    /// A power loss of all replicas loses committed records that one of them had not synced.
    /// KIP-966 (motivation) tolerates only `min.insync.replicas` - 1 such shutdowns.
    UNSYNCED_RECORDS_IN_BLACKOUT,
    /// After all eligible replicas have crashed, the elected log can end before that of a replica
    /// whose records are all deleted. The checks then treat the election as an unclean one. Kafka's
    /// `PartitionChangeBuilder` elects the last known leader, wherever its log ends.
    DELETED_OFFSETS_ARE_ASSIGNED_AGAIN,
    /// A replica may have compacted a key because of a record that a blackout then loses. This
    /// requires an election without ELR, or an unrepairable range (`docs/developing/repair.md`). It
    /// follows from the loss that KIP-966 (motivation) describes, so not with `flush.messages=1`.
    /// Such a log can also end in a gap, which `ottla scrub --compare` reports as unchecked.
    COMPACTED_REPLICAS_DIFFER_AFTER_BLACKOUT,
    /// After a loss during other faults, the operator accepts the loss of a range for which no
    /// other replica has records with the leader epochs of the damaged one. That includes a replica
    /// that has lost these epochs (`docs/developing/repair-limits.md`). Counts ranges in each
    /// attempt.
    LOSS_WITHOUT_COPY_IS_ACCEPTED,
    /// The operator also accepts the loss of a range of a compacted log that another replica has.
    /// It is no source unless it matches exactly, or is in sync and intact (`repair-limits.md`).
    COMPACTED_LOSS_IS_ACCEPTED,
    /// After a power loss, the only replica appends abort markers in the last epoch of its log,
    /// before it leads again. `docs/developing/repair.md`, "Lost records".
    RECOVERY_APPENDS_MARKERS,
    /// A checkpoint that an action has damaged can outlast the repair of its node, which ignores
    /// it. Kafka's `LogManager.loadLogs` does the same with recovery points and log start offsets.
    /// Counts each second.
    MALFORMED_CHECKPOINT_STAYS,
    /// The segments of a deleted topic stay in a stray directory or in the quarantine
    /// (`docs/developing/repair.md`). Kafka's `LogManager.loadLog` also only renames a stray
    /// replica.
    STRAY_REPLICAS_STAY,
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
    /// A cluster with tiered storage has a blackout only with `flush.messages=1`. The checks of
    /// remote segments assume that no committed record is lost, which KIP-966 (motivation) does not
    /// promise otherwise. Counts omitted blackouts.
    NO_BLACKOUT_WITH_TIERED_STORAGE,
    /// A leader that has not applied a higher `min.insync.replicas` yet commits records that the
    /// ELR lacks. Kafka's `Partition.effectiveMinIsr` also uses the setting of the local log.
    ELR_AFTER_RAISED_MIN_ISR,
    /// A follower keeps divergent records below the first leader epoch of a tiered leader. After a
    /// crash, the leader's log start offset can be lower than that epoch, so the follower does not
    /// delete them either. See Kafka's `LogLoader.load` and `LeaderEpochFileCache.endOffsetFor`,
    /// and the limits in `docs/operating/tiered-storage.md`. The checks of retention still fail if
    /// a replica serves or uploads such records.
    DIVERGENCE_BEFORE_FIRST_EPOCH,

    // Producers and transactions.

    /// A replica that has loaded a producer snapshot recognizes only the retry of a producer's last
    /// batch. The file has no others: see Kafka's `ProducerStateManager.readSnapshot`.
    SNAPSHOT_HAS_ONE_BATCH,
    /// After a correct OUT_OF_ORDER_SEQUENCE_NUMBER, a producer writes its batches again with a new
    /// epoch or id. The Java client bumps its epoch and retries (`TransactionManager.canRetry`).
    /// A new id does not fence the old one, so a pending request with the old id may write the
    /// second copy. Kafka's `SocketServer` also reads the next request after each response that it
    /// has sent, even if the client has closed the connection meanwhile.
    DUPLICATE_AFTER_CORRECT_REFUSAL,
    /// A leader appends the retries of a producer that it has forgotten, possibly in another order.
    /// The documentation of `producer.id.expiration.ms` covers a last batch that has expired or
    /// that retention has deleted. The check also accepts one that is only in remote storage,
    /// although a replica then needs to lose its producer snapshot to forget it
    /// (`docs/developing/repair-limits.md`).
    DUPLICATE_OF_FORGOTTEN_BATCH,
    /// After a replica has loaded a producer snapshot, its last stable offset does not wait for the
    /// replication of the markers in it (`ProducerStateManager.loadProducerEntry` in Apache Kafka).
    SNAPSHOT_OMITS_ENDED_TRANSACTIONS,
    /// Before `transaction.version` 2, a deposed coordinator takes the EndTxn request of an empty
    /// transaction for a retry, and reports success to a fenced producer. Kafka's
    /// `TransactionCoordinator.endTransactionWithTV1` also responds to a retry from its cache.
    FENCED_PRODUCER_ENDS_EMPTY_TRANSACTION,
    /// After an operator has accepted a loss, the producer state of that partition may lack the
    /// dropped batches, and transactions may get a wrong outcome
    /// (`docs/developing/repair-limits.md`). The history keeps these batches, so this lasts for the
    /// rest of the run. A loss in `__transaction_state` concerns all transactional producers,
    /// and only those. Apache Kafka has no such operation.
    PRODUCER_STATE_AFTER_ACCEPTED_LOSS,
    /// After a power loss, a coordinator without other replicas aborts a transaction if a partition
    /// has an abort marker of its producer with a timestamp after its start. Log recovery writes
    /// such markers (`docs/developing/repair-limits.md`). Apache Kafka keeps the transaction open.
    ONLY_REPLICA_ABORTS_AFTER_POWER_LOSS,

    // Classic and consumer groups.

    /// After a failover, the offsets of an empty consumer group expire by the time of their commit,
    /// even if the group has only just become empty. Kafka's
    /// `ConsumerGroup.offsetExpirationCondition` always counts from the commit, contrary to the
    /// documentation of `offsets.retention.minutes`.
    CONSUMER_OFFSETS_EXPIRE_FROM_COMMIT,
    /// The offsets of a deleted topic remain if a group coordinator has moved during the deletion.
    /// Kafka's `GroupCoordinatorService` also deletes them only in the coordinators that are active
    /// when their broker applies the deletion.
    OFFSETS_OUTLIVE_TOPIC_AFTER_FAILOVER,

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
    /// The checks of retention, compaction and fetched records end for a partition with an unclean
    /// election or a loss on all replicas, even if no record is lost. Their history cannot remove a
    /// committed record, as both events may (`unclean.leader.election.enable`; KIP-966,
    /// motivation). They also end if a repair replaces records that another replica has deleted
    /// (`docs/developing/repair-limits.md`). Counts partitions.
    RETENTION_IS_NOT_CHECKED_AFTER_LOSS,
    /// Objects remain of a topic that was deleted during faults. Apache Kafka deletes them in a
    /// single attempt of the running leader (`RemoteLogManager.stopPartitions`). The limits in
    /// `docs/operating/tiered-storage.md` name the case.
    OBJECTS_OUTLIVE_INTERRUPTED_DELETION,
    /// An object remains if a former leader completes its upload after its deletion. Kafka's
    /// `RemoteLogManager.copyLogSegment` does not remove such an object either. The limits in
    /// `docs/operating/tiered-storage.md` name the case.
    OBJECTS_OUTLIVE_LATE_UPLOAD,
    /// An expired remote segment stays while an overlapping one has not expired. Kafka's
    /// `RemoteLogManager.cleanupExpiredRemoteLogSegments` also stops at the first that it keeps.
    /// Only one of them counts for `retention.bytes`. The limits in
    /// `docs/operating/tiered-storage.md` name both cases.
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
    /// Kafka's `LogSegment.recover` also trusts what it reads from the page cache. The limits in
    /// `docs/operating/disk-failures.md` name the case.
    RESTART_REPEATS_FAILED_SYNC,
}
