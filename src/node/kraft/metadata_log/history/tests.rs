//! Tests of a restarted follower whose leader has the same or another history.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_config::{BrokerConfig, Source};
use ottla_metadata::MetadataVersion;
use ottla_metadata::records::{NoOpRecord, ProducerIdsRecord, RegisterBrokerRecord, TopicRecord};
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
    let (name, topic_id) = ("t".to_owned(), Uuid::from_u128(id));
    TopicRecord { name, topic_id }.into()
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

/// Returns node 1 after a crash. It has three committed changes and a committed NoOpRecord, all with the timestamp 0.
fn restarted(dir: &Path) -> CommittedMetadata {
    let mut metadata = open(dir);
    for record in [registration(), topic(1000), last_change(), NoOpRecord {}.into()] {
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
        Err(MetadataLogError::OtherHistory { committed: COMMITTED })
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
    assert!(is_refused(metadata.truncate_diverging(EPOCH, COMMITTED - 1)));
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
    let (records, options) = ([last_change()], BatchOptions::default());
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
    assert!(!check.admits(&metadata, &response(0)).unwrap());
    assert_eq!(check.next_batch(&metadata).unwrap().base_offset, COMMITTED - 1);
    assert!(is_refused(check.admits(&metadata, &response(1))));
    let diverging = FetchedPartition {
        diverging_epoch: Some((0, 0)),
        records: Bytes::new(),
        ..response(0)
    };
    assert!(is_refused(check.admits(&metadata, &diverging)));
    assert!(!check.admits(&metadata, &response(0)).unwrap());
    assert!(check.next_batch(&metadata).is_none());
    assert!(check.admits(&metadata, &response(1)).unwrap());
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
        snapshot_file::write(&metadata.log.snapshot_part(id), &head, records.into_iter()).unwrap();
        assert_eq!(is_refused(metadata.install(id)), !is_same_history);
        let expected_end = if is_same_history { end_offset } else { 4 };
        assert_eq!(metadata.log.log().log_end_offset(), expected_end);
        assert_eq!(
            metadata.log.snapshots().unwrap().len(),
            usize::from(is_same_history)
        );
    }
}
