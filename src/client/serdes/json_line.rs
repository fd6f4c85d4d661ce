//! Records as JSON lines, which `ottla consume` prints and the console exports.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::{DecodedRecord, Decoding};

/// A record as `ottla produce --json` reads it.
#[derive(Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(flatten)]
    content: KeyAndValue,
    headers: Vec<KeyAndValue>,
}

/// Key and value of a record or of a header.
#[derive(Serialize)]
struct KeyAndValue {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl KeyAndValue {
    fn new((key, key_base64): Part, (value, value_base64): Part) -> Self {
        Self {
            key,
            key_base64,
            value,
            value_base64,
        }
    }
}

impl DecodedRecord {
    /// Returns the record as one line of JSON, without the line break.
    pub fn to_json(&self) -> String {
        let record = &self.record.record;
        let headers = record.headers.iter();
        let json = JsonRecord {
            topic: &self.partition.topic,
            partition: self.partition.partition,
            offset: record.offset,
            timestamp: record.timestamp,
            content: KeyAndValue::new(
                decoded_part(record.key.as_deref(), &self.key),
                decoded_part(record.value.as_deref(), &self.value),
            ),
            headers: headers
                .map(|(key, value)| KeyAndValue::new(part(Some(&key)), part(value.as_deref())))
                .collect(),
        };
        serde_json::to_string(&json).unwrap_or_default()
    }
}

/// A key or value as JSON, or as base64 if it is not UTF-8. Base64 goes in a separate field,
/// because it could not be distinguished from ordinary text.
type Part = (Option<Box<RawValue>>, Option<String>);

fn part(bytes: Option<&[u8]>) -> Part {
    match bytes.map(std::str::from_utf8).transpose() {
        Ok(text) => (to_raw_value(&text).ok(), None),
        Err(_) => (None, bytes.map(|bytes| BASE64.encode(bytes))),
    }
}

/// Like [`part`], but decoded data is JSON already, and data that cannot be decoded is always
/// base64.
fn decoded_part(bytes: Option<&[u8]>, decoding: &Decoding) -> Part {
    let json = match decoding {
        Decoding::None => return part(bytes),
        Decoding::Json => bytes.and_then(|json| serde_json::from_slice(json).ok()),
        Decoding::Failed(_) => None,
    };
    let base64 = bytes
        .filter(|_| json.is_none())
        .map(|bytes| BASE64.encode(bytes));
    (json, base64)
}
