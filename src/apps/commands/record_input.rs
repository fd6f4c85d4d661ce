//! Parses the input lines of `ottla produce` into records: plain values, keys with values, or JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use thiserror::Error;

/// How the input is divided into records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputFormat {
    /// Each line is a value.
    Lines,
    /// Each line has a key, this separator, and a value.
    KeyedLines(String),
    /// Each line is a JSON object, as `ottla consume -o json` prints it.
    Json,
}

pub type Bytes<'a> = Cow<'a, [u8]>;

/// A record of the input. Fields that the input does not have are `None`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InputRecord<'a> {
    pub partition: Option<i32>,
    pub timestamp: Option<i64>,
    pub key: Option<Bytes<'a>>,
    pub value: Option<Bytes<'a>>,
    pub headers: Vec<(Bytes<'a>, Option<Bytes<'a>>)>,
    pub key_notation: Notation<'a>,
    pub value_notation: Notation<'a>,
}

/// Form of a key or value in the input. It determines whether the part is encoded with a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Notation<'a> {
    #[default]
    Text,
    /// A field of a JSON line, with the quotes of a string.
    Json(&'a str),
    /// The final bytes, from a `_base64` field or from `--key-encoding`. No schema applies.
    Binary,
}

impl<'a> Notation<'a> {
    /// Returns the notation of a key or value in a JSON line. Without the plain field, its bytes
    /// can only come from the `_base64` field.
    fn of_field(json: Option<&'a RawValue>) -> Self {
        match json {
            Some(json) => Self::Json(json.get()),
            None => Self::Binary,
        }
    }
}

/// Why a line is not a valid record. The caller adds the line number.
#[derive(Debug, Error)]
pub enum InputError {
    #[error("there is no '{0}' after the key")]
    MissingSeparator(String),
    // Each line is parsed alone, so serde's "line 1" would contradict the caller's line number.
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("there is no field 'value'. To write JSON documents as values, leave out --json")]
    MissingValue,
    #[error("a header has no key")]
    MissingHeaderKey,
    #[error("'{name}' and '{name}_base64' exclude each other")]
    ConflictingFields { name: &'static str },
    #[error("{name}_base64: {error}")]
    Base64 {
        name: &'static str,
        error: base64::DecodeError,
    },
}

/// Timestamp of records that have none, as in topics of Kafka before 0.10.
const NO_TIMESTAMP: i64 = -1;

/// A line of JSON input. Keys and values are kept as raw JSON, because parsing would reformat
/// numbers and reorder fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord<'a> {
    partition: Option<i32>,
    timestamp: Option<i64>,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    key_base64: Option<String>,
    /// `Some(null)` for a tombstone.
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    /// Either an object, or a list of key-value objects, which allows duplicate keys.
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    // `ottla consume` prints the topic and the offset, so they are accepted and ignored.
    #[serde(default, rename = "topic")]
    _topic: IgnoredAny,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    key_base64: Option<String>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
}

/// Deserializes a field as `Some` even if it is `null`, which serde would treat like a missing
/// field.
fn present<'de, D: serde::Deserializer<'de>>(value: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(value).map(Some)
}

impl InputFormat {
    /// Parses a line without its line ending.
    pub fn parse<'a>(&self, line: &'a [u8]) -> Result<InputRecord<'a>, InputError> {
        match self {
            Self::Lines => Ok(InputRecord {
                value: Some(line.into()),
                ..InputRecord::default()
            }),
            Self::KeyedLines(separator) => {
                let (key, value) = split_once(line, separator.as_bytes())
                    .ok_or_else(|| InputError::MissingSeparator(separator.clone()))?;
                Ok(InputRecord {
                    key: Some(key.into()),
                    value: Some(value.into()),
                    ..InputRecord::default()
                })
            }
            Self::Json => json_record(line),
        }
    }
}

/// Splits a line at the first occurrence of `separator`.
fn split_once<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    // `windows` panics for a size of 0.
    let index = line
        .windows(separator.len().max(1))
        .position(|window| window == separator)?;
    Some((line.get(..index)?, line.get(index + separator.len()..)?))
}

fn json_record(line: &[u8]) -> Result<InputRecord<'_>, InputError> {
    let record: JsonRecord<'_> = serde_json::from_slice(line)?;
    // A tombstone needs an explicit `"value": null`, so that a forgotten field does not delete a
    // key.
    if record.value.is_none() && record.value_base64.is_none() {
        return Err(InputError::MissingValue);
    }

    let timestamp = record
        .timestamp
        .filter(|timestamp| *timestamp != NO_TIMESTAMP);
    let key = field_bytes("key", record.key, record.key_base64)?;
    let value = field_bytes("value", record.value, record.value_base64)?;
    let headers = match record.headers {
        Some(json) => parse_headers(json)?,
        None => Vec::new(),
    };

    Ok(InputRecord {
        partition: record.partition,
        timestamp,
        key,
        value,
        headers,
        key_notation: Notation::of_field(record.key),
        value_notation: Notation::of_field(record.value),
    })
}

/// Parses the headers of a JSON line, which are a list of key-value objects or a single object.
fn parse_headers(json: &RawValue) -> Result<Vec<(Bytes<'_>, Option<Bytes<'_>>)>, InputError> {
    let json = json.get();
    let mut headers = Vec::new();

    if json.starts_with('[') {
        let list: Vec<JsonHeader<'_>> = serde_json::from_str(json)?;
        for header in list {
            let key = field_bytes("key", header.key, header.key_base64)?;
            let value = field_bytes("value", header.value, header.value_base64)?;
            headers.push((key.ok_or(InputError::MissingHeaderKey)?, value));
        }
    } else {
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
        for (key, value) in object {
            let value = field_bytes("value", Some(value), None)?;
            headers.push((key.into_bytes().into(), value));
        }
    }

    Ok(headers)
}

/// Returns the bytes of a key or value. Strings are written without quotes, and other JSON as it is
/// in the input.
fn field_bytes<'a>(
    name: &'static str,
    json: Option<&'a RawValue>,
    base64: Option<String>,
) -> Result<Option<Bytes<'a>>, InputError> {
    let json = json.map(RawValue::get);
    match (json, base64) {
        (Some(_), Some(_)) => Err(InputError::ConflictingFields { name }),
        (None, Some(base64)) => {
            let bytes = STANDARD
                .decode(base64)
                .map_err(|error| InputError::Base64 { name, error })?;
            Ok(Some(bytes.into()))
        }
        (None | Some("null"), None) => Ok(None),
        (Some(json), None) if json.starts_with('"') => {
            let text: String = serde_json::from_str(json)?;
            Ok(Some(text.into_bytes().into()))
        }
        (Some(json), None) => Ok(Some(json.as_bytes().into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Bytes<'static> {
        text.as_bytes().to_vec().into()
    }

    #[test]
    fn lines_can_have_keys() {
        let format = InputFormat::KeyedLines("::".to_owned());
        let record = format.parse(b"a::b::c").expect("valid");
        assert_eq!(
            (record.key, record.value),
            (Some(bytes("a")), Some(bytes("b::c")))
        );
        assert!(format.parse(b"a:b").is_err());
    }

    #[test]
    fn json_records_have_the_fields_that_consume_prints() {
        let line = concat!(
            r#"{"offset":3,"key_base64":"AQI=","value":{"a":1},"#,
            r#""headers":[{"key":"h","value":null}]}"#
        );
        let record = InputFormat::Json.parse(line.as_bytes()).expect("valid");
        assert_eq!(record.key.as_deref(), Some(&[1, 2][..]));
        assert_eq!(record.value, Some(bytes(r#"{"a":1}"#)));
        assert_eq!(record.headers, [(bytes("h"), None)]);

        let line = br#"{"value":null,"headers":{"h":"x"},"partition":2}"#;
        let record = InputFormat::Json.parse(line).expect("valid");
        assert_eq!((record.value, record.partition), (None, Some(2)));
        assert_eq!(record.headers, [(bytes("h"), Some(bytes("x")))]);

        assert!(InputFormat::Json.parse(br#"{"name":"no value"}"#).is_err());
        assert!(
            InputFormat::Json
                .parse(br#"{"value":1,"hedaers":{"h":"x"}}"#)
                .is_err()
        );
    }

    #[test]
    fn json_documents_are_written_unchanged() {
        let documents = [
            r#"{"id":12345678901234567890123, "price":1.10,"z":1,"a":2}"#,
            r#"{"base64":"AAAA"}"#,
            "1.10",
        ];

        for document in documents {
            let line = format!(r#"{{"value": {document} }}"#);
            let record = InputFormat::Json.parse(line.as_bytes()).expect("valid");
            assert_eq!(record.value, Some(bytes(document)));
        }
    }
}
