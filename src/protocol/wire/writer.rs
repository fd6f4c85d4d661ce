//! Field-by-field encoder for Produce and Fetch responses, the most frequent ones. Records remain
//! in their files until they are sent, which the message types of kafka-protocol do not support.
//!
//! The result is a `Body`: a list of chunks in which encoded fields alternate with records.
//!
//! Flexible versions (KIP-482) write a length as a varint of the length plus 1, so that 0 is null.
//! Older versions write a signed integer, and -1 is null.

use bytes::{BufMut, BytesMut};
use ottla_base::Uuid;

use super::{Body, Chunk, TopicKey};

/// Initial buffer size, sufficient for most responses without their records.
const HEAD_BYTES: usize = 256;

/// A partly encoded response body: completed chunks and the bytes after them.
pub struct ResponseWriter {
    /// Flexible version: lengths are compact and structures end with tagged fields.
    is_flexible: bool,
    body: Body,
    /// The bytes since the last records. They become a chunk when records follow or the body ends.
    head: BytesMut,
}

impl ResponseWriter {
    pub fn new(is_flexible: bool) -> Self {
        Self {
            is_flexible,
            body: Body::new(),
            head: BytesMut::with_capacity(HEAD_BYTES),
        }
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.head.put_slice(bytes);
    }

    pub fn i16(&mut self, value: i16) {
        self.head.put_i16(value);
    }

    pub fn i32(&mut self, value: i32) {
        self.head.put_i32(value);
    }

    pub fn i64(&mut self, value: i64) {
        self.head.put_i64(value);
    }

    /// Writes a topic, by id or by name depending on the version.
    pub fn topic(&mut self, topic: &TopicKey, by_id: bool) {
        match topic {
            TopicKey::Name(name) if !by_id => self.text(Some(name)),
            // The version requires an id, but only the name is known. The nil UUID stands for "no
            // id".
            TopicKey::Name(_) => self.bytes(Uuid::nil().as_bytes()),
            TopicKey::Id(id) => self.bytes(id.as_bytes()),
        }
    }

    /// Writes the length of an array or of records.
    pub fn length(&mut self, len: usize) {
        if self.is_flexible {
            self.uvarint(len as u32 + 1)
        } else {
            self.head.put_i32(len as i32)
        }
    }

    /// Writes a null array.
    pub fn null(&mut self) {
        if self.is_flexible {
            self.uvarint(0)
        } else {
            self.head.put_i32(-1)
        }
    }

    /// Writes a nullable string.
    pub fn text(&mut self, text: Option<&str>) {
        match (text, self.is_flexible) {
            (None, true) => self.uvarint(0),
            (None, false) => self.head.put_i16(-1),
            (Some(text), true) => self.uvarint(text.len() as u32 + 1),
            (Some(text), false) => self.head.put_i16(text.len() as i16),
        }
        self.bytes(text.unwrap_or_default().as_bytes());
    }

    /// Writes the number of tagged fields, if the version is flexible.
    pub fn tags(&mut self, count: usize) {
        if self.is_flexible {
            self.uvarint(count as u32);
        }
    }

    /// Writes the header of a tagged field of this size.
    pub fn tag(&mut self, tag: u32, size: usize) {
        self.uvarint(tag);
        self.uvarint(size as u32);
    }

    /// Writes a tagged field. It is encoded separately first, because its size precedes it.
    pub fn tagged(&mut self, tag: u32, write: impl FnOnce(&mut Self)) {
        let mut inner = Self::new(self.is_flexible);
        write(&mut inner);
        self.tag(tag, inner.head.len());
        self.bytes(&inner.head);
    }

    fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.head.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.head.put_u8(value as u8);
    }

    /// Writes 0 for `throttle_time_ms`, and records its position so that it can be overwritten if
    /// the client is throttled. The position refers to the first chunk, so this is only for
    /// responses without records. It is not needed for the first field, because the default
    /// position is 0.
    pub fn throttle_time(&mut self) {
        self.body.throttle_time_at = self.head.len();
        self.i32(0);
    }

    /// Appends records as a chunk of their own, without copying them.
    pub fn records(&mut self, records: Chunk) {
        self.body.push_bytes(self.head.split().freeze());
        self.body.push(records);
    }

    pub fn finish(mut self) -> Body {
        self.body.push_bytes(self.head.freeze());
        self.body
    }
}
