//! Simulation of the repair of three replicas with real logs. They have different segment sizes and
//! compact at different times. Their files are damaged while they run and while they are stopped,
//! requests fail, and leaders change. One of them may serve its files without checks, like Apache
//! Kafka. `SEEDS` sets the number of runs.
//!
//! No read returns an aborted record or skips a record. If each batch has an intact copy, all
//! replicas end with the original log. Otherwise, exactly the batches without a copy are reported
//! as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use ottla_storage::batch::control::{ControlRecord, EndTxn, control_batch};
use ottla_storage::batch::{BatchBuilder, BatchHeader, BatchOptions, records};
use ottla_storage::cleaner::{Cleanable, CleanerMemory};
use ottla_storage::disk::Disk;
use ottla_storage::{Log, LogConfig, ReadBound, ReadError, ReadOptions};

use crate::repair::*;
use crate::test_node::{TOPIC_ID, TestNode, partition};
use crate::tests::sim_tests::for_all_seeds;

mod copies;

const DELETE_RETENTION_MS: i64 = 1000;

/// A batch of the original log.
struct Written {
    header: BatchHeader,
    bytes: Bytes,
    is_aborted: bool,
}

/// Epoch and open transaction of a transactional producer.
#[derive(Default)]
struct Producer {
    epoch: i16,
    next_sequence: i32,
    /// Index in [`World::written`] of the first batch of the open transaction.
    first_batch: Option<usize>,
}

/// Offset, key and value of a record.
type KeyedRecord = (i64, u8, Option<Bytes>);

/// Three replicas, and the original log that they are compared with.
struct World {
    random: fastrand::Rng,
    nodes: Vec<TestNode>,
    written: Vec<Written>,
    producers: [Producer; 3],
    leader_epoch: i32,
    leader: i32,

    is_compacted: bool,
    /// Whether tombstones and markers never expire. Otherwise, the first replica of a compacted log
    /// is never damaged.
    keeps_tombstones: bool,
    /// Number of replicas that receive new batches. The others are outside the ISR.
    in_sync: usize,

    now_ms: i64,
    /// Base offsets of the batches that were damaged on each replica.
    damaged: [BTreeSet<i64>; 3],
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let is_compacted = random.bool();

        let nodes = (0..3).map(|id| {
            let mut node = TestNode::of_cluster(id, 1, |path| Disk::new(path));
            node.create_topic(
                "t",
                TOPIC_ID,
                vec![ottla_metadata::records::PartitionRecord {
                    leader: 9,
                    leader_epoch: 1000,
                    ..partition(&[0, 1, 2], &[0, 1, 2])
                }],
            );

            node.set_config("t", "index.interval.bytes", "200");
            let policy = if is_compacted { "compact" } else { "delete" };
            node.set_config("t", "cleanup.policy", policy);
            node.set_config("t", "delete.retention.ms", &DELETE_RETENTION_MS.to_string());
            set_segment_bytes(&node, &mut random);
            node
        });

        Self {
            nodes: nodes.collect(),
            random,
            written: Vec::new(),
            producers: Default::default(),
            leader_epoch: 0,
            leader: 0,
            is_compacted,
            keeps_tombstones: false,
            in_sync: 3,
            now_ms: 1_000_000,
            damaged: Default::default(),
        }
    }

    fn log(&self, node: usize) -> Arc<Log> {
        self.nodes[node].partition(0).log()
    }

    fn end_offset(&self) -> i64 {
        self.written
            .last()
            .map_or(0, |last| last.header.next_offset())
    }

    /// Appends a plain batch, a transactional batch or a marker to all replicas.
    fn append(&mut self, producer: Option<usize>, ends_txn: bool) {
        let mut options = BatchOptions {
            base_offset: self.end_offset(),
            leader_epoch: self.leader_epoch,
            ..BatchOptions::default()
        };
        let count = self.random.i32(1..4);

        if let Some(id) = producer {
            let producer = &mut self.producers[id];
            options.producer_id = id as i64;
            options.producer_epoch = producer.epoch;
            options.transactional = true;
            if ends_txn && let Some(first_batch) = producer.first_batch.take() {
                return self.append_marker(id, first_batch, options);
            }

            options.base_sequence = producer.next_sequence;
            producer.next_sequence += count;
            producer.first_batch.get_or_insert(self.written.len());
        }

        let mut builder = BatchBuilder::new(options);
        for _ in 0..count {
            let value = vec![self.random.u8(..); self.random.usize(1..60)];
            let value = (self.random.u8(..4) > 0).then_some(value.as_slice());
            builder.append(self.now_ms, Some(&[self.random.u8(..20)]), value, &[]);
        }
        self.replicate(builder.build());
    }

    /// Commits or aborts the transaction that starts at `first_batch`, and bumps the producer
    /// epoch.
    fn append_marker(&mut self, id: usize, first_batch: usize, mut options: BatchOptions) {
        let kind = if self.random.bool() {
            EndTxn::Abort
        } else {
            EndTxn::Commit
        };
        for batch in &mut self.written[first_batch..] {
            if batch.header.producer_id == options.producer_id {
                batch.is_aborted = kind == EndTxn::Abort;
            }
        }

        let producer = &mut self.producers[id];
        producer.epoch += 1;
        producer.next_sequence = 0;
        options.producer_epoch = producer.epoch;

        let marker = ControlRecord::EndTxn {
            kind,
            coordinator_epoch: 0,
        };
        self.replicate(control_batch(options, self.now_ms, &[marker]));
    }

    fn replicate(&mut self, bytes: Bytes) {
        for node in 0..self.in_sync {
            self.log(node)
                .append_as_follower(&bytes, self.leader_epoch, self.now_ms)
                .unwrap();
            self.log(node).raise_high_watermark(i64::MAX);
        }

        let header = BatchHeader::parse(&bytes).unwrap();
        self.written.push(Written {
            header,
            bytes,
            is_aborted: false,
        });
    }

    fn append_some(&mut self, count_max: usize) {
        for _ in 0..self.random.usize(1..count_max) {
            self.leader_epoch += i32::from(self.random.u8(..15) == 0);
            let producer = self.random.usize(..5);
            let ends_txn = self.random.u8(..3) == 0;
            self.append(Some(producer).filter(|producer| *producer < 3), ends_txn);
        }
    }

    fn compact(&mut self, node: usize) {
        if !self.keeps_tombstones {
            self.now_ms += DELETE_RETENTION_MS + 1;
        }

        let memory = CleanerMemory {
            dedupe_buffer_bytes: 1 << 14,
            load_factor: 0.9,
            io_buffer_bytes: 1 << 13,
        };
        let log = self.log(node);
        let cleanable = Cleanable::of(&log, self.now_ms).unwrap();
        if self.is_compacted && cleanable.cleanable_bytes > 0 {
            log.clean(&cleanable, &memory, &|_| true, self.now_ms)
                .unwrap();
            let dirs = self.nodes[node].manager.log_dirs();
            dirs.checkpoint(&dirs.dirs()[0]).unwrap();
        }
    }

    /// Damages up to three adjacent batches of a replica, unless that leaves fewer than `copies`
    /// intact copies of one.
    fn damage(&mut self, node: usize, copies: usize) {
        let log = self.log(node);
        let segments = log.segments();
        let base = segments[self.random.usize(..segments.len())].base_offset();
        let path = log.path().join(format!("{base:020}.log"));
        let mut bytes = std::fs::read(&path).unwrap_or_default();

        let mut batches = Vec::new();
        let mut position = 0;
        while let Some(header) = bytes
            .get(position..)
            .and_then(|rest| BatchHeader::parse(rest).ok())
        {
            batches.push((header.base_offset, position..position + header.size_bytes()));
            position += header.size_bytes();
        }
        // A damaged last batch looks like a torn tail after a crash.
        batches.retain(|(offset, _)| *offset < self.written.last().unwrap().header.base_offset);

        let is_near_damage = |offset: &i64| {
            self.damaged[node]
                .range(offset - 40..offset + 40)
                .next()
                .is_some()
        };
        if batches.is_empty()
            || position != bytes.len()
            || batches.iter().any(|(offset, _)| is_near_damage(offset))
        {
            return;
        }

        let first = self.random.usize(..batches.len());
        let kind = self.random.u8(..5);
        let batches_max = if kind < 3 { 1 } else { 3 };
        let hit = &batches[first..batches.len().min(first + batches_max)];
        let other_copies = |offset: &i64| {
            let intact = self
                .damaged
                .iter()
                .filter(|damaged| !damaged.contains(offset));
            intact.count() - 1
        };
        if hit.iter().any(|(offset, _)| other_copies(offset) < copies) {
            return;
        }

        let start = hit[0].1.start;
        let end = hit[hit.len() - 1].1.end;
        match kind {
            0 | 1 => bytes[self.random.usize(start + 16..end)] ^= 1 << self.random.u8(..8),
            // The offset has no checksum, so compaction can hide a change of it.
            2 => {
                let header_bytes = if self.is_compacted { 8..12 } else { 0..12 };
                bytes[start + self.random.usize(header_bytes)] ^= 1 << self.random.u8(..8);
            }
            3 => bytes[start + self.random.usize(..30)..end].fill(0),
            _ => {
                let from = self.random.usize(..=bytes.len() - (end - start));
                let mut copy = bytes[from..from + end - start].to_vec();
                // A misplaced write that consists of whole batches is an offset gap.
                *copy.last_mut().unwrap() ^= 0x55;
                if from == start
                    || (self.is_compacted && batches.iter().any(|(_, batch)| batch.start == from))
                {
                    return;
                }
                bytes[start..end].copy_from_slice(&copy);
            }
        }

        std::fs::File::options()
            .write(true)
            .open(path)
            .unwrap()
            .write_all_at(&bytes, 0)
            .unwrap();
        self.damaged[node].extend(hit.iter().map(|(offset, _)| *offset));
    }

    fn restart(&mut self, node: usize) {
        if self.random.bool() {
            self.log(node).flush().unwrap();
            let dirs = self.nodes[node].manager.log_dirs();
            dirs.checkpoint(&dirs.dirs()[0]).unwrap();
        }

        let image = self.nodes[node].image.clone();
        self.nodes[node].restart(image);
        set_segment_bytes(&self.nodes[node], &mut self.random);
        self.log(node).raise_high_watermark(i64::MAX);
    }

    fn scrub(&self, node: usize) {
        let log = self.log(node);
        log.segments()
            .iter()
            .for_each(|segment| log.rescan(segment.base_offset()).unwrap());
    }

    /// Runs a round in which each request fails with this probability.
    fn repair(&mut self, node: usize, failures: f32) {
        let mut state = image::Partition::from(&partition(&[0, 1, 2], &[0, 1, 2][..self.in_sync]));
        state.leader = self.leader;
        let clock = &self.nodes[node].clock;
        clock.advance(self.now_ms - ottla_base::Clock::now_ms(&**clock));

        let mut random = self.random.fork();
        self.nodes[node]
            .partition(0)
            .repair_round(&state, &mut |source, offset| {
                let log = self.log(source as usize);
                // Replica 0 acts like Apache Kafka, which serves its files without checks.
                let options = ReadOptions {
                    verify: source > 0,
                    ..ReadOptions::new(offset, random.usize(1..600), ReadBound::LogEnd)
                };
                match read(&log, &options) {
                    _ if random.f32() < failures => Response::Unavailable,
                    Ok((records, _)) => Response::Records {
                        records,
                        high_watermark: log.high_watermark(),
                    },
                    Err(error) => Response::Missing {
                        next_offset: error.next_readable_offset().filter(|_| source > 0),
                    },
                }
            });
    }

    /// Reads as a consumer with `read_committed`, up to the first damage. Returns the records, and
    /// the offset at which it stops.
    fn consume(&self, node: usize) -> (Vec<KeyedRecord>, i64) {
        let log = self.log(node);
        let mut offset = 0;
        let mut found = Vec::new();
        let options = |offset| ReadOptions {
            verify: true,
            ..ReadOptions::new(offset, 1, ReadBound::LastStable)
        };

        while let Ok((bytes, aborted)) = read(&log, &options(offset))
            && let Ok(header) = BatchHeader::parse(&bytes)
        {
            assert!(
                self.is_compacted || header.base_offset == offset,
                "replica {node} skips offset {offset}"
            );
            offset = header.next_offset();

            let is_aborted = aborted
                .iter()
                .any(|txn| txn.producer_id == header.producer_id && txn.first_offset < offset);
            if !header.is_control() && !is_aborted {
                found.extend(records_of(&bytes));
            }
        }
        (found, offset)
    }

    fn committed(&self) -> Vec<KeyedRecord> {
        self.written
            .iter()
            .filter(|batch| !batch.header.is_control() && !batch.is_aborted)
            .flat_map(|batch| records_of(&batch.bytes))
            .collect()
    }

    fn check_reads(&self, node: usize) {
        let (found, end) = self.consume(node);
        let mut committed = self.committed();

        assert!(
            found.iter().all(|record| committed.contains(record)),
            "replica {node} has a wrong record"
        );

        committed.retain(|(offset, ..)| *offset < end);
        assert!(
            self.is_compacted || found == committed,
            "replica {node} hides a record"
        );
    }

    /// Runs one random event. Damage leaves at least `copies` intact copies of each batch.
    fn step(&mut self, copies: usize) {
        let node = self.random.usize(..3);
        match self.random.u8(..10) {
            0 => self.append_some(6),
            1..=3 if node > 0 || !self.is_compacted || self.keeps_tombstones => {
                self.damage(node, copies)
            }
            4 => self.restart(node),
            5 => self.scrub(node),
            6 => self.leader = node as i32,
            7 => self.check_reads(node),
            _ => self.repair(node, 0.05),
        }
    }

    fn end_transactions(&mut self) {
        for producer in 0..3 {
            if self.producers[producer].first_batch.is_some() {
                self.append(Some(producer), true);
            }
        }
    }

    /// Finds all damage, and runs three rounds without failures on each replica.
    fn heal(&mut self) {
        self.end_transactions();
        (0..3).for_each(|node| self.scrub(node));
        for node in [0, 1, 2].repeat(3) {
            self.repair(node, 0.0);
        }
    }

    fn check_replica(&self, node: usize) {
        let log = self.log(node);
        assert_eq!(
            (&**log.damaged_ranges(), log.last_stable_offset()),
            (&[][..], self.end_offset()),
            "replica {node}"
        );

        self.check_reads(node);
        assert_eq!(
            latest(self.consume(node).0),
            latest(self.committed()),
            "replica {node}"
        );

        if !self.is_compacted {
            for batch in &self.written {
                let offset = batch.header.base_offset;
                let (bytes, _) =
                    read(&log, &ReadOptions::new(offset, 1, ReadBound::LogEnd)).unwrap();
                assert_eq!(
                    (bytes, log.epoch_of(offset)),
                    (batch.bytes.clone(), Some(batch.header.leader_epoch))
                );
            }
        }

        for producer in log.active_producers() {
            assert_eq!(
                producer.producer_epoch,
                self.producers[producer.producer_id as usize].epoch
            );
        }
    }
}

/// Sets a segment size below the minimum of `segment.bytes`.
fn set_segment_bytes(node: &TestNode, random: &mut fastrand::Rng) {
    let log = node.partition(0).log();
    log.set_config(Arc::new(LogConfig {
        segment_bytes: random.i32(400..2000),
        ..LogConfig::clone(&log.config())
    }));
}

/// Returns the bytes and the aborted transactions of a read. Panics on a storage error.
pub(super) fn read(
    log: &Log,
    options: &ReadOptions<'_>,
) -> Result<(Bytes, Vec<ottla_storage::AbortedRange>), ReadError> {
    let result = match log.read(options) {
        Err(ReadError::Storage(error)) => panic!("{error}"),
        result => result?,
    };

    let mut bytes = vec![0; result.records_bytes()];
    if let Some(slice) = result.slice {
        slice
            .file
            .read_exact_at(&mut bytes, slice.position)
            .unwrap();
    }
    Ok((bytes.into(), result.aborted.unwrap_or_default()))
}

/// Returns the value of each key that is not deleted.
fn latest(records: Vec<KeyedRecord>) -> BTreeMap<u8, Option<Bytes>> {
    let mut values: BTreeMap<_, _> = records
        .into_iter()
        .map(|(_, key, value)| (key, value))
        .collect();
    values.retain(|_, value| value.is_some());
    values
}

fn records_of(batch: &[u8]) -> Vec<KeyedRecord> {
    let records = records(batch, 1 << 20).unwrap().map(Result::unwrap);
    records
        .map(|record| (record.offset, record.key.unwrap()[0], record.value))
        .collect()
}

/// Returns a world after appends, compactions and faults that leave this number of intact copies.
fn played(mut world: World, copies: usize) -> World {
    for _ in 0..8 {
        world.append_some(20);
        // An open transaction limits the compaction.
        if world.random.bool() {
            world.end_transactions();
        }
        let node = world.random.usize(..3);
        world.compact(node);
    }
    assert!(world.written.len() < 30 || world.log(0).segments().len() > 1);

    (0..40).for_each(|_| world.step(copies));
    world.heal();
    world
}

#[test]
fn replicas_repair_each_other_if_each_batch_has_an_intact_copy() {
    let segments = for_all_seeds(
        &[340, 375, 724, 1671, 1989, 2176, 3625, 8061, 9711],
        |seed| {
            let mut world = played(World::new(seed), 1);
            let segments = world
                .nodes
                .iter()
                .map(|node| node.manager.repair_counts().segments())
                .sum::<u64>();
            for node in 0..3 {
                world.check_replica(node);
                world.compact(node);
                world.restart(node);
                world.check_replica(node);
            }
            segments
        },
    );

    assert!(
        segments.iter().sum::<u64>() >= segments.len() as u64,
        "{segments:?}"
    );
}

#[test]
fn compacted_replicas_that_are_all_damaged_lose_nothing_if_an_operator_mixes_them() {
    for_all_seeds(&[132], |seed| {
        let mut world = World::new(seed);
        world.keeps_tombstones = true;
        if !world.is_compacted {
            return;
        }
        let mut world = played(world, 1);

        // A damaged range includes the offsets that compaction has removed around it, so the ranges
        // can overlap.
        let is_damaged = |node, offset| {
            world
                .log(node)
                .damaged_ranges()
                .iter()
                .any(|range| offsets_of(range).contains(&offset))
        };
        let has_copies =
            (0..world.end_offset()).all(|offset| (0..3).any(|node| !is_damaged(node, offset)));

        if has_copies {
            world.nodes[0].partition(0).accept_loss(0..i64::MAX);
            world.heal();
            assert_eq!(world.nodes[0].manager.repair_counts().dropped_offsets(), 0);
        }
        for node in 0..3 {
            if has_copies {
                world.check_replica(node);
            } else {
                world.check_reads(node);
            }
        }
    });
}

/// Overwrites these batches with zeros in the segment files of a log.
fn erase(log: &Log, batches: &[Written]) {
    for segment in log.segments().iter() {
        let path = log
            .path()
            .join(format!("{:020}.log", segment.base_offset()));
        let mut bytes = std::fs::read(&path).unwrap();
        for batch in batches {
            let size = batch.bytes.len();
            if let Some(at) = bytes.windows(size).position(|window| window == batch.bytes) {
                bytes[at..at + size].fill(0);
            }
        }
        std::fs::write(path, bytes).unwrap();
    }
}

#[test]
fn only_batches_without_a_copy_are_lost_and_only_with_consent() {
    for_all_seeds(&[], |seed| {
        let mut world = World::new(seed);
        (0..30).for_each(|_| world.append(None, false));

        // The replicas lose overlapping ranges, which have one batch in common.
        let lost = world.random.usize(3..27);
        let ranges = [lost - 2..=lost, lost..=lost + 2, lost - 1..=lost + 1];
        for (node, batches) in ranges.into_iter().enumerate() {
            erase(&world.log(node), &world.written[batches]);
        }

        world.heal();
        let header = world.written.remove(lost).header;
        let offsets = header.base_offset..header.next_offset();

        for node in &world.nodes {
            let mut damage = node.partition(0).damage();
            damage.retain(|damage| damage.state == DamageState::Lost);
            assert_eq!(
                damage,
                [Damage {
                    offsets: offsets.clone(),
                    state: DamageState::Lost
                }]
            );
            assert!(!node.partition(0).expects_repair());
        }

        let accepting = world.random.usize(..3);
        world.nodes[accepting].partition(0).accept_loss(offsets);
        world.heal();
        (0..3).for_each(|node| world.check_replica(node));
    });
}

#[test]
fn replicas_that_have_missed_tombstones_do_not_restore_deleted_records() {
    for_all_seeds(&[], |seed| {
        let mut world = World::new(seed);
        (0..3).for_each(|_| world.append_some(20));

        world.in_sync = 1;
        for _ in 0..4 {
            world.append_some(12);
            world.end_transactions();
            world.compact(0);
        }

        let (before, _) = world.consume(0);
        // Byte 16 is the magic of the first batch.
        let first = std::fs::File::options()
            .write(true)
            .open(world.log(0).path().join(format!("{:020}.log", 0)));
        first.unwrap().write_all_at(&[0xff], 16).unwrap();

        world.scrub(0);
        world.repair(0, 0.0);
        world.check_reads(0);
        assert!(
            !world.log(0).damaged_ranges().is_empty()
                || latest(world.consume(0).0) == latest(before)
        );
    });
}
