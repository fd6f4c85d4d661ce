//! The guarantees that the simulator checks, each with its source.
//!
//! "Raft" is the extended version of the paper by Ongaro and Ousterhout. "TLA+" names a property in
//! the specifications of KRaft, of KIP-966 and of the transaction protocol. A finding starts with
//! the name of the violated guarantee.

super::rows! {
    GUARANTEES:

    // The quorum.

    /// The epoch on the disk of a node never decreases, not even across a restart. Raft figure 2.
    QUORUM_EPOCH_NEVER_DECREASES,
    /// A voter syncs its epoch and its vote, with their directory entry, before it sends a request
    /// or a response that relies on them. Raft figure 2, KIP-595.
    QUORUM_STATE_IS_DURABLE_FIRST,
    /// No Vote, BeginQuorumEpoch, EndQuorumEpoch or Fetch request succeeds with an earlier epoch
    /// than that of its receiver. Raft 5.1, KIP-595.
    QUORUM_REJECTS_OLD_EPOCHS,
    /// A voter never changes or forgets its vote within an epoch. Raft 5.2.
    ONE_VOTE_PER_EPOCH,
    /// A voter grants a vote or a pre-vote only to a candidate whose log is at least as up to date
    /// as its own. Raft 5.4.1.
    VOTE_NEEDS_CURRENT_LOG,
    /// A node grants no request for another cluster or for another directory. KIP-595, KIP-853.
    VOTE_NEEDS_RIGHT_VOTER,
    /// The Vote and Fetch requests of a voter have the real end of its log. KIP-595.
    REPLICA_REPORTS_ITS_LOG_END,
    /// A voter stores a vote only after a request for it, and never for a pre-vote. KIP-996.
    PRE_VOTE_IS_NO_VOTE,
    /// A node becomes a candidate only with the pre-votes of a majority. KIP-996.
    ELECTION_FOLLOWS_PRE_VOTE,
    /// A follower grants no pre-vote while it fetches from the leader. KIP-996.
    FOLLOWER_REJECTS_PRE_VOTES,
    /// A leader has received the votes of a majority of the voters in its log. Raft 5.2, KIP-853.
    LEADER_HAS_MAJORITY_OF_VOTES,
    /// Only the elected node serves an epoch, and no node names another leader for it. Raft figure
    /// 3 (election safety), TLA+ NeverTwoLeadersInSameEpoch.
    ONE_LEADER_PER_EPOCH,
    /// A leader has all records that were committed in earlier epochs. Raft figure 3 (leader
    /// completeness).
    QUORUM_LEADER_HAS_COMMITTED_RECORDS,
    /// A leader resigns if no majority of the voters fetches, and after the commit of its own
    /// removal. KIP-996 (check quorum), KIP-853.
    QUORUM_LEADER_RESIGNS,
    /// The elected process writes all records of an epoch, without a gap, and starts with a
    /// LeaderChange record. Raft figure 3 (leader append-only), KIP-595.
    ONLY_LEADER_APPENDS,
    /// Logs that have a record with the same offset and epoch are equal up to that record. Raft
    /// figure 3 (log matching).
    METADATA_LOGS_MATCH,
    /// A leader reports a diverging epoch exactly if the follower's log is no prefix of its own,
    /// and names the end of the right epoch. KIP-595.
    QUORUM_LEADER_REPORTS_DIVERGENCE,
    /// A replica removes only records that a later leader lacks, or that a synced snapshot
    /// contains. Raft 5.3, KIP-630.
    METADATA_TRUNCATION_NEEDS_CONFLICT,
    /// A voter has synced its log up to the offset of its Fetch request. KIP-595.
    VOTER_SYNCS_BEFORE_FETCH,
    /// The high watermark in a response covers only records that a majority of the voters has
    /// synced, including a record of the leader's epoch. Raft 5.4.2, KIP-595.
    COMMIT_NEEDS_MAJORITY,
    /// A leader derives its high watermark only from matching Fetch requests of its latest voters,
    /// and has none before a record of its epoch is committed. KIP-595, KIP-853.
    COMMIT_NEEDS_ACKNOWLEDGEMENTS,
    /// The high watermark and the applied offset of a node cover only committed records. Raft
    /// figure 3 (state machine safety).
    ONLY_COMMITTED_METADATA_IS_APPLIED,
    /// A leader adds or removes one voter at a time, after it has committed the previous change and
    /// a record of its epoch. KIP-853.
    VOTERS_CHANGE_ONE_AT_A_TIME,
    /// A replica becomes a voter only after it has caught up with the leader. KIP-853.
    NEW_VOTER_HAS_CAUGHT_UP,
    /// A snapshot ends at a committed batch, and has the metadata and the voters of that offset.
    /// KIP-630, KIP-853.
    SNAPSHOT_EQUALS_COMMITTED_IMAGE,
    /// A snapshot is synced before it gets its name, and that name before the log or the snapshot
    /// that it replaces is deleted. KIP-630.
    SNAPSHOT_IS_DURABLE_FIRST,
    /// The result in a response of the controller is committed: topics, partitions, settings,
    /// reassignments, features, registrations, fencing, ISRs and voters. KIP-631.
    CONTROLLER_RESPONDS_AFTER_COMMIT,
    /// A CreateTopics request with `validate_only` creates no topic. KIP-108.
    VALIDATION_CHANGES_NOTHING,
    /// Each Metadata, DescribeCluster and DescribeConfigs response of a broker shows one committed
    /// image, and no older one than its earlier responses and heartbeats. KIP-500, KIP-631.
    BROKER_SHOWS_COMMITTED_METADATA,
    /// After the faults, all brokers show the latest committed metadata. KIP-500.
    BROKERS_REACH_LATEST_METADATA,
    /// Each process of a broker starts fenced with a higher epoch, and the controller writes
    /// records only for its current epoch. KIP-631.
    BROKER_EPOCH_IDENTIFIES_PROCESS,
    /// A broker counts as caught up only after it has applied its own registration. KIP-631.
    BROKER_CATCHES_UP_FIRST,
    /// Without early fencing, a broker is neither fenced nor replaced during its session, unless it
    /// requests that. This also holds across a failover of the controller. KIP-631.
    BROKER_SESSION_LASTS,
    /// A block of producer ids is committed before its use, and neither a block nor an id is given
    /// out twice. KIP-730.
    PRODUCER_ID_BLOCKS_ARE_DISJOINT,
    /// A topic has an id that was never used and partitions without a gap, which are created once.
    /// Its deletion removes its settings. KIP-516, KIP-631.
    TOPICS_ARE_WHOLE,

    // Replication.

    /// Each member of the ISR and of the ELR has all committed records, and never truncates them.
    /// So has each cleanly elected leader. KIP-966; TLA+ `LeaderCandidateCompletenessProperty`.
    ELIGIBLE_REPLICAS_ARE_COMPLETE,
    /// No high watermark covers, and no current leader appends, other records at a committed
    /// offset. Raft 5.4.3; Kafka's design, "Replication".
    COMMITTED_RECORDS_ARE_FINAL,
    /// A record is committed only if `min.insync.replicas` replicas have stored it. KIP-966.
    COMMIT_NEEDS_MIN_ISR,
    /// With `flush.messages=1`, the leader has synced each acknowledged record, and the ISR each
    /// committed one. Documentation of that setting.
    DURABLE_RECORDS_ARE_SYNCED,
    /// A power loss of all nodes keeps the committed records that each replica had synced. Kafka's
    /// documentation, "Application vs. OS Flush Management"; `docs/developing/repair.md`.
    SYNCED_RECORDS_SURVIVE_BLACKOUT,
    /// A repair replaces no committed record by an empty batch, even at the request of an operator.
    /// `docs/developing/repair.md`: a single loss leaves an intact copy, until retention or
    /// DeleteRecords deletes the record on another replica.
    ONLY_UNCOMMITTED_RECORDS_ARE_DROPPED,
    /// The high watermark of a leader does not decrease within its epoch. KIP-207.
    HIGH_WATERMARK_IS_MONOTONIC,
    /// The high watermark of a follower does not exceed those that leaders have sent. KIP-392.
    FOLLOWER_ADOPTS_HIGH_WATERMARK,
    /// The latest offset for consumers does not decrease across clean elections. KIP-207.
    LATEST_OFFSET_IS_MONOTONIC,
    /// Leaders and followers serve consumers only committed records below their high watermark.
    /// Kafka's design, "Replication"; KIP-392.
    CONSUMERS_READ_COMMITTED_RECORDS,
    /// The offset in a successful Produce response is that of the batch in the request. With
    /// `acks=all`, the batch is committed. Documentation of `acks`.
    ACKNOWLEDGED_BATCHES_ARE_STORED,
    /// A leader appends with `acks=all` if its ISR has the minimum size, and otherwise responds
    /// with NOT_ENOUGH_REPLICAS. Documentation of `min.insync.replicas`.
    ACKS_ALL_NEEDS_MIN_ISR,

    /// Logs with the same epoch at an offset are equal up to there, so a follower truncates
    /// divergent records before it appends. Raft 5.3, KIP-101, KIP-279.
    LOGS_MATCH,
    /// Only one process of the elected leader creates the batches of an epoch, and only until it
    /// knows a later one. KIP-101.
    ONLY_THE_LEADER_APPENDS,
    /// A leader removes no replicated batch of its epoch. Raft, "Leader Append-Only".
    LEADER_NEVER_TRUNCATES,
    /// `leader-epoch-checkpoint`, OffsetForLeaderEpoch and the diverging epoch of a fetch agree
    /// with the batches. KIP-101, KIP-279, KIP-595.
    EPOCH_ENDS_ARE_EXACT,
    /// A broker serves a request only in the role and the leader epoch that it requires. It reports
    /// only older epochs as fenced, and only newer ones as unknown. KIP-320.
    LEADER_EPOCHS_FENCE_REQUESTS,
    /// A fetch session accepts each epoch once, drops the forgotten partitions, and reports each
    /// change of a high watermark. KIP-227.
    FETCH_SESSIONS_DELIVER_CHANGES,

    /// The controller changes an ISR only for the leader, with the current leader, partition and
    /// broker epochs, and responds with the committed result. KIP-497, KIP-841, KIP-903.
    ISR_CHANGES_ARE_FENCED,
    /// A leader removes no follower that keeps up. Documentation of `replica.lag.time.max.ms`.
    CAUGHT_UP_FOLLOWERS_STAY,
    /// A leader adds a follower to the ISR only if it has reached the start of the leader epoch.
    /// KAFKA-7128, Kafka's `Partition.isFollowerInSync`.
    JOINING_FOLLOWER_HAS_CAUGHT_UP,
    /// A follower leaves the ISR after it has lagged for `replica.lag.time.max.ms`, and returns
    /// when it has caught up. Documentation of that setting.
    ISR_FOLLOWS_THE_LAG,
    /// Each change of a partition increases its partition epoch. A new leader or a removed replica
    /// increases its leader epoch. KIP-455, KIP-631.
    EPOCHS_INCREASE,
    /// A PartitionChangeRecord changes exactly the fields that it has. KIP-631, KIP-858, KIP-966.
    PARTITION_FOLLOWS_ITS_RECORDS,
    /// The ISR and the ELR are disjoint sets of replicas, and the leader is in the ISR. KIP-966.
    MEMBERS_ARE_REPLICAS,
    /// No leader or ISR member is fenced, shutting down, or in a log directory that has failed.
    /// KIP-841, KIP-858.
    ISR_MEMBERS_ARE_ACTIVE,
    /// A leader comes from the ISR or the ELR. The exceptions are an unclean election that the
    /// topic allows, and the recovery if both are empty. KIP-704, KIP-966.
    ELECTIONS_ARE_CLEAN,
    /// After a power loss of all replicas, the recovery elects no log that is a prefix of another
    /// one. Logs that are empty or have had invalid bytes are not compared.
    /// `docs/developing/repair.md`, "Elections and reassignments".
    RECOVERY_ELECTS_LONGEST_LOG,
    /// A partition gets a leader as soon as an eligible replica is active. KIP-631, KIP-966.
    ELIGIBLE_REPLICAS_ARE_ELECTED,
    /// The last member of an ISR stays in it if there is no ELR, and if it only cannot write.
    /// Kafka's design, "Unclean leader election"; decision 19.
    LAST_ISR_MEMBER_STAYS,
    /// The ELR has the replicas that have left the ISR since it fell below its minimum, and is
    /// empty otherwise. KIP-966.
    ELR_FOLLOWS_THE_ISR,
    /// With ELR, no broker has its own `min.insync.replicas`. Kafka's documentation of ELR.
    ELR_NEEDS_UNIFORM_MIN_ISR,
    /// A broker reports a power loss when it registers, and then leaves all ELRs. KIP-966.
    UNCLEAN_SHUTDOWN_ENDS_ELIGIBILITY,
    /// A reassignment removes the old replicas only when the new ones are in sync. KIP-455.
    REASSIGNMENT_AWAITS_NEW_REPLICAS,

    // Producers and transactions.

    /// A leader appends the batches of a producer epoch once each, without a gap in their sequence
    /// numbers, which start at 0 in a new epoch. KIP-98, KIP-360.
    SEQUENCES_ARE_CONTIGUOUS,
    /// A leader appends no batch or marker with an older epoch than the producer's last. KIP-98.
    PRODUCER_EPOCH_NEVER_DECREASES,
    /// An acknowledged batch, or its original if it is a retry, is at the acknowledged offset. With
    /// `acks=all`, the ISR has stored it there. KIP-98.
    ACKNOWLEDGED_OFFSET_HAS_BATCH,
    /// A leader does not refuse the next batch of a producer because of its sequence number or its
    /// epoch. KIP-98, KIP-360.
    NEXT_BATCH_IS_ACCEPTED,
    /// A leader recognizes the retries of the last five batches of a producer. Kafka's
    /// documentation of `max.in.flight.requests.per.connection`.
    RETRY_IS_RECOGNIZED,
    /// The retries of an idempotent producer write no record twice, not even with a new epoch or
    /// producer id. Kafka's documentation of `enable.idempotence`.
    NO_DUPLICATES,
    /// An idempotent producer that follows the protocol gets no error that ends it. KIP-360.
    PRODUCER_GETS_NO_FATAL_ERROR,
    /// Each replica has the producer state that follows from its log, also after a restart or a
    /// truncation. Batches below the log start offset need not keep a transaction open. KIP-98,
    /// KIP-664.
    PRODUCER_STATE_MATCHES_LOG,
    /// No two producers get the same id and epoch, and each id is from a committed block. KIP-98,
    /// KIP-730.
    PRODUCER_IDS_ARE_UNIQUE,

    /// The records of a transactional id follow the coordinator's state machine. Its epoch never
    /// decreases, and a transaction keeps its partitions, start and timeout. KIP-98, KIP-890.
    TRANSACTION_STATES_ARE_LEGAL,
    /// A transaction ends as its current producer has requested. Otherwise it is aborted with a new
    /// epoch, and only for a new producer or after its timeout. KIP-98.
    OUTCOME_NEEDS_CAUSE,
    /// InitProducerId, AddPartitionsToTxn and EndTxn succeed only when their record is replicated,
    /// and EndTxn only with the outcome of the transaction. KIP-98, KIP-890.
    COORDINATOR_RESPONDS_AFTER_COMMIT,
    /// A running producer gets the next epoch only if no other producer has replaced it, and
    /// the current coordinator lets no replaced producer end a transaction. KIP-360, KIP-98.
    FENCED_PRODUCER_STAYS_FENCED,
    /// A coordinator returns no fatal error for a valid request of the current producer, or for a
    /// retry of its EndTxn. KIP-98, KIP-890.
    CURRENT_PRODUCER_IS_NOT_FENCED,
    /// A leader appends transactional data only inside an ongoing transaction that includes the
    /// partition, so that no transaction hangs. KIP-890.
    DATA_NEEDS_TRANSACTION,
    /// Each marker follows a replicated prepare record with its outcome and epoch. KIP-98.
    MARKER_NEEDS_PREPARE,
    /// A transaction completes only when each of its partitions has replicated the marker. KIP-98.
    COMPLETION_NEEDS_ALL_MARKERS,
    /// A marker has the leader epoch of its coordinator, and a leader refuses it after a marker of
    /// a later coordinator. KIP-98.
    OLD_COORDINATOR_IS_FENCED,
    /// With `transaction.version` 2, a late marker does not end the next transaction. KIP-1228.
    LATE_MARKER_IS_REFUSED,
    /// The coordinator aborts an abandoned transaction, also after a failover. KIP-98.
    ABANDONED_TRANSACTIONS_END,

    /// The last stable offset passes a transaction only when its marker is below the high
    /// watermark, and limits all reads with `read_committed`. KIP-98.
    STABLE_OFFSET_WAITS_FOR_MARKERS,
    /// The last stable offset advances to the first open transaction or the high watermark. KIP-98.
    STABLE_OFFSET_ADVANCES,
    /// With the aborted transactions in a Fetch response, a consumer skips exactly the aborted
    /// batches. KIP-98.
    ABORTED_TRANSACTIONS_ARE_LISTED,
    /// An offset in a transaction takes effect only with the commit, and is reported as unstable
    /// until then. KIP-98, KIP-447.
    OFFSETS_FOLLOW_TRANSACTION,

    // Classic and consumer groups.

    /// A response of a group coordinator reveals only records that the whole ISR of its partition
    /// has. KIP-848.
    GROUP_RESPONSE_IS_REPLICATED,
    /// Each later leader of the partition has the records that a group coordinator has revealed.
    /// KIP-848.
    GROUP_STATE_SURVIVES,
    /// After each batch, the records of a group describe one group of one type. No record of a
    /// removed member remains, and no instance id has two members. KIP-848, KIP-345.
    GROUP_RECORDS_ARE_CONSISTENT,
    /// Generations, group epochs, assignment epochs and member epochs never decrease, also across a
    /// conversion. A member keeps its epoch until it has revoked its partitions. KIP-848.
    GROUP_EPOCHS_INCREASE,
    /// A change of the members or of their subscriptions starts a new group epoch. KIP-848.
    GROUP_CHANGE_STARTS_EPOCH,
    /// A target assignment gives each partition of a topic to exactly one subscriber. KIP-848.
    GROUP_TARGET_IS_COMPLETE,
    /// A member receives a partition only after its previous owner has reported the revocation, or
    /// was removed. KIP-848.
    GROUP_OWNERSHIP_IS_EXCLUSIVE,
    /// The assignment epoch of a partition is the member epoch in which its owner has received it.
    /// KIP-1251.
    GROUP_ASSIGNMENT_EPOCH_IS_KEPT,
    /// A coordinator accepts exactly the heartbeats of current members with a valid epoch. It
    /// returns the stored epoch, and the assignment if the member may lack it. Each heartbeat moves
    /// the member as far towards its target as possible. KIP-848.
    CONSUMER_HEARTBEAT_IS_CORRECT,
    /// A coordinator accepts the classic requests of current members with the current generation,
    /// and fences all others. It returns the stored assignment. KIP-345, KIP-848.
    CLASSIC_RESPONSE_IS_CORRECT,
    /// A coordinator fences a generation as soon as it has announced a later one, and a member as
    /// soon as it has left or was replaced. A rebalance ends only with a new generation. KIP-345,
    /// the protocol guide.
    CLASSIC_FENCING_IS_IMMEDIATE,
    /// A generation has one leader, and one assignment, which that leader has sent. The protocol
    /// guide, "JoinGroup" and "SyncGroup".
    CLASSIC_GENERATION_IS_UNIQUE,
    /// A member stays in its group until it leaves, is replaced, or exceeds its session timeout or
    /// its rebalance timeout. KIP-62, KIP-345, KIP-848.
    GROUP_MEMBER_IS_KEPT,
    /// A working coordinator removes a member that exceeds its session timeout or its rebalance
    /// timeout, also if it knows that member only from the log. KIP-62, KIP-848.
    GROUP_MEMBER_EXPIRES,
    /// A working coordinator responds to JoinGroup and SyncGroup within the rebalance timeout.
    /// KIP-62.
    CLASSIC_REBALANCE_ENDS,
    /// Without faults, all members reach one epoch, and each subscribed partition gets one owner.
    /// This includes partitions that are added later. KIP-848, the protocol guide.
    GROUP_CONVERGES,
    /// The description of a consumer group, or of a stable classic group, equals its records.
    /// KIP-848.
    GROUP_DESCRIPTION_IS_CORRECT,
    /// A coordinator accepts exactly the offsets of members whose epoch is valid for the
    /// partitions, and those of other clients while the group is empty. KIP-447, KIP-848, KIP-1251.
    OFFSET_COMMIT_IS_FENCED,
    /// An acknowledged offset is in the log as it was sent, and a rejected one never is. The
    /// documentation, "Consumer Offset Tracking".
    OFFSET_COMMIT_IS_STORED,
    /// OffsetFetch fences stale members, and returns offsets that are at least as new as all
    /// earlier responses of the coordinator and its predecessors. KIP-447, KIP-848.
    OFFSET_FETCH_IS_CORRECT,
    /// An offset disappears only on request or after the retention time, and not while a member
    /// subscribes to its topic. KIP-211, KIP-496.
    OFFSET_IS_RETAINED,
    /// A running coordinator deletes the offsets of a deleted topic. Kafka's
    /// `GroupCoordinator.onPartitionsDeleted`.
    OFFSETS_END_WITH_TOPIC,
    /// An acknowledged deletion has removed the offsets or the group, and an unused offset or an
    /// empty group can be deleted. KIP-229, KIP-496.
    GROUP_DELETION_IS_CORRECT,

    // Share and streams groups.

    /// A heartbeat is accepted if and only if it has the epoch of its member, or the previous one
    /// after a lost response. An instance id has one member at a time. KIP-932, KIP-1071.
    SHARE_STREAMS_FENCING,
    /// The epoch and the assignment in a heartbeat response are replicated in `__consumer_offsets`.
    /// KIP-848.
    SHARE_STREAMS_RESPONSE_IS_STORED,
    /// The group epoch, the assignment epoch and the member epochs never decrease, also across a
    /// failover, and none exceeds the group epoch. KIP-932, KIP-1071.
    SHARE_STREAMS_EPOCHS_INCREASE,
    /// A member is removed only if it leaves, or exceeds its session or rebalance timeout. A new
    /// coordinator starts both timeouts again. KIP-932, KIP-1071.
    SHARE_STREAMS_MEMBER_STAYS,
    /// A member that exceeds its session or rebalance timeout is removed, also after a failover.
    /// KIP-932, KIP-1071.
    SHARE_STREAMS_MEMBER_EXPIRES,
    /// A target assignment has each initialized partition of a share group, or each task of a
    /// streams group with its standby replicas. KIP-932, KIP-1071.
    SHARE_STREAMS_TARGET_IS_COMPLETE,
    /// Each change of the members leads to a new assignment, and each heartbeat moves its member as
    /// far towards the target as the other members permit. KIP-932, KIP-1071.
    SHARE_STREAMS_GROUP_CONVERGES,

    /// An active task has at most one owner. KIP-1071.
    STREAMS_ONE_ACTIVE_OWNER,
    /// A process has each task at most once, whether active or standby. KIP-1071.
    STREAMS_ONE_COPY_PER_PROCESS,
    /// A member owns a task until a valid heartbeat reports that it has stopped the task. KIP-1071.
    STREAMS_REVOCATION_IS_CONFIRMED,
    /// A member commits and fetches offsets with its current epoch. A commit may have an earlier
    /// epoch since which the member has owned the task. KIP-1071, KIP-1251.
    STREAMS_OFFSET_FENCING,

    /// A leader does not deliver a record again before its holder releases it, the holder's session
    /// ends, or the lock expires. KIP-932.
    SHARE_LOCK_IS_EXCLUSIVE,
    /// A lock that is not renewed ends after the lock duration. KIP-932, KIP-1222.
    SHARE_LOCK_EXPIRES,
    /// Only the member that holds a record can acknowledge it, and only once. KIP-932.
    SHARE_ONLY_HOLDER_ACKNOWLEDGES,
    /// The holder of a record can acknowledge it for the whole duration of its lock, which a
    /// renewal starts again. KIP-932, KIP-1222.
    SHARE_HOLDER_CAN_ACKNOWLEDGE,
    /// An acknowledgement is replicated in `__share_group_state` before it is confirmed. KIP-932.
    SHARE_ACKNOWLEDGEMENT_IS_STORED,
    /// After a confirmed acknowledgement, no leader delivers an accepted or rejected record again,
    /// and a released one has a higher delivery count. KIP-932.
    SHARE_ACKNOWLEDGEMENT_LASTS,
    /// The delivery count increases by one with each delivery, and never exceeds the limit.
    /// KIP-932.
    SHARE_DELIVERY_COUNT,
    /// A record is stored as acknowledged only after its acceptance, and as archived only after its
    /// rejection or its last delivery. KIP-932.
    SHARE_STATE_FOLLOWS_ACKNOWLEDGEMENTS,
    /// The start offset passes only finished or aborted records, and a response contains each
    /// record that it acquires. KIP-932.
    SHARE_SKIPS_NO_RECORD,
    /// Only records below the high watermark are acquired, and with `read_committed` only those of
    /// committed transactions. KIP-932.
    SHARE_DELIVERS_COMMITTED_RECORDS,
    /// In the mode `record_limit`, a fetch acquires at most the requested number of records.
    /// KIP-1206.
    SHARE_RECORD_LIMIT,
    /// A share session accepts each epoch once, and in order. KIP-932.
    SHARE_SESSION_EPOCHS,

    /// The share coordinator refuses a request if and only if its state epoch or its leader epoch
    /// is stale. KIP-932.
    SHARE_STATE_FENCING,
    /// A response of the share coordinator matches a replicated state. That state includes the
    /// write, or the leader epoch of the read. KIP-932.
    SHARE_STATE_RESPONSE_IS_STORED,
    /// The epochs, the start offset and the progress of each record never go back, also in
    /// snapshots and across a failover. A group initializes each partition once. KIP-932.
    SHARE_STATE_NEVER_REGRESSES,
    /// The log of the share coordinator keeps the latest snapshot of each state. KIP-932.
    SHARE_STATE_SURVIVES_PRUNING,

    // Retention, compaction and tiered storage.

    /// A fetch from either tier returns the committed records in order, and skips only those that
    /// compaction may have removed. Kafka's design documentation, KIP-405.
    FETCH_RETURNS_COMMITTED_RECORDS,
    /// The aborted transactions in a Fetch response cover exactly its aborted records, also after a
    /// compaction or an upload. KIP-98, KIP-405.
    FETCH_LISTS_ABORTED_TRANSACTIONS,
    /// A search by timestamp finds the first retained record that is not older. KIP-79, KIP-405.
    SEARCH_FINDS_FIRST_RECORD,

    /// A record leaves both tiers only beyond `retention.ms` or `retention.bytes`, by DeleteRecords
    /// or by compaction. Topic configuration, KIP-33, KIP-107, KIP-405.
    RECORDS_ARE_RETAINED,
    /// The log start offset never passes the high watermark. KIP-107.
    ONLY_COMMITTED_RECORDS_ARE_DELETED,
    /// DeleteRecords succeeds only when the live replicas have the new log start offset. KIP-107.
    DELETION_REACHES_ALL_REPLICAS,
    /// The log start offset of a replica never decreases, and it serves no earlier record. KIP-107.
    DELETED_RECORDS_DO_NOT_RETURN,
    /// A broker deletes a replica only with its topic, or after a reassignment or a move. KIP-516.
    ASSIGNED_REPLICAS_ARE_KEPT,
    /// A broker deletes or sets aside the replicas that it no longer has. KIP-455, KIP-516.
    UNASSIGNED_REPLICAS_ARE_REMOVED,
    /// A topic never inherits the records of a deleted topic with the same name. KIP-516.
    NEW_TOPICS_START_EMPTY,

    /// Compaction changes only records below the last stable offset. KIP-98.
    ONLY_STABLE_RECORDS_ARE_COMPACTED,
    /// Compaction removes a record only if a later committed one has its key, if it is aborted, or
    /// if it is a tombstone or a marker past its delete horizon. Kafka's design documentation.
    COMPACTION_KEEPS_LATEST_RECORDS,
    /// Compaction removes no record that is younger than `min.compaction.lag.ms`. KIP-58.
    COMPACTION_RESPECTS_LAG,
    /// Compaction keeps the offsets, the order and the content of the remaining records, and brings
    /// none back. Kafka's design documentation.
    COMPACTION_ONLY_REMOVES,
    /// Compaction keeps the last batch of an active producer, at least as an empty one. KIP-98.
    COMPACTION_KEEPS_PRODUCER_STATE,
    /// A tombstone or a marker stays for `delete.retention.ms`, and each replica keeps it as long
    /// as it has a record to which it applies. KIP-534, decision 26.
    TOMBSTONES_ARE_RETAINED,

    /// A leader uploads only records below the last stable offset. KIP-405.
    ONLY_STABLE_RECORDS_ARE_UPLOADED,
    /// The objects of a readable remote segment exist, equal the committed log, and match their
    /// metadata. They may lack batches below the log start offset. KIP-405, KIP-1058.
    REMOTE_SEGMENTS_ARE_COMPLETE,
    /// A retained record leaves the local disk only beyond the local retention, and after its
    /// remote copy is committed. A violation is reported as [`RECORDS_ARE_RETAINED`]. KIP-405.
    LOCAL_DELETION_NEEDS_REMOTE_COPY,
    /// In a healthy cluster, each replica deletes its expired segments, uploads or compacts the
    /// others, and the leader deletes the expired objects. Topic configuration, KIP-405.
    OBSOLETE_RECORDS_ARE_REMOVED,

    // Availability.

    /// After the last fault, the cluster recovers and serves each request within the sum of its
    /// timeouts. Raft 5.6, KIP-595, KIP-631.
    PROGRESS_AFTER_FAULTS,
    /// Writes, transactions and changes of the metadata succeed in the same time while nodes stay
    /// down, paused or cut off, if a majority of the voters and the minimum ISR remain. Raft 2,
    /// KIP-631, KIP-966, KIP-996.
    PROGRESS_WITH_SUFFICIENT_NODES,
    /// The health check names each absent node and each hanging disk, and the partitions of a
    /// leader that its followers cannot reach. `docs/operating/replica-states.md`.
    HEALTH_NAMES_CAUSE,
    /// A node completes its shutdown unless a fault blocks it. KIP-631.
    SHUTDOWN_COMPLETES,
}
