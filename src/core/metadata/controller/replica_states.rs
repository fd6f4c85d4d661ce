//! Determines whether a replica is impaired, and how severely (decision 42).
//!
//! An *impaired* replica is usable according to the metadata, but is a worse choice than others.
//! The controller learns that from the *reports* about logs and disks in the brokers' heartbeats,
//! from refused connections, and from *directives*: cluster-wide configs with which an operator
//! announces the stop (maintenance) or the removal (drain) of a broker.
//!
//! Elections, placement, reassignments and the check before a maintenance all use this ranking.
//! `docs/operating/replica-states.md` has the resulting table.

use std::fmt;
use std::sync::Arc;

use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::balancer::Directive;

use super::Controller;
use super::maintenance::is_in_maintenance;
use super::replica_reports::ReplicaReports;
use crate::image::Image;

/// Reason to prefer other replicas, although Apache Kafka's rules would accept this one. The
/// variants are in ascending order of severity, and `None` is less than all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    /// The replicas of the broker are being moved to other brokers, so that it can be removed.
    Decommissioning,
    /// An operator has announced a planned stop, so the broker may stop at any time.
    Maintenance,
    /// Some offsets cannot be read until the repair ends.
    Damaged,
    /// The log directory of the replica rejects writes.
    DiskFull,
    /// A write to any log directory of the broker does not return. Metadata changes may be waiting
    /// behind it, so this affects all replicas of the broker.
    DiskHanging,
    /// The broker refuses connections, so its process has probably ended (decision 13).
    /// Command-line tools also use this for a broker that does not respond to them.
    Suspected,
}

impl Impairment {
    /// Returns whether the replica fails some reads or writes now.
    pub fn is_fault(self) -> bool {
        self >= Self::Damaged
    }
}

/// Completes the sentence "broker 1 …".
impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Decommissioning => "is being decommissioned",
            Self::Maintenance => "is in maintenance",
            Self::Damaged => "has a damaged replica",
            Self::DiskFull => "has a full disk",
            Self::DiskHanging => "has a disk that hangs",
            Self::Suspected => "does not respond",
        })
    }
}

/// The controller's knowledge about replicas that is not in the metadata log.
#[derive(Debug)]
pub(super) struct ReplicaStates {
    pub reports: Arc<ReplicaReports>,
    /// Brokers that have refused a connection since their last heartbeat.
    suspected: Vec<i32>,
}

/// An existing replica: its partition, and the log directory that the metadata assigns it to.
pub(super) type Replica = (TopicIdPartition, Option<Uuid>);

impl Controller {
    /// Returns the current reports and suspected brokers, for the decisions of one operation.
    pub(super) fn replica_states(&self) -> Arc<ReplicaStates> {
        let suspected = self
            .sessions
            .keys()
            .copied()
            .filter(|id| self.is_suspected(*id))
            .collect();
        Arc::new(ReplicaStates {
            reports: Arc::clone(&self.reports),
            suspected,
        })
    }
}

impl ReplicaStates {
    /// Returns the most severe impairment of a replica on a broker. Without `replica`, returns that
    /// of a new one.
    pub fn impairment(
        &self,
        image: &Image,
        broker_id: i32,
        replica: Option<Replica>,
    ) -> Option<Impairment> {
        let directory = replica.and_then(|(_, directory)| directory);

        if self.suspected.contains(&broker_id) {
            Some(Impairment::Suspected)
        } else if self.reports.has_hanging_dir(broker_id) {
            Some(Impairment::DiskHanging)
        } else if self.is_full(image, broker_id, directory) {
            Some(Impairment::DiskFull)
        } else if replica.is_some_and(|(id, _)| self.reports.is_damaged(broker_id, id)) {
            Some(Impairment::Damaged)
        } else if is_in_maintenance(image, broker_id) {
            Some(Impairment::Maintenance)
        } else if image.configs.has_directive(&Directive::Drain(broker_id)) {
            Some(Impairment::Decommissioning)
        } else {
            None
        }
    }

    /// Returns whether the log directory of a replica is full. If the directory is not known yet,
    /// returns whether all directories that the broker could choose are full.
    fn is_full(&self, image: &Image, broker_id: i32, directory: Option<Uuid>) -> bool {
        let full = self.reports.full_dirs(broker_id);
        if full.is_empty() {
            return false;
        }
        let Some(broker) = image.brokers.get(&broker_id) else {
            return false;
        };

        // The metadata may have a placeholder such as UNASSIGNED, which is not among the broker's
        // directories.
        if let Some(directory) = directory
            && broker.directories.contains(&directory)
        {
            return full.contains(&directory);
        }

        // The broker places no new replica in a cordoned directory, even if that has space.
        let cordoned = broker.cordoned_directories.as_deref().unwrap_or_default();
        let is_unusable = |id: &Uuid| full.contains(id) || cordoned.contains(id);
        broker.directories.iter().all(is_unusable)
    }
}

#[cfg(test)]
mod tests {
    //! The controller's cells of `docs/operating/replica-states.md`, with one test for each row.

    use ottla_base::{ErrorCode, TopicPartition};
    use ottla_config::alter::{Change, Op};

    use super::*;
    use crate::controller::tests::{config, elr_cluster, topic};
    use crate::controller::{
        AlterOptions, AlterPartition, CreateTopic, DamagedReplica, ElectionKind, Heartbeat,
        IsrMember, Outcome, Problem, Reassignment, RegisterBroker, ReplicaReport, unlimited,
    };
    use crate::delta::Delta;
    use crate::image::{ConfigResource, FeatureRange, Partition};

    /// Brokers 1 to 4 with two log directories each, and `min.insync.replicas=1`, at the time 0.
    struct Cluster {
        controller: Controller,
        image: Image,
    }

    /// The brokers that a placement uses as leaders, and as any replica.
    struct UsedBrokers {
        leaders: Vec<i32>,
        replicas: Vec<i32>,
    }

    fn sorted_unique(mut ids: Vec<i32>) -> Vec<i32> {
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn dirs(broker_id: i32) -> Vec<Uuid> {
        let first = 1000 * u128::from(broker_id.unsigned_abs());
        vec![Uuid::from_u128(first), Uuid::from_u128(first + 1)]
    }

    impl Cluster {
        fn new() -> Self {
            let controller = Controller::new(config(), 1);
            let image = elr_cluster(&[]);
            let mut cluster = Self { controller, image };
            for id in 1..=4 {
                cluster.register(id, dirs(id));
                cluster.report(id, ReplicaReport::default());
            }
            cluster
        }

        fn commit<T>(&mut self, outcome: Outcome<T>) -> T {
            for record in outcome.records {
                let offset = self.image.offset + 1;
                self.image
                    .apply(&record, offset, &mut Delta::default())
                    .unwrap();
            }
            outcome.response
        }

        fn register(&mut self, broker_id: i32, log_dirs: Vec<Uuid>) {
            let feature = |name: &str| FeatureRange {
                name: name.to_owned(),
                min_supported_version: 0,
                max_supported_version: 30,
            };
            let request = RegisterBroker {
                broker_id,
                incarnation_id: Uuid::new_v4(),
                features: ["metadata.version", "eligible.leader.replicas.version"]
                    .map(feature)
                    .into(),
                log_dirs,
                ..RegisterBroker::default()
            };

            let outcome = self.controller.register_broker(&self.image, &request, 0);
            self.commit(outcome.unwrap());
        }

        fn unregister(&mut self, id: i32) -> Result<(), ErrorCode> {
            let outcome = self.controller.unregister_broker(&self.image, id, 0);
            self.commit(outcome.map_err(|problem| problem.code)?);
            Ok(())
        }

        fn heartbeat(&mut self, broker_id: i32, heartbeat: Heartbeat) {
            let heartbeat = Heartbeat {
                broker_id,
                broker_epoch: self.image.brokers[&broker_id].epoch,
                current_metadata_offset: self.image.offset,
                ..heartbeat
            };
            let outcome = self.controller.heartbeat(&self.image, &heartbeat, 0);
            self.commit(outcome.unwrap());
        }

        fn report(&mut self, broker_id: i32, report: ReplicaReport) {
            let heartbeat = Heartbeat {
                report: ReplicaReport::from_bytes(&report.to_bytes().unwrap()),
                ..Heartbeat::default()
            };
            self.heartbeat(broker_id, heartbeat);
        }

        fn report_full(&mut self, broker_id: i32, full_dirs: Vec<Uuid>) {
            let report = ReplicaReport {
                full_dirs,
                ..ReplicaReport::default()
            };
            self.report(broker_id, report);
        }

        /// Reports damage in all replicas of the broker.
        fn report_damage(&mut self, broker_id: i32) {
            let damaged = self.image.topics.iter().map(|topic| DamagedReplica {
                topic_id: topic.id,
                partition: 0,
            });
            let report = ReplicaReport {
                damaged: damaged.collect(),
                ..ReplicaReport::default()
            };
            self.report(broker_id, report);
        }

        fn stop(&mut self, id: i32) {
            let heartbeat = Heartbeat {
                want_fence: true,
                want_shut_down: true,
                ..Heartbeat::default()
            };
            self.heartbeat(id, heartbeat);
        }

        fn set_directive(
            &mut self,
            directive: &Directive,
            value: Option<&str>,
        ) -> Result<(), Problem> {
            let change = Change {
                key: directive.to_string(),
                op: if value.is_some() { Op::Set } else { Op::Delete },
                value: value.map(str::to_owned),
            };
            let options = AlterOptions {
                may_change_balancer: true,
                ..AlterOptions::default()
            };
            let resources = [(ConfigResource::cluster_default(), vec![change])];
            let outcome =
                self.controller
                    .incremental_alter_configs(&self.image, &resources, &options);
            self.commit(outcome).remove(0).1
        }

        fn begin_maintenance(&mut self, id: i32) -> Result<(), String> {
            let result = self.set_directive(&Directive::Maintenance(id), Some("100"));
            result.map_err(|problem| problem.message)
        }

        fn try_create(&mut self, topic: CreateTopic) -> Result<(), ErrorCode> {
            let outcome =
                self.controller
                    .create_topics(&self.image, &[topic], false, &mut unlimited);
            let (_, result) = self.commit(outcome).remove(0);
            result.map(drop).map_err(|problem| problem.code)
        }

        fn create(&mut self, name: &str, replicas: &[i32]) {
            let assigned = CreateTopic {
                assignments: vec![(0, replicas.to_vec())],
                replication_factor: -1,
                ..topic(name, -1)
            };
            self.try_create(assigned).unwrap();
        }

        /// Returns the brokers that new partitions would use.
        fn placed(&mut self, factor: usize) -> UsedBrokers {
            let placed = self.controller.place(&self.image, 24, factor).unwrap();
            UsedBrokers {
                leaders: sorted_unique(placed.iter().map(|replicas| replicas[0]).collect()),
                replicas: sorted_unique(placed.concat()),
            }
        }

        fn partition(&self, name: &str) -> &Partition {
            self.image.partition(name, 0).unwrap()
        }

        fn reassign(&mut self, name: &str, replicas: &[i32]) {
            let request = Reassignment {
                partition: TopicPartition::new(name, 0),
                replicas: Some(replicas.to_vec()),
                expected: None,
            };
            let outcome = self
                .controller
                .alter_reassignments(&self.image, &[request], true);
            self.commit(outcome).remove(0).1.unwrap();
        }

        fn set_isr(&mut self, name: &str, isr: &[i32]) {
            let member = |id: &i32| IsrMember {
                broker_id: *id,
                broker_epoch: -1,
            };
            let partition = self.partition(name);
            let change = AlterPartition {
                topic_id: self.image.topics.by_name(name).unwrap().id,
                partition_id: 0,
                leader_epoch: partition.leader_epoch,
                isr: isr.iter().map(member).collect(),
                leader_recovery: 0,
                partition_epoch: partition.partition_epoch,
            };

            let leader = &self.image.brokers[&partition.leader];
            let outcome =
                self.controller
                    .alter_partition(&self.image, leader.id, leader.epoch, &[change]);
            self.commit(outcome.unwrap());
        }
    }

    /// Checks that broker 2 is the last choice in elections after `impair`, but is elected if no
    /// other replica is left.
    fn check_elections(impair: impl Fn(&mut Cluster)) {
        let mut cluster = Cluster::new();
        cluster.create("failover", &[1, 2, 3]);
        cluster.create("preferred", &[3, 2]);
        cluster.reassign("preferred", &[2, 3]);
        impair(&mut cluster);

        assert_eq!(
            cluster.controller.balance_leaders(&cluster.image).records,
            []
        );
        let requested =
            cluster
                .controller
                .elect_leaders(&cluster.image, ElectionKind::Preferred, None);
        let refusal = cluster.commit(requested).remove(0).1.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::PreferredLeaderNotAvailable);

        cluster.stop(1);
        assert_eq!(cluster.partition("failover").leader, 3);
        cluster.stop(3);
        assert_eq!(cluster.partition("failover").leader, 2);
    }

    /// Checks that broker 2 gets new replicas after `impair` only if they need it, and leads none
    /// of them.
    fn check_placement(impair: impl Fn(&mut Cluster)) {
        let mut cluster = Cluster::new();
        impair(&mut cluster);

        let avoidable = cluster.placed(3);
        assert_eq!(avoidable.leaders, [1, 3, 4]);
        assert_eq!(avoidable.replicas, [1, 3, 4]);

        let unavoidable = cluster.placed(4);
        assert_eq!(unavoidable.leaders, [1, 3, 4]);
        assert_eq!(unavoidable.replicas, [1, 2, 3, 4]);

        cluster.create("assigned", &[2, 3]);
        assert_eq!(cluster.partition("assigned").leader, 3);
    }

    /// Checks that the replica on broker 2 cannot replace that on broker 1 after `impair`: broker 1
    /// cannot begin a maintenance, and it stays in the ISR when it is suspected.
    fn check_fault(impair: impl Fn(&mut Cluster), reason: &str) {
        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 2]);
        impair(&mut cluster);

        let refusal = cluster.begin_maintenance(1).unwrap_err();
        assert!(
            refusal.ends_with(&format!("t-0; broker 2 {reason}")),
            "{refusal}"
        );
        cluster.begin_maintenance(2).unwrap();

        let epoch = cluster.image.brokers[&1].epoch;
        let outcome = cluster.controller.suspect_broker(&cluster.image, 1, epoch);
        cluster.commit(outcome.unwrap());
        assert_eq!(cluster.partition("t").isr, [1, 2]);
    }

    #[test]
    fn a_replica_on_a_full_disk_is_avoided() {
        let impair = |cluster: &mut Cluster| cluster.report_full(2, dirs(2));
        check_elections(impair);
        check_placement(impair);
        check_fault(impair, "has a full disk");
    }

    #[test]
    fn a_full_disk_does_not_impair_the_other_disks_of_its_broker() {
        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 2]);
        let id = TopicIdPartition {
            topic_id: cluster.image.topics.by_name("t").unwrap().id,
            partition: 0,
        };
        let epoch = cluster.image.brokers[&2].epoch;
        let assigned = cluster.controller.assign_replicas_to_dirs(
            &cluster.image,
            2,
            epoch,
            &[(id, dirs(2)[0])],
        );
        cluster.commit(assigned.unwrap());

        cluster.report_full(2, vec![dirs(2)[0]]);
        assert_eq!(cluster.placed(1).leaders, [1, 2, 3, 4]);
        cluster.begin_maintenance(1).unwrap_err();

        cluster.report_full(2, vec![dirs(2)[1]]);
        cluster.begin_maintenance(1).unwrap();
    }

    #[test]
    fn a_broker_with_a_hanging_disk_is_avoided() {
        let impair = |cluster: &mut Cluster| {
            let report = ReplicaReport {
                hanging_dirs: vec![dirs(2)[0]],
                ..ReplicaReport::default()
            };
            cluster.report(2, report);
        };
        check_elections(impair);
        check_placement(impair);
        check_fault(impair, "has a disk that hangs");
    }

    #[test]
    fn a_damaged_replica_is_avoided() {
        let impair = |cluster: &mut Cluster| cluster.report_damage(2);
        check_elections(impair);
        check_fault(impair, "has a damaged replica");
    }

    #[test]
    fn a_repaired_replica_counts_again() {
        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 2]);
        cluster.begin_maintenance(1).unwrap();
        cluster
            .set_directive(&Directive::Maintenance(1), None)
            .unwrap();

        // The damaged replica neither leads again nor replaces broker 2. New partitions are not
        // affected.
        cluster.report_damage(1);
        assert_eq!(cluster.placed(1).leaders, [1, 2, 3, 4]);
        let pass = cluster.controller.run_maintenance(&cluster.image, 0);
        assert_eq!(pass.records, []);
        cluster.begin_maintenance(2).unwrap_err();

        cluster.report(1, ReplicaReport::default());
        cluster.begin_maintenance(2).unwrap();
        assert_eq!(cluster.partition("t").leader, 1);
    }

    #[test]
    fn a_fault_of_all_replicas_does_not_stop_the_cluster() {
        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 2]);

        // A replica can replace one with the same fault, so one broker at a time may stop.
        (1..=4).for_each(|id| cluster.report_full(id, dirs(id)));
        assert_eq!(cluster.placed(2).leaders, [1, 2, 3, 4]);
        cluster.begin_maintenance(1).unwrap();
        cluster.begin_maintenance(2).unwrap_err();

        cluster
            .set_directive(&Directive::Maintenance(1), None)
            .unwrap();

        // The damaged replica on broker 1 can only replace a replica that is damaged too.
        cluster.report_damage(1);
        cluster.begin_maintenance(2).unwrap_err();
        cluster.report_damage(2);
        cluster.begin_maintenance(2).unwrap();
    }

    #[test]
    fn a_suspected_broker_is_avoided() {
        let impair = |cluster: &mut Cluster| {
            let session = cluster.controller.sessions.get_mut(&2).unwrap();
            session.is_suspected = true;
        };
        check_elections(impair);
        check_placement(impair);
        check_fault(impair, "does not respond");
    }

    #[test]
    fn a_broker_in_maintenance_is_avoided() {
        let impair = |cluster: &mut Cluster| cluster.begin_maintenance(2).unwrap();
        check_elections(impair);
        check_placement(impair);

        let mut cluster = Cluster::new();
        cluster.stop(4);
        impair(&mut cluster);

        // The broker in maintenance is still a better choice than the fenced broker 4.
        let used = cluster.placed(3);
        assert_eq!(used.leaders, [1, 3]);
        assert_eq!(used.replicas, [1, 2, 3]);
    }

    #[test]
    fn a_reassignment_does_not_leave_a_partition_to_a_broker_in_maintenance() {
        let mut cluster = Cluster::new();
        cluster.create("single", &[1]);
        cluster.create("pair", &[1, 3]);
        cluster.reassign("single", &[2]);
        cluster.reassign("pair", &[2, 3]);
        cluster.begin_maintenance(2).unwrap();

        cluster.set_isr("single", &[1, 2]);
        cluster.set_isr("pair", &[1, 3, 2]);
        assert_eq!(cluster.partition("single").replicas, [2, 1]);
        assert_eq!(cluster.partition("pair").replicas, [2, 3]);

        cluster
            .set_directive(&Directive::Maintenance(2), None)
            .unwrap();
        let pass = cluster.controller.run_maintenance(&cluster.image, 0);
        cluster.commit(pass);
        assert_eq!(cluster.partition("single").replicas, [2]);
    }

    #[test]
    fn a_broker_that_is_being_decommissioned_is_avoided() {
        let impair = |cluster: &mut Cluster| {
            cluster
                .set_directive(&Directive::Drain(2), Some("true"))
                .unwrap()
        };
        check_elections(impair);

        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 2]);
        impair(&mut cluster);
        assert_eq!(cluster.placed(3).replicas, [1, 3, 4]);
        cluster.begin_maintenance(1).unwrap();
        assert_eq!(cluster.partition("t").leader, 2);
    }

    #[test]
    fn a_drained_broker_stays_decommissioned_until_it_has_new_disks() {
        let mut cluster = Cluster::new();
        cluster
            .set_directive(&Directive::Drain(2), Some("true"))
            .unwrap();

        // One of its disks is replaced in the second restart.
        for log_dirs in [dirs(2), vec![dirs(2)[1], dirs(7)[0]]] {
            cluster.stop(2);
            cluster.unregister(2).unwrap();
            assert!(!cluster.image.configs.has_directive(&Directive::Drain(2)));
            cluster.register(2, log_dirs);
            assert_eq!(
                cluster.unregister(2),
                Err(ErrorCode::PolicyViolation),
                "it is starting"
            );
            cluster.report(2, ReplicaReport::default());
            assert_eq!(cluster.placed(3).replicas, [1, 3, 4]);
        }

        cluster.stop(2);
        cluster.unregister(2).unwrap();
        cluster.register(2, dirs(8));
        cluster.report(2, ReplicaReport::default());
        assert_eq!(cluster.placed(3).replicas, [1, 2, 3, 4]);
        let defaults = ConfigResource::cluster_default();
        assert!(cluster.image.configs.get(&defaults).is_empty());
    }

    #[test]
    fn a_broker_at_its_replica_limit_is_avoided_also_while_it_restarts() {
        let mut cluster = Cluster::new();
        let report = ReplicaReport {
            replicas_max: 5,
            ..ReplicaReport::default()
        };
        cluster.report(2, report);
        let wide = |name, replication_factor| CreateTopic {
            replication_factor,
            ..topic(name, 24)
        };

        cluster.try_create(wide("avoided", 3)).unwrap();
        assert_eq!(cluster.image.topics.replica_count(2), 0);

        cluster.try_create(topic("fits", 20)).unwrap();
        assert_eq!(cluster.image.topics.replica_count(2), 5);

        assert_eq!(
            cluster.try_create(wide("needed", 4)),
            Err(ErrorCode::PolicyViolation)
        );

        cluster.stop(2);
        assert_eq!(
            cluster.try_create(wide("needed", 4)),
            Err(ErrorCode::PolicyViolation)
        );
    }

    /// The controller sees a new replica that waits for the object store only as one that has not
    /// joined the ISR.
    #[test]
    fn a_replica_that_waits_for_the_object_store_replaces_no_other() {
        let mut cluster = Cluster::new();
        cluster.create("t", &[1, 3]);
        cluster.reassign("t", &[2, 3]);
        cluster.stop(3);
        cluster.begin_maintenance(1).unwrap_err();
        cluster.begin_maintenance(2).unwrap();

        cluster.stop(1);
        let partition = cluster.partition("t");
        assert_eq!(
            (partition.has_leader(), &partition.replicas[..]),
            (false, &[2, 3, 1][..])
        );
    }
}
