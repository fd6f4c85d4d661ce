//! Reads the JSON text that is encoded, one level at a time.
//!
//! `serde_json::Value` is not used, because it rounds decimals and sorts the entries of maps.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bigdecimal::BigDecimal;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::input::Invalid;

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

    /// Puts the name of a field or the key of a map in front of the path.
    pub(crate) fn in_field(self, name: &str) -> Self {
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
        Ok(match text.as_bytes().first() {
            Some(b'{') => Self::Object(serde_json::from_str::<Members<'a>>(text)?.0),
            Some(b'[') => {
                let elements: Vec<&'a RawValue> = serde_json::from_str(text)?;
                Self::Array(elements.into_iter().map(RawValue::get).collect())
            }
            Some(b'"') => Self::String(serde_json::from_str(text)?),
            _ => match text {
                "null" => Self::Null,
                "true" => Self::Bool(true),
                "false" => Self::Bool(false),
                _ => {
                    serde_json::from_str::<IgnoredAny>(text)?;
                    Self::Number(text)
                }
            },
        })
    }

    /// Returns the error for a value that is not of the `expected` type.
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
        let bytes = self.string().ok().and_then(|text| BASE64.decode(text).ok());
        bytes.ok_or_else(|| self.mismatch("bytes in base64"))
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

    pub fn integer<T: FromStr + TryFrom<i8>>(&self) -> Result<T, EncodeError> {
        self.digits()
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| {
                let sign = if T::try_from(-1_i8).is_ok() {
                    "a"
                } else {
                    "an unsigned"
                };
                self.mismatch(&format!("{sign} {}-bit integer", size_of::<T>() * 8))
            })
    }

    /// Reads a float, including `"NaN"` and `"Infinity"`. A number beyond the range of the type is
    /// an error.
    pub fn float<T: FromStr + Copy + Into<f64>>(&self) -> Result<T, EncodeError> {
        let parse = |text: &str| {
            let number = text.parse::<T>().ok()?;
            let wide: f64 = number.into();
            (wide.is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity")).then_some(number)
        };
        let number = self.digits().and_then(parse);
        number.ok_or_else(|| {
            self.mismatch(&format!(
                "a {}-bit floating-point number",
                size_of::<T>() * 8
            ))
        })
    }

    pub fn decimal(&self) -> Result<BigDecimal, EncodeError> {
        self.digits()
            .filter(|text| text.len() <= DECIMAL_DIGITS_MAX)
            .and_then(|text| text.parse::<BigDecimal>().ok())
            .filter(|number| {
                number.fractional_digit_count().unsigned_abs() <= DECIMAL_DIGITS_MAX as u64
            })
            .ok_or_else(|| self.mismatch("a decimal"))
    }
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
