//! Request headers (versions 1 and 2) and response headers (versions 0 and 1).
//!
//! The header version follows from the API key and version: 2 for requests and 1 for responses if
//! the messages are flexible. ApiVersions responses always have header version 0, because clients
//! must be able to read them before they know the versions that the broker supports.

#![deny(clippy::indexing_slicing)]

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use ottla_base::limits::TAGGED_FIELDS_MAX;

use super::{WireError, schema};

/// Size of the API key, the version and the correlation id, with which a request starts.
const REQUEST_PREFIX_BYTES: usize = 8;

/// Header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<StrBytes>,
}

impl RequestHeader {
    /// Reads the header and removes it from the frame.
    pub fn read(frame: &mut Bytes) -> Result<Self, WireError> {
        if frame.remaining() < REQUEST_PREFIX_BYTES {
            return Err(WireError::Truncated);
        }

        let api_key = frame.get_i16();
        let api_version = frame.get_i16();
        let correlation_id = frame.get_i32();
        let client_id = read_nullable_string(frame)?;
        if is_flexible(api_key, api_version) {
            skip_tagged_fields(frame)?;
        }

        Ok(Self {
            api_key,
            api_version,
            correlation_id,
            client_id,
        })
    }

    /// Writes the header of a request to another node.
    pub fn write(&self, frame: &mut BytesMut) {
        frame.put_i16(self.api_key);
        frame.put_i16(self.api_version);
        frame.put_i32(self.correlation_id);
        write_nullable_string(self.client_id.as_deref(), frame);

        if is_flexible(self.api_key, self.api_version) {
            frame.put_u8(0); // No tagged fields.
        }
    }
}

/// Header of a response. Every response has one, so its few bytes are stored inline instead of in a
/// separate allocation.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResponseHeader {
    bytes: [u8; 5],
    len: usize,
}

impl ResponseHeader {
    pub fn new(api_key: i16, api_version: i16, correlation_id: i32) -> Self {
        // The correlation id, followed by the number of tagged fields in flexible versions.
        let [a, b, c, d] = correlation_id.to_be_bytes();
        let bytes = [a, b, c, d, 0];
        let len = if has_tagged_fields(api_key, api_version) {
            5
        } else {
            4
        };
        Self { bytes, len }
    }

    /// Reads the header of another node's response, removes it from the frame, and returns the
    /// correlation id.
    pub fn read(api_key: i16, api_version: i16, frame: &mut Bytes) -> Result<i32, WireError> {
        if frame.remaining() < size_of::<i32>() {
            return Err(WireError::Truncated);
        }

        let correlation_id = frame.get_i32();
        if has_tagged_fields(api_key, api_version) {
            skip_tagged_fields(frame)?;
        }
        Ok(correlation_id)
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

/// Returns whether the header of a response has tagged fields.
fn has_tagged_fields(api_key: i16, api_version: i16) -> bool {
    api_key != ApiKey::ApiVersions as i16 && is_flexible(api_key, api_version)
}

/// Returns whether this version is flexible: compact encoding with tagged fields.
pub fn is_flexible(api_key: i16, api_version: i16) -> bool {
    schema::message(api_key).is_some_and(|message| api_version >= message.flexible_from)
}

/// Writes a client id, or null if it is too long for its 16-bit length.
fn write_nullable_string(text: Option<&str>, frame: &mut BytesMut) {
    if let Some(text) = text
        && let Ok(len) = i16::try_from(text.len())
    {
        frame.put_i16(len);
        frame.put_slice(text.as_bytes());
    } else {
        frame.put_i16(-1);
    }
}

/// Reads a client id. Its length has 16 bits even in flexible versions.
fn read_nullable_string(frame: &mut Bytes) -> Result<Option<StrBytes>, WireError> {
    if frame.remaining() < size_of::<i16>() {
        return Err(WireError::Truncated);
    }

    let announced = frame.get_i16();
    if announced == -1 {
        return Ok(None);
    }

    // Any other negative length is out of bounds.
    let len = usize::try_from(announced).unwrap_or(usize::MAX);
    if len > frame.remaining() {
        return Err(WireError::OutOfBounds {
            announced: announced.into(),
            remaining: frame.remaining(),
        });
    }

    StrBytes::from_utf8(frame.split_to(len))
        .map(Some)
        .map_err(|_| WireError::NotUtf8)
}

fn skip_tagged_fields(frame: &mut Bytes) -> Result<(), WireError> {
    let count = read_uvarint(frame)?;
    if count > TAGGED_FIELDS_MAX {
        return Err(WireError::Field {
            field: "header",
            problem: schema::Problem::TooManyTags(count),
        });
    }

    for _ in 0..count {
        let _tag = read_uvarint(frame)?;
        let len = read_uvarint(frame)? as usize;
        if len > frame.remaining() {
            return Err(WireError::Truncated);
        }
        frame.advance(len);
    }
    Ok(())
}

fn read_uvarint(frame: &mut Bytes) -> Result<u32, WireError> {
    let mut value = 0u32;
    for shift in [0, 7, 14, 21, 28] {
        if !frame.has_remaining() {
            return Err(WireError::Truncated);
        }
        let byte = frame.get_u8();

        // The fifth byte can contribute only the upper 4 of the 32 bits.
        if shift == 28 && byte > 0x0f {
            return Err(WireError::OverlongVarint);
        }
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(WireError::OverlongVarint)
}
