//! Protection of committed metadata against a leader with another history (decision 14).
//!
//! Raft guarantees that each leader has all committed records, but only while a majority of the
//! voters keeps its disks. Voters with new disks and the old cluster id can elect a leader whose
//! log starts again at offset 0. A node that followed it would lose its metadata, and then its
//! partitions. The new log reuses epochs and offsets, so the divergence check of the Fetch request
//! is not sufficient.
//!
//! A node therefore stores the end of its committed records in the file `committed-offset`. It
//! stops with `MetadataLogError::OtherHistory` in three cases:
//!
//! - The leader has a different batch in place of the last committed one (`LeaderCheck`).
//! - The leader requests a truncation of committed records.
//! - The leader sends a snapshot that ends too early or is from another log (`is_unrelated`).

use std::collections::BTreeSet;
use std::fs::File;
use std::io;

use ottla_base::Uuid;
use ottla_metadata::raft::LogPosition;
use ottla_metadata::{Image, Record};
use ottla_peers::fetch::FetchedPartition;
use ottla_storage::batch::{BatchHeader, crc_is_valid};
use ottla_storage::{ReadBound, ReadOptions};

use super::batches::Entry;
use super::committed::CommittedMetadata;
use super::positions::{self, COMMITTED};
use super::store::{MetadataLog, MetadataLogError, batches, read_slice};

impl MetadataLog {
    /// Records that the log is committed up to `end_offset`. The file is not synced: an outdated
    /// offset is still correct.
    pub(super) fn write_committed_end(&self, end_offset: i64, epoch: i32) -> io::Result<File> {
        positions::overwrite(self.dir(), COMMITTED, LogPosition { epoch, end_offset })
    }

    /// Returns the end offset of the records in this log that were committed in an earlier run;
    /// `None` if it is unknown.
    pub(super) fn read_committed_end(&self) -> Option<i64> {
        let LogPosition { epoch, end_offset } = positions::read(self.dir(), COMMITTED)?;

        // After a power failure, the file may be ahead of the log. The offset is therefore limited
        // to the end of its epoch in the log. If the log lacks that epoch, it is unknown which of
        // its records are committed.
        let (log_epoch, end_of_epoch) = self.log().end_offset_for_epoch(epoch)?;
        (log_epoch == epoch).then_some(end_offset.min(end_of_epoch))
    }

    /// Returns whether this log contains the deletion of one of these topics, which proves that
    /// they belong to its history. Snapshots contain no deletions, and the search ends at a damaged
    /// batch. Blocks.
    pub(crate) fn has_deleted_any(&self, topic_ids: &BTreeSet<Uuid>) -> bool {
        let is_deletion = |entry: &Entry| match entry {
            Entry::Record(Record::RemoveTopic(removed)) => topic_ids.contains(&removed.topic_id),
            _ => false,
        };

        let mut offset = self.log().log_start_offset();
        loop {
            let Ok(bytes) = self.read_bytes(offset, ReadBound::LogEnd) else {
                return false;
            };

            let start = offset;
            for (header, entries) in batches(&bytes).flatten() {
                if entries.iter().any(is_deletion) {
                    return true;
                }
                offset = header.next_offset();
            }
            // No batch could be decoded here.
            if offset <= start {
                return false;
            }
        }
    }

    /// Returns the header of the batch that contains `offset`; `None` if it is deleted or
    /// unreadable.
    fn batch_at(&self, offset: i64) -> Option<BatchHeader> {
        // A read returns at least one batch, whatever the size limit.
        let options = ReadOptions::new(offset, 1, ReadBound::LogEnd);
        let slice = self.log().read(&options).ok()?.slice?;
        let bytes = read_slice(&slice, self.dir()).ok()?;
        first_intact_batch(&bytes)
    }
}

/// Returns the header of the first batch in `bytes`, if it is complete and its checksum is valid.
pub(super) fn first_intact_batch(bytes: &[u8]) -> Option<BatchHeader> {
    let header = BatchHeader::parse(bytes).ok()?;
    let batch = bytes.get(..header.size_bytes())?;
    crc_is_valid(batch).then_some(header)
}

/// Check that the leader's log contains this node's last committed batch. It runs before
/// replication from each new leader. It is repeated after each failed request, because another
/// process may now listen at the same address.
#[derive(Debug, Default)]
pub(crate) enum LeaderCheck {
    #[default]
    Due,
    /// The Fetch request for this batch is in flight.
    InFlight(BatchHeader),
    Passed,
}

/// What the caller of [`LeaderCheck::handle_response`] does with the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseUse {
    Replicate,
    /// The response has only served the check, or has arrived before it.
    Discard,
}

impl LeaderCheck {
    /// Selects the batch to compare, unless the check has passed. Called before each Fetch request.
    pub fn prepare_request(&mut self, metadata: &CommittedMetadata) {
        if matches!(self, Self::Passed) {
            return;
        }

        *self = match last_committed_batch(metadata) {
            Some(batch) => Self::InFlight(batch),
            // There is nothing to compare.
            None => Self::Passed,
        };
    }

    /// Returns the batch that the prepared request must read; `None` if replication can continue.
    pub fn batch_to_fetch(&self) -> Option<&BatchHeader> {
        match self {
            Self::InFlight(batch) => Some(batch),
            Self::Due | Self::Passed => None,
        }
    }

    /// Advances the check with a successful response of the leader. Fails if the leader has another
    /// history.
    pub fn handle_response(
        &mut self,
        metadata: &CommittedMetadata,
        response: &FetchedPartition,
    ) -> Result<ResponseUse, MetadataLogError> {
        match self {
            Self::Passed => Ok(ResponseUse::Replicate),
            Self::InFlight(local) => {
                if contradicts(response, local) {
                    let committed = metadata.committed_end();
                    return Err(MetadataLogError::OtherHistory { committed });
                }

                // Replication begins with the next request.
                *self = Self::Passed;
                Ok(ResponseUse::Discard)
            }
            // The check was reset while the request was in flight. The response is usable only if
            // there is no committed batch to compare.
            Self::Due => {
                self.prepare_request(metadata);
                match self.batch_to_fetch() {
                    Some(_) => Ok(ResponseUse::Discard),
                    None => Ok(ResponseUse::Replicate),
                }
            }
        }
    }
}

/// Returns whether the response to a request for the batch `local` shows that the leader lacks it.
fn contradicts(response: &FetchedPartition, local: &BatchHeader) -> bool {
    if response.diverging_epoch.is_some() {
        return true;
    }

    // If the leader has replaced the batch with a snapshot, the response has no records. The check
    // then passes, and the snapshot is checked before it is installed.
    let Some(fetched) = first_intact_batch(&response.records) else {
        return false;
    };

    // The checksum covers the records and their timestamps, so a batch of another history has
    // another checksum.
    fetched.base_offset <= local.base_offset && fetched.crc != local.crc
}

/// Returns the header of the last committed batch; `None` if it is not in the log or is unreadable.
fn last_committed_batch(metadata: &CommittedMetadata) -> Option<BatchHeader> {
    let last_offset = metadata.committed_end() - 1;
    if last_offset < metadata.log.log().log_start_offset() {
        return None;
    }
    metadata.log.batch_at(last_offset)
}

/// Returns whether a snapshot appears to come from a different metadata log: it has no topic in
/// common with `local`, and lacks the registration of `node_id` that `local` has. In the same log,
/// this happens only if all topics were deleted and the node was unregistered.
pub(super) fn is_unrelated(local: &Image, snapshot: &[Record], node_id: i32) -> bool {
    let is_registered =
        local.brokers.contains_key(&node_id) || local.controllers.contains_key(&node_id);
    // Without both a registration and topics, there is too little evidence. A new cluster has no
    // topics in common with any snapshot, for example.
    if !is_registered || local.topics.is_empty() {
        return false;
    }

    let is_shared = |record: &Record| match record {
        Record::Topic(topic) => local.topics.by_id(topic.topic_id).is_some(),
        Record::RegisterBroker(broker) => broker.broker_id == node_id,
        Record::RegisterController(controller) => controller.controller_id == node_id,
        _ => false,
    };
    !snapshot.iter().any(is_shared)
}

#[cfg(test)]
mod tests {
    //! Tests of a restarted follower whose leader has the same or another history.

    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
    use ottla_config::{BrokerConfig, Source};
    use ottla_metadata::MetadataVersion;
    use ottla_metadata::records::{
        NoOpRecord, ProducerIdsRecord, RegisterBrokerRecord, TopicRecord,
    };
    use ottla_replica::test_dirs;
    use ottla_storage::batch::BatchOptions;

    use super::*;
    use crate::metadata_log::batches::data_batch;
    use crate::metadata_log::snapshot_file::{self, Head, SnapshotId};

    const EPOCH: i32 = 1;
    const COMMITTED: i64 = 3;

    fn open(dir: &Path) -> CommittedMetadata {
        let log = test_dirs::open(dir).open_metadata_log(Arc::default(), 0);
        let (log, loaded) = MetadataLog::open_to_follow(log.unwrap()).unwrap();
        let source = Source {
            file: None,
            overrides: &[],
            environment: &|_| None,
        };
        CommittedMetadata::new(&BrokerConfig::load(&source).unwrap(), log, loaded, 0)
    }

    fn topic(id: u128) -> Record {
        TopicRecord {
            name: "t".to_owned(),
            topic_id: Uuid::from_u128(id),
        }
        .into()
    }

    fn registration() -> Record {
        let record = RegisterBrokerRecord {
            broker_id: 1,
            ..RegisterBrokerRecord::default()
        };
        record.into()
    }

    fn last_change() -> Record {
        ProducerIdsRecord {
            next_producer_id: 1000,
            ..ProducerIdsRecord::default()
        }
        .into()
    }

    /// Returns node 1 after a crash. It has three committed changes and a committed NoOpRecord, all
    /// with the timestamp 0.
    fn restarted(dir: &Path) -> CommittedMetadata {
        let mut metadata = open(dir);
        for record in [
            registration(),
            topic(1000),
            last_change(),
            NoOpRecord {}.into(),
        ] {
            metadata
                .log
                .append(&[record], MetadataVersion::LATEST, EPOCH, 0)
                .unwrap();
        }
        metadata.commit(COMMITTED + 1).unwrap();

        drop(metadata);
        open(dir)
    }

    fn is_refused<T>(result: Result<T, MetadataLogError>) -> bool {
        matches!(
            result,
            Err(MetadataLogError::OtherHistory {
                committed: COMMITTED
            })
        )
    }

    #[test]
    fn committed_changes_are_not_truncated_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut metadata = restarted(dir.path());

        // The node applies the committed records again in several steps.
        metadata.commit(1).unwrap();
        drop(metadata);

        let metadata = open(dir.path());
        assert!(is_refused(metadata.truncate_diverging(0, 0)));
        assert!(is_refused(
            metadata.truncate_diverging(EPOCH, COMMITTED - 1)
        ));

        metadata.truncate_diverging(EPOCH, COMMITTED).unwrap();
        assert_eq!(metadata.log.log().log_end_offset(), COMMITTED);
    }

    #[test]
    fn the_file_only_covers_records_that_the_log_has() {
        let dir = tempfile::tempdir().unwrap();
        let log = restarted(dir.path()).log;
        log.write_committed_end(9, EPOCH).unwrap();
        assert_eq!(log.read_committed_end(), Some(4));

        log.write_committed_end(9, EPOCH + 1).unwrap();
        assert_eq!(log.read_committed_end(), None);

        std::fs::write(log.dir().join(positions::COMMITTED), "4 1\n3 1\n").unwrap();
        assert_eq!(log.read_committed_end(), None);
    }

    /// Returns a response with the last committed change.
    fn response(timestamp_ms: i64) -> FetchedPartition {
        let records = [last_change()];
        let options = BatchOptions::default();
        let mut batch = data_batch(&records, MetadataVersion::LATEST, options, timestamp_ms)
            .unwrap()
            .to_vec();
        batch[..8].copy_from_slice(&(COMMITTED - 1).to_be_bytes());

        FetchedPartition {
            partition: TopicIdPartition {
                topic_id: Uuid::nil(),
                partition: 0,
            },
            error: ErrorCode::None,
            high_watermark: 100,
            log_start_offset: 0,
            diverging_epoch: None,
            leader: Some((2, EPOCH)),
            snapshot: None,
            records: Bytes::from(batch),
        }
    }

    #[test]
    fn a_leader_with_other_records_at_the_same_offsets_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let metadata = restarted(dir.path());
        let mut check = LeaderCheck::Due;
        let first_use = check.handle_response(&metadata, &response(0)).unwrap();
        assert_eq!(first_use, ResponseUse::Discard);
        check.prepare_request(&metadata);
        assert_eq!(check.batch_to_fetch().unwrap().base_offset, COMMITTED - 1);

        assert!(is_refused(check.handle_response(&metadata, &response(1))));
        let diverging = FetchedPartition {
            diverging_epoch: Some((0, 0)),
            records: Bytes::new(),
            ..response(0)
        };
        assert!(is_refused(check.handle_response(&metadata, &diverging)));

        let checked_use = check.handle_response(&metadata, &response(0)).unwrap();
        assert_eq!(checked_use, ResponseUse::Discard);

        check.prepare_request(&metadata);
        assert!(check.batch_to_fetch().is_none());
        let later_use = check.handle_response(&metadata, &response(1)).unwrap();
        assert_eq!(later_use, ResponseUse::Replicate);
    }

    #[test]
    fn a_snapshot_of_another_history_is_refused() {
        for (end_offset, records, is_same_history) in [
            (COMMITTED - 1, vec![registration(), topic(1000)], false),
            (100, vec![topic(2000)], false),
            (100, vec![topic(1000)], true),
            (100, vec![registration(), topic(2000)], true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut metadata = restarted(dir.path());

            let id = SnapshotId {
                end_offset,
                epoch: EPOCH,
            };
            let head = Head {
                epoch: EPOCH,
                quorum: None,
                last_contained_log_timestamp: 0,
                metadata_version: MetadataVersion::LATEST,
                now_ms: 0,
            };

            // `write` makes its file read-only, but a fetched part is writable.
            let sent = dir.path().join("sent");
            snapshot_file::write(&sent, &head, records.into_iter()).unwrap();
            let bytes = std::fs::read(sent).unwrap();
            std::fs::write(metadata.log.snapshot_part(id), bytes).unwrap();

            assert_eq!(is_refused(metadata.install(id)), !is_same_history);
            let expected_end = if is_same_history { end_offset } else { 4 };
            assert_eq!(metadata.log.log().log_end_offset(), expected_end);
            assert_eq!(
                metadata.log.snapshots().unwrap().len(),
                usize::from(is_same_history)
            );
        }
    }
}
