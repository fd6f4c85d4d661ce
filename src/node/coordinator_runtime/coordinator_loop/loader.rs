//! Loads a coordinator partition by replaying its whole log into a state machine.
//!
//! Most records of a coordinator's log are superseded by later ones, and decoding and applying them
//! would take most of the time. So there are two passes: the first reads only the keys and finds
//! the [superseded records](super::superseded_records); the second skips these, just as compaction
//! could have removed them. Transactional records are never skipped and never supersede others,
//! because the outcome of their transaction is not known yet.
//!
//! Clients can write arbitrary records to the internal topics. A record that cannot be decoded is
//! therefore ignored, but only if the checksum of its batch is valid. Otherwise the log is damaged,
//! and the load fails (see decision 17 in `docs/decisions`).

#![deny(clippy::indexing_slicing)]

use std::cell::OnceCell;

use bytes::Buf;
use ottla_coordinator::records::RecordError;
use ottla_coordinator::{Machine, Now};
use ottla_storage::batch::control::{EndTxn, end_txn_of};
use ottla_storage::batch::{AnyBatch, BatchError, BatchHeader, RecordView, visit_records};
use tracing::{error, warn};

use super::LoopOptions;
use super::partition_log::{CoordinatorLog, CoordinatorLogError};
use super::superseded_records::{SupersededFinder, SupersededRecords};

/// Maximum decompressed size of a batch; larger than Kafka lets a coordinator write.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// `producer_id` of records outside a transaction.
const NO_PRODUCER: i64 = -1;
/// A log with fewer offsets is replayed in a single pass.
const TWO_PASS_OFFSETS_MIN: i64 = 1000;
/// Upper limit for the configured size of a read. Loads run on any of the blocking threads, and
/// the allocator keeps the freed buffer in the arena of each of them for a while.
const READ_BYTES_MAX: usize = 128 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Log(#[from] CoordinatorLogError),
    #[error("the batch at offset {offset}: {error}")]
    Batch { offset: i64, error: BatchError },
    #[error("the log ends early, at offset {0}")]
    Short(i64),
    #[error("loading was cancelled")]
    Stopped,
    /// The replay panicked, or the runtime is shutting down.
    #[error(transparent)]
    Task(tokio::task::JoinError),
}

/// Statistics of a load.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub records: u64,
    pub bytes: u64,

    /// Number of records with a type that this release does not know.
    unknown: u64,
    /// Number of records that cannot be decoded.
    invalid: u64,
    /// Offset of the first of these records, and the reason.
    first_invalid: Option<(i64, RecordError)>,
}

impl Summary {
    fn log_ignored_records(&self, partition: &str) {
        if self.unknown > 0 {
            warn!(
                %partition,
                unknown = self.unknown,
                "ignored coordinator records of unknown types, written by a newer release"
            );
        }

        if let Some((first_offset, error)) = &self.first_invalid {
            error!(
                %partition,
                count = self.invalid,
                first_offset,
                %error,
                "ignored coordinator records that cannot be decoded"
            );
        }
    }
}

/// Loads the batches before `end` into a new machine. Blocks until they have been read.
pub(super) fn load<M: Machine>(
    new_machine: impl Fn() -> M,
    log: &impl CoordinatorLog,
    end: i64,
    options: &LoopOptions,
) -> Result<(M, Summary), LoadError> {
    let now = Now {
        wall_ms: options.clock.now_ms(),
        uptime_ms: 0,
    };
    let range = LogRange {
        log,
        // Both passes must read the same range: a record may only be skipped if the second pass
        // replays the later record that supersedes it.
        start: log.start_offset(),
        end,
        read_bytes: options.load_buffer_bytes.min(READ_BYTES_MAX),
    };

    let superseded = range.find_superseded::<M>()?;
    let mut loader = range.replay(new_machine(), now, superseded)?;
    if loader.may_have_lost_key {
        // The first pass does not decode values. If the latest value of a key turns out to be
        // undecodable, the second pass has already skipped the earlier, valid one, and the key
        // would be lost. Start again and skip nothing. The first machine is dropped before the
        // second one takes memory.
        drop(loader);
        loader = range.replay(new_machine(), now, SupersededRecords::none())?;
    }

    loader.summary.log_ignored_records(&options.name);
    Ok((loader.machine, loader.summary))
}

/// A range of a log, read in order.
struct LogRange<'a, J> {
    log: &'a J,
    start: i64,
    end: i64,
    read_bytes: usize,
}

impl<J: CoordinatorLog> LogRange<'_, J> {
    /// First pass: finds the superseded records.
    fn find_superseded<M: Machine>(&self) -> Result<SupersededRecords, LoadError> {
        if self.end - self.start < TWO_PASS_OFFSETS_MIN {
            return Ok(SupersededRecords::none());
        }

        let mut finder = SupersededFinder::new(self.start, self.end);
        self.each_batch(|batch| {
            // Markers and transactional records take no part in superseding.
            if batch.is_control() || batch.producer_id() != NO_PRODUCER {
                return Ok(());
            }

            batch.each_record(|record| {
                // Tombstones are always replayed, and so are values that do not replace the whole
                // state of their key.
                if let (Some(key), Some(value)) = (record.key, record.value)
                    && M::replaces_earlier(key, value)
                {
                    finder.add(key, record.offset);
                }
                Ok(())
            })
        })?;

        Ok(finder.finish())
    }

    /// Second pass: replays all records into `machine`, except for those in `superseded`.
    fn replay<M: Machine>(
        &self,
        machine: M,
        now: Now,
        superseded: SupersededRecords,
    ) -> Result<Loader<M>, LoadError> {
        let mut loader = Loader {
            machine,
            now,
            superseded,
            summary: Summary::default(),
            may_have_lost_key: false,
        };
        self.each_batch(|batch| loader.replay_batch(batch))?;
        Ok(loader)
    }

    /// Calls `visit` for each batch that ends within the range.
    fn each_batch(
        &self,
        mut visit: impl FnMut(&BatchToReplay<'_>) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        let mut buffer = Vec::new();
        let mut next_offset = self.start;

        while next_offset < self.end {
            let read_offset = next_offset;
            self.log.read(read_offset, self.read_bytes, &mut buffer)?;
            if buffer.is_empty() {
                // The last records before the end were compacted away.
                break;
            }

            let mut bytes = buffer.as_slice();
            while let Some(batch_bytes) = take_complete_batch(&mut bytes) {
                let header = AnyBatch::parse(batch_bytes).map_err(|error| LoadError::Batch {
                    offset: next_offset,
                    error,
                })?;
                let batch = BatchToReplay::new(header, batch_bytes, read_offset);

                // The range can end before the log does, if only the committed part is loaded.
                if batch.header.next_offset() > self.end {
                    return Ok(());
                }
                visit(&batch)?;
                next_offset = batch.header.next_offset();
            }

            // The read returned data, but no complete batch beyond `read_offset`. Repeating it
            // would loop forever.
            if next_offset <= read_offset {
                return Err(LoadError::Short(read_offset));
            }
        }
        Ok(())
    }
}

/// State of the second pass.
struct Loader<M> {
    machine: M,
    now: Now,
    superseded: SupersededRecords,
    summary: Summary,
    /// Whether an undecodable record may have superseded a valid record of its key in the first
    /// pass.
    may_have_lost_key: bool,
}

impl<M: Machine> Loader<M> {
    /// Replays one batch. Only the current message format has markers and a record count in its
    /// header, so a batch in a legacy format is always read record by record.
    fn replay_batch(&mut self, batch: &BatchToReplay<'_>) -> Result<(), LoadError> {
        self.summary.bytes += batch.bytes.len() as u64;

        if let AnyBatch::Current(header) = &batch.header {
            if header.is_control() {
                return self.replay_marker(header, batch);
            }

            // If all records are superseded, the batch need not be decompressed.
            let offsets = header.base_offset..=header.last_offset();
            if self.superseded.contains_all(offsets) {
                self.summary.records += u64::from(header.record_count.unsigned_abs());
                return Ok(());
            }
        }

        batch.each_record(|record| {
            self.summary.records += 1;
            if self.superseded.contains(record.offset) {
                Ok(())
            } else {
                self.replay_record(record, batch)
            }
        })
    }

    /// Commits or aborts the producer's pending records. Other control batches are ignored.
    fn replay_marker(
        &mut self,
        header: &BatchHeader,
        batch: &BatchToReplay<'_>,
    ) -> Result<(), LoadError> {
        let marker = end_txn_of(header, batch.bytes).map_err(|error| batch.invalid_batch(error))?;
        if let Some((kind, _)) = marker {
            self.machine
                .end_transaction(header.producer_id, kind == EndTxn::Commit);
        }
        Ok(())
    }

    fn replay_record(
        &mut self,
        record: &RecordView<'_>,
        batch: &BatchToReplay<'_>,
    ) -> Result<(), LoadError> {
        let key = record.key.ok_or(RecordError::NoKey);
        match key.and_then(|key| M::decode(key, record.value)) {
            Ok(decoded) => {
                self.machine
                    .replay(record.offset, batch.producer_id(), decoded, self.now);
                Ok(())
            }
            Err(error) => self.ignore_record(record, batch, error),
        }
    }

    /// Counts a record that cannot be decoded. Fails if the cause may be damage to its batch.
    fn ignore_record(
        &mut self,
        record: &RecordView<'_>,
        batch: &BatchToReplay<'_>,
        error: RecordError,
    ) -> Result<(), LoadError> {
        if !batch.has_valid_crc() {
            return Err(batch.invalid_batch(BatchError::BadCrc));
        }

        // If the first pass has treated this record as the latest value of its key, a valid earlier
        // value was skipped. The flag makes `load` start again without skipping.
        if let (Some(key), Some(value)) = (record.key, record.value) {
            self.may_have_lost_key |= M::replaces_earlier(key, value);
        }

        let summary = &mut self.summary;
        if let RecordError::UnknownType(_) = error {
            summary.unknown += 1;
        } else {
            summary.invalid += 1;
            summary.first_invalid.get_or_insert((record.offset, error));
        }
        Ok(())
    }
}

/// A complete batch from a read of the log.
struct BatchToReplay<'a> {
    header: AnyBatch,
    bytes: &'a [u8],
    /// Offset at which the read has started. Earlier records are not replayed; the first batch of
    /// the log may begin before the log start offset.
    read_offset: i64,
    /// Computed on demand, because only a record that cannot be decoded needs it.
    has_valid_crc: OnceCell<bool>,
}

impl<'a> BatchToReplay<'a> {
    fn new(header: AnyBatch, bytes: &'a [u8], read_offset: i64) -> Self {
        Self {
            header,
            bytes,
            read_offset,
            has_valid_crc: OnceCell::new(),
        }
    }

    fn has_valid_crc(&self) -> bool {
        *self
            .has_valid_crc
            .get_or_init(|| self.header.crc_is_valid(self.bytes))
    }

    fn is_control(&self) -> bool {
        matches!(&self.header, AnyBatch::Current(header) if header.is_control())
    }

    fn producer_id(&self) -> i64 {
        match &self.header {
            AnyBatch::Current(header) => header.producer_id,
            AnyBatch::Legacy(_) => NO_PRODUCER,
        }
    }

    /// Calls `visit` for each record from `read_offset` on, until it fails.
    fn each_record(
        &self,
        mut visit: impl FnMut(&RecordView<'_>) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        // `visit_records` cannot stop early, so the first error is kept and later records are
        // skipped.
        let mut visited = Ok(());
        visit_records(self.bytes, DECOMPRESSED_BYTES_MAX, |record| {
            if record.offset >= self.read_offset && visited.is_ok() {
                visited = visit(&record);
            }
        })
        .map_err(|error| self.invalid_batch(error))?;
        visited
    }

    fn invalid_batch(&self, error: BatchError) -> LoadError {
        LoadError::Batch {
            offset: self.read_offset,
            error,
        }
    }
}

/// Takes the bytes of the next batch from the front of `bytes`. Returns `None` if the batch is
/// incomplete.
fn take_complete_batch<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    /// Position of the length, which follows the base offset.
    const LENGTH_AT: usize = 8;
    /// Size of the base offset and the length, which the length does not include.
    const PREFIX_BYTES: usize = 12;

    let mut length_field = bytes.get(LENGTH_AT..PREFIX_BYTES)?;
    // A negative length is treated like an incomplete batch. The caller's next read begins here,
    // makes no progress, and fails with `LoadError::Short`.
    let length = usize::try_from(length_field.get_i32()).ok()?;

    let (batch, rest) = bytes.split_at_checked(length.saturating_add(PREFIX_BYTES))?;
    *bytes = rest;
    Some(batch)
}

#[cfg(test)]
mod tests {
    //! Tests of loading: logs with missing records, and logs with superseded records.

    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use ottla_base::{ErrorCode, ManualClock};
    use ottla_coordinator::command::FetchOffsets;
    use ottla_coordinator::records::{
        GroupKey, GroupMetadataValue, OffsetCommitKey, OffsetCommitValue, Record,
    };
    use ottla_coordinator::{Command, GroupConfig, GroupShard, Response, Token};
    use ottla_storage::AppendOrigin;
    use ottla_storage::batch::control::end_txn_marker;
    use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec, ValidBatch};
    use proptest::prelude::*;
    use tokio::sync::Notify;

    use super::*;

    #[test]
    fn logs_without_their_last_records_are_loaded() {
        // After a crash right after a segment roll, with all earlier records compacted away, the
        // log has an end offset but no records.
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
        fn read(
            &self,
            offset: i64,
            max_bytes: usize,
            into: &mut Vec<u8>,
        ) -> Result<(), CoordinatorLogError> {
            const BYTES: usize = 5000;
            assert!(max_bytes <= READ_BYTES_MAX, "the buffer is too large");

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
        /// An offset commit: the group, the partition, and the producer id if it is transactional.
        Offset(u8, i32, Option<i64>),
        OffsetTombstone(u8, i32),
        Group(u8),
        GroupTombstone(u8),
        Marker(i64, EndTxn),
    }

    const GROUPS: u8 = 3;

    fn log_entry() -> impl Strategy<Value = LogEntry> {
        let producer = prop_oneof![4 => Just(None), 1 => (0i64..2).prop_map(Some)];
        let end = prop_oneof![Just(EndTxn::Commit), Just(EndTxn::Abort)];
        prop_oneof![
            8 => (0..GROUPS, 0i32..3, producer).prop_map(|(group, partition, producer)| {
                LogEntry::Offset(group, partition, producer)
            }),
            1 => (0..GROUPS, 0i32..3)
                .prop_map(|(group, partition)| LogEntry::OffsetTombstone(group, partition)),
            1 => (0..GROUPS).prop_map(LogEntry::Group),
            1 => (0..GROUPS).prop_map(LogEntry::GroupTombstone),
            1 => (0i64..2, end).prop_map(|(producer, end)| LogEntry::Marker(producer, end)),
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
                Self::OffsetTombstone(group, partition) => {
                    Record::OffsetCommit(key(group, partition), None)
                }
                Self::Group(group) => {
                    let value = GroupMetadataValue {
                        protocol_type: format!("of {offset}"),
                        ..GroupMetadataValue::default()
                    };
                    Record::GroupMetadata(group_key(group), Some(value))
                }
                Self::GroupTombstone(group) => Record::GroupMetadata(group_key(group), None),
                Self::Marker(..) => return None,
            })
        }

        fn batch(&self, offset: i64) -> Bytes {
            if let Self::Marker(producer_id, end) = self {
                return end_txn_marker(*end, *producer_id, 0, 0, 1);
            }
            let record = self.record(offset).unwrap();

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

        let mut outcome = shard.handle(Command::List(Arc::default()), Token(1), NOW);
        let Some((_, Response::Listed(mut listed))) = outcome.responses.pop() else {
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

    /// The long log is loaded in two passes, in which an invalid value must not supersede the valid
    /// one of its key.
    #[test]
    fn records_that_cannot_be_decoded_do_not_change_the_state() {
        for length in [1, TWO_PASS_OFFSETS_MIN] {
            let entry = LogEntry::Offset(0, 0, None);
            let mut log = Batches::default();
            let mut clean = Batches::default();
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
            let (mut expected, _) = load(shard, &clean, clean.end_offset(), &options()).unwrap();
            assert_eq!(state(&mut loaded), state(&mut expected));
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
        fn skipped_records_do_not_change_the_state(
            script in proptest::collection::vec(log_entry(), 1000..1100),
        ) {
            let mut log = Batches::default();
            let mut expected = shard();
            for (offset, entry) in (0..).zip(&script) {
                log.push(&entry.batch(offset));
                match (entry.record(offset), entry) {
                    (Some(record), _) => expected.replay(offset, entry.producer_id(), record, NOW),
                    (None, LogEntry::Marker(producer_id, end)) => {
                        expected.end_transaction(*producer_id, *end == EndTxn::Commit)
                    }
                    (None, _) => {}
                }
            }

            let (mut loaded, summary) = load(shard, &log, log.end_offset(), &options()).unwrap();
            prop_assert_eq!(state(&mut loaded), state(&mut expected));

            let is_marker = |entry: &&LogEntry| matches!(entry, LogEntry::Marker(..));
            let markers = script.iter().filter(is_marker).count();
            prop_assert_eq!(summary.records as usize, script.len() - markers);
        }
    }
}
