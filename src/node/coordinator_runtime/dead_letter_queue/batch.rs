//! Builds the batches of a dead-letter queue: one record for each offset, with headers that name
//! its source.
//!
//! A *dead letter* reports a record that a share group could not process (KIP-1191). If the group
//! enables copying, it also contains the key and the value of that *original* record.

use bytes::Bytes;
use ottla_base::TopicPartition;
use ottla_replica::share::offset_ranges::{Cause, DeadLetterRange};
use ottla_storage::batch::{BatchBuilder, BatchOptions, HEADER_BYTES, Record};

/// Size limit for a batch of several records, even if the topic allows more.
const BATCH_BYTES_MAX: usize = 1 << 20;

type Header<'a> = (&'a [u8], Option<&'a [u8]>);

/// The dead letters to write, and the limits of their next batch.
pub(super) struct BatchSpec {
    pub group_id: String,
    pub source: TopicPartition,
    pub ranges: Vec<DeadLetterRange>,
    /// Records from this offset on are left for the next batch. It must be above the first offset.
    pub end_offset: i64,
    /// `max.message.bytes` of the queue.
    pub bytes_max: usize,
    pub now_ms: i64,
}

pub(super) struct Batch {
    pub bytes: Bytes,
    pub record_count: u64,
    /// Records that did not fit.
    pub remaining: Vec<DeadLetterRange>,
}

impl BatchSpec {
    /// Builds a batch of the first records; it contains at least one. `original` returns the record
    /// whose key and value are copied, and is called with increasing offsets.
    pub fn build(&self, mut original: impl FnMut(i64) -> Option<Record>) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let mut remaining = Vec::new();

        for range in &self.ranges {
            // Once a record is left over, all later ranges are too, so that the order is preserved.
            let first_remaining = if remaining.is_empty() {
                self.append_range(&mut builder, range, &mut original)
            } else {
                Some(range.first_offset)
            };
            if let Some(first_offset) = first_remaining {
                remaining.push(DeadLetterRange {
                    first_offset,
                    ..*range
                });
            }
        }

        Batch {
            record_count: builder.record_count().unsigned_abs().into(),
            bytes: builder.build(),
            remaining,
        }
    }

    /// Appends the records of a range. Returns the first offset that is left for the next batch.
    fn append_range(
        &self,
        builder: &mut BatchBuilder,
        range: &DeadLetterRange,
        original: &mut impl FnMut(i64) -> Option<Record>,
    ) -> Option<i64> {
        for offset in range.first_offset..=range.last_offset {
            if offset >= self.end_offset {
                return Some(offset);
            }

            let is_appended = self.append(builder, range, offset, original(offset));
            if !is_appended {
                return Some(offset);
            }
        }
        None
    }

    /// Appends the record for one offset. Returns false if the batch is full.
    fn append(
        &self,
        builder: &mut BatchBuilder,
        range: &DeadLetterRange,
        offset: i64,
        original: Option<Record>,
    ) -> bool {
        let partition = self.source.partition.to_string();
        let offset = offset.to_string();
        let delivery_count = range.delivery_count.to_string();
        let message = match range.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            ("__dlq.errors.topic", &*self.source.topic),
            ("__dlq.errors.partition", &partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", &self.group_id),
            ("__dlq.errors.delivery.count", &delivery_count),
            ("__dlq.errors.message", message),
        ];
        let headers = headers.map(|(key, value)| (key.as_bytes(), Some(value.as_bytes())));

        // As in Kafka, a record that is too large for the queue is not copied. The headers still
        // identify the original record.
        let mut key = original.as_ref().and_then(|record| record.key.as_deref());
        let mut value = original.as_ref().and_then(|record| record.value.as_deref());
        if HEADER_BYTES + record_bytes(0, key, value, &headers) > self.bytes_max {
            key = None;
            value = None;
        }

        // The first record is always accepted, even above the limits, so that every batch makes
        // progress.
        let index = usize::try_from(builder.record_count()).unwrap_or(0);
        let size_bytes = builder.size_bytes() + record_bytes(index, key, value, &headers);
        let fits = index == 0 || size_bytes <= self.bytes_max.min(BATCH_BYTES_MAX);
        if fits {
            builder.append(self.now_ms, key, value, &headers);
        }
        fits
    }
}

/// Returns the encoded size of the record at `index` of a batch in which all records have the same
/// timestamp.
fn record_bytes(
    index: usize,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &[Header<'_>],
) -> usize {
    /// One byte of attributes, and one for the timestamp delta of 0.
    const ATTRIBUTES_AND_TIMESTAMP_BYTES: usize = 2;

    // A field is its length and its bytes. Null is the length -1, which takes one byte.
    let field = |bytes: Option<&[u8]>| match bytes {
        Some(bytes) => varint_bytes(bytes.len()) + bytes.len(),
        None => 1,
    };

    let header_bytes = headers
        .iter()
        .map(|(key, value)| field(Some(key)) + field(*value));

    // The index is the offset delta. The record begins with the length of this body.
    let body = ATTRIBUTES_AND_TIMESTAMP_BYTES
        + varint_bytes(index)
        + field(key)
        + field(value)
        + varint_bytes(headers.len())
        + header_bytes.sum::<usize>();
    varint_bytes(body) + body
}

/// Returns the size of a zigzag varint: seven bits per byte, and one bit for the sign.
fn varint_bytes(number: usize) -> usize {
    (usize::BITS - number.leading_zeros() + 1).div_ceil(7) as usize
}
