//! Cache of the first unread records. An abandoned group stays at the same offsets for days, and
//! each check would otherwise read its old segments again, possibly from remote storage.

use std::collections::HashMap;
use std::time::Duration;

use ottla_base::TopicPartition;
use ottla_client::consumer::FirstRecord;
use parking_lot::Mutex;
use tokio::time::Instant;

const ENTRIES_MAX: usize = 10_000;
/// Compaction can remove a record, and a topic can be created again.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// The first committed record from an offset on, by partition and offset. It can be shared between
/// users, because a reader checks its permissions before each lookup.
#[derive(Default)]
pub struct FirstRecords {
    entries: Mutex<HashMap<(TopicPartition, i64), (FirstRecord, Instant)>>,
}

impl FirstRecords {
    pub(super) fn get(&self, partition: &TopicPartition, offset: i64) -> Option<FirstRecord> {
        let entries = self.entries.lock();
        let (record, read_at) = entries.get(&(partition.clone(), offset))?;
        (read_at.elapsed() < AGE_MAX).then_some(*record)
    }

    /// Adds a record. Results without one are ignored, because the log grows.
    pub(super) fn insert(&self, partition: &TopicPartition, offset: i64, record: FirstRecord) {
        if !matches!(record, FirstRecord::At { .. }) {
            return;
        }

        // Most entries of a full cache belong to groups that have moved on.
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.insert((partition.clone(), offset), (record, Instant::now()));
    }
}
