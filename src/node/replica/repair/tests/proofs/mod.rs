//! Tests that a repair takes records from another replica, or reports them as lost, only with a
//! proof.

mod holes;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{OnceLock, Weak};

use bytes::Bytes;
use ottla_base::ids::DIRECTORY_LOST;
use ottla_metadata::records::{FeatureLevelRecord, PartitionChangeRecord};
use ottla_storage::batch::control::{ControlRecord, EndTxn, control_batch};
use ottla_storage::batch::{BatchBuilder, BatchOptions, records};
use ottla_storage::cleaner::{Cleanable, CleanerMemory};
use ottla_storage::disk::{Disk, DiskOp, Faults};
use ottla_storage::names::FileKind;
use ottla_storage::{AbortedRange, Log, LogConfig, ReadBound, ReadError, ReadOptions};

use crate::ReadRequest;
use crate::repair::*;
use crate::test_node::{TOPIC_ID, TestNode, partition};

/// Two replicas with segments of five batches. Broker 0 repairs its log.
struct Pair {
    nodes: [TestNode; 2],
}

/// A disk of 100 GiB with this much free space.
struct FreeBytes(u64);

impl Faults for FreeBytes {
    fn before(&self, _: DiskOp, _: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }

    fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        Some((self.0, 100 << 30))
    }
}

/// A disk on which a follower reads whenever a new segment is about to replace an old one.
#[derive(Default)]
struct ReadsDuringSwap {
    leader: OnceLock<Weak<Partition>>,
    received_bytes: Mutex<Vec<usize>>,
}

impl Faults for ReadsDuringSwap {
    fn before(&self, op: DiskOp, path: &std::path::Path) -> std::io::Result<()> {
        if matches!(op, DiskOp::Rename)
            && path.to_string_lossy().ends_with(".log.cleaned")
            && let Some(leader) = self.leader.get().and_then(Weak::upgrade)
        {
            self.received_bytes.lock().push(read_as_follower(&leader));
        }
        Ok(())
    }
}

/// Returns the bytes of a read. Panics on a storage error.
fn read(log: &Log, options: &ReadOptions<'_>) -> Result<Bytes, ReadError> {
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
    Ok(bytes.into())
}

/// Returns the size of the records that an empty follower receives.
fn read_as_follower(leader: &Partition) -> usize {
    let request = ReadRequest::new(ReadOptions::new(0, 1 << 20, ReadBound::LogEnd));
    leader.read(&request).unwrap().records_bytes()
}

/// Returns a batch with one record for each key.
fn keyed(base_offset: i64, keys: impl IntoIterator<Item = i64>) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        leader_epoch: 0,
        ..BatchOptions::default()
    });
    for key in keys {
        builder.append(1_000_000, Some(&key.to_be_bytes()), Some(b"value"), &[]);
    }
    builder.build()
}

impl Pair {
    fn new(policy: &str) -> Self {
        let nodes = [0, 1].map(|id| {
            let mut node = TestNode::of_cluster(id, 1, |path| Disk::new(path));
            let state = ottla_metadata::records::PartitionRecord {
                leader: 9,
                directories: vec![node.dirs[0]; 2],
                ..partition(&[0, 1], &[0, 1])
            };
            let version = FeatureLevelRecord {
                name: "metadata.version".into(),
                feature_level: 25,
            };
            node.apply(&[version.into()]);
            node.create_topic("t", TOPIC_ID, vec![state]);

            node.set_config("t", "cleanup.policy", policy);
            let log = node.partition(0).log();
            log.set_config(Arc::new(LogConfig {
                segment_bytes: 5 * keyed(0, [0]).len() as i32,
                ..LogConfig::clone(&log.config())
            }));
            node
        });
        Self { nodes }
    }

    /// Returns replicas with the same 15 records.
    fn filled() -> Self {
        let pair = Self::new("delete");
        (0..2).for_each(|node| pair.append(node, 0..15));
        pair
    }

    fn log(&self, node: usize) -> Arc<Log> {
        self.nodes[node].partition(0).log()
    }

    /// Appends records whose key is their offset.
    fn append(&self, node: usize, offsets: impl IntoIterator<Item = i64>) {
        offsets
            .into_iter()
            .for_each(|offset| self.append_batch(node, &keyed(offset, [offset])));
    }

    fn append_batch(&self, node: usize, batch: &[u8]) {
        self.log(node).append_as_follower(batch, 0, 0).unwrap();
        self.log(node).raise_high_watermark(i64::MAX);
    }

    fn file(&self, node: usize, kind: FileKind, base: i64) -> PathBuf {
        self.log(node).path().join(kind.file_name(base))
    }

    /// Overwrites the first segment at these positions.
    fn damage(&self, node: usize, positions: Range<usize>) {
        let path = self.file(node, FileKind::Log, 0);
        let mut bytes = fs::read(&path).unwrap();
        bytes[positions].fill(0);
        fs::write(path, bytes).unwrap();
        self.log(node).rescan(0).unwrap();
    }

    fn remove_segment(&self, node: usize, base: i64) {
        self.log(node).flush().unwrap();
        self.log(node).release();
        FileKind::ALL
            .into_iter()
            .for_each(|kind| drop(fs::remove_file(self.file(node, kind, base))));
    }

    fn restart(&mut self, node: usize, free_bytes: u64) {
        let image = self.nodes[node].image.clone();
        self.nodes[node].restart_on(image, |path| {
            Disk::with_faults(path, Arc::new(FreeBytes(free_bytes)))
        });
        self.log(node).raise_high_watermark(i64::MAX);
    }

    /// Runs a round on broker 0, and returns the number of its requests.
    fn repair(&self) -> usize {
        self.repair_with(|response| response)
    }

    /// Like [`Self::repair`], and passes each response through `relay`.
    fn repair_with(&self, mut relay: impl FnMut(Response) -> Response) -> usize {
        let mut state = image::Partition::from(&partition(&[0, 1], &[0, 1]));
        state.leader = 0;

        let mut requests = 0;
        self.nodes[0]
            .partition(0)
            .repair_round(&state, &mut |_, offset| {
                requests += 1;
                relay(self.response_of_source(offset))
            });
        requests
    }

    /// Runs a round on broker 0 while it is outside the ISR, and broker 1 leads.
    fn repair_as_follower(&self) {
        let mut state = image::Partition::from(&partition(&[0, 1], &[1]));
        state.leader = 1;
        self.nodes[0]
            .partition(0)
            .repair_round(&state, &mut |_, offset| self.response_of_source(offset));
    }

    /// Records that broker 0 has sent committed records to a follower.
    fn record_catch_up_read(&self) {
        let leader = self.nodes[0].partition(0);
        leader
            .repair
            .catch_up_reads
            .record(leader.cluster.wall_ms());
    }

    /// Returns whether broker 0 asks the controller to remove it from the ISR.
    fn reports_lost_directory(&self) -> bool {
        let assignments = self.nodes[0].manager.pending_assignments();
        assignments.iter().any(|(_, dir)| *dir == DIRECTORY_LOST)
    }

    /// Returns the response of broker 1 to a fetch from `offset` on.
    fn response_of_source(&self, offset: i64) -> Response {
        let log = self.log(1);
        match read(&log, &ReadOptions::new(offset, 1 << 20, ReadBound::LogEnd)) {
            Ok(records) => Response::Records {
                records,
                high_watermark: log.high_watermark(),
            },
            Err(_) if offset < log.log_start_offset() => Response::Deleted {
                log_start: log.log_start_offset(),
            },
            Err(error) => Response::Missing {
                next_offset: error.next_readable_offset(),
            },
        }
    }

    /// Returns whether broker 0 stays out of this ISR.
    fn is_incomplete(&self, isr: &[i32]) -> bool {
        self.nodes[0]
            .partition(0)
            .is_incomplete(&image::Partition::from(&partition(&[0, 1], isr)))
    }

    /// Returns the offsets of the records that broker 0 serves before any damage.
    fn offsets(&self) -> Vec<i64> {
        let log = self.log(0);
        let mut found = Vec::new();
        let mut offset = log.log_start_offset();
        while let Ok(bytes) = read(&log, &ReadOptions::new(offset, 1, ReadBound::LogEnd))
            && let Ok(batch) = ottla_storage::batch::AnyBatch::parse(&bytes)
        {
            found.extend(
                records(&bytes, 1 << 20)
                    .unwrap()
                    .map(|record| record.unwrap().offset),
            );
            offset = batch.next_offset();
        }
        found
    }

    /// Returns the start and end offsets of the ranges that broker 0 reports as lost.
    fn lost(&self) -> Vec<(i64, i64)> {
        self.nodes[0]
            .partition(0)
            .damage()
            .into_iter()
            .filter(|damage| damage.state == DamageState::Lost)
            .map(|lost| (lost.offsets.start, lost.offsets.end))
            .collect()
    }
}

#[test]
fn one_intact_record_between_two_large_damaged_ranges_is_not_lost() {
    let pair = Pair::new("delete");
    let batches = [
        keyed(0, 0..5001),
        keyed(5001, [0]),
        keyed(5002, 0..5000),
        keyed(10_002, [0]),
    ];
    for node in 0..2 {
        pair.log(node).set_config(Arc::default());
        batches
            .iter()
            .for_each(|batch| pair.append_batch(node, batch));
    }

    // Both replicas lose the two large batches. Only broker 1 keeps the record between them.
    let [first, intact, second, _] = batches.map(|batch| batch.len());
    pair.damage(0, 0..first + intact + second);
    pair.damage(1, 0..first);
    pair.damage(1, first + intact..first + intact + second);

    assert!(pair.repair() < 10);
    assert_eq!(pair.lost(), [(0, 5001), (5002, 10_002)]);

    let damaged = fs::read(pair.file(0, FileKind::Log, 0)).unwrap();
    for lost in [0..5001, 5002..10_002] {
        pair.nodes[0].partition(0).accept_loss(lost);
    }
    pair.repair();
    assert_eq!(pair.offsets(), [5001, 10_002]);
    assert_eq!(
        fs::read(&pair.log(0).disk().quarantined_files()[0].path).unwrap(),
        damaged
    );
}

#[test]
fn the_batch_that_contains_the_log_start_offset_of_a_source_is_not_lost() {
    for (log_start, lost) in [(1, vec![]), (5, vec![(0, 3)])] {
        let pair = Pair::new("delete");
        let batches = [keyed(0, 0..3), keyed(3, 3..8), keyed(8, [8])];
        for node in 0..2 {
            pair.log(node).set_config(Arc::default());
            for batch in &batches {
                pair.append_batch(node, batch);
            }
        }
        pair.damage(0, 0..batches[0].len() + batches[1].len());
        pair.log(1).delete_records_before(log_start).unwrap();

        pair.repair();
        assert_eq!(pair.lost(), lost);

        let mut first_kept = 0;
        for (start, end) in lost {
            pair.nodes[0].partition(0).accept_loss(start..end);
            pair.repair();
            first_kept = end;
        }
        assert_eq!(pair.offsets(), Vec::from_iter(first_kept..9));
    }
}

/// Returns compacted replicas. Broker 1 has removed offset 1, whose key is also at offset 8, and
/// broker 0 has damage at the offsets 1 and 2.
fn compacted_differently() -> Pair {
    fill_differently(Pair::new("compact"))
}

/// Like [`compacted_differently`], for an existing pair with empty logs.
fn fill_differently(pair: Pair) -> Pair {
    pair.append(0, 0..8);
    pair.append(1, (0..8).filter(|offset| *offset != 1));
    (0..2).for_each(|node| pair.append_batch(node, &keyed(8, [1])));

    let size = keyed(0, [0]).len();
    pair.damage(0, size..3 * size);
    pair
}

#[test]
fn a_copy_keeps_the_old_log_and_new_records_wherever_its_source_fails() {
    for responses in 0.. {
        let pair = compacted_differently();
        let damaged = fs::read(pair.file(0, FileKind::Log, 0)).unwrap();

        // Both replicas append a record during each request.
        let mut end = 9;
        let requests = pair.repair_with(|response| {
            (0..2).for_each(|node| pair.append(node, [end]));
            end += 1;
            if end - 9 <= responses {
                response
            } else {
                Response::Unavailable
            }
        });

        let has_failed = requests as i64 > responses;
        if has_failed {
            assert_eq!(fs::read(pair.file(0, FileKind::Log, 0)).unwrap(), damaged);
            assert_eq!((pair.log(0).log_end_offset(), pair.lost()), (end, vec![]));
            pair.repair();
        }

        assert_eq!(
            pair.offsets(),
            Vec::from_iter((0..end).filter(|offset| *offset != 1))
        );
        let quarantined = pair.log(0).disk().quarantined_files();
        assert!(
            quarantined
                .iter()
                .any(|file| fs::read(&file.path).unwrap() == damaged)
        );
        if !has_failed {
            return;
        }
    }
}

#[test]
fn a_source_that_has_lost_records_does_not_remove_them_from_a_damaged_log() {
    for policy in ["compact", "delete"] {
        let pair = Pair::new(policy);
        pair.append(0, 0..9);
        pair.append(1, [0, 5, 6, 7, 8]);
        let size = keyed(0, [0]).len();
        pair.damage(0, size..2 * size);

        pair.repair();
        pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
        pair.repair();
        assert_eq!(
            (pair.offsets(), pair.lost()),
            (vec![0], vec![(1, 2)]),
            "{policy}"
        );

        pair.nodes[0].partition(0).accept_loss(1..2);
        pair.repair();
        assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8], "{policy}");
    }
}

/// Flips the bits of `mask` at `position` of `batch`, if the response contains that batch.
fn flip_bits(mut response: Response, batch: &[u8], position: usize, mask: u8) -> Response {
    if let Response::Records { records, .. } = &mut response
        && let Some(start) = records
            .windows(batch.len())
            .position(|bytes| bytes == batch)
    {
        let mut bytes = records.to_vec();
        bytes[start + position] ^= mask;
        *records = bytes.into();
    }
    response
}

/// Apache Kafka serves its files without checking them.
#[test]
fn a_damaged_batch_of_a_source_is_rejected_and_taken_from_the_next_source() {
    let size = keyed(0, [0]).len();

    // The flips hit the offset (in both directions), the length, the magic and the value.
    for (position, mask) in [(7, 1), (7, 2), (11, 1), (16, 1), (size - 2, 1)] {
        let uncompacted = Pair::filled();
        uncompacted.damage(0, size..2 * size);
        let cases = [
            (uncompacted, 1, vec![(1, 2)], Vec::from_iter(0..15)),
            (
                compacted_differently(),
                6,
                vec![],
                vec![0, 2, 3, 4, 5, 6, 7, 8],
            ),
        ];

        for (pair, offset, lost, repaired) in cases {
            let case = format!("offset {offset}, byte {position}, mask {mask}");
            let batch = keyed(offset, [offset]);
            let damage = |response| flip_bits(response, &batch, position, mask);

            pair.repair_with(damage);
            assert_eq!((pair.offsets(), pair.lost()), (vec![0], lost), "{case}");

            // Broker 2 has an intact copy of the log of broker 1.
            let state = image::Partition::from(&partition(&[0, 1, 2], &[0, 1, 2]));
            let mut fetch = |broker_id, from| match broker_id {
                1 => damage(pair.response_of_source(from)),
                _ => pair.response_of_source(from),
            };
            pair.nodes[0].partition(0).repair_round(&state, &mut fetch);
            assert_eq!(pair.offsets(), repaired, "{case}");
        }
    }
}

#[test]
fn a_source_that_has_missed_tombstones_restores_no_deleted_record() {
    // Compaction has removed the offsets 1 and 5, and then their tombstones at 8 and 9.
    let compacted = [0, 2, 3, 4, 6, 7, 10, 11];
    let size = keyed(0, [0]).len();
    let state = image::Partition::from(&partition(&[0, 1], &[0]));

    // The index of the damaged batch, the number of readable records, and the lost offsets.
    for (index, readable, lost) in [
        (1, 1, vec![(1, 3)]),
        // The size of damage at the end of a segment proves nothing.
        (4, 4, vec![(5, 7)]),
        // The source has exactly the damaged batch.
        (2, compacted.len(), vec![]),
    ] {
        let pair = Pair::new("compact");
        pair.append(0, compacted);
        pair.append(1, 0..8);
        pair.damage(0, index * size..(index + 1) * size);

        let leader = pair.nodes[0].partition(0);
        for _ in 0..2 {
            leader.repair_round(&state, &mut |_, offset| pair.response_of_source(offset));
            assert_eq!(pair.offsets(), compacted[..readable], "batch {index}");
            pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
        }
        assert_eq!(pair.lost(), lost, "batch {index}");
    }
}

/// Returns the first batch of a transactional producer. Its key is its offset.
fn transactional(base_offset: i64, producer_id: i64) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        leader_epoch: 0,
        producer_id,
        producer_epoch: 0,
        base_sequence: 0,
        transactional: true,
        ..BatchOptions::default()
    });
    builder.append(
        1_000_000,
        Some(&base_offset.to_be_bytes()),
        Some(b"value"),
        &[],
    );
    builder.build()
}

/// Returns the marker that ends the first transaction of a producer.
fn marker(base_offset: i64, producer_id: i64, kind: EndTxn) -> Bytes {
    let options = BatchOptions {
        base_offset,
        leader_epoch: 0,
        producer_id,
        producer_epoch: 1,
        transactional: true,
        ..BatchOptions::default()
    };
    let record = ControlRecord::EndTxn {
        kind,
        coordinator_epoch: 0,
    };
    control_batch(options, 1_000_000, &[record])
}

#[test]
fn a_copy_of_a_compacted_log_keeps_the_outcome_of_each_transaction() {
    let mut pair = Pair::new("compact");
    let batches = [
        keyed(0, [0]),
        keyed(1, [1]),
        transactional(2, 1),
        transactional(3, 2),
        transactional(4, 3),
        marker(5, 1, EndTxn::Abort),
        marker(6, 2, EndTxn::Commit),
        marker(7, 3, EndTxn::Abort),
        keyed(8, [1]),
    ];
    batches.iter().for_each(|batch| pair.append_batch(0, batch));

    // The source has removed offset 1, and the transaction of producer 3 with its marker.
    let retained = [0, 2, 3, 5, 6, 8];
    for offset in retained {
        pair.append_batch(1, &batches[offset as usize]);
    }

    let size = batches[0].len();
    pair.damage(0, size..2 * size);
    pair.repair();

    let aborted = AbortedRange {
        producer_id: 1,
        first_offset: 2,
    };
    for _ in 0..2 {
        let log = pair.log(0);
        assert_eq!(pair.offsets(), retained);
        assert_eq!(log.last_stable_offset(), 9);
        assert_eq!(log.aborted_transactions(0, 9).unwrap(), [aborted]);
        pair.restart(0, 50 << 30);
    }
}

#[test]
fn a_replica_without_space_for_a_middle_segment_stays_out_of_the_isr() {
    let mut pair = Pair::filled();
    pair.remove_segment(0, 5);
    pair.restart(0, 100);

    pair.repair();
    assert!(pair.is_incomplete(&[0, 1]));
    assert_eq!(pair.offsets(), Vec::from_iter(0..5));
}

#[test]
fn a_request_for_truncated_offsets_does_not_block_the_repair() {
    let pair = Pair::filled();
    pair.log(0).request_rewrite(3..15);
    pair.log(0).truncate_to(4).unwrap();
    pair.damage(0, 70..75);

    pair.repair();
    assert_eq!(pair.offsets(), [0, 1, 2, 3]);
}

#[test]
fn a_copy_changes_nothing_without_space() {
    let mut pair = compacted_differently();
    pair.restart(0, 100);
    let files = |pair: &Pair| {
        let segments = pair.log(0).segments();
        let read = |base| fs::read(pair.file(0, FileKind::Log, base)).unwrap();
        Vec::from_iter(segments.iter().map(|segment| read(segment.base_offset())))
    };
    let before = files(&pair);

    pair.repair();
    assert_eq!(files(&pair), before);
    assert_eq!(
        pair.nodes[0].partition(0).damage()[0].state,
        DamageState::Waiting
    );

    pair.restart(0, 50 << 30);
    pair.repair();
    assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn differently_compacted_replicas_are_mixed_only_by_an_operator() {
    let pair = compacted_differently();
    let size = keyed(0, [0]).len();
    pair.damage(1, 3 * size..4 * size);

    // The other replica gets time for its own repair.
    for lost in [vec![], vec![(1, 3)]] {
        pair.repair();
        assert_eq!((pair.offsets(), pair.lost()), (vec![0], lost));
        pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
    }

    pair.nodes[0].partition(0).accept_loss(1..3);
    pair.repair();
    assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_copy_is_discarded_if_its_source_was_compacted_meanwhile() {
    let pair = compacted_differently();

    // The source removes offset 6 after the survey. It may have been the tombstone of offset 0.
    let removed = keyed(6, [6]);
    let mut is_surveyed = false;
    pair.repair_with(|mut response| {
        if let Response::Records { records, .. } = &mut response
            && records.starts_with(&removed)
            && std::mem::replace(&mut is_surveyed, true)
        {
            *records = records.slice(removed.len()..);
        }
        response
    });

    assert!(is_surveyed);
    assert_eq!(pair.offsets(), [0]);

    pair.repair();
    assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_copy_is_discarded_if_the_local_cleaner_has_passed_its_end() {
    let pair = Pair::new("compact");
    (0..2).for_each(|node| pair.append(node, 0..7));
    let log = pair.log(0);
    log.request_rewrite(1..2);

    let memory = CleanerMemory {
        dedupe_buffer_bytes: 1 << 14,
        load_factor: 0.9,
        io_buffer_bytes: 1 << 13,
    };
    let now_ms = 2_000_000;
    pair.repair_with(|response| {
        if log.cleaned_to().is_none() {
            pair.append(0, 7..16);
            let cleanable = Cleanable::of(&log, now_ms).unwrap();
            log.clean(&cleanable, &memory, &|_| true, now_ms).unwrap();
            assert!(log.cleaned_to() > Some(7));
        }
        response
    });

    assert_eq!(pair.nodes[0].manager.repair_counts().segments(), 0);
}

#[test]
fn a_replica_outside_the_isr_copies_a_compacted_log_only_from_the_leader() {
    let pair = compacted_differently();
    let mut state = image::Partition::from(&partition(&[0, 1, 2], &[1, 2]));
    let mut fetch = |broker_id, offset| match broker_id {
        1 => pair.response_of_source(offset),
        _ => Response::Unavailable,
    };

    for (leader, offsets) in [(2, vec![0]), (1, vec![0, 2, 3, 4, 5, 6, 7, 8])] {
        state.leader = leader;
        pair.nodes[0].partition(0).repair_round(&state, &mut fetch);
        assert_eq!(pair.offsets(), offsets);
    }
}

#[test]
fn a_leader_that_retains_tombstones_hands_over_before_it_copies_a_log() {
    // A follower starts to catch up during each request of the round in turn.
    for first_request in 0..compacted_differently().repair() {
        let mut pair = compacted_differently();
        let mut requests = 0;
        pair.repair_with(|response| {
            if requests == first_request {
                pair.record_catch_up_read();
            }
            requests += 1;
            response
        });
        assert_eq!((pair.offsets(), pair.lost()), (vec![0], vec![]));
        assert!(pair.reports_lost_directory());

        pair.nodes[0].change(PartitionChangeRecord {
            leader: 1,
            isr: Some(vec![1]),
            ..PartitionChangeRecord::default()
        });
        assert!(pair.is_incomplete(&[1]));

        pair.repair_as_follower();
        assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8]);
        assert!(!pair.is_incomplete(&[1]));
    }
}

#[test]
fn the_first_read_of_a_follower_prevents_the_copy_on_its_leader() {
    let mut pair = compacted_differently();
    pair.nodes[0].lead_by(0);
    let leader = pair.nodes[0].partition(0);

    // The leader has not recorded the progress of this fetch yet.
    assert!(read_as_follower(&leader) > 0);
    pair.repair();
    assert_eq!(pair.offsets(), [0]);
    assert!(leader.repair.last_round.lock().needs_handover);
}

#[test]
fn a_follower_receives_no_committed_records_while_a_copy_replaces_the_log() {
    let disk = Arc::new(ReadsDuringSwap::default());
    let mut pair = Pair::new("compact");
    let image = pair.nodes[0].image.clone();
    pair.nodes[0].restart_on(image, |path| Disk::with_faults(path, disk.clone()));

    let mut pair = fill_differently(pair);
    pair.nodes[0].lead_by(0);
    let leader = pair.nodes[0].partition(0);
    disk.leader.set(Arc::downgrade(&leader)).unwrap();

    pair.repair();
    assert_eq!(pair.offsets(), [0, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(disk.received_bytes.lock().iter().max(), Some(&0));
    assert!(read_as_follower(&leader) > 0);
}

#[test]
fn a_former_leader_may_join_the_isr_if_its_copy_cannot_proceed() {
    let pair = compacted_differently();
    pair.record_catch_up_read();
    pair.repair();
    assert!(pair.is_incomplete(&[1]));

    pair.repair_with(|_| Response::Unavailable);
    assert!(!pair.is_incomplete(&[1]));
}

#[test]
fn a_leader_hands_over_to_a_source_that_starts_later_only_if_that_is_intact() {
    for is_intact in [true, false] {
        let mut pair = compacted_differently();
        pair.nodes[0].set_config("t", "cleanup.policy", "compact,delete");
        if !is_intact {
            let size = keyed(0, [0]).len();
            pair.damage(1, 3 * size..4 * size);
        }
        pair.log(1).delete_records_before(1).unwrap();

        pair.repair();
        pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
        pair.repair();
        assert_eq!(pair.offsets(), [0]);
        assert_eq!(pair.reports_lost_directory(), is_intact);
        assert_eq!(pair.lost().is_empty(), is_intact);

        if is_intact {
            // A follower adopts the log start offset of its leader.
            pair.log(0).delete_records_before(1).unwrap();
            pair.repair_as_follower();
            assert_eq!(pair.offsets(), Vec::from_iter(2..9));
        }
    }
}

#[test]
fn a_request_at_the_log_end_of_a_follower_waits_for_an_intact_source() {
    let pair = Pair::new("compact");
    (0..2).for_each(|node| pair.append(node, 0..7));
    let size = keyed(0, [0]).len();
    pair.damage(1, size..2 * size);
    pair.log(0).request_rewrite(2..7);

    pair.repair_as_follower();
    let follower = pair.nodes[0].partition(0);
    assert_eq!(pair.nodes[0].manager.repair_counts().segments(), 0);
    assert!(follower.needs_repair() && follower.repair.last_round.lock().needs_slow_retry());
}

#[test]
fn a_lost_segment_is_reported_if_the_source_has_an_offset_gap_there() {
    let mut pair = Pair::new("delete");
    pair.append(0, 0..15);
    pair.append(1, (0..5).chain(10..15));

    // After the restart, the indexes prove the loss, but its size is unknown.
    pair.log(0).flush().unwrap();
    pair.log(0).release();
    fs::remove_file(pair.file(0, FileKind::Log, 5)).unwrap();
    pair.restart(0, 50 << 30);

    pair.repair();
    pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(0..5));
    assert_eq!(pair.lost(), [(5, 10)]);
}

#[test]
fn a_replica_without_a_segment_leaves_the_isr_until_it_is_repaired() {
    for (policy, base) in [("delete", 0), ("delete", 10), ("compact", 5)] {
        let pair = Pair::new(policy);
        (0..2).for_each(|node| pair.append(node, 0..15));
        let is_out = || pair.reports_lost_directory();

        pair.remove_segment(0, base);
        assert_eq!((pair.offsets(), is_out()), ((0..base).collect(), false));

        let mut was_out = Vec::new();
        pair.repair_with(|response| {
            was_out.push(is_out());
            response
        });
        assert_eq!(was_out[..2], [false, true]);

        assert_eq!((pair.offsets(), is_out()), ((0..15).collect(), false));
        assert_eq!(**pair.log(0).disk().quarantined_files(), []);
    }
}

#[test]
fn a_segment_that_all_replicas_lack_is_lost_and_does_not_shrink_the_isr() {
    let pair = Pair::filled();
    (0..2).for_each(|node| pair.remove_segment(node, 5));
    pair.log(0).apply_retention(0).unwrap();

    pair.repair_with(|response| {
        assert!(!pair.is_incomplete(&[0, 1]));
        response
    });

    assert_eq!(pair.lost(), [(5, 10)]);
    assert!(!pair.is_incomplete(&[0, 1]) && !pair.is_incomplete(&[1]));
}

#[test]
fn segments_that_were_removed_from_a_stopped_broker_are_fetched() {
    let removed_segments: [&[i64]; 3] = [&[0], &[5], &[0, 5]];
    let cases = ["delete", "compact"].map(|policy| removed_segments.map(|bases| (policy, bases)));
    for (policy, bases) in cases.concat() {
        let mut pair = Pair::new(policy);
        (0..2).for_each(|node| pair.append(node, 0..15));

        bases.iter().for_each(|base| pair.remove_segment(0, *base));
        (0..2).for_each(|_| pair.restart(0, 50 << 30));

        assert!(pair.is_incomplete(&[1]));
        pair.repair();
        assert!(!pair.is_incomplete(&[1]));
        assert_eq!(pair.offsets(), Vec::from_iter(0..15), "{policy} {bases:?}");
        assert!(!pair.nodes[0].partition(0).needs_repair());
    }
}

#[test]
fn the_log_starts_at_the_first_record_that_any_replica_has() {
    for start in [3, 5, 7] {
        let mut pair = Pair::filled();
        pair.log(1).delete_records_before(start).unwrap();
        pair.remove_segment(0, 0);
        pair.restart(0, 50 << 30);

        pair.repair();
        assert_eq!(pair.offsets(), Vec::from_iter(start.min(5)..15));
        assert!(!pair.nodes[0].partition(0).needs_repair());
    }
}

#[test]
fn first_segments_that_were_removed_from_a_full_disk_wait_for_space_or_a_trim() {
    let mut pair = Pair::filled();
    pair.remove_segment(0, 0);
    pair.restart(0, 100);

    pair.repair();
    let waiting = Damage {
        offsets: 0..5,
        state: DamageState::Waiting,
    };
    assert_eq!(pair.log(0).log_start_offset(), 0);
    assert_eq!(pair.nodes[0].partition(0).damage(), [waiting]);
    assert!(pair.is_incomplete(&[1]));

    pair.log(0).delete_records_before(5).unwrap();
    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(5..15));
    assert!(!pair.is_incomplete(&[1]) && !pair.nodes[0].partition(0).needs_repair());
}

#[test]
fn a_suspected_gap_delays_only_the_remote_copy_of_its_segment() {
    let pair = Pair::filled();
    pair.log(0).suspect_offset_gap(7..8);
    let verify = |offsets| pair.nodes[0].partition(0).verify_for_copy(offsets).is_ok();
    assert_eq!([0..5, 5..10, 10..15].map(verify), [true, false, true]);
}

#[test]
fn the_quarantine_yields_if_the_disk_is_almost_full() {
    let mut pair = Pair::filled();
    pair.damage(0, 70..75);
    pair.repair();
    for (free_bytes, files) in [(4 << 30, 1), (3 << 30, 0)] {
        pair.restart(0, free_bytes);

        let log = pair.log(0);
        let limits = crate::log_maintenance::log_manager::Intervals::default().quarantine;
        log.disk().limit_quarantine(limits, 0).unwrap();
        assert_eq!(log.disk().quarantined_files().len(), files);
    }
}

#[test]
fn an_offset_gap_is_filled_only_if_all_later_ones_are() {
    let without = |removed: &'static [i64]| (0..20).filter(move |offset| !removed.contains(offset));
    for (source_lacks, remaining) in [(&[][..], &[][..]), (&[2], &[2]), (&[13], &[2, 13])] {
        let pair = Pair::new("delete");
        pair.append(0, without(&[2, 13]));
        pair.append(1, without(source_lacks));

        for gap in [13..14, 2..3] {
            pair.log(0).suspect_offset_gap(gap);
        }
        pair.repair();
        pair.repair();
        assert_eq!(pair.offsets(), Vec::from_iter(without(remaining)));
        let rewritten = pair.nodes[0].manager.repair_counts().segments();
        assert_eq!(
            (rewritten, pair.log(0).suspected_gaps()),
            (2 - remaining.len() as u64, vec![])
        );
    }
}

#[test]
fn an_offset_gap_before_a_compacted_batch_is_not_filled() {
    // Compaction has emptied the batch, which may have had the tombstone for offset 2.
    for (base, end) in [(3, 5), (12, 14)] {
        let pair = Pair::new("delete");
        let options = BatchOptions {
            producer_id: 1,
            producer_epoch: 0,
            base_offset: base,
            leader_epoch: 0,
            ..BatchOptions::default()
        };

        pair.append(0, (0..base).filter(|offset| *offset != 2));
        pair.append_batch(0, &BatchBuilder::empty(options, 1));
        pair.append(0, (end..20).filter(|offset| *offset != 15));
        pair.append(1, 0..20);
        for offset in [2, 15] {
            pair.log(0).suspect_offset_gap(offset..offset + 1);
        }

        pair.repair();
        let expected = (0..20).filter(|offset| *offset != 2 && !(base..end).contains(offset));
        assert_eq!(pair.offsets(), Vec::from_iter(expected));
    }
}

#[test]
fn a_long_search_continues_in_the_next_round_and_reports_no_loss_before_its_end() {
    let pair = Pair::new("delete");
    let end = sources::SEARCH_STEPS_MAX as i64 * 3 / 2;
    for batch in [keyed(0, 0..end), keyed(end, [0])] {
        pair.append_batch(0, &batch);
    }
    pair.damage(0, 70..75);

    for lost in [vec![], vec![(0, end)]] {
        let requests = pair.repair_with(|_| Response::Missing { next_offset: None });
        assert!(requests < sources::SEARCH_STEPS_MAX + 10);
        assert_eq!(pair.lost(), lost);
    }
}

/// Returns what a follower outside the ISR takes for `offsets` from a replica with these batches,
/// each with its offset and epoch.
fn accepted_from(
    log: &Log,
    is_in_sync: bool,
    batches: &[(i64, i32)],
    offsets: Range<i64>,
) -> Option<usize> {
    let mut fetch = |_, from| {
        let batch = batches.iter().find(|(offset, _)| *offset >= from);
        Response::Records {
            records: batch
                .map(|(offset, epoch)| in_epoch(*offset, *epoch))
                .unwrap_or_default(),
            high_watermark: 100,
        }
    };

    let mut sources = Sources {
        log,
        replicas: vec![Source {
            broker_id: 1,
            is_in_sync,
        }],
        consistent_end: None,
        searched: Vec::new(),
        fetch: &mut fetch,
    };

    match sources.find(offsets, 0, sources::Local::Damaged) {
        sources::Found::Batches(copy) => Some(copy.batches.len()),
        _ => None,
    }
}

fn in_epoch(base_offset: i64, leader_epoch: i32) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        leader_epoch,
        ..BatchOptions::default()
    });
    builder.append(1_000_000, Some(b"key"), None, &[]);
    builder.build()
}

#[test]
fn a_shared_later_batch_proves_a_batch_with_an_unexpected_epoch() {
    let pair = Pair::new("delete");
    for (offset, epoch) in [(0, 4), (1, 5), (2, 5)] {
        pair.log(0)
            .append_as_follower(&in_epoch(offset, epoch), 5, 0)
            .unwrap();
    }

    for is_in_sync in [false, true] {
        assert_eq!(
            accepted_from(&pair.log(0), is_in_sync, &[(1, 4), (2, 5)], 1..2),
            Some(1)
        );
        assert_eq!(
            accepted_from(&pair.log(0), is_in_sync, &[(1, 4), (2, 4)], 1..2),
            None
        );
    }
}

#[test]
fn a_source_that_ends_inside_the_damaged_range_can_prove_its_earlier_batches() {
    let pair = Pair::new("delete");
    for (offset, epoch) in [(0, 4), (1, 5), (2, 5), (3, 5), (4, 5)] {
        pair.log(0)
            .append_as_follower(&in_epoch(offset, epoch), 5, 0)
            .unwrap();
    }
    let batch_bytes = in_epoch(0, 4).len();
    pair.damage(0, batch_bytes..4 * batch_bytes);

    for (last_epoch, accepted) in [(5, Some(1)), (4, None)] {
        let batches = [(1, 4), (2, 4), (3, last_epoch)];
        assert_eq!(accepted_from(&pair.log(0), false, &batches, 1..4), accepted);
    }
}

#[test]
fn a_batch_of_a_later_epoch_proves_that_the_leader_has_compacted_a_range() {
    let pair = Pair::new("compact");
    pair.append(0, 0..5);
    assert_eq!(accepted_from(&pair.log(0), true, &[(9, 7)], 3..5), Some(0));
    assert_eq!(accepted_from(&pair.log(0), false, &[(9, 7)], 3..5), None);
}

#[test]
fn a_follower_whose_log_ends_inside_a_dropped_range_keeps_its_other_records() {
    for policy in ["delete", "compact"] {
        let pair = Pair::new(policy);
        let options = BatchOptions {
            base_offset: 2,
            leader_epoch: 0,
            ..BatchOptions::default()
        };
        let data = crate::LeaderData {
            high_watermark: 10,
            log_start_offset: 0,
            records: BatchBuilder::empty(options, 7),
        };
        pair.append(0, 0..7);
        pair.append(1, 0..2);
        pair.append_batch(1, &data.records);

        let follower = pair.nodes[0].partition(0);
        let append = || follower.append_fetched(&follower.fetch_position(9).unwrap(), &data, 0);
        assert!(matches!(append(), Err(ReplicaError::EndsInDroppedRange)));
        assert_eq!(pair.offsets(), Vec::from_iter(0..7));

        pair.repair();
        append().unwrap();
        assert_eq!(
            (pair.offsets(), pair.log(0).log_end_offset()),
            (vec![0, 1], 10)
        );
        assert_eq!(pair.log(0).disk().quarantined_files().len(), 2);
    }
}
