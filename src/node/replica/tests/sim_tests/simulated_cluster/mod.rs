//! Simulated cluster: brokers, controller, and the messages between them.

mod checks;
mod crashes;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_config::{BrokerConfig, broker::Source};
use ottla_metadata::controller::{
    AlterPartition, AlterPartitionResult, Controller, Heartbeat, Random, Reassignment,
    RegisterBroker,
};
use ottla_metadata::features::{ELR_VERSION, METADATA_VERSION, SUPPORTED};
use ottla_metadata::image::{FeatureRange, topics};
use ottla_metadata::records::{ConfigRecord, FeatureLevelRecord, PartitionRecord, TopicRecord};
use ottla_metadata::{Delta, Image, Record};
use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::disk::Disk;
use ottla_storage::{AppendOrigin, Log, ReadBound};

use super::broker::{Broker, Found, batches, is_dispensable};
use crate::partition::isr::IsrChangeResult;
use crate::test_node::{TOPIC_ID, TestNode, appended};
use crate::{Acks, FetchPosition, Partition};

const BROKERS: i32 = 4;
/// Sender or recipient of a message that stands for the controller.
const CONTROLLER: i32 = 0;
/// Time without contact to the controller: between the session timeout and
/// `replica.lag.time.max.ms`.
const SILENCE_MS: i64 = 10_000;
const SETTLE_ROUNDS_MAX: usize = 300;

pub(super) struct SimulatedCluster {
    random: Random,
    controller: Controller,
    /// Metadata log, and the image that results from it.
    records: Vec<Record>,
    image: Image,

    brokers: Vec<Broker>,
    in_flight: Vec<InFlightMessage>,

    produced: Vec<Produced>,
    /// Checksums of all batches that were ever visible below a high watermark, by last offset.
    committed: BTreeMap<i64, u32>,

    now_ms: i64,
    incarnations: u128,
    /// Whether any broker that restarts may lose the end of its log, instead of only those that
    /// cannot be elected.
    has_crashes: bool,
    pub counts: Counts,
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub acknowledged: u32,
    pub truncations: u32,
    pub restarts: u32,
    pub leaders: u32,
    pub joined: u32,
    pub left: u32,
    pub damaged: u32,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.acknowledged += other.acknowledged;
        self.truncations += other.truncations;
        self.restarts += other.restarts;
        self.leaders += other.leaders;
        self.joined += other.joined;
        self.left += other.left;
        self.damaged += other.damaged;
    }
}

/// A produced batch that is not acknowledged yet.
struct Produced {
    /// Broker id and broker epoch. Only the process that received the batch can acknowledge it.
    leader_id: i32,
    broker_epoch: i64,
    partition: Arc<Partition>,
    last_offset: i64,
    checksum: u32,
}

#[derive(Clone)]
struct InFlightMessage {
    from: i32,
    to: i32,
    /// Broker epoch of the requesting process. No other process receives the response.
    epoch: i64,
    body: Body,
}

#[derive(Clone)]
enum Body {
    Fetch(FetchPosition),
    Fetched(FetchPosition, Result<Found, ErrorCode>),
    Change(AlterPartition),
    Changed(AlterPartition, AlterPartitionResult),
}

impl SimulatedCluster {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let elr = i16::from(random.next_u64().is_multiple_of(2));
        let min_isr = 1 + random.next_u64() % 2;

        let on = |id| TestNode::of_cluster(id, 1, |path| Disk::new(path));
        let broker = |id| Broker {
            id,
            node: on(id),
            applied_records: 0,
            epoch: -1,
            is_up: false,
            checked_to: 0,
        };
        let source = Source {
            file: None,
            overrides: &[
                ("node.id".into(), "9".into()),
                (
                    "ottla.unclean.recovery.timeout.ms".into(),
                    i64::MAX.to_string(),
                ),
            ],
            environment: &|_| None,
        };

        let mut world = Self {
            controller: Controller::new(Arc::new(BrokerConfig::load(&source).unwrap()), seed),
            records: Vec::new(),
            image: Image::empty(),
            brokers: (1..=BROKERS).map(broker).collect(),
            in_flight: Vec::new(),
            produced: Vec::new(),
            committed: BTreeMap::new(),
            now_ms: 0,
            incarnations: 1000,
            has_crashes: false,
            counts: Counts::default(),
            random,
        };

        world.write(vec![
            level(METADATA_VERSION, 30),
            level(ELR_VERSION, elr),
            setting("min.insync.replicas", &min_isr.to_string()),
        ]);
        for id in 1..=BROKERS {
            world.start(id);
        }
        world.create_topic();
        world
    }

    fn create_topic(&mut self) {
        let directories = self.brokers.iter().map(|broker| broker.node.dirs[0]);
        let partition = PartitionRecord {
            topic_id: TOPIC_ID,
            partition_id: 0,
            leader_epoch: 0,
            partition_epoch: 0,
            replicas: vec![1, 2, 3],
            isr: vec![1, 2, 3],
            leader: 1,
            directories: directories.take(3).collect(),
            ..PartitionRecord::default()
        };
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: TOPIC_ID,
        };
        self.write(vec![topic.into(), partition.into()]);
    }

    /// Draws a random number below `limit`.
    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn any_broker(&mut self) -> i32 {
        1 + self.below(BROKERS as u64) as i32
    }

    fn broker(&mut self, id: i32) -> &mut Broker {
        &mut self.brokers[id as usize - 1]
    }

    /// Appends records to the metadata log, and counts the elections and ISR changes among them.
    fn write(&mut self, records: Vec<Record>) {
        let state = |image: &Image| image.partition("t", 0).map(|p| (p.leader, p.isr.len()));
        for record in records {
            let before = state(&self.image);
            let offset = self.image.offset + 1;
            self.image
                .apply(&record, offset, &mut Delta::default())
                .unwrap();
            self.records.push(record);

            if let (Some((leader, isr)), Some((new_leader, new_isr))) = (before, state(&self.image))
            {
                self.counts.leaders +=
                    u32::from(new_leader != leader && new_leader != topics::NO_LEADER);
                self.counts.joined += u32::from(new_isr > isr);
                self.counts.left += u32::from(new_isr < isr);
            }
        }
    }

    /// Runs one random event.
    pub fn step(&mut self) {
        let id = self.any_broker();
        let few = 1 + self.below(4) as usize;

        match self.below(100) {
            0..25 => self.produce(id),
            25..45 => self.fetch(id),
            45..48 => self.brokers[id as usize - 1].repair(&self.brokers),
            48..80 => (0..few).for_each(|_| self.deliver_any()),
            80..90 => self.apply_metadata(id, few),
            90..92 => self.advance_time(7_000, None),
            92..94 => self.advance_time(SILENCE_MS, Some(id)),
            94..95 => self.kill(id),
            95..97 => self.start(id),
            97..98 => self.delete_records(id),
            98..99 => self.reassign(id),
            _ => {
                for message in std::mem::take(&mut self.in_flight) {
                    self.lose(&message);
                }
            }
        }

        self.send_isr_changes();
    }

    fn produce(&mut self, id: i32) {
        let value = self.random.next_u64().to_be_bytes();
        let count = 1 + self.below(3);
        let broker = self.broker(id);
        let Some(partition) = broker.partition() else {
            return;
        };

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..count {
            builder.append(1_000_000, Some(b"key"), Some(&value), &[]);
        }
        let batch = ValidBatch::trusted(&builder.build()).unwrap();
        let Ok(info) = partition.append_blocking(batch, AppendOrigin::Client, Acks::All, 0) else {
            return;
        };

        let batches = batches(&partition.log(), info.first_offset, ReadBound::LogEnd);
        let produced = Produced {
            leader_id: id,
            broker_epoch: broker.epoch,
            partition,
            last_offset: info.last_offset,
            checksum: batches[0].crc,
        };
        self.produced.push(produced);
    }

    fn fetch(&mut self, id: i32) {
        let broker = self.broker(id);
        let epoch = broker.epoch;
        let Some(partition) = broker.partition() else {
            return;
        };

        for leader in 1..=BROKERS {
            if let Some(position) = partition.fetch_position(leader) {
                self.send(id, leader, epoch, Body::Fetch(position));
            }
        }
    }

    fn send(&mut self, from: i32, to: i32, epoch: i64, body: Body) {
        self.in_flight.push(InFlightMessage {
            from,
            to,
            epoch,
            body,
        });
    }

    /// Delivers, drops or duplicates a random message.
    fn deliver_any(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }

        let at = self.below(self.in_flight.len() as u64) as usize;
        let message = self.in_flight.swap_remove(at);
        match self.below(20) {
            0 => self.lose(&message),
            1 => {
                self.in_flight.push(message.clone());
                self.deliver(message);
            }
            _ => self.deliver(message),
        }
    }

    /// Drops a message. For requests to the controller, the broker sees a closed connection and
    /// retries.
    fn lose(&mut self, message: &InFlightMessage) {
        let (requester, change) = match &message.body {
            Body::Change(change) => (message.from, change),
            Body::Changed(change, _) => (message.to, change),
            _ => return,
        };

        let lost = Body::Changed(change.clone(), Err(ErrorCode::NetworkException));
        self.deliver(InFlightMessage {
            from: CONTROLLER,
            to: requester,
            epoch: message.epoch,
            body: lost,
        });
    }

    fn deliver(&mut self, message: InFlightMessage) {
        let InFlightMessage {
            from,
            to,
            epoch,
            body,
        } = message;
        match body {
            Body::Fetch(position) => {
                let response = self.broker(to).respond(from, epoch, &position);
                if let Some(response) = response {
                    self.send(to, from, epoch, Body::Fetched(position, response));
                }
            }

            Body::Fetched(position, response) if self.broker(to).epoch == epoch => {
                self.handle_fetched(to, from, &position, response);
            }

            Body::Change(change) => {
                let changes = std::slice::from_ref(&change);
                let outcome = self
                    .controller
                    .alter_partition(&self.image, from, epoch, changes);
                let response = match outcome {
                    Ok(mut outcome) => {
                        self.write(outcome.records);
                        outcome.response.remove(0)
                    }
                    Err(problem) => Err(problem.code),
                };
                self.send(CONTROLLER, from, epoch, Body::Changed(change, response));
            }

            Body::Changed(change, response) if self.broker(to).epoch == epoch => {
                let broker = self.broker(to);
                if let Some(partition) = broker.partition()
                    && partition.handle_isr_response(&change, &response) == IsrChangeResult::Retry
                {
                    broker.node.manager.cluster.isr_changes.submit(partition);
                }
            }

            // The process that sent the request has been replaced.
            Body::Fetched(..) | Body::Changed(..) => {}
        }
    }

    /// Applies a leader's response on the follower `id`, as its replica fetcher would.
    fn handle_fetched(
        &mut self,
        id: i32,
        leader: i32,
        position: &FetchPosition,
        found: Result<Found, ErrorCode>,
    ) {
        let Some(partition) = self.broker(id).partition() else {
            return;
        };

        let truncations = partition.log().truncations();
        match found {
            Ok(Found::Data(data)) => {
                partition.append_fetched(position, &data, 0).unwrap();
            }
            Ok(Found::Diverging(diverging)) => {
                partition.truncate_diverging(position, diverging).unwrap()
            }
            Err(ErrorCode::OffsetOutOfRange) => {
                if let Some(leading) = self.broker(leader).partition()
                    && leading.check_leader(position.leader_epoch).is_ok()
                {
                    let log = leading.log();
                    partition
                        .move_into_leader_range(
                            position,
                            log.log_start_offset(),
                            log.log_end_offset(),
                        )
                        .unwrap();
                }
            }
            Err(_) => {}
        }

        let was_cut = partition.log().truncations() > truncations;
        self.counts.truncations += u32::from(was_cut);
        let end = partition.log().log_end_offset();
        let broker = self.broker(id);
        broker.checked_to = broker.checked_to.min(end);
    }

    /// Sends the ISR changes that the leaders have proposed to the controller.
    fn send_isr_changes(&mut self) {
        for id in 1..=BROKERS {
            let broker = self.broker(id);
            let epoch = broker.epoch;
            let waiting = broker.node.manager.cluster.isr_changes.take_all();
            for change in waiting
                .iter()
                .filter_map(|partition| partition.isr_change())
            {
                self.send(id, CONTROLLER, epoch, Body::Change(change));
            }
        }
    }

    /// Applies the next metadata records on a broker.
    fn apply_metadata(&mut self, id: i32, count: usize) {
        let broker = &mut self.brokers[id as usize - 1];
        let to = self.records.len().min(broker.applied_records + count);
        if broker.is_up && to > broker.applied_records {
            broker.node.apply(&self.records[broker.applied_records..to]);
            broker.applied_records = to;
        }
    }

    /// Advances the time. Running brokers except `silent` send heartbeats; the controller fences
    /// the others.
    fn advance_time(&mut self, ms: i64, silent: Option<i32>) {
        for half in [ms / 2, ms - ms / 2] {
            self.now_ms += half;
            for id in 1..=BROKERS {
                self.broker(id).node.clock.advance(half);
                if silent != Some(id) && self.broker(id).is_up {
                    self.heartbeat(id);
                }
            }
        }

        while let Ok(outcome) = self.controller.fence_stale(&self.image, self.now_ms)
            && outcome.response.is_some()
        {
            self.write(outcome.records);
        }

        for broker in &self.brokers {
            if let Some(partition) = broker.partition() {
                partition.check_isr();
            }
        }
    }

    fn heartbeat(&mut self, id: i32) {
        let request = Heartbeat {
            broker_id: id,
            broker_epoch: self.broker(id).epoch,
            current_metadata_offset: self.broker(id).applied_records as i64 - 1,
            report: Some(self.broker(id).node.manager.report()),
            ..Heartbeat::default()
        };
        if let Ok(outcome) = self
            .controller
            .heartbeat(&self.image, &request, self.now_ms)
        {
            self.write(outcome.records);
        }
    }

    /// Kills the broker process. The data that it has written remains in the operating system's
    /// page cache.
    fn kill(&mut self, id: i32) {
        self.broker(id).is_up = false;
    }

    /// Registers and restarts a stopped broker, whose log may be damaged first.
    fn start(&mut self, id: i32) {
        if self.broker(id).is_up {
            return;
        }

        self.incarnations += 1;
        let features = SUPPORTED.iter().map(|feature| FeatureRange {
            name: feature.name.into(),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
        });
        let request = RegisterBroker {
            broker_id: id,
            incarnation_id: Uuid::from_u128(self.incarnations),
            features: features.collect(),
            log_dirs: self.broker(id).node.dirs.clone(),
            previous_broker_epoch: -1,
            ..RegisterBroker::default()
        };

        // The controller rejects the registration while it considers the previous process alive.
        let registered = self
            .controller
            .register_broker(&self.image, &request, self.now_ms);
        let Ok(registered) = registered else { return };
        self.write(registered.records);
        self.counts.restarts += u32::from(self.broker(id).epoch >= 0);

        let image = self.image.clone();
        let applied_records = self.records.len();
        if self.has_crashes {
            self.lose_end_of_log(id);
        } else if is_dispensable(&image, id)
            && !self.brokers.iter().any(Broker::is_damaged)
            && self.below(4) > 0
        {
            let kind = self.random.next_u64();
            let at = self.random.next_u64();
            let is_damaged = self.broker(id).node.damage_log(kind, at);
            self.counts.damaged += u32::from(is_damaged);
        }

        let broker = self.broker(id);
        broker.node.restart(image);
        broker.epoch = registered.response;
        broker.is_up = true;
        broker.applied_records = applied_records;
        broker.checked_to = 0;
        self.heartbeat(id);
    }

    fn delete_records(&mut self, id: i32) {
        if let Some(partition) = self.broker(id).partition() {
            let log = partition.log();
            let committed_count = log.high_watermark() - log.log_start_offset();
            let offset = log.log_start_offset() + self.below(committed_count as u64 + 1) as i64;
            let _ = partition.delete_records_before(offset);
        }
    }

    /// Reassigns the partition to the three brokers other than `without`.
    fn reassign(&mut self, without: i32) {
        let request = Reassignment {
            partition: TopicPartition::new("t", 0),
            replicas: Some((1..=BROKERS).filter(|id| *id != without).collect()),
            expected: None,
        };
        let outcome = self
            .controller
            .alter_reassignments(&self.image, &[request], true);
        self.write(outcome.records);
    }

    /// Verifies that acknowledged records and records that were visible to readers never change.
    pub fn check(&mut self) {
        let brokers = &self.brokers;
        let counts = &mut self.counts;
        let mut acknowledged = Vec::new();
        self.produced.retain(|produced| {
            let leader = &brokers[produced.leader_id as usize - 1];
            if !leader.is_up || leader.epoch != produced.broker_epoch {
                return false;
            }
            let is_committed = produced
                .partition
                .is_committed(&appended(&produced.partition, produced.last_offset));
            if is_committed == Ok(true) {
                acknowledged.push((produced.last_offset, produced.checksum));
            }
            is_committed == Ok(false)
        });
        counts.acknowledged += acknowledged.len() as u32;

        for (last_offset, checksum) in acknowledged {
            let known = *self.committed.entry(last_offset).or_insert(checksum);
            assert_eq!(
                known, checksum,
                "acknowledged, but something else is committed"
            );
        }

        self.check_committed();
    }

    /// Ends all faults and runs until the cluster has settled.
    pub fn heal(&mut self) {
        for _ in 0..SETTLE_ROUNDS_MAX {
            for id in 1..=BROKERS {
                self.start(id);
            }
            self.advance_time(2_000, None);
            self.accept_loss_of_uncommitted_records();

            for _ in 0..4 {
                for id in 1..=BROKERS {
                    self.apply_metadata(id, usize::MAX / 2);
                    self.fetch(id);
                    self.brokers[id as usize - 1].repair(&self.brokers);
                }
                self.send_isr_changes();
                while let Some(message) = self.in_flight.pop() {
                    self.deliver(message);
                }
            }

            self.check();
            if self.is_settled() {
                return;
            }
        }

        panic!(
            "the cluster does not settle: {:?}",
            self.image.partition("t", 0)
        );
    }

    fn is_settled(&self) -> bool {
        let Some(state) = self
            .image
            .partition("t", 0)
            .filter(|state| state.has_leader())
        else {
            return false;
        };

        let logs: Vec<_> = self.logs();
        let end = logs.first().map_or(0, |log| log.log_end_offset());
        state.isr.len() == state.replicas.len()
            && !state.is_reassigning()
            && !self.brokers.iter().any(Broker::is_damaged)
            && logs.len() == state.replicas.len()
            && logs
                .iter()
                .all(|log| log.log_end_offset() == end && log.high_watermark() == end)
    }

    fn logs(&self) -> Vec<Arc<Log>> {
        let partitions = self.brokers.iter().filter_map(Broker::partition);
        partitions.map(|partition| partition.log()).collect()
    }
}

fn level(name: &str, feature_level: i16) -> Record {
    let name = name.into();
    FeatureLevelRecord {
        name,
        feature_level,
    }
    .into()
}

fn setting(name: &str, value: &str) -> Record {
    let record = ConfigRecord {
        resource_type: 4,
        resource_name: String::new(),
        name: name.into(),
        value: Some(value.into()),
    };
    record.into()
}
