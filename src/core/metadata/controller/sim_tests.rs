//! Simulation of a cluster of four brokers with random events: brokers start, stop, crash and time
//! out, topics are created and deleted, replicas are reassigned, leaders report ISRs, and
//! maintenance begins and ends. After each step the state of every partition must be consistent,
//! and leaders that were elected uncleanly must be marked as recovering.

use campaign_size::campaign_size;
use ottla_base::{TopicPartition, Uuid};
use ottla_config::alter::{Change, Op};
use ottla_config::balancer::Directive;
use proptest::collection::vec;
use proptest::prelude::*;

use super::tests::config;
use super::*;
use crate::features::{ELR_VERSION, METADATA_VERSION, SUPPORTED};
use crate::image::FeatureRange;
use crate::image::topics::RECOVERING;
use crate::records::FeatureLevelRecord;
use crate::replay::Replay;

#[derive(Clone, Debug)]
enum Step {
    /// Starts a new broker process. The flag is true if the previous shutdown was clean.
    Start(i32, bool),
    Heartbeat(i32),
    Stop(i32),
    /// Time passes, and these brokers send no heartbeats and are fenced.
    Silence(Vec<i32>),
    Create(u8, u8),
    Delete(u8),
    Reassign(u8, Vec<i32>),
    Cancel(u8),
    /// The leader proposes an ISR of the replicas selected by the bits.
    ReportIsr(u8, u8),
    Elect(u8, bool),
    AllowUnclean(u8, bool),
    Unregister(i32),
    /// Requests the maintenance of a broker, or ends it.
    Maintenance(i32, bool),
    MaintenancePass,
}

fn step() -> impl Strategy<Value = Step> {
    let broker = || 1i32..=4;
    prop_oneof![
        3 => (broker(), any::<bool>()).prop_map(|(id, clean)| Step::Start(id, clean)),
        6 => broker().prop_map(Step::Heartbeat),
        2 => broker().prop_map(Step::Stop),
        2 => vec(broker(), 0..3).prop_map(Step::Silence),
        3 => (1u8..4, 1u8..4).prop_map(|(partitions, factor)| Step::Create(partitions, factor)),
        1 => any::<u8>().prop_map(Step::Delete),
        3 => (any::<u8>(), vec(broker(), 1..4)).prop_map(|(at, to)| Step::Reassign(at, to)),
        1 => any::<u8>().prop_map(Step::Cancel),
        6 => (any::<u8>(), any::<u8>()).prop_map(|(at, bits)| Step::ReportIsr(at, bits)),
        2 => (any::<u8>(), any::<bool>()).prop_map(|(at, unclean)| Step::Elect(at, unclean)),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(at, on)| Step::AllowUnclean(at, on)),
        1 => broker().prop_map(Step::Unregister),
        2 => (broker(), any::<bool>()).prop_map(|(id, begins)| Step::Maintenance(id, begins)),
        3 => Just(Step::MaintenancePass),
    ]
}

struct SimulatedCluster {
    controller: Controller,
    replay: Replay,
    now_ms: i64,
    incarnations: u128,
    topics: u32,
}

impl SimulatedCluster {
    fn new(elr: bool, min_isr: u8) -> Self {
        let mut world = Self {
            controller: Controller::new(config(), 3),
            replay: Replay::new(Image::empty()),
            now_ms: 0,
            incarnations: 1000,
            topics: 0,
        };

        let level = |name: &str, feature_level| {
            Record::from(FeatureLevelRecord {
                name: name.into(),
                feature_level,
            })
        };
        world.write(vec![
            level(METADATA_VERSION, 30),
            level(ELR_VERSION, i16::from(elr)),
        ]);
        world.set(
            ConfigResource::cluster_default(),
            "min.insync.replicas",
            &min_isr.to_string(),
        );
        world
    }

    fn image(&self) -> Image {
        self.replay.image().clone()
    }

    fn write(&mut self, records: Vec<Record>) {
        for record in records {
            let offset = self.replay.image().offset + 1;
            self.replay.apply(&record, offset, 1).unwrap();
        }
    }

    fn set(&mut self, resource: ConfigResource, name: &str, value: &str) {
        let record = crate::records::ConfigRecord {
            resource_type: resource.kind.code(),
            resource_name: resource.name,
            name: name.into(),
            value: Some(value.into()),
        };
        self.write(vec![record.into()]);
    }

    /// Maps a random byte to a partition.
    fn pick(&self, at: u8) -> Option<TopicPartition> {
        let image = self.replay.image();
        let all: Vec<TopicPartition> = image
            .topics
            .iter()
            .flat_map(|t| {
                t.partitions
                    .keys()
                    .map(|i| TopicPartition::new(t.name.clone(), *i))
            })
            .collect();
        if all.is_empty() {
            return None;
        }

        Some(all[usize::from(at) % all.len()].clone())
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Start(id, clean) => self.start(*id, *clean),
            Step::Heartbeat(id) => self.heartbeat(*id, false),
            Step::Stop(id) => self.heartbeat(*id, true),
            Step::Silence(silent) => self.silence(silent),
            Step::Unregister(id) => {
                let outcome = self
                    .controller
                    .unregister_broker(&self.image(), *id, self.now_ms);
                self.write(outcome.map(|o| o.records).unwrap_or_default());
            }
            Step::Create(partitions, factor) => self.create(*partitions, *factor),
            Step::Maintenance(id, begins) => self.maintenance(*id, *begins),
            Step::MaintenancePass => {
                let outcome = self.controller.run_maintenance(&self.image(), self.now_ms);
                self.write(outcome.records);
            }
            other => self.run_on_partition(other),
        }
    }

    fn maintenance(&mut self, id: i32, begins: bool) {
        let change = Change {
            key: Directive::Maintenance(id).to_string(),
            op: if begins { Op::Set } else { Op::Delete },
            value: Some(format!("{},allow-unavailable", self.now_ms + 20_000)),
        };
        let options = AlterOptions {
            may_change_balancer: true,
            now_ms: self.now_ms,
            ..AlterOptions::default()
        };

        let resources = [(ConfigResource::cluster_default(), vec![change])];
        let outcome =
            self.controller
                .incremental_alter_configs(&self.image(), &resources, &options);
        self.write(outcome.records);
    }

    fn run_on_partition(&mut self, step: &Step) {
        let image = self.image();
        let at = match step {
            Step::Delete(at) | Step::Reassign(at, _) | Step::Cancel(at) => *at,
            Step::ReportIsr(at, _) | Step::Elect(at, _) | Step::AllowUnclean(at, _) => *at,
            _ => return,
        };

        let Some(id) = self.pick(at) else { return };
        let topic = image.topics.by_name(&id.topic).unwrap();

        let records = match step {
            Step::Delete(_) => {
                self.controller
                    .delete_topics(&image, &[topic.id], &mut unlimited)
                    .records
            }
            Step::Reassign(_, to) => self.reassign(&image, id, Some(to.clone())),
            Step::Cancel(_) => self.reassign(&image, id, None),
            Step::ReportIsr(_, bits) => self.report_isr(&image, topic, id.partition, *bits),
            Step::Elect(_, unclean) => {
                let kind = if *unclean {
                    ElectionKind::Unclean
                } else {
                    ElectionKind::Preferred
                };
                self.controller
                    .elect_leaders(&image, kind, Some(&[id]))
                    .records
            }
            Step::AllowUnclean(_, on) => {
                let topic = ConfigResource::topic(&*topic.name);
                self.set(topic, "unclean.leader.election.enable", &on.to_string());
                self.controller
                    .elect_unclean_where_allowed(&self.image())
                    .records
            }
            _ => Vec::new(),
        };
        self.write(records);
    }

    fn start(&mut self, id: i32, clean: bool) {
        self.incarnations += 1;
        let image = self.image();

        let features = SUPPORTED.iter().map(|f| FeatureRange {
            name: f.name.into(),
            min_supported_version: f.min,
            max_supported_version: f.max,
        });
        let last_epoch = image.brokers.get(&id).map_or(-1, |broker| broker.epoch);
        let request = RegisterBroker {
            broker_id: id,
            incarnation_id: Uuid::from_u128(self.incarnations),
            features: features.collect(),
            log_dirs: vec![Uuid::from_u128(5000 + id as u128)],
            previous_broker_epoch: if clean { last_epoch } else { -1 },
            rack: (id % 2 == 0).then(|| "even".into()),
            ..RegisterBroker::default()
        };

        if let Ok(outcome) = self
            .controller
            .register_broker(&image, &request, self.now_ms)
        {
            self.write(outcome.records);
            self.heartbeat(id, false);
        }
    }

    fn heartbeat(&mut self, id: i32, want_shut_down: bool) {
        let image = self.image();
        let Some(broker) = image.brokers.get(&id) else {
            return;
        };

        let request = Heartbeat {
            broker_id: id,
            broker_epoch: broker.epoch,
            current_metadata_offset: image.offset,
            want_shut_down,
            ..Heartbeat::default()
        };

        let outcome = self
            .controller
            .heartbeat(&image, &request, self.now_ms)
            .unwrap();
        self.write(outcome.records);
    }

    /// Advances the time beyond the session timeout of 9 seconds. The active brokers that are not
    /// `silent` send a heartbeat before it ends.
    fn silence(&mut self, silent: &[i32]) {
        self.now_ms += 8_000;
        for id in (1..=4).filter(|id| !silent.contains(id)) {
            let image = self.image();
            if image.active_broker(id).is_some() {
                self.heartbeat(id, false);
            }
        }

        self.now_ms += 2_000;
        while let Outcome {
            records,
            response: Some(_),
        } = self
            .controller
            .fence_stale(&self.image(), self.now_ms)
            .unwrap()
        {
            self.write(records);
        }
    }

    fn create(&mut self, partitions: u8, factor: u8) {
        self.topics += 1;
        let topic = CreateTopic {
            name: format!("t{}", self.topics),
            partitions: partitions.into(),
            replication_factor: factor.into(),
            ..CreateTopic::default()
        };
        let outcome = self
            .controller
            .create_topics(&self.image(), &[topic], false, &mut unlimited);
        self.write(outcome.records);
    }

    fn reassign(
        &self,
        image: &Image,
        partition: TopicPartition,
        replicas: Option<Vec<i32>>,
    ) -> Vec<Record> {
        let request = Reassignment {
            partition,
            replicas,
            expected: None,
        };
        self.controller
            .alter_reassignments(image, &[request], true)
            .records
    }

    fn report_isr(&self, image: &Image, topic: &Topic, partition_id: i32, bits: u8) -> Vec<Record> {
        let partition = &topic.partitions[&partition_id];
        let Some(leader) = image.brokers.get(&partition.leader) else {
            return Vec::new();
        };

        let isr = partition
            .replicas
            .iter()
            .filter(|id| **id == leader.id || bits & (1 << **id) != 0)
            .map(|id| IsrMember {
                broker_id: *id,
                broker_epoch: -1,
            });
        let request = AlterPartition {
            topic_id: topic.id,
            partition_id,
            leader_epoch: partition.leader_epoch,
            isr: isr.collect(),
            leader_recovery: 0,
            partition_epoch: partition.partition_epoch,
        };

        let outcome = self
            .controller
            .alter_partition(image, leader.id, leader.epoch, &[request]);
        outcome.unwrap().records
    }
}

/// Checks the invariants of every partition.
fn check(image: &Image) {
    for topic in image.topics.iter() {
        for (index, partition) in &topic.partitions {
            let context = || format!("{}-{index}: {partition:?}", topic.name);
            check_partition(image, partition, context);
        }
    }
}

fn check_partition(image: &Image, partition: &Partition, context: impl Fn() -> String) {
    let Partition {
        replicas,
        isr,
        elr,
        adding,
        removing,
        ..
    } = partition;

    let mut unique = replicas.clone();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(
        unique.len(),
        replicas.len(),
        "a replica twice: {}",
        context()
    );
    assert_eq!(partition.directories.len(), replicas.len(), "{}", context());

    let are_replicas = |ids: &[i32]| ids.iter().all(|id| replicas.contains(id));
    assert!(
        are_replicas(isr) && are_replicas(adding) && are_replicas(removing),
        "{}",
        context()
    );
    assert!(are_replicas(elr), "{}", context());

    let are_disjoint = |left: &[i32], right: &[i32]| !left.iter().any(|id| right.contains(id));
    assert!(are_disjoint(elr, isr), "in ISR and ELR: {}", context());
    assert!(are_disjoint(adding, removing), "{}", context());

    if partition.has_leader() {
        assert!(
            isr.contains(&partition.leader),
            "a leader out of sync: {}",
            context()
        );
        let is_active = |id: &i32| image.active_broker(*id).is_some();
        assert!(
            isr.iter().all(is_active),
            "a dead member of the ISR: {}",
            context()
        );
    }

    if !image.features.is_elr_enabled() {
        assert!(!isr.is_empty() && elr.is_empty(), "{}", context());
    }
}

/// Checks the invariants between two states: epochs never decrease, and a replica that was neither
/// in the ISR nor in the ELR leads only as recovering.
fn check_change(step: &Step, before: &Image, after: &Image) {
    let is_report = matches!(step, Step::ReportIsr(..));
    for topic in after.topics.iter() {
        let Some(old) = before.topics.by_id(topic.id) else {
            continue;
        };
        for (index, new) in &topic.partitions {
            let Some(old) = old.partitions.get(index) else {
                continue;
            };

            let context = || format!("{}-{index}: {old:?} -> {new:?}", topic.name);
            assert!(new.leader_epoch >= old.leader_epoch, "{}", context());
            assert!(new.partition_epoch >= old.partition_epoch, "{}", context());
            assert!(
                new == old || new.partition_epoch > old.partition_epoch,
                "{}",
                context()
            );

            // The end of a maintenance may complete a reassignment.
            let is_completed = old.is_reassigning() && !new.is_reassigning() && new.has_leader();
            if matches!(step, Step::Maintenance(..) | Step::MaintenancePass) && !is_completed {
                let kept = |p: &Partition| (p.replicas.clone(), p.isr.clone(), p.has_leader());
                assert_eq!(kept(new), kept(old), "{}", context());
            }

            if new.leader != old.leader {
                assert!(new.leader_epoch > old.leader_epoch, "{}", context());
                // The new leader is safe if the old leader's AlterPartition request added it to the
                // ISR and thereby completed a reassignment.
                let is_vouched = is_report && old.replicas.contains(&new.leader);
                let was_safe = old.isr.contains(&new.leader) || old.elr.contains(&new.leader);
                let is_clean = new.leader == -1 || was_safe || is_vouched;
                assert!(
                    is_clean || new.leader_recovery == RECOVERING,
                    "{}",
                    context()
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(80, 400)))]

    #[test]
    fn partitions_make_sense_whatever_happens(
        steps in vec(step(), 1..80),
        elr: bool,
        min_isr in 1u8..3,
    ) {
        let mut world = SimulatedCluster::new(elr, min_isr);
        for id in 1..=4 {
            world.start(id, true);
        }

        for step in &steps {
            let before = world.image();
            world.run(step);
            let after = world.image();
            check(&after);
            check_change(step, &before, &after);
        }

        // The records of a snapshot restore the same image.
        let image = world.image();
        let mut rebuilt = Replay::new(Image::empty());
        for record in image.records() {
            let bytes = record.encode(image.features.metadata_version()).unwrap();
            rebuilt.apply(&Record::decode(&bytes).unwrap(), image.offset, 1).unwrap();
        }
        prop_assert_eq!(rebuilt.image(), &image);
    }
}

/// Checks that single steps change the partitions as expected. Otherwise the random simulation
/// could pass with an empty cluster.
#[test]
fn the_world_turns() {
    let mut world = SimulatedCluster::new(true, 1);
    for id in 1..=4 {
        world.start(id, true);
    }

    // The ISR shrinks to the leader.
    world.run(&Step::Create(3, 3));
    world.run(&Step::ReportIsr(0, 0));
    let alone = world.image().partition("t1", 0).unwrap().as_ref().clone();
    assert_eq!(alone.isr, vec![alone.leader]);

    // The fenced leader moves to the ELR, and the partition has no leader.
    let others: Vec<i32> = (1..=4).filter(|id| *id != alone.leader).collect();
    world.run(&Step::Silence(vec![alone.leader]));
    let eligible = world.image().partition("t1", 0).unwrap().as_ref().clone();
    assert_eq!((eligible.leader, &eligible.elr), (-1, &vec![alone.leader]));
    assert!(
        others
            .iter()
            .all(|id| world.image().active_broker(*id).is_some())
    );

    // The eligible replica leads again when it returns.
    world.run(&Step::Heartbeat(alone.leader));
    assert_eq!(
        world.image().partition("t1", 0).unwrap().leader,
        alone.leader
    );
}
