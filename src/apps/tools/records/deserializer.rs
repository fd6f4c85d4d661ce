//! Kafka's deserializers, by the names of their Java classes.

use ottla_base::Uuid;
use thiserror::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deserializer {
    Text,
    Boolean,
    Short,
    Integer,
    Long,
    Float,
    Double,
    Uuid,
}

#[derive(Debug, Error, PartialEq, Eq)]
pub enum DeserializeError {
    #[error("Size of data received is {actual}, expected {expected}")]
    Size { actual: usize, expected: usize },
    #[error("Unexpected byte received by BooleanDeserializer")]
    Boolean,
    #[error("Error parsing data into UUID")]
    Uuid,
}

impl Deserializer {
    /// Looks up a deserializer by the name of its class. The package is ignored.
    pub fn by_class(class: &str) -> Option<Self> {
        Some(match class.rsplit('.').next()? {
            "StringDeserializer" => Self::Text,
            "BooleanDeserializer" => Self::Boolean,
            "ShortDeserializer" => Self::Short,
            "IntegerDeserializer" => Self::Integer,
            "LongDeserializer" => Self::Long,
            "FloatDeserializer" => Self::Float,
            "DoubleDeserializer" => Self::Double,
            "UUIDDeserializer" => Self::Uuid,
            _ => return None,
        })
    }

    /// Returns the value as Java prints it.
    pub fn to_text(self, bytes: &[u8]) -> Result<String, DeserializeError> {
        Ok(match self {
            Self::Text => String::from_utf8_lossy(bytes).into_owned(),
            Self::Boolean => match bytes {
                [0] => "false".to_owned(),
                [1] => "true".to_owned(),
                _ => return Err(DeserializeError::Boolean),
            },
            Self::Short => i16::from_be_bytes(exact_size(bytes)?).to_string(),
            Self::Integer => i32::from_be_bytes(exact_size(bytes)?).to_string(),
            Self::Long => i64::from_be_bytes(exact_size(bytes)?).to_string(),
            Self::Float => {
                let value = f32::from_be_bytes(exact_size(bytes)?);
                decimal(value.into(), &format!("{value:?}"), &format!("{value:E}"))
            }
            Self::Double => {
                let value = f64::from_be_bytes(exact_size(bytes)?);
                decimal(value, &format!("{value:?}"), &format!("{value:E}"))
            }
            Self::Uuid => {
                let text = std::str::from_utf8(bytes).ok();
                let id = text.and_then(|text| Uuid::parse_str(text).ok());
                id.ok_or(DeserializeError::Uuid)?.to_string()
            }
        })
    }
}

fn exact_size<const N: usize>(bytes: &[u8]) -> Result<[u8; N], DeserializeError> {
    bytes.try_into().map_err(|_| DeserializeError::Size {
        actual: bytes.len(),
        expected: N,
    })
}

/// Formats a floating-point number like Java: in scientific notation outside of 10^-3 to 10^7, and
/// with at least one digit after the point.
///
/// `plain` and `scientific` are Rust's two renderings of the number. The caller formats them in the
/// original type, because an `f32` that is widened to `f64` prints additional digits.
fn decimal(value: f64, plain: &str, scientific: &str) -> String {
    let is_in_plain_range = value == 0.0 || (1e-3..1e7).contains(&value.abs());
    if is_in_plain_range || value.is_nan() {
        return plain.to_owned();
    }
    if value.is_infinite() {
        return plain.replace("inf", "Infinity");
    }

    match scientific.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => scientific.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_printed_as_by_java() {
        let double = |value: f64| Deserializer::Double.to_text(&value.to_be_bytes());
        for (value, text) in [
            (1.0, "1.0"),
            (0.25, "0.25"),
            (1e7, "1.0E7"),
            (-1.25e-9, "-1.25E-9"),
            (f64::INFINITY, "Infinity"),
        ] {
            assert_eq!(double(value).as_deref(), Ok(text));
        }

        assert_eq!(
            Deserializer::Long.to_text(b"12345678").as_deref(),
            Ok("3544952156018063160")
        );
        assert!(Deserializer::Integer.to_text(b"123").is_err());
    }
}
