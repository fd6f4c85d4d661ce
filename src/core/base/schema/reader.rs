//! Bounds-checked reader for untrusted bytes. Reading beyond the end is an error, never a panic.

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;

use super::{Layout, SchemaError};
use crate::Uuid;
use crate::limits::TAGGED_FIELDS_MAX;

const VARINT_BYTES_MAX: u32 = 5;

/// Cursor over the unread bytes of a message.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns an error if there are bytes after the message, as Kafka does.
    pub fn expect_end(&self) -> Result<(), SchemaError> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(SchemaError::LeftOver(left)),
        }
    }

    /// Reads the next `len` bytes.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], SchemaError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(SchemaError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], SchemaError> {
        let (taken, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(SchemaError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub fn i8(&mut self) -> Result<i8, SchemaError> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, SchemaError> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, SchemaError> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, SchemaError> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn uuid(&mut self) -> Result<Uuid, SchemaError> {
        self.array().map(Uuid::from_bytes)
    }

    /// Reads an unsigned varint of at most five bytes. As in Java, bits beyond the 32nd are dropped
    /// without an error.
    pub fn uvarint(&mut self) -> Result<u32, SchemaError> {
        let mut value = 0u32;
        for i in 0..VARINT_BYTES_MAX {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7f) << (7 * i);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(SchemaError::OverlongVarint)
    }

    /// Reads the length of a string or, if `wide`, of a byte array. `None` means null. The length
    /// of a string has 16 bits in non-flexible versions, and the same maximum applies in flexible
    /// versions.
    pub fn length(&mut self, layout: Layout, wide: bool) -> Result<Option<usize>, SchemaError> {
        let length = match (layout.is_flexible(), wide) {
            // A compact length is stored plus 1, so that null is 0.
            (true, _) => i64::from(self.uvarint()?) - 1,
            (false, true) => i64::from(self.i32()?),
            (false, false) => i64::from(self.i16()?),
        };

        match length {
            -1 => Ok(None),
            _ if !wide && length > i64::from(i16::MAX) => Err(SchemaError::BadLength(length)),
            _ => usize::try_from(length)
                .map(Some)
                .map_err(|_| SchemaError::BadLength(length)),
        }
    }

    /// Reads the element count of an array. `None` means null. A count that exceeds the remaining
    /// bytes is an error.
    pub fn count(&mut self, layout: Layout) -> Result<Option<usize>, SchemaError> {
        let count = self.length(layout, true)?;
        match count {
            Some(count) if count > self.rest.len() => Err(SchemaError::Truncated),
            count => Ok(count),
        }
    }

    pub fn nullable_string(&mut self, layout: Layout) -> Result<Option<String>, SchemaError> {
        let Some(len) = self.length(layout, false)? else {
            return Ok(None);
        };
        let text = std::str::from_utf8(self.take(len)?).map_err(|_| SchemaError::NotUtf8)?;
        Ok(Some(text.to_owned()))
    }

    pub fn nullable_bytes(&mut self, layout: Layout) -> Result<Option<Bytes>, SchemaError> {
        let Some(len) = self.length(layout, true)? else {
            return Ok(None);
        };
        let bytes = self.take(len)?;
        Ok(Some(Bytes::copy_from_slice(bytes)))
    }

    /// Reads the null indicator of a nullable struct.
    pub fn struct_is_present(&mut self, layout: Layout) -> Result<bool, SchemaError> {
        if layout.is_tagged() {
            Ok(self.uvarint()? != 0)
        } else {
            Ok(self.i8()? >= 0)
        }
    }

    /// Reads the tagged fields of a struct. `read_field` is called for each one with its tag and a
    /// reader for its bytes.
    pub fn tagged_fields(
        &mut self,
        mut read_field: impl FnMut(u32, &mut Reader<'a>) -> Result<(), SchemaError>,
    ) -> Result<(), SchemaError> {
        let count = self.uvarint()?;
        if count > TAGGED_FIELDS_MAX {
            return Err(SchemaError::TooManyElements(count as usize));
        }

        for _ in 0..count {
            let tag = self.uvarint()?;
            let len = usize::try_from(self.uvarint()?).map_err(|_| SchemaError::Truncated)?;
            let mut bytes = Reader::new(self.take(len)?);
            read_field(tag, &mut bytes)?;
        }
        Ok(())
    }
}
