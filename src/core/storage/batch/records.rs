//! Iterator over the records of a batch of any codec and magic.

#![deny(clippy::indexing_slicing)]

use bytes::{Buf, Bytes};

use super::compression;
use super::legacy;
use super::scan::Scanner;
use super::{AnyBatch, BatchError, BatchHeader, Codec, HEADER_BYTES, PlainRecords, Record};

/// Iterates over the records of a complete batch. The checksum is not verified. `bytes_max` limits
/// the decompressed size.
pub fn records(batch: &[u8], bytes_max: usize) -> Result<Records, BatchError> {
    match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) => PlainRecords::of(&header, batch, bytes_max)?.into_records(),
        AnyBatch::Legacy(header) => {
            let records = legacy::records(&header, batch, bytes_max)?;
            Ok(Records(Inner::Legacy(records.into_iter())))
        }
    }
}

/// Like [`records`], for a batch in `Bytes`. Uncompressed records share the memory of the batch.
pub fn records_shared(batch: &Bytes, bytes_max: usize) -> Result<Records, BatchError> {
    match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) if header.codec()? == Codec::None => {
            Records::of(&header, batch.slice_ref(header.body_of(batch)?))
        }
        _ => records(batch, bytes_max),
    }
}

/// Iterates over the records at the start of an incomplete batch. The iteration ends with an error
/// at the truncated record. Returns `None` for compressed batches and old formats, which must be
/// complete.
pub fn records_of_front(front: &[u8]) -> Result<Option<Records>, BatchError> {
    match AnyBatch::parse(front)? {
        AnyBatch::Current(header) if header.codec()? == Codec::None => {
            let blob = front.get(HEADER_BYTES..).unwrap_or_default();
            Records::of(&header, Bytes::copy_from_slice(blob)).map(Some)
        }
        _ => Ok(None),
    }
}

/// Returns offset and timestamp of the first record of `batch` for which `wanted` returns true.
/// `wanted` receives the same two values.
///
/// A compressed batch of magic 2 is decompressed as a stream and only as far as needed, so memory
/// use does not depend on the decompressed size. `bytes_max` limits the decompressed bytes that are
/// read.
pub fn find_record(
    batch: &[u8],
    bytes_max: usize,
    wanted: impl Fn(i64, i64) -> bool,
) -> Result<Option<(i64, i64)>, BatchError> {
    match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) => find_in_stream(&header, batch, bytes_max, wanted),
        AnyBatch::Legacy(header) => {
            let records = legacy::records(&header, batch, bytes_max)?;
            let first_match = records
                .iter()
                .find(|record| wanted(record.offset, record.timestamp));
            Ok(first_match.map(|record| (record.offset, record.timestamp)))
        }
    }
}

/// Like [`find_record`], for a batch of magic 2.
fn find_in_stream(
    header: &BatchHeader,
    batch: &[u8],
    bytes_max: usize,
    wanted: impl Fn(i64, i64) -> bool,
) -> Result<Option<(i64, i64)>, BatchError> {
    let blob = header.body_of(batch)?;
    let stream = compression::decoder(header.codec()?, blob, bytes_max)
        .map_err(|error| compression::stream_error(&error))?;
    let mut scanner = Scanner::unlimited(stream);

    for _ in 0..header.record_count {
        // `None` means that the scanner has paused, which an unlimited one never does.
        let Some(record) = scanner.next_record()? else {
            break;
        };
        let offset = header.offset_of(record.offset_delta);
        let timestamp = header.timestamp_of(record.timestamp_delta);
        if wanted(offset, timestamp) {
            return Ok(Some((offset, timestamp)));
        }
    }
    Ok(None)
}

/// Iterator over the records of one batch, created by [`records`]. An error ends the iteration.
pub struct Records(Inner);

enum Inner {
    Current(CurrentRecords),
    Legacy(std::vec::IntoIter<Record>),
}

/// The remaining records of a batch of magic 2, which are parsed one at a time.
struct CurrentRecords {
    header: BatchHeader,
    /// The decompressed bytes of the remaining records.
    blob: Bytes,
    remaining_count: usize,
}

impl Records {
    /// Returns the memory of the records that have not been returned yet, including memory that
    /// they share with their batch.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Inner::Current(records) => records.blob.len(),
            Inner::Legacy(records) => {
                let records = records.as_slice();
                size_of_val(records) + records.iter().map(Record::data_bytes).sum::<usize>()
            }
        }
    }

    pub(super) fn of(header: &BatchHeader, blob: Bytes) -> Result<Self, BatchError> {
        let remaining_count =
            usize::try_from(header.record_count).map_err(|_| BatchError::BadCount)?;
        Ok(Self(Inner::Current(CurrentRecords {
            header: *header,
            blob,
            remaining_count,
        })))
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Inner::Current(records) => records.parse_next().transpose(),
            Inner::Legacy(records) => records.next().map(Ok),
        }
    }
}

impl CurrentRecords {
    /// Returns the next record, or `None` after the last one or after an error.
    #[inline]
    fn parse_next(&mut self) -> Result<Option<Record>, BatchError> {
        if self.remaining_count == 0 {
            // Take the bytes, so that the error is returned only once.
            let trailing = std::mem::take(&mut self.blob);
            if !trailing.is_empty() {
                return Err(BatchError::TrailingBytes);
            }
            return Ok(None);
        }

        match Record::parse(&self.header, &self.blob) {
            Ok((record, size_bytes)) => {
                self.remaining_count -= 1;
                self.blob.advance(size_bytes);
                Ok(Some(record))
            }
            Err(error) => {
                // The start of the next record is unknown, so end the iteration.
                self.remaining_count = 0;
                self.blob.clear();
                Err(error)
            }
        }
    }
}

impl PlainRecords<'_> {
    pub fn into_records(self) -> Result<Records, BatchError> {
        let (header, blob) = self.into_parts();
        Records::of(header, blob.into_owned().into())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::CODECS;
    use super::super::{BatchBuilder, BatchOptions};
    use super::*;

    #[test]
    fn a_search_decompresses_no_further_than_the_record_that_it_finds() {
        const VALUE_BYTES: usize = 1 << 20;
        const SEARCHED_BYTES_MAX: usize = 3 * VALUE_BYTES;

        for codec in CODECS {
            let mut builder = BatchBuilder::new(BatchOptions {
                codec,
                base_offset: 100,
                ..BatchOptions::default()
            });
            for timestamp in 1000..1010 {
                builder.append(timestamp, None, Some(&[0; VALUE_BYTES]), &[]);
            }
            let batch = builder.build();

            let find = |from: i64| {
                find_record(&batch, SEARCHED_BYTES_MAX, |_, timestamp| timestamp >= from)
            };
            assert_eq!(find(1001), Ok(Some((101, 1001))), "{codec:?}");
            assert_eq!(
                find(1009),
                Err(BatchError::DecompressedTooLarge(SEARCHED_BYTES_MAX))
            );

            let all = |from: i64| find_record(&batch, usize::MAX, |_, timestamp| timestamp >= from);
            assert_eq!((all(1009), all(1010)), (Ok(Some((109, 1009))), Ok(None)));
        }
    }
}
