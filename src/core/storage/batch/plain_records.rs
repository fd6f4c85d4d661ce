//! The records of a batch after decompression, and views that borrow from them.

#![deny(clippy::indexing_slicing)]

use std::borrow::Cow;

use super::cursor::Cursor;
use super::{BatchError, BatchHeader, Codec, compression};

/// A record whose key and value borrow from the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    pub offset: i64,
    pub key: Option<&'a [u8]>,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// The decompressed records of a batch of magic 2, for a caller that reads them twice.
pub(crate) struct PlainRecords<'a> {
    header: &'a BatchHeader,
    blob: Cow<'a, [u8]>,
}

impl<'a> PlainRecords<'a> {
    /// Decompresses the records of a complete batch, up to `bytes_max`. Uncompressed records are
    /// borrowed.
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

    pub fn into_parts(self) -> (&'a BatchHeader, Cow<'a, [u8]>) {
        (self.header, self.blob)
    }

    /// Passes each record to `visit`. The headers of the records are skipped without validation.
    pub fn visit(&self, mut visit: impl FnMut(RecordView<'_>)) -> Result<(), BatchError> {
        let header = self.header;
        let record_count =
            usize::try_from(header.record_count).map_err(|_| BatchError::BadCount)?;

        let mut rest = Cursor::new(&self.blob);
        for _ in 0..record_count {
            let body_bytes =
                usize::try_from(rest.varint()?).map_err(|_| BatchError::NegativeLength)?;
            let mut body = Cursor::new(rest.take(body_bytes)?);

            let _attributes = body.i8()?;
            let _timestamp_delta = body.varlong()?;
            let offset_delta = body.varint()?;
            let key = body.nullable_bytes()?;
            let value = body.nullable_bytes()?;

            visit(RecordView {
                offset: header.offset_of(offset_delta),
                key,
                value,
            });
        }

        if rest.is_empty() {
            Ok(())
        } else {
            Err(BatchError::TrailingBytes)
        }
    }
}
