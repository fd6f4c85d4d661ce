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
    let header = match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) => header,
        AnyBatch::Legacy(header) => {
            let records = legacy::records(&header, batch, bytes_max)?;
            let first_match = records
                .iter()
                .find(|record| wanted(record.offset, record.timestamp));
            return Ok(first_match.map(|record| (record.offset, record.timestamp)));
        }
    };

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
    Current {
        header: BatchHeader,
        /// The decompressed bytes of the remaining records.
        blob: Bytes,
        /// Number of remaining records.
        remaining: usize,
    },
    Legacy(std::vec::IntoIter<Record>),
}

impl Records {
    /// Returns the memory of the records that have not been returned yet, including memory that
    /// they share with their batch.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Inner::Current { blob, .. } => blob.len(),
            Inner::Legacy(records) => {
                let records = records.as_slice();
                size_of_val(records) + records.iter().map(Record::data_bytes).sum::<usize>()
            }
        }
    }

    pub(super) fn of(header: &BatchHeader, blob: Bytes) -> Result<Self, BatchError> {
        Ok(Self(Inner::Current {
            header: *header,
            blob,
            remaining: usize::try_from(header.record_count).map_err(|_| BatchError::BadCount)?,
        }))
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (header, blob, remaining) = match &mut self.0 {
            Inner::Legacy(records) => return records.next().map(Ok),
            Inner::Current {
                header,
                blob,
                remaining,
            } => (header, blob, remaining),
        };

        // All announced records have been returned, so any bytes that are left are an error.
        if *remaining == 0 {
            // Take the bytes, so that the error is returned only once.
            let trailing = std::mem::take(blob);
            if trailing.is_empty() {
                return None;
            }
            return Some(Err(BatchError::TrailingBytes));
        }

        *remaining -= 1;
        match Record::parse(header, blob) {
            Ok((record, size_bytes)) => {
                blob.advance(size_bytes);
                Some(Ok(record))
            }
            Err(error) => {
                // The start of the next record is unknown, so end the iteration.
                *remaining = 0;
                blob.clear();
                Some(Err(error))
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
