//! Passes keys and values of a batch to a callback without copying them, for the log cleaner and
//! for loading coordinators.

#![deny(clippy::indexing_slicing)]

use std::borrow::Cow;

use super::cursor::Cursor;
use super::{AnyBatch, BatchError, BatchHeader, Codec, Records, compression};

/// A record whose key and value borrow from the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    pub offset: i64,
    pub key: Option<&'a [u8]>,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// Passes each record of a complete batch to `visit`. `bytes_max` limits the decompressed size.
pub fn visit_records(
    batch: &[u8],
    bytes_max: usize,
    mut visit: impl FnMut(RecordView<'_>),
) -> Result<(), BatchError> {
    match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) => PlainRecords::of(&header, batch, bytes_max)?.visit(visit),
        AnyBatch::Legacy(_) => {
            for record in super::records(batch, bytes_max)? {
                let record = record?;
                visit(RecordView {
                    offset: record.offset,
                    key: record.key.as_deref(),
                    value: record.value.as_deref(),
                });
            }
            Ok(())
        }
    }
}

/// The decompressed records of a batch of magic 2, for a caller that reads them twice.
pub(crate) struct PlainRecords<'a> {
    header: &'a BatchHeader,
    blob: Cow<'a, [u8]>,
}

impl<'a> PlainRecords<'a> {
    pub fn of(
        header: &'a BatchHeader,
        batch: &'a [u8],
        bytes_max: usize,
    ) -> Result<Self, BatchError> {
        let blob = header.body_of(batch)?;
        let blob = match header.codec()? {
            Codec::None => Cow::Borrowed(blob),
            codec => Cow::Owned(compression::decompress(codec, blob, bytes_max)?),
        };
        Ok(Self { header, blob })
    }

    pub fn into_records(self) -> Result<Records, BatchError> {
        Records::of(self.header, self.blob.into_owned().into())
    }

    pub fn visit(&self, mut visit: impl FnMut(RecordView<'_>)) -> Result<(), BatchError> {
        let (header, mut rest) = (self.header, Cursor::new(&self.blob));
        for _ in 0..usize::try_from(header.record_count).map_err(|_| BatchError::BadCount)? {
            let body_bytes =
                usize::try_from(rest.varint()?).map_err(|_| BatchError::NegativeLength)?;
            let mut body = Cursor::new(rest.take(body_bytes)?);
            let _attributes = body.i8()?;
            let _timestamp_delta = body.varlong()?;
            let offset_delta = body.varint()?;
            let key = body.nullable_bytes()?;
            visit(RecordView {
                offset: header.offset_of(offset_delta),
                key,
                value: body.nullable_bytes()?,
            });
        }
        if rest.is_empty() {
            Ok(())
        } else {
            Err(BatchError::TrailingBytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{CODECS, arbitrary_records, build};
    use super::super::{BatchOptions, records};
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn views_are_the_records(source in arbitrary_records(), base_offset in 0i64..1 << 40) {
            for codec in CODECS {
                let batch = build(BatchOptions { codec, base_offset, ..BatchOptions::default() }, &source);
                let mut seen = Vec::new();
                visit_records(&batch, 1 << 24, |r| seen.push((r.offset, r.key.map(<[u8]>::to_vec), r.value.map(<[u8]>::to_vec)))).unwrap();
                let expected: Vec<_> = records(&batch, 1 << 24)
                    .unwrap()
                    .map(Result::unwrap)
                    .map(|r| (r.offset, r.key.map(|k| k.to_vec()), r.value.map(|v| v.to_vec())))
                    .collect();
                prop_assert_eq!(seen, expected);
            }
        }

    }
}
