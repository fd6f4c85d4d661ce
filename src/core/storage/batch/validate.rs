//! Validation of produced batches: checks records, and adjusts timestamps, compression and inner
//! offsets.
//!
//! Validation runs before the log is locked, because it needs no offsets. A valid batch is not
//! copied: only its header changes, and its checksum remains valid. Base offset and leader epoch
//! are set later, under the lock; the checksum does not cover them.
//!
//! Decompression can take hundreds of times longer than receiving the batch, and the current thread
//! also serves other connections. The caller therefore passes a `WorkBudget`. Work within it is
//! *quick work* and runs directly. The rest is *long work*, which the caller runs without delaying
//! those connections, or refuses if too much is running already (`ValidationError::Postponed`).
//!
//! A batch is *rebuilt* if the topic stores another codec than the producer used, or if its offset
//! deltas are not 0, 1, 2, … Only then are its records copied.

#![deny(clippy::indexing_slicing)]

use std::cmp::Ordering;
use std::io::BufRead;

use bytes::{Buf, Bytes};
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use super::compression::{self, Compression, CompressionType};
use super::cursor::{Cursor, put_varint, put_varlong};
use super::header::{CRC_FROM, NO_TIMESTAMP, attributes};
use super::scan::{ScannedRecord, Scanner};
use super::work_budget::{LongWork, WorkBudget};
use super::{BatchError, BatchHeader, Codec, HEADER_BYTES, TimestampType};

/// Maximum number of record errors in a response. Without a limit, a small compressed batch could
/// cause a huge response.
const RECORD_ERRORS_MAX: usize = 10_000;

const MISSING_KEY: &str = "Compacted topic cannot accept message without key";

/// Topic settings for the validation.
#[derive(Clone, Copy, Debug)]
pub struct ValidationRules {
    pub max_message_bytes: usize,
    /// Maximum size of a record in a compressed batch, without its length field.
    pub max_decompressed_message_bytes: usize,
    /// Whether the topic is compacted, so that each record must have a key.
    pub compact: bool,
    pub compression: CompressionType,
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`.
    pub before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub after_max_ms: i64,
}

/// Reason for rejecting a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    #[error("the batch checksum does not match")]
    Corrupt,

    #[error(
        "the batch has {size_bytes} bytes; the topic accepts at most {max_bytes} \
         (max.message.bytes)"
    )]
    TooLarge { size_bytes: usize, max_bytes: usize },

    #[error("the batch has more than {0} bytes when decompressed")]
    DecompressedTooLarge(usize),

    #[error("{message}")]
    InvalidRecord {
        errors: Vec<RecordError>,
        message: String,
    },

    #[error("{message}")]
    InvalidTimestamp {
        errors: Vec<RecordError>,
        message: String,
    },

    /// The offsets, the record count or the sequence number in the header are invalid, or the batch
    /// is a control batch.
    #[error("{0}")]
    InvalidHeader(String),

    #[error("unknown compression codec")]
    UnsupportedCompression,

    /// The validation was too expensive for the current thread and [`LongWork::run`] rejected it,
    /// so the caller must validate the batch again later.
    #[error("validation of the batch was postponed")]
    Postponed,
}

/// Error of a single record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// Position of the record in its batch.
    pub index: i32,
    pub message: String,
}

impl RecordError {
    pub fn is_missing_key(&self) -> bool {
        self.message == MISSING_KEY
    }
}

/// A validated batch: `header` is the adjusted copy, `body` the original or rebuilt records. Both
/// are written with one system call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidBatch {
    pub header: BatchHeader,
    pub body: Bytes,
}

impl ValidBatch {
    /// Accepts a batch built by this process without checking its records.
    pub fn trusted(batch: &Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(batch)?;
        if batch.len() != header.size_bytes() {
            return Err(BatchError::Truncated);
        }
        Ok(Self {
            header,
            body: batch.slice(HEADER_BYTES..),
        })
    }

    /// Sets base offset and leader epoch, which the checksum does not cover.
    pub fn assign_offsets(&mut self, base_offset: i64, leader_epoch: i32) {
        self.header.base_offset = base_offset;
        self.header.leader_epoch = leader_epoch;
    }

    pub fn header_bytes(&self) -> [u8; HEADER_BYTES] {
        self.header.encode()
    }

    pub fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// Validates the batch of a Produce request for one partition and converts it to the form that the
/// log stores.
pub fn validate(
    mut batch: Bytes,
    rules: &ValidationRules,
    now_ms: i64,
    budget: &mut WorkBudget<impl LongWork>,
) -> Result<ValidBatch, ValidationError> {
    let original = only_batch(&mut batch)?;
    check_header(&batch, &original, rules)?;

    let source = original
        .codec()
        .map_err(|_| ValidationError::UnsupportedCompression)?;
    let target = rules.compression.stored_as(source);
    let mut body = batch;
    body.advance(HEADER_BYTES);
    let summary = check_records(&original, source, &body, rules, now_ms, budget)?;

    let mut valid = ValidBatch {
        header: original,
        body,
    };
    let needs_rebuild = source != target.codec || !summary.is_sequential;
    if needs_rebuild {
        check_rebuild(source, target.codec, &summary)?;
        rebuild_within_budget(&mut valid, source, target, &summary, budget)?;
        // The batch may be larger with the new codec.
        check_size(valid.size_bytes(), rules)?;
    }

    // The topic decides the timestamp type. The maximum timestamp of the client is not trusted,
    // because the time index and retention depend on it.
    valid.header.set_timestamp_type(rules.timestamp_type);
    valid.header.max_timestamp = match rules.timestamp_type {
        TimestampType::CreateTime => summary.max_timestamp,
        TimestampType::LogAppendTime => now_ms,
    };

    // The header of most batches is unchanged, and so is their checksum.
    if needs_rebuild || valid.header != original {
        valid.header.crc = valid.header.compute_crc(&valid.body);
    }
    Ok(valid)
}

/// Returns the header of the only batch, which must have magic 2. Like Kafka, removes an incomplete
/// batch after it: some tools produce the unchanged bytes of a Fetch response, whose last batch may
/// be truncated by the size limit.
pub fn only_batch(batch: &mut Bytes) -> Result<BatchHeader, ValidationError> {
    let header = BatchHeader::parse(batch).map_err(|error| malformed(&error))?;

    match batch.len().cmp(&header.size_bytes()) {
        Ordering::Equal => Ok(header),
        Ordering::Less => Err(malformed(&BatchError::Truncated)),
        Ordering::Greater => {
            let trailing = batch.get(header.size_bytes()..).unwrap_or_default();
            if !is_incomplete(trailing) {
                return Err(invalid(
                    "a partition takes exactly one batch per request".into(),
                ));
            }
            batch.truncate(header.size_bytes());
            Ok(header)
        }
    }
}

/// Returns whether the bytes end inside the batch that they start with.
fn is_incomplete(batch: &[u8]) -> bool {
    match BatchHeader::parse(batch) {
        Ok(header) => header.size_bytes() > batch.len(),
        Err(error) => error == BatchError::Truncated,
    }
}

/// Checks everything that does not depend on the records. The order of the checks matches Apache
/// Kafka, so that clients see the same error.
fn check_header(
    batch: &[u8],
    header: &BatchHeader,
    rules: &ValidationRules,
) -> Result<(), ValidationError> {
    if header.base_offset != 0 {
        return Err(invalid(format!(
            "the base offset of a batch that is produced must be 0, not {}",
            header.base_offset
        )));
    }

    check_size(batch.len(), rules)?;
    if batch.get(CRC_FROM..).map(crc_fast::crc32_iscsi) != Some(header.crc) {
        return Err(ValidationError::Corrupt);
    }

    if header.is_control() {
        return Err(ValidationError::InvalidHeader(
            "clients may not write control records".into(),
        ));
    }
    if header.record_count <= 0 {
        return Err(ValidationError::InvalidHeader(format!(
            "a batch cannot have {} records",
            header.record_count
        )));
    }
    if i64::from(header.last_offset_delta) + 1 != i64::from(header.record_count) {
        return Err(ValidationError::InvalidHeader(format!(
            "a last offset delta of {} does not go with {} records",
            header.last_offset_delta, header.record_count
        )));
    }

    // The log detects duplicates of an idempotent producer by their sequence numbers.
    if header.has_producer_id() && header.base_sequence < 0 {
        return Err(ValidationError::InvalidHeader(format!(
            "sequence number {} is not one, and producer id {} needs one",
            header.base_sequence, header.producer_id
        )));
    }
    Ok(())
}

fn check_size(size_bytes: usize, rules: &ValidationRules) -> Result<(), ValidationError> {
    if size_bytes > rules.max_message_bytes {
        return Err(ValidationError::TooLarge {
            size_bytes,
            max_bytes: rules.max_message_bytes,
        });
    }
    Ok(())
}

/// Results of checking the records of a batch.
struct RecordsSummary {
    /// Decompressed size.
    records_bytes: usize,
    max_timestamp: i64,
    min_timestamp: i64,
    /// Whether the offset deltas are 0..n-1. Some old clients send others, which are corrected
    /// unless [`check_rebuild`] rejects the batch. Kafka stores an uncompressed batch with them.
    is_sequential: bool,
}

/// Checks all records of a batch. Compressed records that exceed the budget are checked as long
/// work.
fn check_records(
    header: &BatchHeader,
    source: Codec,
    body: &[u8],
    rules: &ValidationRules,
    now_ms: i64,
    budget: &mut WorkBudget<impl LongWork>,
) -> Result<RecordsSummary, ValidationError> {
    // Uncompressed records cost time only in proportion to the request, so they need no budget.
    if source == Codec::None {
        return RecordChecker::new(header, Scanner::unlimited(body), rules, now_ms).finish();
    }
    // The decoder accepts some LZ4 frames that the Java consumer cannot read, so reject those.
    if source == Codec::Lz4 {
        compression::check_lz4_frame(body).map_err(|reason| invalid(reason.to_owned()))?;
    }

    let stream = compression::decoder(source, body, DECOMPRESSED_BATCH_BYTES_MAX)
        .map_err(|error| malformed(&compression::stream_error(&error)))?;
    let scanner = Scanner::limited(
        stream,
        budget.quick_bytes(),
        rules.max_decompressed_message_bytes,
    );
    let mut checker = RecordChecker::new(header, scanner, rules, now_ms);

    // The decompressed size is not known in advance, so every batch starts as quick work.
    let progress = checker.check_up_to_pause()?;
    budget.spend(checker.scanner.read_bytes());
    match progress {
        Progress::Complete => checker.finish(),
        Progress::Paused => budget
            .run_long(|| checker.finish())
            .unwrap_or(Err(ValidationError::Postponed)),
    }
}

/// How far a [`RecordChecker`] has come.
enum Progress {
    Complete,
    /// The scanner has reached the limit for quick work before the last record.
    Paused,
}

/// Checks the records of one batch. It can pause between two records and continue later.
struct RecordChecker<'a, R, const IS_LIMITED: bool> {
    header: &'a BatchHeader,
    rules: &'a ValidationRules,
    timestamps: TimestampRules,
    scanner: Scanner<R, IS_LIMITED>,
    /// Index of the record at which the check continues after a pause.
    next_index: i32,
    summary: RecordsSummary,
    rejected: RejectedRecords,
}

impl<'a, R: BufRead, const IS_LIMITED: bool> RecordChecker<'a, R, IS_LIMITED> {
    fn new(
        header: &'a BatchHeader,
        scanner: Scanner<R, IS_LIMITED>,
        rules: &'a ValidationRules,
        now_ms: i64,
    ) -> Self {
        Self {
            header,
            rules,
            timestamps: TimestampRules::new(header, rules, now_ms),
            scanner,
            next_index: 0,
            summary: RecordsSummary {
                records_bytes: 0,
                max_timestamp: NO_TIMESTAMP,
                min_timestamp: i64::MAX,
                is_sequential: true,
            },
            rejected: RejectedRecords::default(),
        }
    }

    /// Checks the remaining records.
    fn finish(mut self) -> Result<RecordsSummary, ValidationError> {
        self.scanner.resume();
        self.check_up_to_pause()?;

        let is_at_end = self
            .scanner
            .is_at_end()
            .map_err(|error| malformed(&error))?;
        if !is_at_end {
            return Err(malformed(&BatchError::TrailingBytes));
        }

        self.summary.records_bytes = self.scanner.read_bytes();
        self.rejected.into_result()?;
        Ok(self.summary)
    }

    /// Checks records until none is left or the scanner pauses.
    fn check_up_to_pause(&mut self) -> Result<Progress, ValidationError> {
        for index in self.next_index..self.header.record_count {
            let record = self
                .scanner
                .next_record()
                .map_err(|error| malformed(&error))?;
            let Some(record) = record else {
                self.next_index = index;
                return Ok(Progress::Paused);
            };
            self.check_record(index, record);
        }

        self.next_index = self.header.record_count;
        Ok(Progress::Complete)
    }

    /// Adds a record to the summary and, if it is invalid, to the rejected records. That does not
    /// end the check, because the response lists all of them (KIP-467).
    #[inline(always)]
    fn check_record(&mut self, index: i32, record: ScannedRecord) {
        // In a batch that is marked LogAppendTime, the maximum timestamp applies to all records.
        let timestamp = if self.timestamps.claims_log_append_time {
            self.header.max_timestamp
        } else {
            self.header
                .base_timestamp
                .wrapping_add(record.timestamp_delta)
        };

        if self.rules.compact && !record.has_key {
            self.rejected.add(index, MISSING_KEY.into());
        } else if let Err(error) = self.timestamps.check(timestamp) {
            self.rejected.has_bad_timestamp = true;
            self.rejected.add(index, error.to_string());
        }

        self.summary.is_sequential &= record.offset_delta == index;
        self.summary.max_timestamp = self.summary.max_timestamp.max(timestamp);
        self.summary.min_timestamp = self.summary.min_timestamp.min(timestamp);
    }
}

/// Accepted timestamps of a batch.
struct TimestampRules {
    /// Whether the topic uses CreateTime, and so stores the timestamps of the producer.
    uses_create_time: bool,
    earliest_ms: i64,
    latest_ms: i64,
    /// Whether the batch claims LogAppendTime, which only the broker may set.
    claims_log_append_time: bool,
}

impl TimestampRules {
    fn new(header: &BatchHeader, rules: &ValidationRules, now_ms: i64) -> Self {
        Self {
            uses_create_time: rules.timestamp_type == TimestampType::CreateTime,
            earliest_ms: now_ms.saturating_sub(rules.before_max_ms),
            latest_ms: now_ms.saturating_add(rules.after_max_ms),
            claims_log_append_time: header.timestamp_type() == TimestampType::LogAppendTime,
        }
    }

    /// Checks the timestamp of a record, with the rules of Apache Kafka.
    #[inline]
    fn check(&self, timestamp: i64) -> Result<(), TimestampError> {
        if self.uses_create_time && timestamp != NO_TIMESTAMP {
            if timestamp < self.earliest_ms || timestamp > self.latest_ms {
                return Err(TimestampError::OutOfRange {
                    timestamp,
                    earliest_ms: self.earliest_ms,
                    latest_ms: self.latest_ms,
                });
            }
            // Kafka tolerates a claim of LogAppendTime in this case. `validate` clears it.
            return Ok(());
        }

        if self.claims_log_append_time {
            return Err(TimestampError::ClaimsLogAppendTime);
        }
        Ok(())
    }
}

/// Reason for rejecting the timestamp of a record.
#[derive(Debug, thiserror::Error)]
enum TimestampError {
    #[error(
        "Timestamp {timestamp} is out of range. The timestamp should be within \
         [{earliest_ms}, {latest_ms}]"
    )]
    OutOfRange {
        timestamp: i64,
        earliest_ms: i64,
        latest_ms: i64,
    },
    #[error("a producer may not set the timestamp type to LogAppendTime")]
    ClaimsLogAppendTime,
}

/// The invalid records of a batch.
#[derive(Default)]
struct RejectedRecords {
    /// The errors of the first [`RECORD_ERRORS_MAX`] invalid records.
    errors: Vec<RecordError>,
    /// Number of all invalid records.
    count: usize,
    has_bad_timestamp: bool,
}

impl RejectedRecords {
    fn add(&mut self, index: i32, message: String) {
        self.count += 1;
        if self.errors.len() < RECORD_ERRORS_MAX {
            self.errors.push(RecordError { index, message });
        }
    }

    /// Fails if any record was rejected. As in Kafka, an invalid timestamp takes precedence over
    /// other errors.
    fn into_result(self) -> Result<(), ValidationError> {
        let Self {
            errors,
            count,
            has_bad_timestamp,
        } = self;
        if count == 0 {
            return Ok(());
        }

        if has_bad_timestamp {
            return Err(ValidationError::InvalidTimestamp {
                errors,
                message: "One or more records have been rejected due to invalid timestamp".into(),
            });
        }
        Err(ValidationError::InvalidRecord {
            errors,
            message: format!(
                "One or more records have been rejected due to {count} record errors in total"
            ),
        })
    }
}

/// Rejects the batches that Apache Kafka fails to rebuild. Its builder accepts no timestamp below
/// -1. It intends to correct the offsets of a compressed batch, but fails if the codec stays the
/// same, because it has then skipped the keys and values.
fn check_rebuild(
    source: Codec,
    target: Codec,
    summary: &RecordsSummary,
) -> Result<(), ValidationError> {
    if source != target && summary.min_timestamp < NO_TIMESTAMP {
        return Err(ValidationError::InvalidTimestamp {
            errors: Vec::new(),
            message: "a batch with a timestamp below -1 must have the codec of its topic".into(),
        });
    }

    if source == target && source != Codec::None && !summary.is_sequential {
        return Err(invalid(
            "the offset deltas of a compressed batch must be consecutive".into(),
        ));
    }
    Ok(())
}

/// Rebuilds a small batch directly, and a larger one as long work.
fn rebuild_within_budget(
    valid: &mut ValidBatch,
    source: Codec,
    target: Compression,
    summary: &RecordsSummary,
    budget: &WorkBudget<impl LongWork>,
) -> Result<(), ValidationError> {
    let result = if summary.records_bytes <= quick_rebuild_bytes_max(target.codec) {
        rebuild(valid, source, target, summary)
    } else {
        budget
            .run_long(|| rebuild(valid, source, target, summary))
            .ok_or(ValidationError::Postponed)?
    };
    result.map_err(|error| malformed(&error))
}

/// Returns the maximum decompressed size for recompressing as quick work, which then takes about
/// 100 microseconds. Gzip is much slower than the other codecs, so its limit is lower.
fn quick_rebuild_bytes_max(target: Codec) -> usize {
    match target {
        Codec::Gzip => 2 << 10,
        _ => 16 << 10,
    }
}

/// Recompresses the records with the target codec and corrects the offset deltas.
fn rebuild(
    valid: &mut ValidBatch,
    source: Codec,
    target: Compression,
    summary: &RecordsSummary,
) -> Result<(), BatchError> {
    let body = if summary.is_sequential {
        // The records do not change, so they can be streamed from the decoder to the encoder.
        let mut stream = compression::decoder(source, &valid.body, DECOMPRESSED_BATCH_BYTES_MAX)
            .map_err(|error| compression::stream_error(&error))?;
        compression::compress(target, &mut stream)?
    } else {
        let plain = compression::decompress(source, &valid.body, DECOMPRESSED_BATCH_BYTES_MAX)?;
        let renumbered = renumber(&plain, valid.header.record_count)?;
        compression::compress(target, &mut renumbered.as_slice())?
    };

    // As in Kafka, the new batch has no other flags of the client, such as a delete horizon.
    let header = valid.header;
    valid.header.attributes = attributes(
        target.codec,
        header.timestamp_type(),
        header.is_transactional(),
        header.is_control(),
    );
    valid.header.set_body_bytes(body.len());
    valid.body = body.into();
    Ok(())
}

/// Returns a copy of uncompressed records with the offset deltas 0, 1, 2, …
fn renumber(plain: &[u8], record_count: i32) -> Result<Vec<u8>, BatchError> {
    let mut out = Vec::with_capacity(plain.len());
    let mut cursor = Cursor::new(plain);
    // The new offset delta may have another size, and the length of a record precedes its body.
    let mut new_body = Vec::new();

    for index in 0..record_count {
        let body_bytes =
            usize::try_from(cursor.varint()?).map_err(|_| BatchError::NegativeLength)?;
        let mut body = Cursor::new(cursor.take(body_bytes)?);
        let record_attributes = body.i8()?;
        let timestamp_delta = body.varlong()?;
        let _old_offset_delta = body.varint()?;

        new_body.clear();
        new_body.extend_from_slice(&record_attributes.to_be_bytes());
        put_varlong(&mut new_body, timestamp_delta);
        put_varint(&mut new_body, index);
        new_body.extend_from_slice(body.rest());

        put_varint(&mut out, new_body.len() as i32);
        out.extend_from_slice(&new_body);
    }
    Ok(out)
}

/// Converts an error of parsing or decompressing to the error for the client.
fn malformed(error: &BatchError) -> ValidationError {
    match error {
        BatchError::BadCrc => ValidationError::Corrupt,
        // No format has this magic, so the bytes are damaged. CORRUPT_MESSAGE makes clients send
        // the batch again.
        BatchError::UnsupportedMagic(magic) if !(0..=2).contains(magic) => ValidationError::Corrupt,
        BatchError::UnknownCodec(_) => ValidationError::UnsupportedCompression,
        BatchError::DecompressedTooLarge(bytes_max) => {
            ValidationError::DecompressedTooLarge(*bytes_max)
        }
        other => invalid(other.to_string()),
    }
}

/// Returns an `InvalidRecord` error that concerns the whole batch.
fn invalid(message: String) -> ValidationError {
    ValidationError::InvalidRecord {
        errors: Vec::new(),
        message,
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the validation of produced batches.

    use std::cell::Cell;

    use proptest::prelude::*;

    use super::super::tests::{CODECS, arbitrary_records, build};
    use super::super::{BatchBuilder, BatchOptions, Record, crc_is_valid, records};
    use super::*;

    const NOW_MS: i64 = 1_000_000_000;

    /// Runs [`super::validate`] with an unlimited [`WorkBudget`].
    fn validate(
        batch: Bytes,
        rules: &ValidationRules,
        now_ms: i64,
    ) -> Result<ValidBatch, ValidationError> {
        super::validate(
            batch,
            rules,
            now_ms,
            &mut WorkBudget::new(usize::MAX, NoLongWork),
        )
    }

    /// A [`LongWork`] that fails the test if it is used.
    struct NoLongWork;

    impl LongWork for NoLongWork {
        fn run<T>(&self, _: impl FnOnce() -> T) -> Option<T> {
            panic!("this is no long work");
        }
    }

    /// Counts long work.
    #[derive(Default)]
    struct LongWorkCounter(Cell<usize>);

    impl LongWork for &LongWorkCounter {
        fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
            self.0.update(|count| count + 1);
            Some(work())
        }
    }

    fn rules() -> ValidationRules {
        crate::LogConfig::default().client_rules()
    }

    fn batch_of(options: BatchOptions, timestamps: &[i64]) -> Bytes {
        let mut builder = BatchBuilder::new(options);
        for timestamp in timestamps {
            builder.append(*timestamp, None, Some(b"value value value value"), &[]);
        }
        builder.build()
    }

    fn batch(codec: Codec, timestamps: &[i64]) -> Bytes {
        batch_of(
            BatchOptions {
                codec,
                ..BatchOptions::default()
            },
            timestamps,
        )
    }

    /// Changes the header of `batch` and corrects the checksum.
    fn changed(batch: &Bytes, change: impl FnOnce(&mut BatchHeader)) -> Bytes {
        let mut header = BatchHeader::parse(batch).unwrap();
        change(&mut header);
        header.crc = header.compute_crc(&batch[HEADER_BYTES..]);
        [header.encode().as_slice(), &batch[HEADER_BYTES..]]
            .concat()
            .into()
    }

    fn whole(valid: &ValidBatch) -> Vec<u8> {
        [valid.header_bytes().as_slice(), &valid.body].concat()
    }

    fn read(batch: &[u8]) -> Vec<Record> {
        records(batch, 1 << 24)
            .unwrap()
            .map(Result::unwrap)
            .collect()
    }

    fn message(result: Result<ValidBatch, ValidationError>) -> String {
        match result {
            Err(
                ValidationError::InvalidRecord { message, .. }
                | ValidationError::InvalidHeader(message),
            ) => message,
            other => panic!("expected InvalidRecord, found {other:?}"),
        }
    }

    #[test]
    fn long_validations_are_passed_to_long_work() {
        const QUICK_BYTES: usize = 100_000;
        let value = vec![7; QUICK_BYTES / 4];
        let batch_with = |codec, count: usize, value_bytes: usize| {
            let mut builder = BatchBuilder::new(BatchOptions {
                codec,
                ..BatchOptions::default()
            });
            for _ in 0..count {
                builder.append(NOW_MS, None, Some(&value[..value_bytes]), &[]);
            }
            builder.build()
        };

        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let count_long_work = |sent: &Bytes, batch_count: usize| {
                let counter = LongWorkCounter::default();
                let mut budget = WorkBudget::new(QUICK_BYTES, &counter);
                for _ in 0..batch_count {
                    let valid =
                        super::validate(sent.clone(), &rules(), NOW_MS, &mut budget).unwrap();
                    assert_eq!(whole(&valid), *sent);
                }
                counter.0.get()
            };

            let three_quarters_of_budget = batch_with(codec, 3, value.len() - 10);
            assert_eq!(
                count_long_work(&three_quarters_of_budget, 1),
                0,
                "{codec:?}"
            );
            assert_eq!(
                count_long_work(&three_quarters_of_budget, 2),
                1,
                "{codec:?}"
            );

            let many_small_records = batch_with(codec, QUICK_BYTES / 50, 100);
            assert_eq!(count_long_work(&many_small_records, 1), 1, "{codec:?}");

            let few_large_records = batch_with(codec, 5, value.len());
            assert_eq!(count_long_work(&few_large_records, 1), 1, "{codec:?}");
        }

        // Recompression exceeds the limit with less data than decompression.
        let zstd = ValidationRules {
            compression: CompressionType::Fixed(Compression::of(Codec::Zstd)),
            ..rules()
        };
        for (count, long) in [(1, 0), (20, 1)] {
            let counter = LongWorkCounter::default();
            let mut budget = WorkBudget::new(QUICK_BYTES, &counter);
            super::validate(
                batch_with(Codec::None, count, 1000),
                &zstd,
                NOW_MS,
                &mut budget,
            )
            .unwrap();
            assert_eq!(counter.0.get(), long, "{count}");
        }
    }

    #[test]
    fn a_good_batch_keeps_its_memory_and_its_checksum() {
        for codec in CODECS {
            let sent = batch(codec, &[NOW_MS - 2, NOW_MS, NOW_MS - 1]);
            let mut valid = validate(sent.clone(), &rules(), NOW_MS).unwrap();
            assert_eq!(valid.body.as_ptr(), sent[HEADER_BYTES..].as_ptr());

            valid.assign_offsets(500, 7);
            let stored = whole(&valid);
            assert_eq!(stored[CRC_FROM..], sent[CRC_FROM..]);
            assert!(crc_is_valid(&stored));
            assert_eq!(read(&stored)[2].offset, 502);
        }
    }

    #[test]
    fn an_incomplete_trailing_batch_is_ignored() {
        let good = batch(Codec::None, &[NOW_MS]);
        let expected = validate(good.clone(), &rules(), NOW_MS).unwrap();

        for len in [1, 16, 17, HEADER_BYTES - 1, HEADER_BYTES, good.len() - 1] {
            let sent = [&good[..], &good[..len]].concat();
            assert_eq!(
                validate(sent.into(), &rules(), NOW_MS).as_ref(),
                Ok(&expected),
                "{len}"
            );
        }

        let mut other_magic = good[..40].to_vec();
        other_magic[16] = 1;
        let sent = [&good[..], &other_magic].concat();
        assert!(message(validate(sent.into(), &rules(), NOW_MS)).contains("exactly one"));
    }

    #[test]
    fn frames_are_refused_in_kafkas_order() {
        let good = batch(Codec::None, &[NOW_MS]);

        let mut other_magic = good.to_vec();
        other_magic[16] = 1;
        assert!(
            message(validate(other_magic.clone().into(), &rules(), NOW_MS)).contains("magic 1")
        );

        other_magic[16] = 3;
        assert_eq!(
            validate(other_magic.into(), &rules(), NOW_MS),
            Err(ValidationError::Corrupt)
        );

        let two = [good.as_ref(), good.as_ref()].concat();
        assert!(message(validate(two.into(), &rules(), NOW_MS)).contains("exactly one"));
        assert!(
            message(validate(good.slice(..good.len() - 1), &rules(), NOW_MS)).contains("truncated")
        );
        assert!(message(validate(Bytes::new(), &rules(), NOW_MS)).contains("truncated"));

        let mut flipped = good.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        assert_eq!(
            validate(flipped.clone().into(), &rules(), NOW_MS),
            Err(ValidationError::Corrupt)
        );

        let small = ValidationRules {
            max_message_bytes: good.len() - 1,
            ..rules()
        };
        let too_large = ValidationError::TooLarge {
            size_bytes: good.len(),
            max_bytes: good.len() - 1,
        };
        assert_eq!(validate(flipped.into(), &small, NOW_MS), Err(too_large));
    }

    #[test]
    fn headers_that_contradict_themselves_are_refused() {
        let good = batch(Codec::None, &[NOW_MS, NOW_MS]);
        let refused = |change: fn(&mut BatchHeader)| {
            message(validate(changed(&good, change), &rules(), NOW_MS))
        };

        assert!(refused(|h| h.base_offset = 3).contains("base offset"));
        assert!(refused(|h| h.record_count = 0).contains("0 records"));
        assert!(refused(|h| h.record_count = -1).contains("-1 records"));
        assert!(refused(|h| h.last_offset_delta = 7).contains("delta of 7"));
        assert!(refused(|h| h.producer_id = 5).contains("sequence number -1"));
        assert!(refused(|h| h.attributes |= 0x20).contains("control"));

        // The record count in the header does not match the records.
        assert!(
            refused(|h| (h.record_count, h.last_offset_delta) = (1, 0))
                .contains("unexpected bytes after")
        );
        assert!(refused(|h| (h.record_count, h.last_offset_delta) = (3, 2)).contains("truncated"));

        let unknown = changed(&good, |h| h.attributes |= 7);
        assert_eq!(
            validate(unknown, &rules(), NOW_MS),
            Err(ValidationError::UnsupportedCompression)
        );
    }

    #[test]
    fn timestamps_out_of_range_are_listed_one_by_one() {
        let sent = batch(
            Codec::Lz4,
            &[
                NOW_MS,
                NOW_MS + 3_600_001,
                NOW_MS + 3_600_000,
                -1,
                NOW_MS - 11,
            ],
        );
        let narrow = ValidationRules {
            before_max_ms: 10,
            ..rules()
        };

        match validate(sent, &narrow, NOW_MS) {
            Err(ValidationError::InvalidTimestamp { errors, .. }) => {
                assert_eq!(errors.iter().map(|e| e.index).collect::<Vec<_>>(), [1, 4]);
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_compacted_topic_needs_keys() {
        let compact = ValidationRules {
            compact: true,
            ..rules()
        };

        match validate(batch(Codec::None, &[NOW_MS, NOW_MS]), &compact, NOW_MS) {
            Err(ValidationError::InvalidRecord { errors, .. }) => {
                assert_eq!(errors.len(), 2);
                // Kafka's exact error message, because users search for it.
                assert_eq!(
                    errors[0].message,
                    "Compacted topic cannot accept message without key"
                );
            }
            other => panic!("{other:?}"),
        }

        let mut keyed = BatchBuilder::new(BatchOptions::default());
        keyed.append(NOW_MS, Some(b""), None, &[]);
        assert!(validate(keyed.build(), &compact, NOW_MS).is_ok());
    }

    #[test]
    fn a_wrong_max_timestamp_is_put_right() {
        let sent = changed(&batch(Codec::Gzip, &[NOW_MS - 5, NOW_MS - 6]), |h| {
            h.max_timestamp = 1
        });
        let valid = validate(sent, &rules(), NOW_MS).unwrap();
        assert_eq!(valid.header.max_timestamp, NOW_MS - 5);
        assert!(crc_is_valid(&whole(&valid)));
    }

    #[test]
    fn log_append_time_is_the_brokers() {
        let log_append = ValidationRules {
            timestamp_type: TimestampType::LogAppendTime,
            ..rules()
        };
        let valid = validate(batch(Codec::Zstd, &[5, 6]), &log_append, NOW_MS).unwrap();
        assert!(crc_is_valid(&whole(&valid)));
        assert!(
            read(&whole(&valid))
                .iter()
                .all(|record| record.timestamp == NOW_MS)
        );

        let claimed = changed(&batch(Codec::None, &[5]), |h| {
            h.set_timestamp_type(TimestampType::LogAppendTime)
        });
        assert!(matches!(
            validate(claimed, &log_append, NOW_MS),
            Err(ValidationError::InvalidTimestamp { .. })
        ));
    }

    #[test]
    fn wrong_inner_offsets_are_renumbered() {
        for codec in CODECS {
            // A gap in the offsets, as after compaction, in a batch sent by a client.
            let gap = BatchHeader::parse(&batch(codec, &[1, 2])).unwrap();
            let kept: Vec<Record> = read(&batch(codec, &[1, 2, 3]))
                .into_iter()
                .filter(|r| r.offset != 1)
                .collect();
            let sent = super::super::rewrite(&gap, &kept, None).unwrap();

            let is_accepted_in_place = validate(sent.clone(), &rules(), NOW_MS).is_ok();
            assert_eq!(is_accepted_in_place, codec == Codec::None);

            let uncompressed = ValidationRules {
                compression: CompressionType::Fixed(Compression::of(Codec::None)),
                ..rules()
            };
            let valid = validate(sent, &uncompressed, NOW_MS).unwrap();
            let stored = whole(&valid);
            assert!(crc_is_valid(&stored));
            assert_eq!(
                read(&stored)
                    .iter()
                    .map(|r| (r.offset, r.timestamp))
                    .collect::<Vec<_>>(),
                [(0, 1), (1, 3)]
            );
        }
    }

    #[test]
    fn headers_of_records_need_keys() {
        // One record without key and value, with a header whose key length is -1.
        let mut good = BatchBuilder::new(BatchOptions::default());
        good.append(NOW_MS, None, None, &[(b"", None)]);
        let good = good.build();

        let mut body = good[HEADER_BYTES..].to_vec();
        let at = body.len() - 2;
        assert_eq!(body[at], 0);
        body[at] = 1;
        let bad = [&good[..HEADER_BYTES], &body].concat().into();

        assert!(message(validate(changed(&bad, |_| ()), &rules(), NOW_MS)).contains("no key"));
    }

    proptest! {
        #[test]
        fn conversion_keeps_the_records(
            source in arbitrary_records(),
            from in 0usize..5,
            to in 0usize..5,
            producer_id in -1i64..3,
        ) {
            let options = BatchOptions {
                codec: CODECS[from],
                producer_id,
                producer_epoch: 2,
                base_sequence: 4,
                transactional: producer_id >= 0,
                ..BatchOptions::default()
            };
            let sent = build(options, &source);
            let fixed = CompressionType::Fixed(Compression::of(CODECS[to]));
            let lenient = ValidationRules { compression: fixed, after_max_ms: i64::MAX, ..rules() };

            let mut budget = WorkBudget::unlimited();
            let valid = super::validate(sent.clone(), &lenient, NOW_MS, &mut budget).unwrap();
            let stored = whole(&valid);
            prop_assert!(crc_is_valid(&stored));

            let before = BatchHeader::parse(&sent).unwrap();
            let after = BatchHeader::parse(&stored).unwrap();
            prop_assert_eq!(after.codec(), Ok(CODECS[to]));
            prop_assert_eq!(after.producer_id, before.producer_id);
            prop_assert_eq!(after.producer_epoch, before.producer_epoch);
            prop_assert_eq!(after.base_sequence, before.base_sequence);
            prop_assert_eq!(after.is_transactional(), before.is_transactional());
            prop_assert_eq!(read(&stored), read(&sent));
        }

        #[test]
        fn arbitrary_bodies_never_panic(
            body in proptest::collection::vec(any::<u8>(), 0..200),
            codec in 0u8..5,
            count in 1i32..6,
        ) {
            let bytes = [&batch(Codec::None, &[1])[..HEADER_BYTES], &body].concat();
            let framed = changed(&bytes.into(), |header| {
                header.set_body_bytes(body.len());
                header.attributes = i16::from(codec);
                header.record_count = count;
                header.last_offset_delta = count - 1;
            });

            let _ = validate(framed, &rules(), NOW_MS);
        }
    }

    #[test]
    fn only_records_of_compressed_batches_have_a_size_limit() {
        // The length field of this record has one byte.
        let record_bytes = batch(Codec::None, &[NOW_MS]).len() - HEADER_BYTES - 1;
        for codec in CODECS {
            let with_limit = |max_decompressed_message_bytes| {
                let rules = ValidationRules {
                    max_decompressed_message_bytes,
                    ..rules()
                };
                validate(batch(codec, &[NOW_MS; 3]), &rules, NOW_MS).map(drop)
            };

            assert_eq!(with_limit(record_bytes), Ok(()), "{codec:?}");
            let too_large = BatchError::RecordTooLarge {
                size_bytes: record_bytes,
                max_bytes: record_bytes - 1,
            };
            let expected = match codec {
                Codec::None => Ok(()),
                _ => Err(invalid(too_large.to_string())),
            };
            assert_eq!(with_limit(record_bytes - 1), expected, "{codec:?}");
        }
    }

    /// Consumers, the cleaner and a recompression read only the first frame.
    #[test]
    fn records_in_a_second_lz4_frame_are_rejected() {
        let first = batch(Codec::None, &[1]);
        let both = batch(Codec::None, &[1, 2]);
        let frames = [&both[HEADER_BYTES..first.len()], &both[first.len()..]].map(|mut records| {
            compression::compress(Compression::of(Codec::Lz4), &mut records).unwrap()
        });
        let header = BatchHeader::parse(&batch(Codec::Lz4, &[1, 2])).unwrap();
        let sent = crate::batch::builder::seal(header, &frames.concat());

        assert_eq!(
            validate(sent, &rules(), NOW_MS),
            Err(malformed(&BatchError::Truncated))
        );
    }
}
