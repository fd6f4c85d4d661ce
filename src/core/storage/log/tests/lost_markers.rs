//! Drops holes from generated transaction histories. No aborted record becomes visible and no
//! transaction stays open, neither in the repaired log nor in a follower that copies its batches.

use std::collections::BTreeSet;
use std::ops::Range;

use campaign_size::campaign_size;
use proptest::prelude::*;

use super::damage::mutate;
use super::repair::drop_damage;
use super::*;
use crate::batch::control::{EndTxn, end_txn_marker};
use crate::producer_state::Marker;

const PRODUCERS: usize = 3;

#[derive(Clone, Default)]
struct Producer {
    epoch: i16,
    sequence: i32,
    /// Offsets of the records of the open transaction.
    open: Vec<i64>,
}

struct Transaction {
    records: Vec<i64>,
    marker_offset: i64,
    kind: EndTxn,
}

/// Location of a batch on disk.
struct BatchLocation {
    /// Base offset of the segment.
    segment: i64,
    positions: Range<usize>,
}

/// A log whose batches have one offset each.
struct History {
    bench: Bench,
    producers: [Producer; PRODUCERS],
    ended: Vec<Transaction>,
    /// Indexed by offset.
    batches: Vec<BatchLocation>,
    /// Whether the repair has known the outcome of each transaction.
    were_synced: bool,
}

impl History {
    fn new(segment_bytes: i32) -> Self {
        Self {
            bench: Bench::new(LogConfig {
                transaction_verification: false,
                segment_bytes,
                ..small()
            }),
            producers: Default::default(),
            ended: Vec::new(),
            batches: Vec::new(),
            were_synced: false,
        }
    }

    fn append(&mut self, batch: ValidBatch, origin: AppendOrigin) -> i64 {
        let log = &self.bench.log;
        let size = batch.header.size_bytes();
        let info = committed(log, log.append_as_leader(batch, 0, origin, 1000)).unwrap();

        let segments = log.segments();
        let active = segments.last().unwrap();
        let end = active.size_bytes() as usize;
        self.batches.push(BatchLocation {
            segment: active.base_offset(),
            positions: end - size..end,
        });
        info.first_offset
    }

    fn write(&mut self, id: usize) {
        let producer = &self.producers[id];
        let options = transactional(id as i64, producer.epoch, producer.sequence);
        let offset = self.append(built(options, 1000, &["value"]), AppendOrigin::Client);

        self.producers[id].sequence += 1;
        self.producers[id].open.push(offset);
    }

    /// Only producer 0 uses transaction version 2, in which each marker raises the epoch.
    fn end(&mut self, id: usize, kind: EndTxn) {
        let producer = &mut self.producers[id];
        let records = std::mem::take(&mut producer.open);
        if id == 0 {
            producer.epoch += 1;
            producer.sequence = 0;
        }

        let marker = end_txn_marker(kind, id as i64, producer.epoch, 0, 1000);
        let origin = AppendOrigin::TxnMarker {
            transaction_version: 0,
        };
        let marker_offset = self.append(ValidBatch::trusted(&marker).unwrap(), origin);
        self.ended.push(Transaction {
            records,
            marker_offset,
            kind,
        });
    }

    /// Commits the open transactions, and appends a batch that keeps a hole from being a torn tail.
    fn finish(&mut self) {
        for id in 0..PRODUCERS {
            if !self.producers[id].open.is_empty() {
                self.end(id, EndTxn::Commit);
            }
        }
        self.bench.append(1000, &["last"]);
    }

    /// Zeroes up to `len` batches of a segment, unless they are fewer than the open transactions.
    /// Returns their offsets.
    fn punch(&self, start: usize, len: usize) -> Option<Range<i64>> {
        let base = self.batches[start].segment;
        let following = self.batches[start..].iter().take(len);
        let hit: Vec<_> = following.filter(|batch| batch.segment == base).collect();
        let hole = start as i64..(start + hit.len()) as i64;
        let open = self.ended.iter().filter(|txn| txn.is_open_at(hole.start));
        if open.count() > hit.len() {
            return None;
        }

        let positions = hit[0].positions.start..hit[hit.len() - 1].positions.end;
        mutate(&self.bench, base, |bytes| bytes[positions].fill(0));
        Some(hole)
    }

    /// Restarts, and drops the holes. If they `were_synced`, the indexes and the snapshot have the
    /// outcome of each transaction.
    fn repair(&mut self, were_synced: bool) {
        self.were_synced = were_synced;
        if were_synced {
            for segment in self.bench.log.segments().iter() {
                self.bench.log.rescan(segment.base_offset()).unwrap();
            }
            self.bench.restart_cleanly();
        } else {
            // The power failure has also removed the index entries.
            for index in files(self.bench.dir.path(), ".txnindex") {
                std::fs::remove_file(index).unwrap();
            }
            self.bench.restart(Checkpointed::NOTHING);
        }

        for (offsets, _) in self.bench.log.segments_to_repair() {
            drop_damage(&self.bench.log, offsets).unwrap();
        }
    }

    /// Checks the records that a consumer receives from the repaired log, and from a follower that
    /// copies it.
    fn check(&self, holes: &[Range<i64>]) {
        let leader = &self.bench.log;
        let follower = Bench::new(LogConfig::default());
        while follower.log.log_end_offset() < leader.log_end_offset() {
            let options =
                ReadOptions::new(follower.log.log_end_offset(), 10_000, ReadBound::LogEnd);
            let bytes = bytes_of(&leader.read(&options).unwrap().slice.unwrap());
            follower.log.append_as_follower(&bytes, 0, 1000).unwrap();
        }

        for log in [leader, &follower.log] {
            let visible = consume(log);
            for txn in &self.ended {
                let is_lost = |at: &i64| holes.iter().any(|hole| hole.contains(at));
                let is_affected = holes.iter().any(|hole| txn.is_open_at(hole.start))
                    || txn.records.iter().any(is_lost);
                let is_complete = txn
                    .records
                    .iter()
                    .all(|at| is_lost(at) || visible.contains(at));
                let count = txn
                    .records
                    .iter()
                    .filter(|at| visible.contains(*at))
                    .count();

                match txn.kind {
                    EndTxn::Abort => assert_eq!(count, 0, "aborted: {:?}", txn.records),
                    EndTxn::Commit => assert!(
                        is_complete || (is_affected && !self.were_synced),
                        "{:?}",
                        txn.records
                    ),
                }
            }
        }
    }
}

impl Transaction {
    fn is_open_at(&self, offset: i64) -> bool {
        self.records[0] < offset && offset <= self.marker_offset
    }
}

/// Returns the offsets that a `read_committed` consumer receives. Like the Java client, it skips
/// the batches of a producer from the first offset of an aborted transaction up to the next abort
/// marker.
fn consume(log: &Log) -> BTreeSet<i64> {
    let end = log.log_end_offset();
    log.raise_high_watermark(end);
    assert_eq!(log.last_stable_offset(), end);

    let mut visible = BTreeSet::new();
    let mut offset = 0;
    while offset < end {
        let options = ReadOptions::new(offset, 10_000, ReadBound::LastStable);
        let read = log.read(&options).unwrap();
        let bytes = bytes_of(&read.slice.unwrap());
        let mut aborted = read.aborted.unwrap();
        let mut skipped = BTreeSet::new();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let header = batch::BatchHeader::parse(rest).unwrap();
            let (current, following) = rest.split_at(header.size_bytes());
            let started = aborted.extract_if(.., |txn| txn.first_offset <= header.last_offset());
            skipped.extend(started.map(|txn| txn.producer_id));

            let marker = Marker::of(&header, current).unwrap();
            if marker.is_some_and(|marker| marker.kind == EndTxn::Abort) {
                skipped.remove(&header.producer_id);
            } else if marker.is_none()
                && header.record_count > 0
                && !skipped.contains(&header.producer_id)
            {
                visible.insert(header.base_offset);
            }
            offset = header.next_offset();
            rest = following;
        }
    }
    visible
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(16, 64)))]

    #[test]
    fn a_dropped_hole_exposes_no_aborted_record(
        steps in prop::collection::vec((0..PRODUCERS, 0u8..4), 8..30),
        holes in prop::collection::vec((0usize..100, 1usize..5), 1..3),
        were_synced in any::<bool>(),
    ) {
        let mut history = History::new(600);
        for (id, step) in steps {
            match step {
                0 if !history.producers[id].open.is_empty() => history.end(id, EndTxn::Commit),
                1 | 2 if !history.producers[id].open.is_empty() => history.end(id, EndTxn::Abort),
                _ => history.write(id),
            }
        }
        history.finish();

        let count = history.batches.len();
        let holes: Vec<_> =
            holes.iter().filter_map(|(at, len)| history.punch(at % count, *len)).collect();
        history.repair(were_synced);

        history.check(&holes);
    }
}

#[test]
fn the_next_commit_does_not_include_a_transaction_whose_abort_marker_is_dropped() {
    let mut history = History::new(600);
    history.write(1);
    history.end(1, EndTxn::Abort);
    history.write(1);
    history.finish();

    let hole = history.punch(1, 1).unwrap();
    history.repair(false);

    history.check(&[hole]);
}

#[test]
fn a_committed_transaction_that_provably_spans_a_hole_stays_visible() {
    let mut history = History::new(10_000);
    for id in [0, 1, 1, 0] {
        history.write(id);
    }
    history.finish();

    let hole = history.punch(1, 2).unwrap();
    history.repair(false);

    assert!(consume(&history.bench.log).is_superset(&BTreeSet::from([0, 3])));
    history.check(&[hole]);
}

#[test]
fn a_commit_marker_with_the_next_epoch_alone_does_not_commit_the_records_before_a_hole() {
    let mut history = History::new(10_000);
    history.write(1);
    history.end(1, EndTxn::Abort);

    // The producer restarts, and gets a new epoch from InitProducerId.
    history.producers[1] = Producer {
        epoch: 1,
        ..Producer::default()
    };
    history.write(1);
    history.finish();

    let hole = history.punch(1, 2).unwrap();
    history.repair(false);

    history.check(&[hole]);
}

/// The first marker moves if the aborts are written in a row, and the two markers are larger than
/// the lost batches.
#[test]
fn dropping_synced_damage_keeps_the_outcomes_for_the_next_segment() {
    let mut history = History::new(600);
    for id in [1, 2, 2] {
        history.write(id);
    }
    history.end(1, EndTxn::Abort);
    (0..8).for_each(|_| history.write(2));
    history.finish();
    assert_ne!(history.batches[2].segment, history.batches[10].segment);

    let holes = [history.punch(2, 2).unwrap(), history.punch(10, 1).unwrap()];
    history.repair(true);

    history.check(&holes);
}

/// The marker of producer 2 must stay before offset 3, at which its next transaction had started.
#[test]
fn a_restored_abort_marker_does_not_expose_the_next_transaction() {
    let mut history = History::new(10_000);
    history.write(1);
    history.write(2);
    history.end(2, EndTxn::Abort);
    history.write(2);
    history.end(1, EndTxn::Abort);
    history.write(2);
    history.bench.append(1000, &["last"]);

    let hole = history.punch(2, 3).unwrap();
    history.repair(true);
    history.end(2, EndTxn::Abort);

    history.check(&[hole]);
}

#[test]
fn a_hole_with_too_few_offsets_for_its_markers_is_reported() {
    for (flush_messages, len, hides_aborted) in
        [(i64::MAX, 1, false), (i64::MAX, 2, true), (1, 1, true)]
    {
        let mut history = History::new(10_000);
        for id in [1, 2, 1, 2] {
            history.write(id);
        }
        history.finish();

        let positions = history.batches[2].positions.start..history.batches[1 + len].positions.end;
        let bench = &mut history.bench;
        mutate(bench, 0, |bytes| bytes[positions].fill(0));

        // If each batch is synced, the hole has no acknowledged marker, and gets none.
        bench.config = Arc::new(LogConfig {
            flush_messages,
            ..LogConfig::default()
        });
        bench.restart(Checkpointed::NOTHING);
        let mut rewrite = bench.log.rewrite(0..1, 0).unwrap();
        rewrite.copy(0..2, false).unwrap();

        assert_eq!(
            rewrite.append_lost(2..2 + len as i64, i32::MAX).unwrap(),
            hides_aborted
        );
    }
}

/// Returns a log whose producer state was rebuilt without two damaged batches in different
/// segments, and the bytes of the first one. That is a commit marker, whose producer has since
/// aborted a transaction.
fn with_abort_after_a_damaged_commit() -> (History, Vec<u8>) {
    let mut history = History::new(600);
    history.write(1);
    history.end(1, EndTxn::Commit);
    for _ in 0..10 {
        history.write(2);
        history.end(2, EndTxn::Commit);
    }
    history.bench.log.close().unwrap();

    let segment = std::fs::read(history.bench.file(&format!("{:020}.log", 0))).unwrap();
    let marker = segment[history.batches[1].positions.clone()].to_vec();
    history.punch(1, 1).unwrap();
    history.punch(10, 1).unwrap();
    for snapshot in files(history.bench.dir.path(), ".snapshot") {
        std::fs::remove_file(snapshot).unwrap();
    }

    history.bench.restart(Checkpointed {
        clean_shutdown: true,
        ..history.bench.known()
    });
    history.end(1, EndTxn::Abort);
    (history, marker)
}

fn first_record_is_unreadable(log: &Log) -> bool {
    log.raise_high_watermark(log.log_end_offset());
    let read = log.read(&ReadOptions::new(0, 1, ReadBound::LastStable));
    matches!(read, Err(ReadError::Corrupt { .. }))
}

#[test]
fn an_abort_that_may_cover_a_committed_transaction_makes_consumers_wait() {
    let (mut history, _) = with_abort_after_a_damaged_commit();
    assert!(first_record_is_unreadable(&history.bench.log));

    history.bench.restart_after_kill();
    assert!(first_record_is_unreadable(&history.bench.log));
}

#[test]
fn consumers_wait_after_a_restart_until_the_repair_has_corrected_the_abort() {
    let (mut history, marker) = with_abort_after_a_damaged_commit();
    let log = &history.bench.log;

    // The index keeps the wrong entry, because another damaged range remains before its marker.
    let mut rewrite = log.rewrite(0..2, 0).unwrap();
    let end = rewrite.offsets().end;
    rewrite.copy(0..1, false).unwrap();
    let batch = batch::AnyBatch::parse(&marker).unwrap();
    rewrite.append(&batch, &marker).unwrap();
    rewrite.copy(2..end, false).unwrap();
    rewrite.finish(false).unwrap();
    assert!(first_record_is_unreadable(log));

    history.bench.restart(Checkpointed::NOTHING);
    assert!(first_record_is_unreadable(&history.bench.log));

    for (offsets, _) in history.bench.log.segments_to_repair() {
        drop_damage(&history.bench.log, offsets).unwrap();
    }
    assert!(consume(&history.bench.log).contains(&0));
}
