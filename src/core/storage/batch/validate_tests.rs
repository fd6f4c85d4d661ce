//! Tests of the validation of produced batches.

use std::cell::Cell;

use proptest::prelude::*;

use super::super::tests::{CODECS, arbitrary_records, build};
use super::super::{BatchBuilder, BatchOptions, Record, crc_is_valid, records};
use super::*;

const NOW_MS: i64 = 1_000_000_000;

/// Runs [`super::validate`] with an unlimited [`WorkBudget`].
fn validate(batch: Bytes, rules: &ValidationRules, now_ms: i64) -> Result<ValidBatch, ValidationError> {
    super::validate(batch, rules, now_ms, &mut WorkBudget::new(usize::MAX, Nowhere))
}

/// A [`LongWork`] that always rejects the work.
struct Nowhere;

impl LongWork for Nowhere {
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
    records(batch, 1 << 24).unwrap().map(Result::unwrap).collect()
}

fn message(result: Result<ValidBatch, ValidationError>) -> String {
    match result {
        Err(ValidationError::InvalidRecord { message, .. } | ValidationError::InvalidHeader(message)) => {
            message
        }
        other => panic!("expected InvalidRecord, found {other:?}"),
    }
}

#[test]
fn long_validations_are_passed_to_long_work() {
    const QUICK_BYTES: usize = 100_000;
    let value = vec![7; QUICK_BYTES / 4];
    let of_records = |codec, count: usize, value_bytes: usize| {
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
        // One and two batches of three quarters of the limit, many small records, and one large record. The last number
        // is the expected number of calls of `LongWork::run`.
        for (count, value_bytes, batches, long) in [
            (3, value.len() - 10, 1, 0),
            (3, value.len() - 10, 2, 1),
            (QUICK_BYTES / 50, 100, 1, 1),
            (5, value.len(), 1, 1),
        ] {
            let (sent, counter) = (of_records(codec, count, value_bytes), LongWorkCounter::default());
            let mut budget = WorkBudget::new(QUICK_BYTES, &counter);
            for _ in 0..batches {
                let valid = super::validate(sent.clone(), &rules(), NOW_MS, &mut budget).unwrap();
                assert_eq!(whole(&valid), sent);
            }
            assert_eq!(counter.0.get(), long, "{codec:?} {count} x {value_bytes}");
        }
    }
    // Recompression exceeds the limit with less data than decompression.
    let zstd = ValidationRules {
        compression: CompressionType::Fixed(Compression::of(Codec::Zstd)),
        ..rules()
    };
    for (count, long) in [(1, 0), (20, 1)] {
        let counter = LongWorkCounter::default();
        let mut budget = WorkBudget::new(QUICK_BYTES, &counter);
        super::validate(of_records(Codec::None, count, 1000), &zstd, NOW_MS, &mut budget).unwrap();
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
fn incomplete_trailing_batches_are_rejected() {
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
    assert!(message(validate(other_magic.clone().into(), &rules(), NOW_MS)).contains("magic 1"));
    other_magic[16] = 3;
    assert_eq!(
        validate(other_magic.into(), &rules(), NOW_MS),
        Err(ValidationError::Corrupt)
    );
    let two = [good.as_ref(), good.as_ref()].concat();
    assert!(message(validate(two.into(), &rules(), NOW_MS)).contains("exactly one"));
    assert!(message(validate(good.slice(..good.len() - 1), &rules(), NOW_MS)).contains("truncated"));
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
    let refused = |change: fn(&mut BatchHeader)| message(validate(changed(&good, change), &rules(), NOW_MS));
    assert!(refused(|h| h.base_offset = 3).contains("base offset"));
    assert!(refused(|h| h.record_count = 0).contains("0 records"));
    assert!(refused(|h| h.record_count = -1).contains("-1 records"));
    assert!(refused(|h| h.last_offset_delta = 7).contains("delta of 7"));
    assert!(refused(|h| h.producer_id = 5).contains("sequence number -1"));
    assert!(refused(|h| h.attributes |= 0x20).contains("control"));
    // The record count in the header does not match the records.
    assert!(refused(|h| (h.record_count, h.last_offset_delta) = (1, 0)).contains("unexpected bytes after"));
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
        &[NOW_MS, NOW_MS + 3_600_001, NOW_MS + 3_600_000, -1, NOW_MS - 11],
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
        let valid = validate(sent, &rules(), NOW_MS).unwrap();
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
    fn conversion_keeps_the_records(source in arbitrary_records(), from in 0usize..5, to in 0usize..5, pid in -1i64..3) {
        let options = BatchOptions {
            codec: CODECS[from], producer_id: pid, producer_epoch: 2, base_sequence: 4, transactional: pid >= 0, ..BatchOptions::default()
        };
        let sent = build(options, &source);
        let fixed = CompressionType::Fixed(Compression::of(CODECS[to]));
        let lenient = ValidationRules { compression: fixed, after_max_ms: i64::MAX, ..rules() };
        let stored = whole(&super::validate(sent.clone(), &lenient, NOW_MS, &mut WorkBudget::unlimited()).unwrap());
        prop_assert!(crc_is_valid(&stored));
        let (before, after) = (BatchHeader::parse(&sent).unwrap(), BatchHeader::parse(&stored).unwrap());
        prop_assert_eq!(after.codec(), Ok(CODECS[to]));
        prop_assert_eq!((after.producer_id, after.producer_epoch, after.base_sequence), (before.producer_id, before.producer_epoch, before.base_sequence));
        prop_assert_eq!(after.is_transactional(), before.is_transactional());
        prop_assert_eq!(read(&stored), read(&sent));
    }

    #[test]
    fn arbitrary_bodies_never_panic(body in proptest::collection::vec(any::<u8>(), 0..200), codec in 0u8..5, count in 1i32..6) {
        let framed = changed(&[batch(Codec::None, &[1])[..HEADER_BYTES].to_vec(), body.clone()].concat().into(), |h| {
            h.set_body_bytes(body.len());
            h.attributes = i16::from(codec);
            (h.record_count, h.last_offset_delta) = (count, count - 1);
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
    let (first, both) = (batch(Codec::None, &[1]), batch(Codec::None, &[1, 2]));
    let frames = [&both[HEADER_BYTES..first.len()], &both[first.len()..]]
        .map(|mut records| compression::compress(Compression::of(Codec::Lz4), &mut records).unwrap());
    let header = BatchHeader::parse(&batch(Codec::Lz4, &[1, 2])).unwrap();
    let sent = crate::batch::builder::seal(header, &frames.concat());
    assert_eq!(
        validate(sent, &rules(), NOW_MS),
        Err(malformed(&BatchError::Truncated))
    );
}
