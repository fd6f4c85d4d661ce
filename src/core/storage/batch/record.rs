//! A record of a batch of magic 2:
//!
//! ```text
//! varint  length           size of the record after this field
//! i8      attributes       unused, 0
//! varlong timestampDelta
//! varint  offsetDelta
//! varint  keyLength        -1 for null, followed by the key
//! varint  valueLength      -1 for null, followed by the value
//! varint  headerCount      followed by the headers: a key and a value each, encoded as above
//! ```

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;

use super::cursor::{Cursor, put_varint, put_varlong};
use super::{BatchError, BatchHeader};

/// The attributes of a record. The format defines none.
const NO_ATTRIBUTES: u8 = 0;

/// A record header: key and nullable value.
pub type RecordHeader = (Bytes, Option<Bytes>);

/// Encoded headers of a record. A header can have as few as two bytes, so they are decoded one at a
/// time to save memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordHeaders {
    count: i32,
    encoded: Bytes,
}

impl RecordHeaders {
    /// Iterates over the headers. Decoding cannot fail, because `encoded` was validated when the
    /// record was parsed.
    pub fn iter(&self) -> impl Iterator<Item = RecordHeader> {
        let share = |slice| self.encoded.slice_ref(slice);
        self.slices()
            .map(move |(key, value)| (share(key), value.map(share)))
    }

    /// Like [`Self::iter`], but borrows the keys and values.
    pub fn slices(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut rest = Cursor::new(&self.encoded);
        std::iter::from_fn(move || next_header(&mut rest).ok())
    }
}

fn next_header<'a>(cursor: &mut Cursor<'a>) -> Result<(&'a [u8], Option<&'a [u8]>), BatchError> {
    let key = cursor.nullable_bytes()?.ok_or(BatchError::NullHeaderKey)?;
    let value = cursor.nullable_bytes()?;
    Ok((key, value))
}

/// A record with absolute offset and timestamp. Key, value and headers share the memory of the
/// batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: RecordHeaders,
}

impl Record {
    /// Returns a copy that shares no memory with the batch.
    pub fn detached(&self) -> Self {
        Self {
            key: self.key.as_deref().map(Bytes::copy_from_slice),
            value: self.value.as_deref().map(Bytes::copy_from_slice),
            headers: RecordHeaders {
                count: self.headers.count,
                encoded: Bytes::copy_from_slice(&self.headers.encoded),
            },
            ..*self
        }
    }

    /// Returns the total size of the key, the value and the encoded headers.
    pub fn data_bytes(&self) -> usize {
        let size = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        size(&self.key) + size(&self.value) + self.headers.encoded.len()
    }

    /// Parses the record at the start of `blob`, which belongs to the batch with this header. Also
    /// returns its size.
    pub(super) fn parse(header: &BatchHeader, blob: &Bytes) -> Result<(Self, usize), BatchError> {
        let mut outer = Cursor::new(blob);
        let body_bytes =
            usize::try_from(outer.varint()?).map_err(|_| BatchError::NegativeLength)?;
        let mut body = Cursor::new(outer.take(body_bytes)?);

        let _attributes = body.i8()?;
        let timestamp = header.timestamp_of(body.varlong()?);
        let offset = header.offset_of(body.varint()?);
        let key = body.nullable_bytes()?.map(|key| blob.slice_ref(key));
        let value = body.nullable_bytes()?.map(|value| blob.slice_ref(value));
        let headers = Self::parse_headers(blob, &mut body)?;
        if !body.is_empty() {
            return Err(BatchError::RecordSize);
        }

        let record = Self {
            offset,
            timestamp,
            key,
            value,
            headers,
        };
        let size_bytes = blob.len() - outer.rest().len();
        Ok((record, size_bytes))
    }

    /// Parses the headers in the rest of `body`.
    fn parse_headers(blob: &Bytes, body: &mut Cursor<'_>) -> Result<RecordHeaders, BatchError> {
        let count = body.varint()?;
        // Like Kafka, reject a header count that exceeds the number of remaining bytes. Each header
        // has at least two bytes, so a stricter limit would be possible.
        if !usize::try_from(count).is_ok_and(|count| count <= body.rest().len()) {
            return Err(BatchError::BadCount);
        }

        // The headers stay encoded, and are only validated here.
        let encoded = blob.slice_ref(body.rest());
        for _ in 0..count {
            next_header(body)?;
        }
        Ok(RecordHeaders { count, encoded })
    }
}

/// Encodes records.
#[derive(Debug, Default)]
pub(crate) struct RecordWriter {
    /// The completed records.
    pub out: Vec<u8>,
    /// Buffer for the body of the current record, because its length must be written first.
    body: Vec<u8>,
}

impl RecordWriter {
    /// Appends the headers of the record that [`Self::begin`] has started, and completes it.
    pub fn end_with(&mut self, headers: &[(&[u8], Option<&[u8]>)]) {
        put_varint(&mut self.body, headers.len() as i32);
        for (key, value) in headers {
            put_nullable_bytes(&mut self.body, Some(key));
            put_nullable_bytes(&mut self.body, *value);
        }
        self.end();
    }

    /// Appends a record that was read from another batch.
    pub fn put_record(&mut self, timestamp_delta: i64, offset_delta: i32, record: &Record) {
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        self.begin(timestamp_delta, offset_delta, key, value);

        put_varint(&mut self.body, record.headers.count);
        self.body.extend_from_slice(&record.headers.encoded);
        self.end();
    }

    /// Starts a record with all fields before the headers.
    pub fn begin(
        &mut self,
        timestamp_delta: i64,
        offset_delta: i32,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) {
        self.body.clear();
        self.body.push(NO_ATTRIBUTES);
        put_varlong(&mut self.body, timestamp_delta);
        put_varint(&mut self.body, offset_delta);
        put_nullable_bytes(&mut self.body, key);
        put_nullable_bytes(&mut self.body, value);
    }

    fn end(&mut self) {
        put_varint(&mut self.out, self.body.len() as i32);
        self.out.extend_from_slice(&self.body);
    }
}

fn put_nullable_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => put_varint(out, -1),
        Some(bytes) => {
            put_varint(out, bytes.len() as i32);
            out.extend_from_slice(bytes);
        }
    }
}
