//! Tests of the scrubber on logs that Apache Kafka and Ottla have written, with and without damage.

use std::fs;
use std::path::Path;

use campaign_size::campaign_size;
use ottla_base::ManualClock;
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::cleaner::{self, CleanerMemory};
use ottla_storage::names::FileKind;
use ottla_storage::{AppendOrigin, Log, LogConfig, ReadBound, ReadOptions, txn_index};
use proptest::prelude::*;
use tempfile::TempDir;

use super::indexes::Transactions;
use super::log_scrub::LogScrub;
use super::worker::{Worker, background_rate};
use super::*;
use crate::test_dirs;

const WEEK_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// Size of the batches of [`Fixture::fill`].
const BATCH_BYTES: usize = 193;
const SETTINGS: ScrubSettings = ScrubSettings {
    is_enabled: true,
    interval_ms: WEEK_MS,
    bytes_per_second_max: u64::MAX,
};

struct Fixture {
    log: Arc<Log>,
    dirs: Arc<LogDirs>,
    dir: TempDir,
}

impl Fixture {
    fn new(config: LogConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let name = TopicPartition::new("t", 0);
        let log = dirs
            .create_log(&name, Uuid::new_v4(), None, Arc::new(config), 0)
            .unwrap();
        Self { log, dirs, dir }
    }

    /// Four segments of Apache Kafka with all codecs, and committed, aborted and open transactions.
    fn golden() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let from = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../tests/golden/storage/kafka-4.3.1-log");
        fs::create_dir(dir.path().join("t-0")).unwrap();
        for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), dir.path().join("t-0").join(file.file_name())).unwrap();
        }

        fs::write(
            dir.path().join("recovery-point-offset-checkpoint"),
            "0\n1\nt 0 199\n",
        )
        .unwrap();

        let dirs = test_dirs::open(dir.path());
        let log = dirs.logs().remove(0);
        Self { log, dirs, dir }
    }

    /// Segments of about 1,000 bytes with an index entry for almost every batch.
    fn small_segments() -> Self {
        Self::new(LogConfig {
            segment_bytes: 1000,
            index_interval_bytes: 1,
            ..LogConfig::default()
        })
    }

    /// Appends a batch with two records as a follower. A `producer_id` from 0 on makes it
    /// transactional.
    fn append(&self, producer_id: i64, timestamp: i64, value_bytes: usize) {
        self.append_at(
            self.log.log_end_offset(),
            producer_id,
            timestamp,
            value_bytes,
        );
    }

    fn append_at(&self, base_offset: i64, producer_id: i64, timestamp: i64, value_bytes: usize) {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            producer_id,
            transactional: producer_id >= 0,
            producer_epoch: 0,
            base_sequence: 0,
            leader_epoch: 3,
            ..BatchOptions::default()
        });
        for key in [base_offset % 5, base_offset % 7] {
            builder.append(
                timestamp,
                Some(&key.to_be_bytes()),
                Some(&vec![7; value_bytes]),
                &[],
            );
        }

        self.log.append_as_follower(&builder.build(), 3, 0).unwrap();
        self.log.raise_high_watermark(i64::MAX);
    }

    fn end(&self, producer_id: i64, outcome: EndTxn) {
        let marker = ValidBatch::trusted(&end_txn_marker(outcome, producer_id, 0, 0, 1)).unwrap();
        let origin = AppendOrigin::TxnMarker {
            transaction_version: 0,
        };
        self.log.append_as_leader(marker, 3, origin, 0).unwrap();
        self.log.raise_high_watermark(i64::MAX);
    }

    fn fill(&self, batches: i64) {
        (0..batches).for_each(|timestamp| self.append(-1, timestamp, 50));
    }

    fn path(&self, kind: FileKind, base_offset: i64) -> PathBuf {
        self.log.path().join(kind.file_name(base_offset))
    }

    /// Returns the findings in a segment while a file is changed, without requesting a repair.
    fn verify_with(
        &self,
        kind: FileKind,
        base: i64,
        change: impl FnOnce(&mut Vec<u8>),
    ) -> Vec<FindingKind> {
        let path = self.path(kind, base);
        let original = fs::read(&path).unwrap();
        let mut changed = original.clone();
        change(&mut changed);
        fs::write(&path, changed).unwrap();

        let extent = self.log.extent_at(base);
        let transactions = &mut Transactions::default();
        let found = segment::verify(&self.log, &extent, transactions, &|_| true, || {
            extent.offsets.end
        });

        fs::write(&path, original).unwrap();
        found.unwrap().into_keys().collect()
    }

    fn scrub(&self) -> Vec<(FindingKind, Range<i64>)> {
        let mut scrub = LogScrub::new(self.log.clone(), 0);
        let mut findings = Vec::new();
        while scrub.next_offset().is_some() {
            findings.extend(scrub.scrub_segment(&|_| true).unwrap());
        }
        findings
            .into_iter()
            .map(|found| (found.kind, found.offsets))
            .collect()
    }

    fn compact(&self, now_ms: i64) {
        let memory = CleanerMemory {
            dedupe_buffer_bytes: 1 << 16,
            load_factor: 0.9,
            io_buffer_bytes: 1 << 16,
        };
        if let Some(job) = cleaner::next_log(&self.dirs, now_ms).job {
            job.clean(&self.dirs, &memory, &|_| true, now_ms);
        }
    }
}

fn worker(scrubber: &Arc<Scrubber>) -> Worker {
    Worker {
        scrubber: scrubber.clone(),
        dir: scrubber.dirs.dirs()[0].clone(),
        command: Command::default(),
        passes_from: Some(std::time::Instant::now()),
    }
}

#[test]
fn a_log_of_apache_kafka_has_no_findings() {
    assert_eq!(Fixture::golden().scrub(), []);
}

#[test]
fn every_damaged_byte_of_a_segment_is_found() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    for base in [0, fixture.log.extent_at(i64::MAX).offsets.start] {
        for position in 0..usize::try_from(fixture.log.extent_at(base).size_bytes).unwrap() {
            let found = fixture.verify_with(FileKind::Log, base, |bytes| {
                bytes[position] ^= 1 << (position % 8)
            });
            // The checksum does not cover the leader epoch in bytes 12 to 15.
            let is_epoch = (12..16).contains(&(position % BATCH_BYTES));
            let expected = if is_epoch {
                FindingKind::LeaderEpoch
            } else {
                FindingKind::DamagedBatch
            };
            assert_eq!(found, [expected], "byte {position} of segment {base}");
        }
    }

    let found = fixture.verify_with(FileKind::Log, 0, |bytes| bytes.truncate(BATCH_BYTES));
    assert_eq!(found, [FindingKind::DamagedBatch]);
}

#[test]
fn large_batches_are_verified_in_chunks() {
    let fixture = Fixture::new(LogConfig::default());
    (0..3).for_each(|timestamp| fixture.append(-1, timestamp, 400_000));
    assert_eq!(fixture.scrub(), []);

    let found = fixture.verify_with(FileKind::Log, 0, |bytes| bytes[1_500_000] ^= 1);
    assert_eq!(found, [FindingKind::DamagedBatch]);
}

#[test]
fn damaged_index_entries_are_found() {
    let fixture = Fixture::golden();
    let size = |kind| fs::read(fixture.path(kind, 0)).unwrap().len();
    let check = |kind, position: usize, expected| {
        let found = fixture.verify_with(kind, 0, |bytes| bytes[position] ^= 0x40);
        assert_eq!(found, [expected], "byte {position}");
    };

    for at in 0..size(FileKind::OffsetIndex) {
        check(FileKind::OffsetIndex, at, FindingKind::OffsetIndex);
    }
    for at in 0..size(FileKind::TimeIndex) {
        check(FileKind::TimeIndex, at, FindingKind::TimeIndex);
    }

    // The last stable offset of an entry only matters to later entries.
    let checked = (0..size(FileKind::TxnIndex)).filter(|at| at % txn_index::ENTRY_BYTES < 26);
    checked.for_each(|at| check(FileKind::TxnIndex, at, FindingKind::TransactionIndex));

    let found = fixture.verify_with(FileKind::TimeIndex, 0, |bytes| {
        bytes.truncate(bytes.len() - 12)
    });
    assert_eq!(found, [FindingKind::TimeIndex]);

    let found = fixture.verify_with(FileKind::TxnIndex, 0, Vec::clear);
    assert_eq!(found, [FindingKind::TransactionIndex]);
}

#[test]
fn one_index_entry_for_several_batches_is_valid() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    // The last offset of the third batch, with the position of the second.
    let entry = [5_u32.to_be_bytes(), (BATCH_BYTES as u32).to_be_bytes()].concat();
    assert_eq!(
        fixture.verify_with(FileKind::OffsetIndex, 0, |bytes| *bytes = entry),
        []
    );
}

/// Returns a log in which producer 1 aborts a transaction of the first segment in the last one,
/// after producer 2 has aborted one.
fn long_transaction() -> (Fixture, Range<i64>) {
    let fixture = Fixture::small_segments();
    fixture.append(1, 0, 50);
    fixture.append(2, 0, 50);
    fixture.end(2, EndTxn::Abort);
    fixture.fill(8);
    fixture.end(1, EndTxn::Abort);

    assert_eq!(fixture.scrub(), []);
    let last = fixture.log.extent_at(i64::MAX).offsets;
    (fixture, last)
}

#[test]
fn a_missing_entry_for_a_transaction_of_an_earlier_segment_is_found() {
    let (fixture, last) = long_transaction();
    fs::remove_file(fixture.path(FileKind::TxnIndex, last.start)).unwrap();
    assert_eq!(fixture.scrub(), [(FindingKind::TransactionIndex, last)]);
}

#[test]
fn a_last_stable_offset_that_hides_a_later_entry_is_found() {
    let (fixture, _) = long_transaction();

    let path = fixture.path(FileKind::TxnIndex, 0);
    let mut entry = fs::read(&path).unwrap();
    // The lowest byte of the last stable offset.
    entry[33] = 4;
    fs::write(path, entry).unwrap();

    let first = fixture.log.extent_at(0).offsets;
    assert_eq!(fixture.scrub(), [(FindingKind::TransactionIndex, first)]);
}

#[test]
fn an_entry_that_includes_a_committed_transaction_is_found() {
    let fixture = Fixture::small_segments();
    for outcome in [EndTxn::Commit, EndTxn::Abort] {
        fixture.append(1, 0, 50);
        fixture.end(1, outcome);
    }

    // Byte 17 is the lowest byte of the first offset.
    let found = fixture.verify_with(FileKind::TxnIndex, 0, |entry| entry[17] = 1);
    assert_eq!(found, [FindingKind::TransactionIndex]);
}

#[test]
fn a_wrong_transaction_index_is_not_used() {
    let (fixture, last) = long_transaction();

    let path = fixture.path(FileKind::TxnIndex, last.start);
    let mut entry = fs::read(&path).unwrap();
    // The lowest byte of the producer id.
    entry[9] ^= 4;
    fs::write(path, entry).unwrap();

    let options = ReadOptions::new(0, 1, ReadBound::LastStable);
    fixture.scrub();
    let result = VerifiedAborts::default().read(&fixture.log, &options);
    assert!(result.unwrap().slice.is_none());
}

#[test]
fn the_first_fetch_after_a_start_verifies_the_transaction_index() {
    // Bytes of the producer id, the first offset and the last offset of an entry.
    for position in [None, Some(9), Some(17), Some(25)] {
        let (Fixture { dirs, dir, log }, last) = long_transaction();
        dirs.close_cleanly(0).unwrap();
        let path = log.path().join(FileKind::TxnIndex.file_name(last.start));

        let log = test_dirs::open(dir.path()).logs().remove(0);
        let mut entry = fs::read(&path).unwrap();
        if let Some(position) = position {
            entry[position] ^= 2;
        }
        fs::write(path, entry).unwrap();

        log.raise_high_watermark(i64::MAX);
        let verified = VerifiedAborts::default();
        let options = ReadOptions::new(0, 1, ReadBound::LastStable);
        assert_eq!(
            verified.read(&log, &options).unwrap().slice.is_some(),
            position.is_none(),
            "{position:?}"
        );
        assert_eq!(log.segments_to_repair().len(), position.iter().len());
    }
}

#[test]
fn offset_gaps_are_found_only_without_compaction() {
    for cleanup_compact in [false, true] {
        let fixture = Fixture::new(LogConfig {
            cleanup_compact,
            ..LogConfig::default()
        });
        for offset in [0, 10, 12] {
            fixture.append_at(offset, -1, 0, 50);
        }

        let gap = (!cleanup_compact).then_some((FindingKind::OffsetGap, 2..10));
        assert_eq!(fixture.scrub(), Vec::from_iter(gap));
    }
}

#[test]
fn offset_gaps_are_only_suspected() {
    let fixture = Fixture::small_segments();
    (0..12).for_each(|index| fixture.append_at(10 * index, -1, 0, 50));

    let findings = fixture.scrub();
    let [_, .., (_, last)] = &findings[..] else {
        panic!("{findings:?}")
    };
    assert_eq!(fixture.log.suspected_gaps(), std::slice::from_ref(last));
    assert_eq!(fixture.log.segments_to_repair(), []);
}

#[test]
fn a_missing_segment_is_damage() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    fixture.log.release();
    for kind in [FileKind::Log, FileKind::OffsetIndex, FileKind::TimeIndex] {
        fs::remove_file(fixture.path(kind, 0)).unwrap();
    }

    assert_eq!(fixture.scrub(), [(FindingKind::ReadError, 0..10)]);
    assert!(fixture.log.missing_segment().is_some());
}

#[test]
fn an_unreadable_segment_is_a_finding() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    // A directory can be opened, but its reads fail like those of a bad sector.
    let path = fixture.path(FileKind::Log, 0);
    fs::remove_file(&path).unwrap();
    fs::create_dir_all(path.join("entry")).unwrap();

    assert_eq!(fixture.scrub(), [(FindingKind::ReadError, 0..10)]);
}

#[test]
fn a_segment_that_is_truncated_during_the_scrub_has_no_findings() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    let mut scrub = LogScrub::new(fixture.log.clone(), 0);
    let truncate = |_| fixture.log.truncate_to(4).is_ok();
    assert_eq!(scrub.scrub_segment(&truncate).unwrap(), []);
    // The segment is read once more, not once for each truncated offset.
    assert_eq!(scrub.scrub_segment(&|_| true).unwrap(), []);
    assert_eq!(scrub.next_offset(), None);
}

#[test]
fn a_truncation_does_not_hide_the_damage_of_an_earlier_segment() {
    let fixture = Fixture::small_segments();
    fixture.fill(8);

    let path = fixture.path(FileKind::Log, 0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[BATCH_BYTES - 1] ^= 1;
    fs::write(path, bytes).unwrap();

    let mut scrub = LogScrub::new(fixture.log.clone(), 0);
    let mut kinds = Vec::new();
    while scrub.next_offset().is_some() {
        let findings = scrub.scrub_segment(&|_| fixture.log.truncate_to(14).is_ok());
        kinds.extend(findings.unwrap().iter().map(|found| found.kind));
    }

    assert_eq!(kinds, [FindingKind::DamagedBatch]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(5, 20)))]

    #[test]
    fn intact_logs_have_no_findings(
        steps in prop::collection::vec((0..12, 0..3_i64, 0..1000_i64), 1..80),
        is_compacted: bool
    ) {
        let fixture = Fixture::new(LogConfig {
            segment_bytes: 1000,
            index_interval_bytes: 200,
            cleanup_compact: is_compacted,
            min_cleanable_dirty_ratio: 0.0,
            delete_retention_ms: 0,
            ..LogConfig::default()
        });

        for (now_ms, (step, producer_id, number)) in (1..).zip(steps) {
            let start = fixture.log.log_start_offset();
            let end = fixture.log.log_end_offset();
            match step {
                0..2 => fixture.append(-1, number, 50),
                2..5 => fixture.append(producer_id, number, 50),
                5 => fixture.end(producer_id, EndTxn::Commit),
                6..8 => fixture.end(producer_id, EndTxn::Abort),
                8 if !is_compacted => {
                    fixture.log.truncate_to((end - number % 9).max(start)).unwrap()
                }
                9 if !is_compacted => {
                    drop(fixture.log.delete_records_before((start + number % 9).min(end)))
                }
                _ => fixture.compact(now_ms),
            }
            prop_assert_eq!(fixture.scrub(), []);
        }

        fixture.dirs.close_cleanly(0).unwrap();
        let log = test_dirs::open(fixture.dir.path()).logs().remove(0);
        log.raise_high_watermark(i64::MAX);
        for offset in log.log_start_offset()..log.log_end_offset() {
            let options = ReadOptions::new(offset, 300, ReadBound::LastStable);
            VerifiedAborts::default().read(&log, &options).unwrap();
        }
        prop_assert_eq!(log.segments_to_repair(), []);
    }
}

#[test]
fn a_pass_omits_only_an_active_segment_that_is_recent() {
    let fixture = Fixture::small_segments();
    fixture.fill(1);

    let next_offset = |age| {
        LogScrub::new(fixture.log.clone(), 0)
            .without_recent_segment(age)
            .next_offset()
    };
    let has_birth_time = fixture
        .path(FileKind::Log, 0)
        .metadata()
        .unwrap()
        .created()
        .is_ok();

    assert_eq!(next_offset(Duration::MAX).is_none(), has_birth_time);
    assert_eq!(next_offset(Duration::ZERO), Some(0));
}

#[test]
fn a_pass_takes_half_of_the_interval_within_the_limits() {
    let settings = ScrubSettings {
        bytes_per_second_max: 50 << 20,
        ..SETTINGS
    };
    let rates = [1 << 30, 3_024_000 << 20, 1 << 50]
        .map(|size_bytes| background_rate(size_bytes, &settings));
    assert_eq!(rates, [1 << 20, 10 << 20, 50 << 20]);
}

#[test]
fn a_pass_continues_after_a_restart() {
    let fixture = Fixture::small_segments();
    fixture.fill(16);
    let clock = Arc::new(ManualClock::at(WEEK_MS));
    let start = || Scrubber::new(fixture.dirs.clone(), clock.clone(), || SETTINGS);

    // Each process stops as soon as it has read one of the three closed segments.
    let run_briefly = || {
        let scrubber = start();
        std::thread::scope(|scope| {
            let running = scope.spawn(|| worker(&scrubber).run_due_work(Command::default()));
            while !running.is_finished() && scrubber.read_bytes() <= 1100 {
                std::thread::sleep(Duration::from_millis(1));
            }
            scrubber
                .command
                .send_modify(|command| command.is_stopping = true);
        });
        scrubber.progress().remove(0)
    };

    let progress: Vec<_> = (0..4).map(|_| run_briefly()).collect();
    assert_eq!(progress[3].completed_ms, Some(WEEK_MS));

    clock.advance(WEEK_MS - 1);
    let scrubber = start();
    assert_eq!(
        worker(&scrubber).run_due_work(Command::default()),
        Duration::from_millis(1)
    );
    assert_eq!(
        (scrubber.read_bytes(), scrubber.progress()[0].age_ms),
        (0, WEEK_MS - 1)
    );

    clock.advance(1);
    worker(&scrubber).run_due_work(Command::default());
    assert_eq!(scrubber.progress()[0].completed_ms, Some(2 * WEEK_MS));
}

#[test]
fn an_invalid_checkpoint_starts_a_new_pass() {
    let fixture = Fixture::small_segments();
    fixture.fill(1);

    for text in ["", "0\n5", "1\n5 5\n", "0\n99999999999999 5\n", "0\n-7 5\n"] {
        fs::write(fixture.dir.path().join(checkpoint::FILE_NAME), text).unwrap();
        let scrubber = Scrubber::new(fixture.dirs.clone(), Arc::new(ManualClock::at(100)), || {
            SETTINGS
        });
        worker(&scrubber).run_due_work(Command::default());
        assert_eq!(scrubber.progress()[0].completed_ms, Some(100), "{text}");
    }
}
