//! Reads the records for `ottla produce`.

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
    Base64,
}

impl<'a> Notation<'a> {
    fn of_field(json: Option<&'a RawValue>) -> Self {
        json.map_or(Self::Base64, |json| Self::Json(json.get()))
    }
}

/// Why a line is not a valid record. The caller adds the line number.
#[derive(Debug, Error)]
pub enum InputError {
    #[error("there is no '{0}' after the key")]
    MissingSeparator(String),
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

fn present<'de, D: serde::Deserializer<'de>>(value: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(value).map(Some)
}

impl InputFormat {
    pub fn parse<'a>(&self, line: &'a [u8]) -> Result<InputRecord<'a>, InputError> {
        match self {
            Self::Lines => Ok(InputRecord {
                value: Some(line.into()),
                ..InputRecord::default()
            }),
            Self::KeyedLines(separator) => {
                let bytes = separator.as_bytes();
                let at = line
                    .windows(bytes.len().max(1))
                    .position(|window| window == bytes);
                let (key, value) = at
                    .and_then(|at| Some((line.get(..at)?, line.get(at + bytes.len()..)?)))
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

fn json_record(line: &[u8]) -> Result<InputRecord<'_>, InputError> {
    let record: JsonRecord<'_> = serde_json::from_slice(line)?;
    if record.value.is_none() && record.value_base64.is_none() {
        return Err(InputError::MissingValue);
    }
    Ok(InputRecord {
        partition: record.partition,
        timestamp: record
            .timestamp
            .filter(|timestamp| *timestamp != NO_TIMESTAMP),
        key: part("key", record.key, record.key_base64)?,
        value: part("value", record.value, record.value_base64)?,
        headers: record.headers.map(headers).transpose()?.unwrap_or_default(),
        key_notation: Notation::of_field(record.key),
        value_notation: Notation::of_field(record.value),
    })
}

fn headers(json: &RawValue) -> Result<Vec<(Bytes<'_>, Option<Bytes<'_>>)>, InputError> {
    let json = json.get();
    if !json.starts_with('[') {
        let headers: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
        let headers = headers.into_iter();
        return headers
            .map(|(key, value)| Ok((key.into_bytes().into(), part("value", Some(value), None)?)))
            .collect();
    }
    let headers: Vec<JsonHeader<'_>> = serde_json::from_str(json)?;
    let headers = headers.into_iter().map(|header| {
        let key = part("key", header.key, header.key_base64)?;
        let value = part("value", header.value, header.value_base64)?;
        Ok((key.ok_or(InputError::MissingHeaderKey)?, value))
    });
    headers.collect()
}

/// Returns the bytes of a key or value. Strings are written without quotes, and other JSON as it is
/// in the input.
fn part<'a>(
    name: &'static str,
    json: Option<&'a RawValue>,
    base64: Option<String>,
) -> Result<Option<Bytes<'a>>, InputError> {
    let json = json.map(RawValue::get);
    match (json, base64) {
        (Some(_), Some(_)) => Err(InputError::ConflictingFields { name }),
        (None, Some(base64)) => {
            let bytes = STANDARD.decode(base64);
            let bytes = bytes.map_err(|error| InputError::Base64 { name, error })?;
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
        let line =
            br#"{"offset":3,"key_base64":"AQI=","value":{"a":1},"headers":[{"key":"h","value":null}]}"#;
        let record = InputFormat::Json.parse(line).expect("valid");
        assert_eq!(record.key.as_deref(), Some(&[1, 2][..]));
        assert_eq!(record.value, Some(bytes(r#"{"a":1}"#)));
        assert_eq!(record.headers, [(bytes("h"), None)]);
        let record =
            InputFormat::Json.parse(br#"{"value":null,"headers":{"h":"x"},"partition":2}"#);
        let record = record.expect("valid");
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
