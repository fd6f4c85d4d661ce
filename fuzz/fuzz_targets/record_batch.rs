//! Fuzzes record batches from clients: validation and iteration do not panic, and the records of
//! every valid batch can be read.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use ottla_storage::batch::{
    AnyBatch, AtOnce, BatchHeader, CompressionType, HEADER_BYTES, TimestampType, ValidationRules,
    WorkBudget, records, validate,
};

const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;
/// Validation does not limit the decompressed size of a batch. No input expands beyond this size.
const VALID_BYTES_MAX: usize = 1 << 30;
const NOW_MS: i64 = 1_700_000_000_000;

fuzz_target!(|data: &[u8]| {
    let _ = AnyBatch::parse(data);
    read_all(data);
    let batch = Bytes::from(with_right_frame(data.to_vec()));
    read_all(&batch);
    let rules = ValidationRules {
        max_message_bytes: 1 << 20,
        max_decompressed_message_bytes: usize::MAX,
        compact: false,
        compression: CompressionType::Producer,
        timestamp_type: TimestampType::CreateTime,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
    };
    // Vary the limit at which decompression pauses, so that it pauses at arbitrary positions.
    let quick_bytes = data.first().map_or(0, |byte| usize::from(*byte) * 7);
    if let Ok(valid) = validate(
        batch.clone(),
        &rules,
        NOW_MS,
        &mut WorkBudget::new(quick_bytes, AtOnce),
    ) {
        let stored = [&valid.header_bytes()[..], &valid.body].concat();
        let count = records(&stored, VALID_BYTES_MAX).map(|all| all.filter(Result::is_ok).count());
        assert_eq!(count.ok(), usize::try_from(valid.header.record_count).ok());
    }
});

fn read_all(batch: &[u8]) {
    if let Ok(all) = records(batch, DECOMPRESSED_BYTES_MAX) {
        for record in all {
            if record.is_err() {
                break;
            }
        }
    }
}

/// Sets a valid base offset, length, magic, last offset delta and checksum, so that the fuzzer gets
/// past these checks.
fn with_right_frame(mut data: Vec<u8>) -> Vec<u8> {
    if data.len() < HEADER_BYTES {
        return data;
    }
    let length = i32::try_from(data.len() - 12).unwrap_or(0);
    data[8..12].copy_from_slice(&length.to_be_bytes());
    data[..8].fill(0);
    data[16] = 2;
    let record_count = i32::from_be_bytes([data[57], data[58], data[59], data[60]]);
    data[23..27].copy_from_slice(&record_count.wrapping_sub(1).to_be_bytes());
    if let Ok(header) = BatchHeader::parse(&data) {
        let crc = header.compute_crc(&data[HEADER_BYTES..]);
        data[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    data
}
