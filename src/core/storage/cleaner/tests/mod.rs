//! Tests of compaction. The last committed value of each key must be the same before and after,
//! even if the compaction fails.

mod copied_dirs;
mod model;
mod old_formats;
mod rules;
mod swap;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::LogConfig;
use crate::batch::control::{self, EndTxn};
use crate::batch::{self, AnyBatch, BatchBuilder, BatchHeader, BatchOptions, Record, ValidBatch};
use crate::batch_iter::BatchIter;
use crate::log::load::Checkpointed;
use crate::log::{AppendError, AppendInfo, ReadBound, ReadOptions};
use crate::reads::Blocking;
use crate::tests::*;

const MEMORY: CleanerMemory = CleanerMemory {
    dedupe_buffer_bytes: 1 << 20,
    load_factor: 0.9,
    io_buffer_bytes: 1024,
};

fn compacted() -> LogConfig {
    LogConfig {
        segment_bytes: 700,
        index_interval_bytes: 100,
        cleanup_compact: true,
        cleanup_delete: false,
        file_delete_delay_ms: 0,
        delete_retention_ms: 1000,
        min_cleanable_dirty_ratio: 0.0,
        transaction_verification: false,
        ..LogConfig::default()
    }
}

impl Bench {
    /// Restarts, and commits all records.
    fn reopen(&mut self, clean_shutdown: bool) {
        if clean_shutdown {
            self.restart_cleanly()
        } else {
            self.restart_after_kill()
        }
        self.log.raise_high_watermark(self.log.log_end_offset());
    }

    fn put(&self, key: &str, value: Option<&str>) -> AppendInfo {
        self.write(BatchOptions::default(), &[(key, value)])
            .unwrap()
    }

    fn write(&self, options: BatchOptions, records: &[(&str, Option<&str>)]) -> Appended {
        committed(&self.log, produce(&self.log, keyed(options, records), 0))
    }

    fn end(&self, kind: EndTxn, producer_id: i64, epoch: i16) {
        committed(&self.log, end_txn(&self.log, producer_id, epoch, kind, 100)).unwrap();
    }

    /// Compacts the log. Returns `None` if no compaction is due.
    fn clean(&self, now_ms: i64) -> Option<Cleaned> {
        let cleanable = Cleanable::of(&self.log, now_ms).unwrap();
        if !cleanable.is_due(&self.config) {
            return None;
        }

        let cleaned = self.log.clean(&cleanable, &MEMORY, &|_| true, now_ms);
        Some(cleaned.unwrap())
    }

    /// Forces a new active segment, because the active segment is never compacted.
    fn roll(&self) {
        let big = "x".repeat(500);
        self.put("filler", Some(&big));
        self.put("filler", Some(&big));
    }

    /// Returns whether files of an unfinished replacement exist.
    fn has_remnants(&self) -> bool {
        [".cleaned", ".swap"]
            .iter()
            .any(|suffix| !files(self.dir.path(), suffix).is_empty())
    }
}

fn keyed(options: BatchOptions, records: &[(&str, Option<&str>)]) -> ValidBatch {
    let mut builder = BatchBuilder::new(options);
    for (key, value) in records {
        builder.append(100, Some(key.as_bytes()), value.map(str::as_bytes), &[]);
    }
    ValidBatch::trusted(&builder.build()).unwrap()
}

/// Returns all batches with their committed records, as a `read_committed` consumer reads them.
fn batches(log: &Log) -> Vec<(BatchHeader, Vec<Record>)> {
    let mut found = Vec::new();
    let mut next = log.log_start_offset();
    loop {
        let read = log
            .read(&ReadOptions::new(next, 1 << 20, ReadBound::LastStable))
            .unwrap();
        let Some(slice) = read.slice else {
            return found;
        };

        let mut aborted = read.aborted.unwrap();
        let end = slice.position + slice.len as u64;
        let mut walk = BatchIter::batches(&slice.file, slice.position, end);
        let before = next;
        while let Some(Ok((positioned, bytes))) = walk.next_complete() {
            let AnyBatch::Current(header) = positioned.batch else {
                panic!("an old batch")
            };
            next = header.next_offset();

            let covers_batch = |range: &crate::log::AbortedRange| {
                range.producer_id == header.producer_id && range.first_offset <= header.base_offset
            };

            // An abort marker ends the aborted range of its producer.
            if header.is_control() {
                let is_abort = control::end_txn_of(&header, bytes)
                    .unwrap()
                    .is_some_and(|(kind, _)| kind == EndTxn::Abort);
                if is_abort && let Some(at) = aborted.iter().position(covers_batch) {
                    aborted.remove(at);
                }
            }

            let is_hidden = header.is_control()
                || (header.is_transactional() && aborted.iter().any(covers_batch));
            let records = if is_hidden {
                Vec::new()
            } else {
                batch::records(bytes, 1 << 20)
                    .unwrap()
                    .collect::<Result<_, _>>()
                    .unwrap()
            };
            found.push((header, records));
        }

        assert!(next > before);
    }
}

type Latest = BTreeMap<String, (i64, Option<String>)>;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the last committed value of each key with its offset.
fn latest(log: &Log) -> Latest {
    let mut table = Latest::new();
    for (_, records) in batches(log) {
        for record in records {
            let key = text(&record.key.unwrap());
            table.insert(key, (record.offset, record.value.map(|value| text(&value))));
        }
    }
    table
}

/// Like `latest`, but without deleted keys, because compaction may already have removed their
/// tombstones.
fn alive(log: &Log) -> Latest {
    let mut table = latest(log);
    table.retain(|_, (_, value)| value.is_some());
    table
}

fn count_of(log: &Log, key: &str) -> usize {
    let records = batches(log).into_iter().flat_map(|(_, records)| records);
    records
        .filter(|record| record.key.as_deref() == Some(key.as_bytes()))
        .count()
}
