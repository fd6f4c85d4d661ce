//! Check that another replica's copy of a compacted log can replace the local one, which has a
//! *damaged range*: offsets whose batches are corrupt or missing. The other replica must have the
//! latest local value of each key, or a later record of that key.
//!
//! Records that the other replica has lost look the same as records that it has compacted away, so
//! copying its log could spread the loss. The repair therefore first collects the latest local
//! value of each key. Each fetched record then *confirms* the value that it equals or replaces. If
//! a value is still unconfirmed at the end, the other replica is not used.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_storage::batch::{AnyBatch, visit_records};
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::{Log, ReadBound, ReadError, ReadOptions};

/// Maximum number of keys that are checked, which limits the memory to about 50 MB. Further keys
/// are not checked.
const KEYS_MAX: usize = 1 << 20;
const READ_BYTES: usize = 1 << 20;

/// The local values that the other replica has not confirmed yet.
#[derive(Default)]
pub(super) struct LatestValues {
    hasher: RandomState,
    /// The latest value of each key, by the hash of the key.
    values: HashMap<u64, LatestValue>,
}

struct LatestValue {
    offset: i64,
    /// Maximum timestamp of its batch.
    timestamp_ms: i64,
}

/// The parts of a data record that compaction depends on.
struct KeyedRecord {
    key_hash: u64,
    offset: i64,
    is_tombstone: bool,
}

impl LatestValues {
    /// Reads the log, and returns its latest values. Blocks.
    ///
    /// Omits the values that the other replica may have removed correctly: transactional records,
    /// which may have been aborted, and old values before records that this replica cannot read.
    /// Those are damaged, or follow the log end if it `is_behind`.
    pub fn read(log: &Log, is_behind: bool, now_ms: i64) -> Result<Self, ReadError> {
        let mut latest = Self::default();
        let mut offset = log.local_start_offset();
        let expired_before_ms = now_ms.saturating_sub(log.config().delete_retention_ms);

        loop {
            let slice = match log.read(&ReadOptions::new(offset, READ_BYTES, ReadBound::LogEnd)) {
                Ok(read) => read.slice,
                Err(ReadError::Corrupt { next_offset, .. }) => {
                    latest.forget_old_values(expired_before_ms);
                    offset = next_offset;
                    continue;
                }
                Err(error) => return Err(error),
            };
            // A read without a slice has reached the log end.
            let Some(slice) = slice else {
                if is_behind {
                    latest.forget_old_values(expired_before_ms);
                }
                return Ok(latest);
            };

            let read_from = offset;
            let slice_end = slice.position + slice.len as u64;
            let mut batches = BatchIter::batches(&slice.file, slice.position, slice_end);
            while let Some(Ok((positioned, bytes))) = batches.next_complete() {
                latest.add(&positioned.batch, bytes, offset);
                offset = positioned.batch.next_offset();
            }

            if offset <= read_from {
                // The read returned a batch that cannot be iterated, so it was damaged after its
                // last check. The scan records that damage for the next attempt of the repair.
                log.rescan(offset)?;
                return Err(ReadError::Corrupt {
                    first_offset: offset,
                    next_offset: offset + 1,
                });
            }
        }
    }

    /// Forgets the values that are older than `delete.retention.ms`. The other replica may have
    /// removed them, and then their expired tombstones.
    fn forget_old_values(&mut self, expired_before_ms: i64) {
        self.values
            .retain(|_, value| value.timestamp_ms > expired_before_ms);
    }

    /// Adds a local batch. Each record makes the previous value of its key obsolete. It becomes the
    /// new value to confirm unless it is before `start_offset`.
    fn add(&mut self, batch: &AnyBatch, bytes: &[u8], start_offset: i64) {
        let is_transactional =
            matches!(batch, AnyBatch::Current(header) if header.is_transactional());

        for_each_keyed_record(&self.hasher, batch, bytes, |record| {
            self.values.remove(&record.key_hash);

            let needs_confirmation =
                record.offset >= start_offset && !record.is_tombstone && !is_transactional;
            if needs_confirmation && self.values.len() < KEYS_MAX {
                let value = LatestValue {
                    offset: record.offset,
                    timestamp_ms: batch.max_timestamp(),
                };
                self.values.insert(record.key_hash, value);
            }
        });
    }

    /// Confirms the values that a batch of the other replica contains or replaces.
    pub fn confirm(&mut self, batch: &AnyBatch, bytes: &[u8]) {
        if self.values.is_empty() {
            return;
        }
        if batch.replaces_lost_records() {
            let dropped = batch.first_offset(bytes)..batch.next_offset();
            self.values
                .retain(|_, value| !dropped.contains(&value.offset));
        }

        for_each_keyed_record(&self.hasher, batch, bytes, |record| {
            if let Some(local) = self.values.get(&record.key_hash)
                && local.offset <= record.offset
            {
                self.values.remove(&record.key_hash);
            }
        });
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the offset of the first value that is not confirmed.
    pub fn first_unconfirmed(&self) -> Option<i64> {
        self.values.values().map(|value| value.offset).min()
    }
}

/// Calls `visit` for each data record of the batch that has a key.
fn for_each_keyed_record(
    hasher: &RandomState,
    batch: &AnyBatch,
    bytes: &[u8],
    mut visit: impl FnMut(KeyedRecord),
) {
    if matches!(batch, AnyBatch::Current(header) if header.is_control()) {
        return;
    }

    // Ignore a failure to decode. The batch has a valid checksum, so it fails on both replicas in
    // the same way, and its records are neither collected nor confirmed.
    let _ = visit_records(bytes, DECOMPRESSED_BATCH_BYTES_MAX, |record| {
        if let Some(key) = record.key {
            visit(KeyedRecord {
                key_hash: hasher.hash_one(key),
                offset: record.offset,
                is_tombstone: record.value.is_none(),
            });
        }
    });
}
