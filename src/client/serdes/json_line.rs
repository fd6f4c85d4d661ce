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

/// Key and value of a record or of a header. Each is in one of two fields: as JSON, or in base64.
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
    fn new(key: Part, value: Part) -> Self {
        Self {
            key: key.json,
            key_base64: key.base64,
            value: value.json,
            value_base64: value.base64,
        }
    }
}

impl DecodedRecord {
    /// Returns the record as one line of JSON, without the line break.
    pub fn to_json(&self) -> String {
        let record = &self.record.record;
        let key = Part::decoded(record.key.as_deref(), &self.key);
        let value = Part::decoded(record.value.as_deref(), &self.value);
        let headers = record
            .headers
            .iter()
            .map(|(key, value)| {
                KeyAndValue::new(Part::plain(Some(&key)), Part::plain(value.as_deref()))
            })
            .collect();

        let json = JsonRecord {
            topic: &self.partition.topic,
            partition: self.partition.partition,
            offset: record.offset,
            timestamp: record.timestamp,
            content: KeyAndValue::new(key, value),
            headers,
        };
        serde_json::to_string(&json).unwrap_or_default()
    }
}

/// A key or value as JSON, or as base64 if it is not UTF-8. Base64 goes in a separate field,
/// because it could not be distinguished from ordinary text.
struct Part {
    json: Option<Box<RawValue>>,
    base64: Option<String>,
}

impl Part {
    /// Converts bytes that have no schema: UTF-8 becomes a JSON string, and null remains null.
    fn plain(bytes: Option<&[u8]>) -> Self {
        match bytes.map(std::str::from_utf8).transpose() {
            Ok(text) => Self {
                json: to_raw_value(&text).ok(),
                base64: None,
            },
            Err(_) => Self::base64(bytes),
        }
    }

    /// Like [`Self::plain`], but decoded data is JSON already, and data that cannot be decoded is
    /// always base64.
    fn decoded(bytes: Option<&[u8]>, decoding: &Decoding) -> Self {
        match decoding {
            Decoding::None => Self::plain(bytes),
            Decoding::Json => match bytes.map(serde_json::from_slice) {
                Some(Ok(json)) => Self {
                    json: Some(json),
                    base64: None,
                },
                _ => Self::base64(bytes),
            },
            Decoding::Failed(_) => Self::base64(bytes),
        }
    }

    fn base64(bytes: Option<&[u8]>) -> Self {
        Self {
            json: None,
            base64: bytes.map(|bytes| BASE64.encode(bytes)),
        }
    }
}
