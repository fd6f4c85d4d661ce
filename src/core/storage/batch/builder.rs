//! Builds record batches of magic 2 for the coordinators, the metadata log and the log cleaner.

use bytes::Bytes;

use super::compression::{self, Compression};
use super::header::{
    MAGIC, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
    attributes, with_delete_horizon,
};
use super::record::RecordWriter;
use super::{BatchError, BatchHeader, Codec, HEADER_BYTES, Record, TimestampType};

/// Header fields of a new batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOptions {
    pub codec: Codec,
    /// `None` for the codec's default.
    pub level: Option<i32>,
    pub timestamp_type: TimestampType,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub transactional: bool,
    pub control: bool,
    pub leader_epoch: i32,
    pub base_offset: i64,
}

impl Default for BatchOptions {
    /// Uncompressed, CreateTime, no producer id, base offset 0.
    fn default() -> Self {
        Self {
            codec: Codec::None,
            level: None,
            timestamp_type: TimestampType::CreateTime,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            transactional: false,
            control: false,
            leader_epoch: NO_LEADER_EPOCH,
            base_offset: 0,
        }
    }
}

/// Collects records and builds one batch.
pub struct BatchBuilder {
    options: BatchOptions,
    records: RecordWriter,
    record_count: i32,
    /// −1 before the first record, which then gets delta 0.
    last_offset_delta: i32,
    /// Timestamp of the first record, to which all others are relative.
    base_timestamp: Option<i64>,
    max_timestamp: i64,
}

impl BatchBuilder {
    pub fn new(options: BatchOptions) -> Self {
        Self {
            options,
            records: RecordWriter::default(),
            record_count: 0,
            last_offset_delta: -1,
            base_timestamp: None,
            max_timestamp: NO_TIMESTAMP,
        }
    }

    /// Returns a batch without records that covers the offsets from the base offset to
    /// `last_offset_delta`.
    pub fn empty(options: BatchOptions, last_offset_delta: i32) -> Bytes {
        let mut builder = Self::new(options);
        builder.last_offset_delta = last_offset_delta;
        builder.build()
    }

    /// Appends a record. The caller must reject timestamps below −1, as Kafka's builder does.
    pub fn append(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) {
        let base_timestamp = *self.base_timestamp.get_or_insert(timestamp);
        let timestamp_delta = timestamp.wrapping_sub(base_timestamp);

        self.last_offset_delta += 1;
        self.record_count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);

        self.records
            .begin(timestamp_delta, self.last_offset_delta, key, value);
        self.records.end_with(headers);
    }

    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// Header fields, which can change until the batch is built.
    pub fn options_mut(&mut self) -> &mut BatchOptions {
        &mut self.options
    }

    /// Size of the uncompressed batch.
    pub fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.records.out.len()
    }

    /// Returns the batch. If the codec does not support the requested level, the batch is stored
    /// uncompressed.
    pub fn build(self) -> Bytes {
        let options = self.options;
        let target = Compression {
            codec: options.codec,
            level: options.level,
        };
        let (codec, body) = match compression::compress(target, &mut self.records.out.as_slice()) {
            Ok(body) => (options.codec, body),
            Err(_) => (Codec::None, self.records.out),
        };

        // `seal` fills in the length and the checksum.
        let header = BatchHeader {
            base_offset: options.base_offset,
            length: 0,
            leader_epoch: options.leader_epoch,
            magic: MAGIC,
            crc: 0,
            attributes: attributes(
                codec,
                options.timestamp_type,
                options.transactional,
                options.control,
            ),
            last_offset_delta: self.last_offset_delta,
            base_timestamp: self.base_timestamp.unwrap_or(NO_TIMESTAMP),
            max_timestamp: self.max_timestamp,
            producer_id: options.producer_id,
            producer_epoch: options.producer_epoch,
            base_sequence: options.base_sequence,
            record_count: self.record_count,
        };
        seal(header, &body)
    }
}

/// Rewrites a batch with the records that compaction retains. Everything else that producers and
/// consumers depend on is preserved: base offset, last offset, sequence, producer id and epoch,
/// leader epoch, codec, timestamp type. `delete_horizon_ms`, if given, replaces the base timestamp.
///
/// Without records, the result is an empty batch that preserves the last sequence of the producer.
pub fn rewrite(
    original: &BatchHeader,
    kept: &[Record],
    delete_horizon_ms: Option<i64>,
) -> Result<Bytes, BatchError> {
    let mut header = BatchHeader {
        record_count: i32::try_from(kept.len()).map_err(|_| BatchError::BadCount)?,
        ..*original
    };

    // An empty batch has nothing to compress and no tombstone to expire, so it loses its codec and
    // its delete horizon.
    if kept.is_empty() {
        header.base_timestamp = NO_TIMESTAMP;
        header.attributes = attributes(
            Codec::None,
            original.timestamp_type(),
            original.is_transactional(),
            original.is_control(),
        );
        return Ok(seal(header, &[]));
    }

    set_timestamps(&mut header, kept, delete_horizon_ms);
    let records = encode_records(&header, kept)?;
    let target = Compression::of(original.codec()?);
    let body = compression::compress(target, &mut records.as_slice())?;
    Ok(seal(header, &body))
}

/// Adjusts the timestamps of `header` to the records that remain in its batch.
fn set_timestamps(header: &mut BatchHeader, kept: &[Record], delete_horizon_ms: Option<i64>) {
    // The delete horizon is the time after which compaction may remove the tombstones or the marker
    // of the batch (KIP-534). It is stored in place of the base timestamp. An existing horizon
    // stays unless the caller passes a new one.
    if let Some(horizon_ms) = delete_horizon_ms.or(header.delete_horizon_ms()) {
        header.attributes = with_delete_horizon(header.attributes);
        header.base_timestamp = horizon_ms;
    } else {
        header.base_timestamp = kept.first().map_or(NO_TIMESTAMP, |first| first.timestamp);
    }

    // With LogAppendTime, the maximum timestamp is the time of the append and applies to all
    // records.
    if header.timestamp_type() == TimestampType::CreateTime {
        let timestamps = kept.iter().map(|record| record.timestamp);
        header.max_timestamp = timestamps.max().unwrap_or(NO_TIMESTAMP);
    }
}

/// Encodes `records` relative to the base offset and the base timestamp of `header`.
fn encode_records(header: &BatchHeader, records: &[Record]) -> Result<Vec<u8>, BatchError> {
    let mut writer = RecordWriter::default();
    for record in records {
        let offset_delta =
            i32::try_from(record.offset - header.base_offset).map_err(|_| BatchError::BadCount)?;
        let timestamp_delta = record.timestamp.wrapping_sub(header.base_timestamp);
        writer.put_record(timestamp_delta, offset_delta, record);
    }
    Ok(writer.out)
}

/// Sets length and checksum in `header` and joins it with `body`.
pub(crate) fn seal(mut header: BatchHeader, body: &[u8]) -> Bytes {
    header.set_body_bytes(body.len());
    header.crc = header.compute_crc(body);

    let mut batch = Vec::with_capacity(HEADER_BYTES + body.len());
    batch.extend_from_slice(&header.encode());
    batch.extend_from_slice(body);
    batch.into()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{CODECS, arbitrary_records, build};
    use super::super::{crc_is_valid, records};
    use super::*;
    use proptest::prelude::*;

    fn read_records(batch: &[u8]) -> Vec<Record> {
        records(batch, 1 << 24)
            .unwrap()
            .map(Result::unwrap)
            .collect()
    }

    proptest! {
        #[test]
        fn built_batches_round_trip(
            source in arbitrary_records(),
            transactional: bool,
            base_offset in 0i64..1 << 40,
        ) {
            for codec in CODECS {
                let options = BatchOptions {
                    codec,
                    transactional,
                    base_offset,
                    ..BatchOptions::default()
                };
                let batch = build(options, &source);
                prop_assert!(crc_is_valid(&batch));

                let header = BatchHeader::parse(&batch).unwrap();
                let max_timestamp = source.iter().map(|record| record.0).max();
                prop_assert_eq!(header.codec(), Ok(codec));
                prop_assert_eq!(header.is_transactional(), transactional);
                prop_assert_eq!(header.record_count as usize, source.len());
                prop_assert_eq!(header.next_offset(), base_offset + source.len() as i64);
                prop_assert_eq!(Some(header.max_timestamp), max_timestamp);

                let read = read_records(&batch);
                prop_assert_eq!(read.len(), source.len());
                for (i, record) in read.iter().enumerate() {
                    let (timestamp, key, value, headers) = &source[i];
                    prop_assert_eq!(record.offset, base_offset + i as i64);
                    prop_assert_eq!(record.timestamp, *timestamp);
                    prop_assert_eq!(record.key.as_deref(), key.as_deref());
                    prop_assert_eq!(record.value.as_deref(), value.as_deref());

                    let written: Vec<_> = headers
                        .iter()
                        .map(|(key, value)| (key.clone().into(), value.clone().map(Bytes::from)))
                        .collect();
                    prop_assert_eq!(record.headers.iter().collect::<Vec<_>>(), written);
                }
            }
        }

        #[test]
        fn every_truncation_is_an_error(source in arbitrary_records(), cut in 1usize..4000) {
            for codec in CODECS {
                let batch = build(BatchOptions { codec, ..BatchOptions::default() }, &source);
                let cut = &batch[..batch.len() - 1 - cut % batch.len()];
                prop_assert!(!crc_is_valid(cut));
                prop_assert!(records(cut, 1 << 24).is_err());
            }
        }

        #[test]
        fn cleaning_keeps_offsets_and_sequence(
            source in arbitrary_records(),
            keep: u64,
            horizon in proptest::option::of(1i64..1 << 40),
        ) {
            let options = BatchOptions {
                producer_id: 9,
                producer_epoch: 1,
                base_sequence: 5,
                base_offset: 100,
                ..BatchOptions::default()
            };
            let batch = build(options, &source);
            let before = BatchHeader::parse(&batch).unwrap();
            let mut kept = read_records(&batch);
            kept.retain(|record| keep >> (record.offset % 64) & 1 == 1);

            let cleaned = rewrite(&before, &kept, horizon).unwrap();

            prop_assert!(crc_is_valid(&cleaned));
            let after = BatchHeader::parse(&cleaned).unwrap();
            prop_assert_eq!(after.base_offset, before.base_offset);
            prop_assert_eq!(after.last_offset(), before.last_offset());
            prop_assert_eq!(after.last_sequence(), before.last_sequence());
            prop_assert_eq!(after.delete_horizon_ms(), horizon.filter(|_| !kept.is_empty()));
            prop_assert_eq!(read_records(&cleaned), kept);
        }
    }
}
