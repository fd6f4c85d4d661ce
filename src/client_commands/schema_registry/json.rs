//! Writes decoded values as JSON text, with limits for size and depth: a few bytes can stand for much text.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_client::time::utc_fields;
use serde::Serialize;

use super::input::Invalid;

/// Maximum size of the text: this, and a multiple of the size of the data.
const SIZE_MIN: usize = 1 << 20;
const GROWTH_MAX: usize = 1000;
const SIZE_MAX: usize = 64 << 20;
/// Protobuf's own limit is 100.
const DEPTH_MAX: usize = 128;
/// Decimals are converted in quadratic time.
const DECIMAL_BYTES_MAX: usize = 1 << 10;
pub const DECIMAL_SCALE_MAX: usize = 1 << 10;

pub struct JsonWriter {
    text: Vec<u8>,
    size_max: usize,
    depth: usize,
}

impl JsonWriter {
    /// Creates a writer for a value whose encoding has `data_size` bytes.
    pub fn new(data_size: usize) -> Self {
        Self {
            text: Vec::new(),
            size_max: data_size.saturating_mul(GROWTH_MAX).clamp(SIZE_MIN, SIZE_MAX),
            depth: 0,
        }
    }

    pub fn into_text(self) -> Vec<u8> {
        self.text
    }

    /// Calls `write` for a value that can contain others.
    pub fn nested(&mut self, write: impl FnOnce(&mut Self) -> Result<(), Invalid>) -> Result<(), Invalid> {
        if self.depth == DEPTH_MAX {
            return Err(format!("the value has more than {DEPTH_MAX} levels").into());
        }
        self.depth += 1;
        write(self)?;
        self.depth -= 1;
        Ok(())
    }

    /// Writes text that is valid JSON, or a part of it.
    pub fn raw(&mut self, text: &str) -> Result<(), Invalid> {
        if self.text.len() + text.len() > self.size_max {
            return Err(format!("the decoded value has more than {} bytes", self.size_max).into());
        }
        self.text.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// Writes the comma before an element, unless it is the first one.
    pub fn separate(&mut self) -> Result<(), Invalid> {
        // No value ends with an opening bracket.
        match self.text.last() {
            Some(b'{' | b'[') => Ok(()),
            _ => self.raw(","),
        }
    }

    /// Writes the name of the next element of an object.
    pub fn name(&mut self, name: &str) -> Result<(), Invalid> {
        self.separate()?;
        self.value(name)?;
        self.raw(":")
    }

    /// Writes a string, a number or a boolean.
    pub fn value(&mut self, value: impl Serialize) -> Result<(), Invalid> {
        let text = serde_json::to_string(&value).map_err(|error| error.to_string())?;
        self.raw(&text)
    }

    /// JSON has no infinite numbers. Like in Protobuf's JSON, they are strings.
    pub fn float(&mut self, value: f64, number: impl Serialize) -> Result<(), Invalid> {
        if value.is_finite() {
            self.value(number)
        } else if value.is_nan() {
            self.value("NaN")
        } else if value > 0.0 {
            self.value("Infinity")
        } else {
            self.value("-Infinity")
        }
    }

    pub fn base64(&mut self, bytes: &[u8]) -> Result<(), Invalid> {
        self.value(BASE64.encode(bytes))
    }
}

/// Formats a number of days since 1970.
pub fn date(days: i64) -> String {
    let [year, month, day, ..] = utc_fields(days.saturating_mul(86_400_000));
    format!("{year:04}-{month:02}-{day:02}")
}

/// Formats a time of day, which is a number with `digits` decimal places of a second.
pub fn time(units: i64, digits: u32) -> String {
    let per_second = 10_i64.pow(digits);
    let [.., hour, minute, second, _] = utc_fields(units.div_euclid(per_second).saturating_mul(1000));
    let mut text = format!("{hour:02}:{minute:02}:{second:02}");
    if digits > 0 {
        let width = digits as usize;
        let _ = write!(text, ".{:0width$}", units.rem_euclid(per_second));
    }
    text
}

/// Formats a time since 1970 without the time zone.
pub fn date_time(units: i64, digits: u32) -> String {
    let days = units.div_euclid(10_i64.pow(digits)).div_euclid(86_400);
    format!("{}T{}", date(days), time(units, digits))
}

/// Formats a big-endian number in two's complement with `scale` decimal places.
pub fn decimal(bytes: &[u8], scale: usize) -> Result<String, Invalid> {
    const LIMB: u64 = 1_000_000_000;
    if bytes.len() > DECIMAL_BYTES_MAX || scale > DECIMAL_SCALE_MAX {
        return Err("a decimal has too many digits".into());
    }
    let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
    // Least significant limb first.
    let mut limbs = vec![0_u64];
    let mut append = |factor: u64, summand: u64| {
        let mut carry = summand;
        for limb in &mut limbs {
            let value = *limb * factor + carry;
            (*limb, carry) = (value % LIMB, value / LIMB);
        }
        if carry > 0 {
            limbs.push(carry);
        }
    };
    for byte in bytes {
        append(256, u64::from(if is_negative { !byte } else { *byte }));
    }
    if is_negative {
        append(1, 1);
    }
    let digits: String = limbs.iter().rev().map(|limb| format!("{limb:09}")).collect();
    let digits = digits.trim_start_matches('0');
    let digits = format!("{digits:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if is_negative { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{whole}{point}{fraction}"))
}

/// Formats the 16 bytes of a UUID.
pub fn uuid(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, byte) in bytes.iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Removes the white space between the tokens of valid JSON.
pub fn compact(json: &[u8]) -> Vec<u8> {
    let (mut is_string, mut is_escaped) = (false, false);
    let keep = |byte: &u8| {
        if is_string {
            is_string = *byte != b'"' || is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            return true;
        }
        is_string = *byte == b'"';
        !byte.is_ascii_whitespace()
    };
    json.iter().copied().filter(keep).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_exact() {
        let format = |bytes: &[u8], scale| decimal(bytes, scale).expect("valid");
        assert_eq!(format(&[], 2), "0.00");
        assert_eq!(format(&[5], 2), "0.05");
        assert_eq!(format(&[0x04, 0xd2], 2), "12.34");
        assert_eq!(format(&[0xfb, 0x2e], 2), "-12.34");
        assert_eq!(format(&[0xff], 0), "-1");
        assert_eq!(
            format(&[0x80, 0, 0, 0, 0, 0, 0, 0, 0], 3),
            "-2361183241434822606.848"
        );
    }

    #[test]
    fn times_before_1970_are_formatted() {
        assert_eq!(date_time(-1, 3), "1969-12-31T23:59:59.999");
        assert_eq!(date_time(1_796_119_200_000_001, 6), "2026-12-01T10:00:00.000001");
        assert_eq!(date_time(i64::MIN, 9), "1677-09-21T00:12:43.145224192");
        assert_eq!(
            (date(-1), time(3_600_000, 3)),
            ("1969-12-31".into(), "01:00:00.000".into())
        );
    }

    #[test]
    fn white_space_in_strings_is_kept() {
        let json = br#" { "a b" : "\" \\" , "c": [ 1, 2 ] } "#;
        assert_eq!(compact(json), br#"{"a b":"\" \\","c":[1,2]}"#);
    }

    #[test]
    fn a_large_record_cannot_expand_to_a_gigabyte() {
        assert_eq!(JsonWriter::new(1 << 20).size_max, 64 << 20);
    }
}
