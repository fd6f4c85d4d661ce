//! Proof that another replica can replace a compacted log: it has the latest local value of each
//! key, or a later record of that key.
//!
//! Records that a replica has lost look like compacted ones. Without this check, a repair would
//! spread such a loss.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_storage::batch::{AnyBatch, visit_records};
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::{Log, ReadBound, ReadError, ReadOptions};

/// Maximum number of keys that are checked. They take about 50 MB.
const KEYS_MAX: usize = 1 << 20;
const READ_BYTES: usize = 1 << 20;

/// The local values that the other replica has not confirmed yet.
#[derive(Default)]
pub(super) struct LatestValues {
    hasher: RandomState,
    /// Offset and timestamp of the latest value, by the hash of its key.
    values: HashMap<u64, (i64, i64)>,
}

impl LatestValues {
    /// Reads the log, and returns the latest values that are before `end`. Omits those that the
    /// other replica may have removed for a reason: transactional records, and records that a
    /// tombstone in a damaged range may have deleted before it expired. Blocks.
    pub fn read(log: &Log, end: i64, now_ms: i64) -> Result<Self, ReadError> {
        let (mut latest, mut offset) = (Self::default(), log.local_start_offset());
        let expired_before_ms = now_ms.saturating_sub(log.config().delete_retention_ms);
        loop {
            let slice = match log.read(&ReadOptions::new(offset, READ_BYTES, ReadBound::LogEnd)) {
                Err(ReadError::Corrupt { next_offset, .. }) => {
                    latest
                        .values
                        .retain(|_, (_, timestamp_ms)| *timestamp_ms > expired_before_ms);
                    offset = next_offset;
                    continue;
                }
                read => read?.slice,
            };
            let (Some(slice), before) = (slice, offset) else {
                return Ok(latest);
            };
            let mut walk = BatchIter::batches(
                &slice.file,
                slice.position,
                slice.position + slice.len as u64,
            );
            while let Some(Ok((positioned, bytes))) = walk.next_complete() {
                latest.add(&positioned.batch, bytes, offset..end);
                offset = positioned.batch.next_offset();
            }
            if offset <= before {
                // The batch was damaged after its last check.
                log.rescan(offset)?;
                return Err(ReadError::Corrupt {
                    first_offset: offset,
                    next_offset: offset + 1,
                });
            }
        }
    }

    fn add(&mut self, batch: &AnyBatch, bytes: &[u8], checked: std::ops::Range<i64>) {
        let is_transactional =
            matches!(batch, AnyBatch::Current(header) if header.is_transactional());
        self.visit(batch, bytes, |values, key, offset, is_tombstone| {
            values.remove(&key);
            if checked.contains(&offset)
                && !is_tombstone
                && !is_transactional
                && values.len() < KEYS_MAX
            {
                values.insert(key, (offset, batch.max_timestamp()));
            }
        });
    }

    /// Confirms the values that a batch of the other replica contains or replaces.
    pub fn confirm(&mut self, batch: &AnyBatch, bytes: &[u8]) {
        if self.values.is_empty() {
            return;
        }
        self.visit(batch, bytes, |values, key, offset, _| {
            if values.get(&key).is_some_and(|(local, _)| *local <= offset) {
                values.remove(&key);
            }
        });
    }

    /// Returns the offset of the first value that is not confirmed.
    pub fn first_unconfirmed(&self) -> Option<i64> {
        self.values.values().map(|(offset, _)| *offset).min()
    }

    /// Passes the hash of the key and the offset of each data record to `visit`, and whether it is
    /// a tombstone.
    fn visit(
        &mut self,
        batch: &AnyBatch,
        bytes: &[u8],
        visit: impl Fn(&mut HashMap<u64, (i64, i64)>, u64, i64, bool),
    ) {
        if matches!(batch, AnyBatch::Current(header) if header.is_control()) {
            return;
        }
        // Records that cannot be decoded are the same on both replicas.
        drop(visit_records(
            bytes,
            DECOMPRESSED_BATCH_BYTES_MAX,
            |record| {
                if let Some(key) = record.key {
                    visit(
                        &mut self.values,
                        self.hasher.hash_one(key),
                        record.offset,
                        record.value.is_none(),
                    );
                }
            },
        ));
    }
}

/// Returns the timestamp of the first intact batch, `i64::MAX` if there is none, and `i64::MIN` if
/// it cannot be read. Blocks.
pub(super) fn first_timestamp_ms(log: &Log) -> i64 {
    let mut offset = log.local_start_offset();
    let slice = loop {
        match log.read(&ReadOptions::new(offset, 1, ReadBound::LogEnd)) {
            Err(ReadError::Corrupt { next_offset, .. }) => offset = next_offset,
            Err(_) => return i64::MIN,
            Ok(read) => break read.slice,
        }
    };
    slice.map_or(i64::MAX, |slice| {
        let first = BatchIter::headers(
            &slice.file,
            slice.position,
            slice.position + slice.len as u64,
        )
        .next_header();
        first
            .and_then(Result::ok)
            .map_or(i64::MIN, |first| first.batch.max_timestamp())
    })
}
