//! Validates the structure of a message body.
//!
//! kafka-protocol allocates memory for the element counts that a message announces, so a few
//! malicious bytes could exhaust the memory. A [`Walk`] therefore first follows the field
//! definitions of the message through the body without decoding it. It checks each length against
//! the remaining bytes, and charges the estimated size of each decoded array to a memory budget.

#![deny(clippy::indexing_slicing)]

use ottla_base::limits::{ARRAY_ELEMENTS_MAX, TAGGED_FIELDS_MAX};
use thiserror::Error;

use super::{Field, Kind, Message, message, response_message};
use crate::WireError;

/// Reason why a field is invalid.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Problem {
    #[error("request is truncated")]
    Truncated,
    #[error("length {announced} exceeds the remaining {remaining} bytes")]
    OutOfBounds { announced: i64, remaining: usize },
    #[error("unexpected null")]
    Null,
    #[error("varint exceeds 32 bits")]
    OverlongVarint,
    #[error("tagged field size mismatch")]
    TagSize,
    #[error("string of {0} bytes is too long")]
    LongText(usize),
    #[error("array elements exceed the memory limit")]
    TooExpensive,
    #[error("{0} array elements exceed the limit of {ARRAY_ELEMENTS_MAX}")]
    TooManyElements(usize),
    #[error("{0} tagged fields exceed the limit of {TAGGED_FIELDS_MAX}")]
    TooManyTags(u32),
}

/// Maximum length of a string in Kafka, even in versions whose encoding allows more. Metadata
/// records and older responses cannot store longer ones.
const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// Memory limit for the elements of large bodies. These consist mostly of records and other byte
/// fields, which are not copied. The limit is sufficient for half a million partitions, more than
/// any cluster has.
const ELEMENTS_BYTES_MAX: usize = 64 << 20;

/// Minimum memory counted per element of a primitive array (`Kind::List`) in a request. Most of
/// these arrays contain partition indexes. An index has only 4 bytes, but the handler builds an
/// entry of the response for each.
const LIST_ELEMENT_BYTES_MIN: usize = 32;

// Upper bounds for the memory of the parts of a decoded message.
/// A string or byte field, which refers to the bytes of the body.
const SLICE_BYTES: usize = 40;
const VEC_BYTES: usize = 24;
/// Each field is rounded up to the alignment of a pointer, to account for its padding.
const FIELD_ALIGNMENT_BYTES: usize = 8;
/// The empty map of unknown tagged fields in a structure, and alignment padding.
const STRUCT_OVERHEAD_BYTES: usize = 32;
/// kafka-protocol stores unknown tagged fields in a B-tree map. The first one allocates a tree
/// node.
const UNKNOWN_TAGS_NODE_BYTES: usize = 512;
const UNKNOWN_TAG_BYTES: usize = 96;

/// Returns the maximum memory that a body of this size may occupy when decoded. The size of
/// elements is overestimated, so the actual allocations are smaller.
pub fn memory_limit_bytes(body_bytes: usize) -> usize {
    // A decoded element is much larger than its encoding, so a body may take 16 times its size,
    // plus 1 MiB for small requests. From about 4 MiB on, the second limit is lower: the size of
    // the body plus a fixed amount.
    let proportional = 16 * body_bytes + (1 << 20);
    proportional.min(body_bytes + ELEMENTS_BYTES_MAX)
}

/// Checks that `body` starts with a complete request of this key and version, and returns the
/// number of bytes after it.
///
/// Kafka ignores trailing bytes, and clients rely on it: librdkafka 2.12 and newer append three
/// bytes to Metadata requests for all topics.
pub fn check(key: i16, version: i16, body: &[u8]) -> Result<usize, WireError> {
    check_shape(message(key), key, version, body, LIST_ELEMENT_BYTES_MIN)
}

/// Like [`check`], for the response to a request of this node.
pub fn check_response(key: i16, version: i16, body: &[u8]) -> Result<usize, WireError> {
    // No handler builds entries for its elements, so `LIST_ELEMENT_BYTES_MIN` does not apply.
    check_shape(response_message(key), key, version, body, 0)
}

/// Returns whether a response contains this error code in any field.
pub fn contains_error(code: i16, key: i16, version: i16, body: &[u8]) -> bool {
    error_codes(key, version, body).contains(&code)
}

/// Returns the error codes other than NONE in all fields of a response. The list is empty if the
/// response is invalid.
pub fn error_codes(key: i16, version: i16, body: &[u8]) -> Vec<i16> {
    let Some(response) = response_message(key) else {
        return Vec::new();
    };

    let mut walk = Walk::new(response, version, body);
    walk.errors = Some(Vec::new());
    match walk.structure(response.fields) {
        Ok(()) => walk.errors.unwrap_or_default(),
        Err(_) => Vec::new(),
    }
}

/// Validates a body, and returns the number of bytes after the message.
fn check_shape(
    message: Option<&Message>,
    key: i16,
    version: i16,
    body: &[u8],
    list_element_bytes_min: usize,
) -> Result<usize, WireError> {
    let message = message.ok_or(WireError::UnknownApiKey(key))?;
    if !(message.first..=message.last).contains(&version) {
        return Err(WireError::UnsupportedVersion { key, version });
    }

    let mut walk = Walk::new(message, version, body);
    walk.list_element_bytes_min = list_element_bytes_min;
    match walk.structure(message.fields) {
        Ok(()) => Ok(walk.rest.len()),
        Err(problem) => Err(WireError::Field {
            field: walk.field,
            problem,
        }),
    }
}

/// One pass over a message body. Each method validates a part of the message and advances past it.
pub(super) struct Walk<'a> {
    pub rest: &'a [u8],
    pub version: i16,
    pub flexible: bool,
    /// Remaining memory for the decoded message.
    budget_bytes: usize,
    /// [`LIST_ELEMENT_BYTES_MIN`] when a request is validated, otherwise 0.
    list_element_bytes_min: usize,
    /// Current field, for error messages.
    pub field: &'static str,
    /// Error codes other than NONE so far; `None` if they are not collected.
    errors: Option<Vec<i16>>,
}

impl<'a> Walk<'a> {
    pub fn new(message: &Message, version: i16, body: &'a [u8]) -> Self {
        Self {
            rest: body,
            version,
            flexible: version >= message.flexible_from,
            budget_bytes: memory_limit_bytes(body.len()),
            list_element_bytes_min: 0,
            field: "",
            errors: None,
        }
    }

    fn structure(&mut self, fields: &[Field]) -> Result<(), Problem> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.value(field)?;
            }
        }

        if self.flexible {
            self.tagged_fields(fields)
        } else {
            Ok(())
        }
    }

    fn value(&mut self, field: &Field) -> Result<(), Problem> {
        self.field = field.name;
        let nullable = self.version >= field.null_from;

        match field.kind {
            Kind::Struct(fields) => {
                let is_present = if nullable {
                    self.read_presence()?
                } else {
                    true
                };
                if is_present {
                    self.structure(fields)?;
                }
                Ok(())
            }
            Kind::List(element) => {
                let count = self.array_length(nullable)?;
                let element_bytes = element_memory_bytes(*element).max(self.list_element_bytes_min);
                self.charge_memory(count.saturating_mul(element_bytes))?;
                (0..count).try_for_each(|_| self.scalar(*element, false))
            }
            Kind::Rows(fields) => {
                let count = self.array_length(nullable)?;
                let element_bytes = struct_memory_bytes(fields);
                self.charge_memory(count.saturating_mul(element_bytes))?;
                (0..count).try_for_each(|_| self.structure(fields))
            }
            scalar => self.scalar(scalar, nullable),
        }
    }

    /// Reads a value that is neither an array nor a structure.
    pub fn scalar(&mut self, kind: Kind, nullable: bool) -> Result<(), Problem> {
        match kind {
            Kind::Fixed(len) => self.skip(len),
            Kind::Code => {
                let code = i16::from_be_bytes(self.take()?);
                if let Some(errors) = &mut self.errors
                    && code != 0
                {
                    errors.push(code);
                }
                Ok(())
            }
            Kind::Text => match self.text_length(nullable)? {
                len @ ..=TEXT_BYTES_MAX => self.skip(len),
                len => Err(Problem::LongText(len)),
            },
            // Bytes or records (`Kind::Blob`).
            _ => {
                let len = self.wide_length(nullable)?;
                self.skip(len)
            }
        }
    }

    /// Reads the tagged fields at the end of a structure that has these `fields`.
    pub fn tagged_fields(&mut self, fields: &[Field]) -> Result<(), Problem> {
        let count = self.uvarint()?;
        if count > TAGGED_FIELDS_MAX {
            return Err(Problem::TooManyTags(count));
        }

        let mut unknown_count = 0;
        for _ in 0..count {
            let tag = self.uvarint()?;
            let announced = self.uvarint()?;
            let len = self.validate_length(announced.into(), false)?;

            let definition = fields
                .iter()
                .find(|field| field.tag == Some(tag) && field.is_in(self.version));
            match definition {
                Some(field) => self.tagged_value(field, len)?,
                None => {
                    self.skip(len)?;
                    unknown_count += 1;
                }
            }
        }

        if unknown_count > 0 {
            self.charge_memory(UNKNOWN_TAGS_NODE_BYTES + unknown_count * UNKNOWN_TAG_BYTES)?;
        }
        Ok(())
    }

    /// Reads the value of a tagged field, which must fill the next `len` bytes exactly.
    fn tagged_value(&mut self, field: &Field, len: usize) -> Result<(), Problem> {
        let (content, after) = self.rest.split_at_checked(len).ok_or(Problem::Truncated)?;

        // The walk sees only these bytes, so the value cannot extend beyond them.
        self.rest = content;
        self.value(field)?;
        if !self.rest.is_empty() {
            return Err(Problem::TagSize);
        }

        self.rest = after;
        Ok(())
    }

    /// Reads the byte before a nullable structure, and returns whether the structure is present.
    /// Kafka writes 1 for a structure and -1 for null.
    pub fn read_presence(&mut self) -> Result<bool, Problem> {
        let marker = i8::from_be_bytes(self.take()?);
        Ok(marker >= 0)
    }

    /// Reads the length of an array.
    fn array_length(&mut self, nullable: bool) -> Result<usize, Problem> {
        match self.wide_length(nullable)? {
            count @ ..=ARRAY_ELEMENTS_MAX => Ok(count),
            count => Err(Problem::TooManyElements(count)),
        }
    }

    /// Reads the length of a string, which has 16 bits in non-flexible versions. Null counts as
    /// empty.
    pub fn text_length(&mut self, nullable: bool) -> Result<usize, Problem> {
        // Flexible versions use the same encoding for all lengths.
        if self.flexible {
            return self.wide_length(nullable);
        }

        let announced = i16::from_be_bytes(self.take()?);
        self.validate_length(announced.into(), nullable)
    }

    /// Reads a length that has 32 bits in non-flexible versions, as those of arrays and byte fields
    /// do. Null counts as empty.
    pub fn wide_length(&mut self, nullable: bool) -> Result<usize, Problem> {
        let announced = if self.flexible {
            // A compact length is stored plus 1, so null becomes -1 as in the other encoding.
            i64::from(self.uvarint()?) - 1
        } else {
            i32::from_be_bytes(self.take()?).into()
        };
        self.validate_length(announced, nullable)
    }

    /// Validates a length. An element takes at least one byte, so a length or count above the
    /// number of remaining bytes is invalid. -1 is null, which counts as empty where it is allowed.
    fn validate_length(&self, announced: i64, nullable: bool) -> Result<usize, Problem> {
        if announced == -1 {
            return if nullable { Ok(0) } else { Err(Problem::Null) };
        }

        let remaining = self.rest.len();
        match usize::try_from(announced) {
            Ok(len) if len <= remaining => Ok(len),
            _ => Err(Problem::OutOfBounds {
                announced,
                remaining,
            }),
        }
    }

    fn uvarint(&mut self) -> Result<u32, Problem> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take()?;
            // The fifth byte can contribute only the upper 4 of the 32 bits.
            if shift == 28 && byte > 0x0f {
                return Err(Problem::OverlongVarint);
            }

            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }

    /// Reads the next `N` bytes.
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(Problem::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    pub fn skip(&mut self, len: usize) -> Result<(), Problem> {
        self.rest = self.rest.get(len..).ok_or(Problem::Truncated)?;
        Ok(())
    }

    /// Charges memory of the decoded message to the budget.
    fn charge_memory(&mut self, bytes: usize) -> Result<(), Problem> {
        self.budget_bytes = self
            .budget_bytes
            .checked_sub(bytes)
            .ok_or(Problem::TooExpensive)?;
        Ok(())
    }
}

/// Returns the memory that a decoded value occupies in its array or structure. For a nested array,
/// this is only the `Vec` itself, because its elements are charged when the walk reaches them.
fn element_memory_bytes(kind: Kind) -> usize {
    match kind {
        Kind::Fixed(len) => len,
        Kind::Code => size_of::<i16>(),
        Kind::Text | Kind::Blob => SLICE_BYTES,
        Kind::List(_) | Kind::Rows(_) => VEC_BYTES,
        Kind::Struct(fields) => struct_memory_bytes(fields),
    }
}

/// Returns the memory of a decoded structure with these fields.
fn struct_memory_bytes(fields: &[Field]) -> usize {
    let mut bytes = STRUCT_OVERHEAD_BYTES;
    for field in fields {
        bytes += element_memory_bytes(field.kind).next_multiple_of(FIELD_ALIGNMENT_BYTES);
    }
    bytes
}
