//! JSON of the API. Every `i64` is a string, because JavaScript rounds numbers above 2^53. Counts
//! that are `usize` or have fewer bits stay numbers.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.

use std::io;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::ser::{Formatter, Serializer};

use crate::budget::Account;
use crate::error::Error;

/// Serializes a value. Use structs and not `serde_json::Value`, which does not keep the types of
/// numbers.
pub fn to_vec(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut serializer = Serializer::with_formatter(&mut bytes, QuoteLongs::default());
    value.serialize(&mut serializer)?;
    Ok(bytes)
}

/// Serializes a value, followed by `suffix`, to a buffer that counts towards the budget until it is
/// sent.
///
/// A first pass measures the text. A buffer that grows would leave its smaller copies in the
/// allocator, outside the budget.
pub fn to_reserved(
    account: &Account,
    value: &impl Serialize,
    suffix: &[u8],
) -> Result<Bytes, Error> {
    write_reserved(account, suffix, &|output| {
        let mut serializer = Serializer::with_formatter(output, QuoteLongs::default());
        value.serialize(&mut serializer)
    })
}

/// The part of [`to_reserved`] that does not depend on the type of the value.
fn write_reserved(
    account: &Account,
    suffix: &[u8],
    serialize: &dyn Fn(Output<'_>) -> serde_json::Result<()>,
) -> Result<Bytes, Error> {
    let mut size_bytes = 0;
    serialize(Output::Counter(&mut size_bytes)).map_err(log_failure)?;
    let reservation = account.reserve(size_bytes + suffix.len())?;

    let mut bytes = Vec::with_capacity(reservation.bytes());
    serialize(Output::Buffer(&mut bytes)).map_err(log_failure)?;
    bytes.extend_from_slice(suffix);

    Ok(reservation.attach(bytes.into()))
}

/// Logs a failed serialization, and returns the error for the client.
fn log_failure(error: serde_json::Error) -> Error {
    tracing::error!(%error, "failed to serialize a response of the console");
    Error::internal()
}

/// The destination of a pass. Both passes use this type, so each serializer is compiled once.
enum Output<'a> {
    /// Only counts the bytes.
    Counter(&'a mut usize),
    Buffer(&'a mut Vec<u8>),
}

impl io::Write for Output<'_> {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        match self {
            Self::Counter(size_bytes) => **size_bytes += part.len(),
            Self::Buffer(bytes) => bytes.extend_from_slice(part),
        }
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a response that counts towards the budget until it is sent.
pub fn reserved_response(account: &Account, value: &impl Serialize) -> Result<Response, Error> {
    to_reserved(account, value, b"").map(with_content_type)
}

fn with_content_type(bytes: Bytes) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], bytes).into_response()
}

/// Returns a response outside the budget. Use it only for values whose size no client can choose.
pub fn response(value: &impl Serialize) -> Response {
    match to_vec(value) {
        Ok(bytes) => with_content_type(bytes.into()),
        Err(error) => {
            tracing::error!(%error, "failed to serialize a response of the console");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// A formatter that writes each `i64` as a string.
#[derive(Default)]
struct QuoteLongs {
    /// Whether the serializer has written the opening quote itself, as it does for the key of a
    /// map.
    is_in_string: bool,
}

impl Formatter for QuoteLongs {
    fn write_i64<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: i64) -> io::Result<()> {
        let quote = if self.is_in_string { "" } else { "\"" };
        write!(writer, "{quote}{value}{quote}")
    }

    fn begin_string<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.is_in_string = true;
        writer.write_all(b"\"")
    }

    fn end_string<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.is_in_string = false;
        writer.write_all(b"\"")
    }
}

/// A 64-bit value in a request. It must be a string, because a number may already have been
/// rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(description = ""))]
pub struct Long(pub i64);

impl<'de> Deserialize<'de> for Long {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse::<i64>().map(Self).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn longs_are_strings() {
        let value = (
            i64::MAX,
            1_i32,
            2_usize,
            BTreeMap::from([(3_i64, Some(-4_i64))]),
        );
        let expected = r#"["9223372036854775807",1,2,{"3":"-4"}]"#;
        assert_eq!(to_vec(&value).unwrap(), expected.as_bytes());

        let read = |text: &str| serde_json::from_str::<Long>(text).ok();
        assert_eq!(
            read(r#""9007199254740993""#),
            Some(Long(9_007_199_254_740_993))
        );
        assert_eq!(read("9007199254740993"), None);
    }
}
