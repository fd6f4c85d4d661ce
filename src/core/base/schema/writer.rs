//! Writer for messages. It appends to a growing buffer and returns an error if a length does not
//! fit into its field.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Layout, SchemaError};
use crate::Uuid;

/// Output buffer for a message.
#[derive(Debug, Default)]
pub struct Writer {
    out: BytesMut,
}

impl Writer {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a writer with this capacity, to avoid reallocations.
    pub fn with_capacity(bytes: usize) -> Self {
        Self {
            out: BytesMut::with_capacity(bytes),
        }
    }

    pub fn into_bytes(self) -> Bytes {
        self.out.freeze()
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.out
    }

    pub fn len(&self) -> usize {
        self.out.len()
    }

    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    pub fn put(&mut self, bytes: &[u8]) {
        self.out.put_slice(bytes);
    }

    pub fn i8(&mut self, value: i8) {
        self.out.put_i8(value);
    }

    pub fn i16(&mut self, value: i16) {
        self.out.put_i16(value);
    }

    pub fn i32(&mut self, value: i32) {
        self.out.put_i32(value);
    }

    pub fn i64(&mut self, value: i64) {
        self.out.put_i64(value);
    }

    pub fn uuid(&mut self, value: Uuid) {
        self.put(value.as_bytes());
    }

    pub fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.out.put_u8((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.out.put_u8(value as u8);
    }

    /// Writes the length of a string or, if `wide`, of an array. `None` means null. Counterpart of
    /// [`super::Reader::length`].
    pub fn length(
        &mut self,
        len: Option<usize>,
        layout: Layout,
        wide: bool,
    ) -> Result<(), SchemaError> {
        let too_long = || SchemaError::TooLong(len.unwrap_or(0));

        if layout.is_flexible() {
            let value = compact_length(len).ok_or_else(too_long)?;
            self.uvarint(value);
        } else if wide {
            let value = len.map_or(Ok(-1), i32::try_from).map_err(|_| too_long())?;
            self.i32(value);
        } else {
            let value = len.map_or(Ok(-1), i16::try_from).map_err(|_| too_long())?;
            self.i16(value);
        }

        Ok(())
    }

    pub fn nullable_string(
        &mut self,
        text: Option<&str>,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        // Kafka's strings are limited to 32767 bytes in both encodings.
        if let Some(text) = text
            && text.len() > i16::MAX as usize
        {
            return Err(SchemaError::TooLong(text.len()));
        }

        self.length(text.map(str::len), layout, false)?;
        self.put(text.unwrap_or("").as_bytes());
        Ok(())
    }

    pub fn nullable_bytes(
        &mut self,
        bytes: Option<&[u8]>,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        self.length(bytes.map(<[u8]>::len), layout, true)?;
        self.put(bytes.unwrap_or(&[]));
        Ok(())
    }

    /// Writes the null indicator of a nullable struct. Counterpart of
    /// [`super::Reader::struct_is_present`].
    pub fn struct_presence(&mut self, present: bool, layout: Layout) {
        match (layout.is_tagged(), present) {
            (true, present) => self.uvarint(u32::from(present)),
            (false, true) => self.i8(1),
            (false, false) => self.i8(-1),
        }
    }
}

/// Returns a length in its compact form, which is 0 for null and otherwise the length plus 1.
/// Returns `None` if it does not fit.
#[inline]
fn compact_length(len: Option<usize>) -> Option<u32> {
    match len {
        Some(len) => u32::try_from(len.checked_add(1)?).ok(),
        None => Some(0),
    }
}
