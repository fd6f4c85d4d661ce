//! Parses the JSON input of the encoders, one nesting level at a time.
//!
//! `serde_json::Value` is not used, because it rounds decimals and sorts the entries of maps.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bigdecimal::BigDecimal;
use jiff::Timestamp;
use jiff::civil::DateTime;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::input::Invalid;
use crate::json::EPOCH;

/// Maximum length and exponent of a decimal, because converting it takes quadratic time.
const DECIMAL_DIGITS_MAX: usize = 4096;

/// Reason why JSON text cannot be encoded with a schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{path}{}{reason}", if self.path.is_empty() { "" } else { ": " })]
pub struct EncodeError {
    /// Path of the invalid field, such as `lines[1].price`. Empty if the reason applies to the
    /// whole value.
    pub path: String,
    pub reason: String,
}

impl EncodeError {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self {
            path: String::new(),
            reason: reason.to_string(),
        }
    }

    /// Returns the error for a value that is nested more deeply than `depth_max`.
    pub(crate) fn too_deep(depth_max: usize) -> Self {
        Self::new(format!("the value has more than {depth_max} levels"))
    }

    /// Puts the name of a field or the key of a map in front of the path.
    pub(crate) fn in_field(self, name: &str) -> Self {
        // A dot separates two names, as in `line.price`. There is none before an index, as in
        // `lines[1]`, or before an empty path.
        let is_nested = !self.path.is_empty() && !self.path.starts_with('[');
        let dot = if is_nested { "." } else { "" };
        let path = format!("{name}{dot}{}", self.path);
        Self { path, ..self }
    }

    /// Puts the index of an array element in front of the path.
    pub(crate) fn in_element(self, index: usize) -> Self {
        self.in_field(&format!("[{index}]"))
    }
}

impl From<Invalid> for EncodeError {
    fn from(reason: Invalid) -> Self {
        Self::new(reason)
    }
}

impl From<serde_json::Error> for EncodeError {
    fn from(error: serde_json::Error) -> Self {
        Self::new(format!("invalid JSON: {error}"))
    }
}

/// The outermost level of a JSON value. Numbers and nested values remain text.
pub enum Json<'a> {
    Null,
    Bool(bool),
    Number(&'a str),
    String(String),
    Array(Vec<&'a str>),
    Object(Vec<Member<'a>>),
}

/// Name and JSON text of an object member.
pub type Member<'a> = (String, &'a str);

impl<'a> Json<'a> {
    pub fn parse(text: &'a str) -> Result<Self, EncodeError> {
        let text = text.trim_ascii();
        let json = match text {
            "null" => Self::Null,
            "true" => Self::Bool(true),
            "false" => Self::Bool(false),
            _ if text.starts_with('{') => {
                let Members(members) = serde_json::from_str(text)?;
                Self::Object(members)
            }
            _ if text.starts_with('[') => {
                let elements: Vec<&'a RawValue> = serde_json::from_str(text)?;
                Self::Array(elements.into_iter().map(RawValue::get).collect())
            }
            _ if text.starts_with('"') => Self::String(serde_json::from_str(text)?),
            _ => {
                // A number is the only valid JSON that remains, so checking the syntax is enough.
                serde_json::from_str::<IgnoredAny>(text)?;
                Self::Number(text)
            }
        };
        Ok(json)
    }

    /// Returns the error for a value that is not of the `expected` type. It quotes at most 50
    /// characters of the value.
    pub fn mismatch(&self, expected: &str) -> EncodeError {
        let found = match self {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Number(number) => format!("{number:.50}"),
            Self::String(text) => format!("{:?}", format!("{text:.50}")),
            Self::Array(_) => "an array".to_owned(),
            Self::Object(_) => "an object".to_owned(),
        };
        EncodeError::new(format!("expected {expected}, found {found}"))
    }

    pub fn members(&self) -> Result<&[Member<'a>], EncodeError> {
        match self {
            Self::Object(members) => Ok(members),
            _ => Err(self.mismatch("an object")),
        }
    }

    pub fn elements(&self) -> Result<&[&'a str], EncodeError> {
        match self {
            Self::Array(elements) => Ok(elements),
            _ => Err(self.mismatch("an array")),
        }
    }

    pub fn boolean(&self) -> Result<bool, EncodeError> {
        match self {
            Self::Bool(value) => Ok(*value),
            _ => Err(self.mismatch("true or false")),
        }
    }

    pub fn string(&self) -> Result<&str, EncodeError> {
        match self {
            Self::String(text) => Ok(text),
            _ => Err(self.mismatch("a string")),
        }
    }

    pub fn base64(&self) -> Result<Vec<u8>, EncodeError> {
        if let Self::String(text) = self
            && let Ok(bytes) = BASE64.decode(text)
        {
            return Ok(bytes);
        }
        Err(self.mismatch("bytes in base64"))
    }

    /// Returns the text of a number. A number can also be given as a string, which JavaScript does
    /// not round.
    fn digits(&self) -> Option<&str> {
        match self {
            Self::Number(text) => Some(text),
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Reads an integer. A number with a fraction or beyond the range of the type is an error.
    pub fn integer<T: FromStr + TryFrom<i8>>(&self) -> Result<T, EncodeError> {
        if let Some(text) = self.digits()
            && let Ok(number) = text.parse()
        {
            return Ok(number);
        }

        let is_signed = T::try_from(-1_i8).is_ok();
        let prefix = if is_signed { "a" } else { "an unsigned" };
        let bits = size_of::<T>() * 8;
        Err(self.mismatch(&format!("{prefix} {bits}-bit integer")))
    }

    /// Reads a float, including `"NaN"` and `"Infinity"`. A number beyond the range of the type is
    /// an error.
    pub fn float<T: FromStr + Copy + Into<f64>>(&self) -> Result<T, EncodeError> {
        if let Some(text) = self.digits()
            && let Ok(number) = text.parse::<T>()
        {
            // Parsing rounds a number that is too large to infinity.
            let wide: f64 = number.into();
            if wide.is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity") {
                return Ok(number);
            }
        }

        let bits = size_of::<T>() * 8;
        Err(self.mismatch(&format!("a {bits}-bit floating-point number")))
    }

    /// Reads a decimal exactly. Its length and its exponent are limited.
    pub fn decimal(&self) -> Result<BigDecimal, EncodeError> {
        if let Some(text) = self.digits()
            && text.len() <= DECIMAL_DIGITS_MAX
            && let Ok(number) = text.parse::<BigDecimal>()
            && number.fractional_digit_count().unsigned_abs() <= DECIMAL_DIGITS_MAX as u64
        {
            return Ok(number);
        }
        Err(self.mismatch("a decimal"))
    }
}

/// Parses a timestamp that ends with `Z` or a UTC offset. Returns the nanoseconds since 1970.
pub fn timestamp_nanos(text: &str) -> Option<i128> {
    // `Timestamp` is only used for other offsets than `Z`, because its range ends before
    // 9999-12-31.
    if let Some(utc) = text.strip_suffix('Z') {
        return local_timestamp_nanos(utc);
    }

    let timestamp: Timestamp = text.parse().ok()?;
    Some(timestamp.as_nanosecond())
}

/// Parses a date or a timestamp without a time zone. Returns the nanoseconds since 1970.
pub fn local_timestamp_nanos(text: &str) -> Option<i128> {
    let date_time: DateTime = text.parse().ok()?;
    Some(date_time.duration_since(EPOCH).as_nanos())
}

/// Members of an object in the order of the text.
struct Members<'a>(Vec<Member<'a>>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &'de RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(self)
    }
}
