//! Counts of authentications, invalid records, failed transaction verifications and
//! acknowledgements of share groups.
//!
//! The keys come from fixed sets, so clients cannot make the maps grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_replica::share::{AcknowledgedBatch, Acknowledgement};
use ottla_wire::service::ConnectionInfo;
use parking_lot::Mutex;

/// Counters since the start of the node.
#[derive(Default)]
pub struct EventCounts {
    /// By listener name.
    logins: Mutex<BTreeMap<String, LoginCounts>>,
    invalid_records: Mutex<BTreeMap<InvalidRecords, u64>>,
    /// Partitions that the transaction coordinator has not confirmed as part of a transaction.
    pub failed_verifications: AtomicU64,
    /// By the code of the acknowledgement type.
    acknowledgements: [AtomicU64; Acknowledgement::Renew as usize + 1],
}

/// SASL authentications of a listener.
#[derive(Clone, Copy, Default)]
pub struct LoginCounts {
    pub successful: u64,
    pub failed: u64,
    pub successful_renewals: u64,
    pub failed_renewals: u64,
    /// Connections that were closed because of a request after the end of their session.
    pub expired: u64,
}

/// The reasons for rejecting produced records that have a metric.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InvalidRecords {
    Checksum,
    OffsetOrSequence,
    MissingKey,
}

impl EventCounts {
    pub(crate) fn record_login(
        &self,
        connection: &ConnectionInfo,
        count: impl FnOnce(&mut LoginCounts),
    ) {
        let listener = connection.listener.name.clone();
        count(self.logins.lock().entry(listener).or_default());
    }

    /// Counts a failed authentication. On an authenticated connection, it is a failed
    /// re-authentication (KIP-368).
    pub(crate) fn record_failed_login(&self, connection: &ConnectionInfo) {
        if connection.principal.is_known() {
            self.record_login(connection, |counts| counts.failed_renewals += 1);
        } else {
            self.record_login(connection, |counts| counts.failed += 1);
        }
    }

    pub(crate) fn record_invalid(&self, reason: InvalidRecords, count: u64) {
        *self.invalid_records.lock().entry(reason).or_default() += count;
    }

    /// Counts the records that a share consumer has acknowledged, by acknowledgement type.
    pub(crate) fn record_acknowledged(&self, batches: &[AcknowledgedBatch]) {
        for batch in batches {
            // A batch has either one acknowledgement for all of its offsets, or one for each.
            let records_per_entry = if batch.acknowledgements.len() == 1 {
                let distance = batch.last_offset.abs_diff(batch.first_offset);
                distance.saturating_add(1)
            } else {
                1
            };

            for acknowledgement in &batch.acknowledgements {
                let counter = &self.acknowledgements[*acknowledgement as usize];
                counter.fetch_add(records_per_entry, Ordering::Relaxed);
            }
        }
    }

    pub fn logins(&self, listener: &str) -> LoginCounts {
        let logins = self.logins.lock();
        logins.get(listener).copied().unwrap_or_default()
    }

    pub fn invalid(&self, reason: InvalidRecords) -> u64 {
        let counts = self.invalid_records.lock();
        counts.get(&reason).copied().unwrap_or(0)
    }

    pub fn acknowledged(&self, acknowledgement: Acknowledgement) -> u64 {
        self.acknowledgements[acknowledgement as usize].load(Ordering::Relaxed)
    }
}
