//! Tests of loading: logs with missing records, and logs with superseded records.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::{ErrorCode, ManualClock};
use ottla_coordinator::command::FetchOffsets;
use ottla_coordinator::records::{GroupKey, GroupMetadataValue, OffsetCommitKey, OffsetCommitValue, Record};
use ottla_coordinator::{Command, GroupConfig, GroupShard, Response, Token};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::control::end_txn_marker;
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec, ValidBatch};
use proptest::prelude::*;
use tokio::sync::Notify;

use super::*;

#[test]
fn logs_without_their_last_records_are_loaded() {
    // After a crash right after a segment roll, with all earlier records compacted away, the log has an end offset but
    // no records.
    let log = Batches {
        lost: 10,
        ..Batches::default()
    };
    let (_, summary) = load(shard, &log, log.end_offset(), &options()).unwrap();
    assert_eq!(summary.records, 0);
}

fn shard() -> GroupShard {
    GroupShard::new(Arc::new(GroupConfig::default()))
}

fn options() -> LoopOptions {
    LoopOptions {
        name: "test".into(),
        clock: Arc::new(ManualClock::at(1_000)),
        codec: Codec::None,
        commit_timeout: Duration::from_secs(5),
        load_buffer_bytes: 1 << 20,
    }
}

const NOW: Now = Now {
    wall_ms: 1_000,
    uptime_ms: 0,
};

/// A log with one batch per offset.
#[derive(Default)]
struct Batches {
    bytes: Vec<u8>,
    starts: Vec<usize>,
    /// Number of offsets at the end of the log that have no records.
    lost: i64,
}

impl Batches {
    fn push(&mut self, batch: &[u8]) {
        let mut batch = ValidBatch::trusted(&Bytes::copy_from_slice(batch)).unwrap();
        batch.assign_offsets(self.end_offset(), 0);
        self.starts.push(self.bytes.len());
        self.bytes.extend_from_slice(&batch.header_bytes());
        self.bytes.extend_from_slice(&batch.body);
    }
}

impl CoordinatorLog for Batches {
    type Watch = ();

    async fn append(&self, _: ValidBatch, _: AppendOrigin) -> Result<i64, ErrorCode> {
        Err(ErrorCode::NotLeaderOrFollower)
    }

    fn committed_end(&self) -> Result<i64, ErrorCode> {
        Ok(self.end_offset())
    }

    fn batch_bytes_max(&self) -> usize {
        1000
    }

    fn watch(&self, _: &Arc<Notify>) {}

    fn start_offset(&self) -> i64 {
        0
    }

    fn end_offset(&self) -> i64 {
        self.starts.len() as i64 + self.lost
    }

    /// Returns whole batches, except that the last one may be incomplete.
    fn read(&self, offset: i64, _: usize, into: &mut Vec<u8>) -> Result<(), CoordinatorLogError> {
        const BYTES: usize = 5000;
        into.clear();
        if let Some(start) = self.starts.get(offset as usize) {
            let rest = &self.bytes[*start..];
            into.extend_from_slice(&rest[..rest.len().min(BYTES)]);
        }
        Ok(())
    }
}

/// Content of one batch.
#[derive(Clone, Debug)]
enum LogEntry {
    /// An offset commit, with the producer id if it is transactional.
    Offset(u8, i32, Option<i64>),
    NoOffset(u8, i32),
    Group(u8),
    NoGroup(u8),
    Ended(i64, EndTxn),
}

const GROUPS: u8 = 3;

fn log_entry() -> impl Strategy<Value = LogEntry> {
    let producer = prop_oneof![4 => Just(None), 1 => (0i64..2).prop_map(Some)];
    let end = prop_oneof![Just(EndTxn::Commit), Just(EndTxn::Abort)];
    prop_oneof![
        8 => (0..GROUPS, 0i32..3, producer).prop_map(|(group, partition, producer)| LogEntry::Offset(group, partition, producer)),
        1 => (0..GROUPS, 0i32..3).prop_map(|(group, partition)| LogEntry::NoOffset(group, partition)),
        1 => (0..GROUPS).prop_map(LogEntry::Group),
        1 => (0..GROUPS).prop_map(LogEntry::NoGroup),
        1 => (0i64..2, end).prop_map(|(producer, end)| LogEntry::Ended(producer, end)),
    ]
}

impl LogEntry {
    fn producer_id(&self) -> i64 {
        match self {
            Self::Offset(_, _, Some(producer_id)) => *producer_id,
            _ => NO_PRODUCER,
        }
    }

    /// Each value is unique, because it contains its own offset.
    fn record(&self, offset: i64) -> Option<Record> {
        let key = |group: &u8, partition: &i32| OffsetCommitKey {
            group: format!("g{group}").into(),
            topic: "t".to_owned(),
            partition: *partition,
        };
        let group_key = |group: &u8| GroupKey {
            group: format!("g{group}"),
        };
        Some(match self {
            Self::Offset(group, partition, _) => {
                let value = OffsetCommitValue {
                    offset,
                    ..OffsetCommitValue::default()
                };
                Record::OffsetCommit(key(group, partition), Some(value))
            }
            Self::NoOffset(group, partition) => Record::OffsetCommit(key(group, partition), None),
            Self::Group(group) => {
                let value = GroupMetadataValue {
                    protocol_type: format!("of {offset}"),
                    ..GroupMetadataValue::default()
                };
                Record::GroupMetadata(group_key(group), Some(value))
            }
            Self::NoGroup(group) => Record::GroupMetadata(group_key(group), None),
            Self::Ended(..) => return None,
        })
    }

    fn batch(&self, offset: i64) -> Bytes {
        let Some(record) = self.record(offset) else {
            let Self::Ended(producer_id, end) = self else {
                unreachable!()
            };
            return end_txn_marker(*end, *producer_id, 0, 0, 1);
        };
        let mut batch = BatchBuilder::new(BatchOptions {
            producer_id: self.producer_id(),
            transactional: self.producer_id() != NO_PRODUCER,
            ..BatchOptions::default()
        });
        let encoded = record.encode().unwrap();
        batch.append(1, Some(&encoded.key), encoded.value.as_deref(), &[]);
        batch.build()
    }
}

/// Returns all state of the shard that clients can query.
fn state(shard: &mut GroupShard) -> Vec<String> {
    let mut ask = |command| format!("{:?}", shard.handle(command, Token(1), NOW).responses);
    let fetch = |group| FetchOffsets {
        group_id: format!("g{group}"),
        topics: None,
        require_stable: true,
        member_id: None,
        member_epoch: -1,
    };
    let mut state: Vec<String> = (0..GROUPS)
        .map(|group| ask(Command::FetchOffsets(fetch(group))))
        .collect();
    let ids = (0..GROUPS).map(|group| format!("g{group}")).collect();
    state.push(ask(Command::Describe(ids)));
    let Some((_, Response::Listed(mut listed))) = shard
        .handle(Command::List(Arc::default()), Token(1), NOW)
        .responses
        .pop()
    else {
        panic!("no list")
    };
    listed.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    state.push(format!("{listed:?}"));
    state
}

fn raw_batch(key: Option<&[u8]>, value: Option<&[u8]>) -> Bytes {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.append(1, key, value, &[]);
    batch.build()
}

/// The long log is loaded in two passes, in which an invalid value must not supersede the valid one of its key.
#[test]
fn records_that_cannot_be_decoded_do_not_change_the_state() {
    for length in [1, FEW_OFFSETS] {
        let entry = LogEntry::Offset(0, 0, None);
        let (mut log, mut clean) = (Batches::default(), Batches::default());
        for offset in 0..length {
            log.push(&entry.batch(offset));
            clean.push(&entry.batch(offset));
        }
        let key = entry.record(0).unwrap().encode().unwrap().key;
        log.push(&raw_batch(None, Some(b"no key")));
        log.push(&raw_batch(Some(&[0, 0]), None));
        log.push(&raw_batch(Some(&key), Some(&[0, 3, 1])));
        log.push(&raw_batch(Some(&key), Some(&[0, 99])));
        for log in [&mut log, &mut clean] {
            log.push(&LogEntry::Offset(1, 0, None).batch(7));
        }
        let (mut loaded, summary) = load(shard, &log, log.end_offset(), &options()).unwrap();
        assert_eq!(
            state(&mut loaded),
            state(&mut load(shard, &clean, clean.end_offset(), &options()).unwrap().0)
        );
        assert_eq!(
            (summary.invalid, summary.first_invalid),
            (4, Some((length, RecordError::NoKey)))
        );
    }
}

#[test]
fn a_record_that_cannot_be_decoded_because_of_damage_fails_the_loading() {
    let mut log = Batches::default();
    log.push(&raw_batch(Some(&[0, 0]), Some(b"value")));
    let in_value = log.bytes.len() - 2;
    log.bytes[in_value] ^= 1;
    let error = load(shard, &log, log.end_offset(), &options()).err();
    assert!(matches!(
        error,
        Some(LoadError::Batch {
            error: BatchError::BadCrc,
            ..
        })
    ));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn skipped_records_do_not_change_the_state(script in proptest::collection::vec(log_entry(), 1000..1100)) {
        let mut log = Batches::default();
        let mut in_full = shard();
        for (offset, entry) in (0..).zip(&script) {
            log.push(&entry.batch(offset));
            match (entry.record(offset), entry) {
                (Some(record), _) => in_full.replay(offset, entry.producer_id(), record, NOW),
                (None, LogEntry::Ended(producer_id, end)) => in_full.end_transaction(*producer_id, *end == EndTxn::Commit),
                (None, _) => {}
            }
        }
        let (mut loaded, summary) = load(shard, &log, log.end_offset(), &options()).unwrap();
        prop_assert_eq!(state(&mut loaded), state(&mut in_full));
        let markers = script.iter().filter(|entry| matches!(entry, LogEntry::Ended(..))).count();
        prop_assert_eq!(summary.records as usize, script.len() - markers);
    }
}
