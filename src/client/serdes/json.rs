//! Writes decoded values as JSON. Size and depth are limited, because a few input bytes can expand
//! to a lot of text.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use serde::Serialize;

use super::input::{Budget, Invalid, text};

/// The size limit of the JSON text is `GROWTH_MAX` times the input size, clamped to
/// `TEXT_BYTES_MIN..=TEXT_BYTES_MAX`. The minimum leaves room for the field names of a tiny value,
/// which come from the schema and not from the input.
const GROWTH_MAX: usize = 1000;
const TEXT_BYTES_MIN: usize = 1 << 20;
const TEXT_BYTES_MAX: usize = 64 << 20;

/// Maximum nesting depth of a value. It exceeds Protobuf's default recursion limit of 100.
pub const DEPTH_MAX: usize = 128;

/// Maximum size of a decimal, because formatting it takes quadratic time.
pub const DECIMAL_BYTES_MAX: usize = 1 << 10;
/// Maximum number of decimal places. Each takes a character, however small the number is.
pub const DECIMAL_SCALE_MAX: usize = 1 << 10;

pub const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Builds the JSON text of one key or value. A write fails if it would exceed a limit.
pub struct JsonWriter {
    text: Vec<u8>,
    text_bytes_max: usize,
    depth: usize,
    /// Limits the work that produces no text, such as trying the branches of an Avro union.
    pub budget: Budget,
}

/// Applies the size limit while a string is escaped, which can make it six times as large.
struct Limited<'a> {
    writer: &'a mut JsonWriter,
}

impl io::Write for Limited<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.writer.append(text).map_err(io::Error::other)?;
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl JsonWriter {
    /// Creates a writer for a value whose encoding has `data_bytes` bytes.
    pub fn new(data_bytes: usize) -> Self {
        let grown_bytes = data_bytes.saturating_mul(GROWTH_MAX);
        Self {
            text: Vec::new(),
            text_bytes_max: grown_bytes.clamp(TEXT_BYTES_MIN, TEXT_BYTES_MAX),
            depth: 0,
            budget: Budget::default(),
        }
    }

    pub fn into_text(self) -> Vec<u8> {
        self.text
    }

    pub fn position(&self) -> usize {
        self.text.len()
    }

    /// Removes and returns the text that was written after `position`.
    pub fn take_since(&mut self, position: usize) -> Result<String, Invalid> {
        let taken = text(&self.text[position..])?.to_owned();
        self.text.truncate(position);
        Ok(taken)
    }

    /// Calls `write` one nesting level deeper. Fails if that exceeds the depth limit.
    pub fn nested(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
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
        Ok(self.append(text.as_bytes())?)
    }

    fn append(&mut self, text: &[u8]) -> Result<(), String> {
        let bytes_max = self.text_bytes_max;
        if self.text.len() + text.len() > bytes_max {
            return Err(format!("the decoded value has more than {bytes_max} bytes"));
        }

        self.text.extend_from_slice(text);
        Ok(())
    }

    /// Writes the comma before an element, unless it is the first one.
    pub fn separate(&mut self) -> Result<(), Invalid> {
        // A complete value never ends with an opening bracket, so a bracket means that this is the
        // first element.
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
        let out = Limited { writer: self };
        serde_json::to_writer(out, &value).map_err(|error| error.to_string().into())
    }

    /// Writes a float. NaN and the infinities, which JSON lacks, are written as strings, as in
    /// Protobuf's JSON mapping.
    ///
    /// `number` is `value` in its original width. Widening an `f32` would add digits to its text.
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

/// Converts a time since 1970. `digits` selects the unit: 0 for seconds, 3 for milliseconds, 6 for
/// microseconds and 9 for nanoseconds. Returns `None` beyond the year 9999.
pub fn date_time(units: i64, digits: u32) -> Option<DateTime> {
    let nanos = i128::from(units) * 10_i128.pow(9 - digits);
    let since_epoch = SignedDuration::try_from_nanos_i128(nanos)?;

    // Avoid `jiff::Timestamp`: its range ends before 9999-12-31, which databases use for "never".
    EPOCH.checked_add(since_epoch).ok()
}

/// Formats a big-endian number in two's complement with `scale` decimal places.
pub fn decimal(bytes: &[u8], scale: usize) -> Result<String, Invalid> {
    if bytes.len() > DECIMAL_BYTES_MAX || scale > DECIMAL_SCALE_MAX {
        return Err("a decimal has too many digits".into());
    }

    // The magnitude of a negative number is its inverted bits plus one.
    let is_negative = is_negative(bytes);
    let mut magnitude = Magnitude::zero();
    for &byte in bytes {
        let byte = if is_negative { !byte } else { byte };
        magnitude.multiply_and_add(256, byte.into());
    }
    if is_negative {
        magnitude.multiply_and_add(1, 1);
    }

    // The padding leaves at least one digit before the decimal point.
    let digits = magnitude.padded_digits();
    let significant = digits.trim_start_matches('0');
    let digits = format!("{significant:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);

    let sign = if is_negative { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{whole}{point}{fraction}"))
}

/// Returns whether a big-endian number in two's complement has its sign bit set.
pub fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|byte| *byte >= 0x80)
}

/// An unsigned integer of any size, in a form that is easy to print in decimal.
struct Magnitude {
    /// Groups of nine decimal digits, least significant first.
    limbs: Vec<u64>,
}

impl Magnitude {
    const BASE: u64 = 1_000_000_000;

    fn zero() -> Self {
        Self { limbs: vec![0] }
    }

    fn multiply_and_add(&mut self, factor: u64, summand: u64) {
        let mut carry = summand;
        for limb in &mut self.limbs {
            let value = *limb * factor + carry;
            *limb = value % Self::BASE;
            carry = value / Self::BASE;
        }

        if carry > 0 {
            self.limbs.push(carry);
        }
    }

    /// Returns the decimal digits, with leading zeros up to a multiple of nine.
    fn padded_digits(&self) -> String {
        self.limbs
            .iter()
            .rev()
            .map(|limb| format!("{limb:09}"))
            .collect()
    }
}

/// The place of a byte in JSON text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    OutsideString,
    InString,
    /// In a string, where even a quote does not end it.
    AfterBackslash,
}

/// Removes the white space between the tokens of valid JSON.
pub fn compact(json: &[u8]) -> Vec<u8> {
    let mut compacted = Vec::new();
    let mut place = Place::OutsideString;

    for &byte in json {
        if place != Place::OutsideString || !byte.is_ascii_whitespace() {
            compacted.push(byte);
        }

        place = match (place, byte) {
            (Place::OutsideString, b'"') | (Place::AfterBackslash, _) => Place::InString,
            (Place::InString, b'"') => Place::OutsideString,
            (Place::InString, b'\\') => Place::AfterBackslash,
            _ => place,
        };
    }

    compacted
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
    fn white_space_in_strings_is_kept() {
        let json = br#" { "a b" : "\" \\" , "c": [ 1, 2 ] } "#;
        assert_eq!(compact(json), br#"{"a b":"\" \\","c":[1,2]}"#);
    }

    #[test]
    fn a_large_record_cannot_expand_to_a_gigabyte() {
        assert_eq!(JsonWriter::new(1 << 20).text_bytes_max, 64 << 20);
    }
}
