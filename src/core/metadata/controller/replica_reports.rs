//! Reports of the brokers about their logs, with which the controller avoids discarding the last
//! copy of a record (`docs/developing/repair.md`).
//!
//! If the ISR and the eligible leader replicas (ELR, KIP-966) of a partition are empty, Kafka
//! elects the last known leader. That broker may have lost the end of its log in a crash, and the
//! other replicas would then truncate their copies. This controller therefore waits for reports
//! about their logs, for up to `ottla.unclean.recovery.timeout.ms`, and elects a replica that has
//! more records. It also delays the end of a reassignment while a remaining replica is *damaged*,
//! that is, has records that cannot be read until they are repaired from another replica.
//!
//! Each heartbeat of an Ottla broker contains a complete report, so a new active controller needs
//! no state. Brokers of Apache Kafka send none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::schema::{Reader, Schema, Writer};
use ottla_base::{TopicIdPartition, Uuid, record_schema};
use ottla_config::{Settings as _, keys};

use super::Controller;
use crate::image::{Broker, Image};
use crate::records::Record;

record_schema! {
    /// State of the replicas of a broker. The lists are empty in a healthy cluster.
    pub struct ReplicaReport: versions 0..=0, flexible 0.. {
        /// Logs of the replicated partitions whose ISR is empty, except those that cannot be read.
        leaderless: Vec<ReportedLog>;
        /// Replicas with damage that is not repaired yet.
        damaged: Vec<DamagedReplica>;
        /// `ottla.broker.max.replicas`, or 0 if the broker has no limit.
        replicas_max: i32, tag 0;
        /// Online log directories that reject writes.
        full_dirs: Vec<Uuid>, tag 1;
        /// Log directories in which a write has not returned for several seconds.
        hanging_dirs: Vec<Uuid>, tag 2;
    }

    /// The log of a replica, with the data that is needed to compare it with other logs.
    pub struct ReportedLog {
        topic_id: Uuid;
        partition: i32;
        /// Leader epoch of the partition. It has no leader in this epoch, so the end of the log
        /// cannot change.
        leader_epoch: i32;
        start_offset: i64;
        end_offset: i64;
        /// The latest leader epochs that have records, oldest first. An empty log has the epoch in
        /// which it ends, if that is known.
        epochs: Vec<ReportedEpoch>;
        /// Whether the replica was eligible until its broker crashed, and appears to have lost
        /// nothing. A last known leader with this flag is elected without waiting for reports.
        appears_intact: bool, tag 0;
    }

    /// A leader epoch and the offset of its first record.
    pub struct ReportedEpoch {
        epoch: i32;
        start_offset: i64;
    }

    pub struct DamagedReplica {
        topic_id: Uuid;
        partition: i32;
    }
}

impl ReplicaReport {
    /// Returns the value of the tagged field in a BrokerHeartbeat request, or `None` if the report
    /// is too large.
    pub fn to_bytes(&self) -> Option<Bytes> {
        let mut writer = Writer::new();
        self.encode(&mut writer, Self::VERSION_MAX).ok()?;
        Some(writer.into_bytes())
    }

    /// Returns `None` if the bytes are invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(&mut Reader::new(bytes), Self::VERSION_MAX).ok()
    }
}

impl ReportedLog {
    /// Returns the leader epoch of the last record before `offset`.
    fn epoch_before(&self, offset: i64) -> Option<i32> {
        let entry = self
            .epochs
            .iter()
            .rfind(|entry| entry.start_offset < offset);
        entry.map(|entry| entry.epoch)
    }

    /// Returns whether this log is a longer version of `other`: it ends later, and has not diverged
    /// from `other`. Two logs with the same leader epoch at an offset are equal up to that offset
    /// (KIP-101).
    ///
    /// A later epoch alone proves nothing: its records may be uncommitted, and may replace records
    /// that were committed afterwards.
    fn extends(&self, other: &Self) -> bool {
        self.end_offset > other.end_offset && !self.may_have_diverged_from(other)
    }

    /// Returns whether this log may differ from a shorter log before the end of that log.
    fn may_have_diverged_from(&self, shorter: &Self) -> bool {
        // An empty log has no record to compare, only the epoch in which it ends, if that is known.
        let is_shorter_empty = shorter.start_offset >= shorter.end_offset;
        if is_shorter_empty {
            let end = shorter.epochs.last();
            return end.is_some_and(|entry| !self.has_reached_epoch(entry.epoch));
        }

        // Without the epoch of the last record, a divergence cannot be ruled out.
        let Some(shorter_epoch) = shorter.last_epoch() else {
            return true;
        };

        // If both logs contain the offset of that record, its epochs must match.
        if self.start_offset < shorter.end_offset {
            return self.epoch_before(shorter.end_offset) != Some(shorter_epoch);
        }

        // The logs have no offset in common. If this log ends in an earlier epoch although it is
        // longer, it has missed an unclean election of the other replica.
        !self.has_reached_epoch(shorter_epoch)
    }

    /// Returns whether the last record is known to have this leader epoch or a later one.
    fn has_reached_epoch(&self, epoch: i32) -> bool {
        self.last_epoch().is_some_and(|last| last >= epoch)
    }

    /// Returns the leader epoch of the last record.
    fn last_epoch(&self) -> Option<i32> {
        self.epoch_before(self.end_offset)
    }
}

/// The latest report of each broker.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaReports {
    by_broker: BTreeMap<i32, BrokerReport>,
}

/// A [`ReplicaReport`] as the controller keeps it, indexed by partition.
#[derive(Clone, Debug, Default)]
struct BrokerReport {
    /// Whether the broker has sent no heartbeat since this controller became active.
    is_pending: bool,
    logs: BTreeMap<TopicIdPartition, ReceivedLog>,
    damaged: BTreeSet<TopicIdPartition>,
    replicas_max: Option<usize>,
    full_dirs: Vec<Uuid>,
    has_hanging_dir: bool,
}

#[derive(Clone, Debug)]
struct ReceivedLog {
    log: ReportedLog,
    /// Remaining time for which the election waits for the other replicas. It runs only while this
    /// replica could be elected.
    wait_ms: i64,
}

/// What the controller knows about the log of a replica.
#[derive(Clone, Copy)]
enum LogState<'a> {
    /// The broker may still report the log.
    Awaited,
    /// The broker is unregistered, sends no reports, or has lost the log directory.
    Unavailable,
    Reported(&'a ReceivedLog),
}

impl BrokerReport {
    /// Indexes a report by partition. `wait_ms` returns the remaining wait of a leaderless
    /// partition.
    fn new(report: &ReplicaReport, wait_ms: impl Fn(TopicIdPartition) -> i64) -> Self {
        let mut logs = BTreeMap::new();
        for log in &report.leaderless {
            let id = id_of(log.topic_id, log.partition);
            let received = ReceivedLog {
                log: log.clone(),
                wait_ms: wait_ms(id),
            };
            logs.insert(id, received);
        }

        let damaged = report
            .damaged
            .iter()
            .map(|replica| id_of(replica.topic_id, replica.partition))
            .collect();
        let replicas_max = usize::try_from(report.replicas_max).ok();

        Self {
            is_pending: false,
            logs,
            damaged,
            replicas_max: replicas_max.filter(|max| *max > 0),
            full_dirs: report.full_dirs.clone(),
            has_hanging_dir: !report.hanging_dirs.is_empty(),
        }
    }

    /// Returns whether the report can start or end the wait of an election or a reassignment.
    fn affects_waits(&self) -> bool {
        self.is_pending || !self.logs.is_empty() || !self.damaged.is_empty()
    }
}

impl ReplicaReports {
    /// Returns the state of a new active controller. Fenced brokers send a report before they are
    /// unfenced.
    pub fn pending(image: &Image) -> Self {
        let pending = BrokerReport {
            is_pending: true,
            ..BrokerReport::default()
        };
        let by_broker = image
            .brokers
            .values()
            .filter(|broker| !broker.fenced)
            .map(|broker| (broker.id, pending.clone()))
            .collect();
        Self { by_broker }
    }

    /// Returns whether the replica of an active broker is damaged, or may be because its first
    /// report is missing.
    pub fn may_be_damaged(&self, broker_id: i32, id: TopicIdPartition) -> bool {
        let report = self.by_broker.get(&broker_id);
        report.is_some_and(|report| report.is_pending || report.damaged.contains(&id))
    }

    pub fn is_damaged(&self, broker_id: i32, id: TopicIdPartition) -> bool {
        let report = self.by_broker.get(&broker_id);
        report.is_some_and(|report| report.damaged.contains(&id))
    }

    pub fn full_dirs(&self, broker_id: i32) -> &[Uuid] {
        let report = self.by_broker.get(&broker_id);
        report.map_or(&[], |report| &report.full_dirs)
    }

    pub fn has_hanging_dir(&self, broker_id: i32) -> bool {
        let report = self.by_broker.get(&broker_id);
        report.is_some_and(|report| report.has_hanging_dir)
    }

    /// Returns the maximum number of replicas of a broker, if it has reported one.
    pub fn replicas_max(&self, broker_id: i32) -> Option<usize> {
        self.by_broker.get(&broker_id)?.replicas_max
    }

    /// Returns what is known about the log of the partition's replica on this broker.
    fn log_state(&self, partition: &Leaderless<'_>, broker_id: i32) -> LogState<'_> {
        let Some(broker) = partition.image.brokers.get(&broker_id) else {
            return LogState::Unavailable;
        };
        // A broker that is fenced or shutting down may return and report its log.
        if !broker.is_active() {
            return LogState::Awaited;
        }

        // An active broker without an entry sends no reports.
        let Some(report) = self.by_broker.get(&broker_id) else {
            return LogState::Unavailable;
        };
        // The broker is active, so a replica that cannot lead has lost its log directory.
        if !(partition.is_alive)(broker_id) {
            return LogState::Unavailable;
        }

        // A report from another leader epoch does not count, because the log may have changed
        // since.
        match report.logs.get(&partition.id) {
            Some(received) if received.log.leader_epoch == partition.leader_epoch => {
                LogState::Reported(received)
            }
            _ => LogState::Awaited,
        }
    }

    /// Returns the replica to elect: the last known leader, unless another log extends its log.
    /// Returns `None` if the election must wait for reports.
    pub fn most_complete_replica(&self, partition: &Leaderless<'_>) -> Option<i32> {
        let others: Vec<(i32, LogState<'_>)> = partition
            .replicas
            .iter()
            .filter(|id| **id != partition.last_leader)
            .map(|id| (*id, self.log_state(partition, *id)))
            .collect();
        let has_nothing_to_compare = others
            .iter()
            .all(|(_, state)| matches!(state, LogState::Unavailable));
        if has_nothing_to_compare {
            return Some(partition.last_leader);
        }

        // The other logs are compared with that of the last leader, so its report is needed first.
        // If it cannot be awaited, elect the last leader as Kafka does.
        let last = match self.log_state(partition, partition.last_leader) {
            LogState::Reported(last) => last,
            LogState::Awaited if partition.may_wait => return None,
            LogState::Awaited | LogState::Unavailable => return Some(partition.last_leader),
        };

        // A replica that has not reported yet may have the longest log. Wait for it until the
        // timeout, unless the last leader appears to have lost nothing.
        let lacks_reports = others
            .iter()
            .any(|(_, state)| matches!(state, LogState::Awaited));
        let should_wait = partition.may_wait && last.wait_ms > 0 && !last.log.appears_intact;
        if lacks_reports && should_wait {
            return None;
        }

        Some(longest_extension(&last.log, &others).unwrap_or(partition.last_leader))
    }
}

/// Returns the replica with the most complete of the reported logs that extend `base`.
fn longest_extension(base: &ReportedLog, replicas: &[(i32, LogState<'_>)]) -> Option<i32> {
    let completeness = |log: &ReportedLog| (log.last_epoch(), log.end_offset);

    let mut best: Option<(i32, &ReportedLog)> = None;
    for (id, state) in replicas {
        let LogState::Reported(received) = state else {
            continue;
        };
        let log = &received.log;

        // Of equal logs, the first is kept, because it belongs to the more preferred replica.
        let is_better = best.is_none_or(|(_, best_log)| completeness(log) > completeness(best_log));
        if log.extends(base) && is_better {
            best = Some((*id, log));
        }
    }
    best.map(|(id, _)| id)
}

/// A partition whose ISR and ELR are empty, and whose last known leader can be elected.
pub(super) struct Leaderless<'a> {
    pub image: &'a Image,
    pub id: TopicIdPartition,
    pub leader_epoch: i32,
    pub replicas: &'a [i32],
    pub last_leader: i32,
    /// Returns whether a replica can lead.
    pub is_alive: &'a dyn Fn(i32) -> bool,
    /// False for an unclean election, which prefers availability.
    pub may_wait: bool,
}

impl Controller {
    /// Replaces the report of a broker whose previous heartbeat was `elapsed_ms` ago. Returns
    /// whether the change may end the wait of a partition.
    pub(super) fn record_report(
        &mut self,
        image: &Image,
        broker: &Broker,
        report: Option<&ReplicaReport>,
        elapsed_ms: i64,
    ) -> bool {
        let timeout_ms = self.config.get(keys::OTTLA_UNCLEAN_RECOVERY_TIMEOUT_MS);
        let reports = &mut Arc::make_mut(&mut self.reports).by_broker;
        let previous = reports.remove(&broker.id).unwrap_or_default();
        // The broker sends no reports, so the partitions that have waited for one can proceed.
        let Some(report) = report else {
            return previous.affects_waits();
        };

        // The wait counts down only while this replica could be elected, and otherwise starts
        // again.
        let remaining_wait_ms = |id: TopicIdPartition| {
            let is_waiting = broker.is_active() && lacks_eligible_replicas(image, id);
            match previous.logs.get(&id) {
                Some(earlier) if is_waiting => earlier.wait_ms.saturating_sub(elapsed_ms),
                _ => timeout_ms,
            }
        };
        let current = BrokerReport::new(report, remaining_wait_ms);

        // A wait can end because the old report no longer blocks a partition, or because the new
        // one contains an awaited log or has reached its timeout.
        let may_end_wait = previous.affects_waits() || current.affects_waits();
        reports.insert(broker.id, current);
        may_end_wait
    }

    /// Runs the elections and completes the reassignments that no longer wait for a report or for
    /// the end of a maintenance (the planned stop of a broker).
    pub(super) fn delayed_changes(&self, image: &Image) -> Vec<Record> {
        self.pending_changes(image, |partition| {
            let is_removing_replicas = partition.has_leader() && !partition.removing.is_empty();
            partition.lacks_eligible_replicas() || is_removing_replicas
        })
    }
}

/// Returns whether the partition exists, and its ISR and ELR are empty.
fn lacks_eligible_replicas(image: &Image, id: TopicIdPartition) -> bool {
    let topic = image.topics.by_id(id.topic_id);
    let partition = topic.and_then(|topic| topic.partitions.get(&id.partition));
    partition.is_some_and(|partition| partition.lacks_eligible_replicas())
}

fn id_of(topic_id: Uuid, partition: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition,
    }
}

#[cfg(test)]
mod tests {
    //! Tests of elections and reassignments that depend on the reports of the brokers.

    use ottla_base::TopicPartition;

    use super::*;
    use crate::controller::tests::{config, elr_cluster};
    use crate::controller::{AlterOptions, ElectionKind, Heartbeat, Reassignment};
    use crate::delta::Delta;
    use crate::image::topics::{NO_LEADER, RECOVERING};
    use crate::image::{ConfigResource, Partition};
    use crate::records::{PartitionRecord, TopicRecord};

    const TOPIC_ID: Uuid = Uuid::from_u128(1000);
    const LEADER_EPOCH: i32 = 9;
    const TIMEOUT_MS: i64 = 300_000;

    /// Three brokers and one partition.
    struct Cluster {
        controller: Controller,
        image: Image,
        now_ms: i64,
    }

    impl Cluster {
        fn new(partition: PartitionRecord) -> Self {
            let mut cluster = Self {
                controller: Controller::new(config(), 1),
                image: elr_cluster(&[(1, true), (2, true), (3, true)]),
                now_ms: 0,
            };

            let name = "t".to_owned();
            let topic_id = TOPIC_ID;
            let partition = PartitionRecord {
                topic_id,
                partition_id: 0,
                leader_epoch: LEADER_EPOCH,
                ..partition
            };
            cluster.apply(vec![
                TopicRecord { name, topic_id }.into(),
                partition.into(),
            ]);
            cluster
        }

        /// All replicas have crashed. Broker 1 is the last known leader.
        fn crashed(replicas: &[i32], elr: &[i32]) -> Self {
            Self::new(PartitionRecord {
                replicas: replicas.to_vec(),
                leader: NO_LEADER,
                eligible_leader_replicas: Some(elr.to_vec()),
                last_known_elr: Some(vec![1]),
                ..PartitionRecord::default()
            })
        }

        /// All replicas are in sync, and the one on broker 2 is damaged.
        fn damaged() -> Self {
            let mut cluster = Self::new(PartitionRecord {
                replicas: vec![1, 2, 3],
                isr: vec![1, 2, 3],
                leader: 1,
                ..PartitionRecord::default()
            });
            for id in 1..=3 {
                cluster.report_damage(id, id == 2);
            }
            cluster
        }

        fn apply(&mut self, records: Vec<Record>) {
            for record in records {
                let offset = self.image.offset + 1;
                self.image
                    .apply(&record, offset, &mut Delta::default())
                    .unwrap();
            }
        }

        fn partition(&self) -> &Partition {
            self.image.partition("t", 0).unwrap()
        }

        /// Returns the leader after the heartbeat.
        fn heartbeat(&mut self, broker_id: i32, report: Option<ReplicaReport>) -> i32 {
            let request = Heartbeat {
                broker_id,
                broker_epoch: self.image.brokers[&broker_id].epoch,
                current_metadata_offset: self.image.offset,
                report: report
                    .map(|report| ReplicaReport::from_bytes(&report.to_bytes().unwrap()).unwrap()),
                ..Heartbeat::default()
            };

            let outcome = self
                .controller
                .heartbeat(&self.image, &request, self.now_ms);
            self.apply(outcome.unwrap().records);
            self.partition().leader
        }

        fn report(&mut self, broker_id: i32, log: ReportedLog) -> i32 {
            let report = ReplicaReport {
                leaderless: vec![log],
                ..ReplicaReport::default()
            };
            self.heartbeat(broker_id, Some(report))
        }

        fn report_damage(&mut self, broker_id: i32, is_damaged: bool) {
            let replica = DamagedReplica {
                topic_id: TOPIC_ID,
                partition: 0,
            };
            let report = ReplicaReport {
                damaged: Vec::from_iter(is_damaged.then_some(replica)),
                ..ReplicaReport::default()
            };
            self.heartbeat(broker_id, Some(report));
        }

        fn fail_over(&mut self) {
            self.controller = Controller::new(config(), 2);
            self.controller.activate(&self.image, self.now_ms);
        }

        fn elect(&mut self, kind: ElectionKind) -> i32 {
            let outcome = self.controller.elect_leaders(&self.image, kind, None);
            self.apply(outcome.records);
            self.partition().leader
        }

        fn reassign(&mut self, replicas: &[i32]) {
            let request = Reassignment {
                partition: TopicPartition::new("t", 0),
                replicas: Some(replicas.to_vec()),
                expected: None,
            };
            let outcome = self
                .controller
                .alter_reassignments(&self.image, &[request], true);
            self.apply(outcome.records);
        }

        fn unregister(&mut self, broker_id: i32) {
            let outcome = self.controller.unregister_broker(&self.image, broker_id, 0);
            self.apply(outcome.unwrap().records);
        }
    }

    /// Returns a log with a record for each digit, which is its leader epoch. `-` is a deleted
    /// record, and `?` one without a reported epoch.
    fn log(records: &str) -> ReportedLog {
        let epochs = (0..)
            .zip(records.chars())
            .filter_map(|(start_offset, digit)| {
                let epoch = digit.to_digit(10)? as i32;
                Some(ReportedEpoch {
                    epoch,
                    start_offset,
                })
            });
        let mut epochs: Vec<_> = epochs.collect();
        epochs.dedup_by_key(|entry| entry.epoch);

        ReportedLog {
            topic_id: TOPIC_ID,
            leader_epoch: LEADER_EPOCH,
            start_offset: records.matches('-').count() as i64,
            end_offset: records.len() as i64,
            epochs,
            ..ReportedLog::default()
        }
    }

    #[test]
    fn the_last_leader_is_replaced_only_by_a_log_that_extends_it() {
        let cases = [
            (["111", "111", "11"], 1),
            (["11", "111", "1111"], 3),
            (["11", "111", "111"], 2),
            (["11", "1122", "1"], 2),
            (["", "1", ""], 2),
            (["11", "--1", "1"], 2),
            (["--", "??1", "1"], 2),
            // Broker 2 has diverged from broker 3 after the end of the last leader's log.
            (["1", "11111", "122"], 3),
            (["122", "11111", "12"], 1),
            // Broker 2 has led epoch 2 without committing a record. Broker 1 has then committed its
            // second record.
            (["11", "1222", "11"], 1),
            (["33", "--11", "3"], 1),
            (["11", "??22", "11"], 1),
            (["??", "???", "1"], 1),
        ];

        for (logs, leader) in cases {
            for order in [[1, 2, 3], [3, 2, 1]] {
                let mut cluster = Cluster::crashed(&[1, 2, 3], &[]);
                let leaders = order.map(|id| cluster.report(id, log(logs[id as usize - 1])));
                assert_eq!(leaders, [NO_LEADER, NO_LEADER, leader], "{logs:?}");

                let state = cluster.partition();
                assert_eq!(
                    (&state.isr, state.leader_recovery),
                    (&vec![leader], RECOVERING)
                );
                assert!(state.last_known_elr.is_empty());
            }
        }
    }

    #[test]
    fn the_wait_for_a_missing_replica_is_limited() {
        let mut cluster = Cluster::crashed(&[1, 2, 3], &[]);
        cluster.report(1, log("1"));
        cluster.report(2, log("11"));

        cluster.now_ms += TIMEOUT_MS - 1;
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);

        // A change of the clock is no waiting time.
        cluster.now_ms += 1_000_000;
        cluster.controller.shift_sessions(1_000_000);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);

        cluster.now_ms += 1;
        assert_eq!(cluster.report(1, log("1")), 2);
    }

    #[test]
    fn the_wait_starts_when_the_elr_is_empty() {
        let mut cluster = Cluster::crashed(&[1, 2, 3], &[3]);
        cluster.report(1, log("1"));
        cluster.now_ms += TIMEOUT_MS;
        cluster.report(1, log("1"));

        cluster.unregister(3);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);
        assert_eq!(cluster.report(2, log("11")), 2);
    }

    #[test]
    fn only_an_unclean_election_ends_the_wait() {
        let mut cluster = Cluster::crashed(&[1, 2, 3], &[]);
        cluster.report(1, log("1"));
        cluster.report(2, log("11"));
        assert_eq!(cluster.elect(ElectionKind::Preferred), NO_LEADER);
        assert_eq!(cluster.elect(ElectionKind::Unclean), 2);
    }

    #[test]
    fn a_change_of_the_minimum_isr_does_not_prevent_the_election() {
        for resource in [
            ConfigResource::topic("t"),
            ConfigResource::cluster_default(),
        ] {
            let mut cluster = Cluster::crashed(&[1, 2], &[]);
            cluster.report(1, log("1"));

            let configs = BTreeMap::from([("min.insync.replicas".to_owned(), "2".to_owned())]);
            let image = &cluster.image;
            let options = AlterOptions::default();
            let outcome = cluster
                .controller
                .alter_configs(image, &[(resource, configs)], &options);
            assert!(matches!(outcome.records[0], Record::ClearElr(_)));
            cluster.apply(outcome.records);

            assert_eq!(cluster.report(2, log("11")), 2);
        }
    }

    #[test]
    fn the_election_waits_while_the_broker_with_the_longest_log_is_suspected() {
        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        cluster.report(2, log("11"));
        let session = cluster.controller.sessions.get_mut(&2).unwrap();
        session.is_suspected = true;

        assert_eq!(cluster.report(1, log("1")), NO_LEADER);
        assert_eq!(cluster.report(2, log("11")), 2);
    }

    #[test]
    fn no_replica_is_elected_without_the_last_leader() {
        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        cluster.report(2, log("11"));
        cluster.now_ms += TIMEOUT_MS;
        assert_eq!(cluster.report(2, log("11")), NO_LEADER);
    }

    #[test]
    fn elections_do_not_wait_for_logs_that_cannot_be_compared() {
        assert_eq!(Cluster::crashed(&[1], &[]).report(1, log("1")), 1);
        assert_eq!(Cluster::crashed(&[1, 2], &[]).heartbeat(1, None), 1);

        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);
        assert_eq!(cluster.heartbeat(2, None), 1);

        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        cluster.unregister(2);
        assert_eq!(cluster.heartbeat(1, Some(ReplicaReport::default())), 1);
    }

    #[test]
    fn outdated_reports_are_ignored() {
        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        let of_earlier_epoch = ReportedLog {
            leader_epoch: LEADER_EPOCH - 1,
            ..log("11")
        };
        cluster.report(2, of_earlier_epoch);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);

        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        cluster.report(2, log("11"));
        let fenced = cluster
            .controller
            .fence(&cluster.image, &cluster.image.brokers[&2]);
        cluster.apply(fenced.unwrap().records);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);
        assert_eq!(cluster.report(2, log("")), 1);
    }

    #[test]
    fn a_new_active_controller_waits_for_the_reports() {
        let mut cluster = Cluster::crashed(&[1, 2, 3], &[]);
        cluster.report(1, log("1"));
        cluster.report(2, log("11"));

        cluster.fail_over();
        assert_eq!(cluster.report(3, log("1")), NO_LEADER);
        assert_eq!(cluster.report(1, log("1")), NO_LEADER);
        assert_eq!(cluster.report(2, log("11")), 2);
    }

    #[test]
    fn a_reassignment_waits_for_the_repair_of_a_remaining_replica() {
        let mut cluster = Cluster::damaged();
        cluster.reassign(&[1, 2]);
        cluster.report_damage(2, true);

        cluster.fail_over();
        cluster.report_damage(1, false);
        cluster.report_damage(2, true);
        assert_eq!(cluster.partition().removing, [3]);

        cluster.report_damage(2, false);
        assert_eq!(cluster.partition().replicas, [1, 2]);
    }

    #[test]
    fn a_reassignment_removes_a_damaged_replica_at_once() {
        let mut cluster = Cluster::damaged();
        cluster.reassign(&[1, 3]);
        assert_eq!(cluster.partition().replicas, [1, 3]);
    }

    #[test]
    fn a_reassignment_does_not_wait_for_an_unregistered_broker() {
        let mut cluster = Cluster::damaged();
        cluster.reassign(&[1, 2]);
        cluster.unregister(3);
        cluster.report_damage(2, true);
        assert_eq!(cluster.partition().replicas, [1, 2]);
    }

    #[test]
    fn a_reassignment_continues_after_a_failover_with_brokers_of_apache_kafka() {
        let mut cluster = Cluster::damaged();
        cluster.fail_over();
        cluster.reassign(&[1, 2]);
        cluster.heartbeat(1, None);
        cluster.heartbeat(2, None);
        assert_eq!(cluster.partition().replicas, [1, 2]);
    }

    #[test]
    fn a_last_leader_that_cannot_open_its_log_is_not_elected() {
        let mut cluster = Cluster::crashed(&[1, 2], &[]);
        cluster.report(2, log("11"));
        assert_eq!(
            cluster.heartbeat(1, Some(ReplicaReport::default())),
            NO_LEADER
        );
        assert_eq!(cluster.report(1, log("1")), 2);
    }

    #[test]
    fn a_log_that_retention_has_emptied_is_not_replaced_by_a_diverged_one() {
        for (other, leader) in [("1111", 1), ("1222", 2)] {
            let mut cluster = Cluster::crashed(&[1, 2], &[]);
            let epochs = vec![ReportedEpoch {
                epoch: 2,
                start_offset: 3,
            }];
            let emptied = ReportedLog {
                epochs,
                ..log("---")
            };
            cluster.report(1, emptied);
            assert_eq!(cluster.report(2, log(other)), leader);
        }
    }

    #[test]
    fn a_last_leader_that_appears_intact_waits_for_no_other_replica() {
        for (appears_intact, leader) in [(true, 1), (false, NO_LEADER)] {
            let mut cluster = Cluster::crashed(&[1, 2], &[]);
            let last = ReportedLog {
                appears_intact,
                ..log("1")
            };
            assert_eq!(cluster.report(1, last), leader);
        }
    }

    #[test]
    fn a_reassignment_waits_while_one_removed_replica_can_serve_the_repair() {
        let mut cluster = Cluster::damaged();
        cluster.unregister(3);
        cluster.reassign(&[2]);
        assert_eq!(cluster.partition().removing, [1, 3]);
    }

    #[test]
    fn a_reassignment_waits_while_the_remaining_replica_is_offline() {
        let mut cluster = Cluster::new(PartitionRecord {
            replicas: vec![1, 2],
            isr: vec![1],
            leader: NO_LEADER,
            ..PartitionRecord::default()
        });
        cluster.image.brokers = elr_cluster(&[(1, true), (2, false)]).brokers;
        cluster.reassign(&[1]);
        assert_eq!(cluster.partition().removing, [2]);
    }
}
