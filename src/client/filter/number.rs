//! Exact comparison of decimal numbers of any size. Numbers remain text, so nothing is rounded.

use std::cmp::Ordering;

use serde::de::IgnoredAny;

/// Returns whether `text` is a number in the syntax of JSON.
pub fn is_valid(text: &str) -> bool {
    // The first two checks exclude other JSON values and surrounding white space.
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_digit())
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Compares two valid numbers.
pub fn compare(left: &str, right: &str) -> Ordering {
    let left = Decimal::new(left);
    let right = Decimal::new(right);

    match (left.sign, right.sign) {
        (1, 1) => left.compare_magnitude(&right),
        (-1, -1) => left.compare_magnitude(&right).reverse(),
        (left_sign, right_sign) => left_sign.cmp(&right_sign),
    }
}

/// The number `sign * 0.DIGITS * 10^exponent`.
struct Decimal<'a> {
    /// -1, 0 or 1.
    sign: i8,
    /// Digits without leading and trailing zeros. They can contain the decimal point.
    significant: &'a str,
    exponent: i64,
}

impl<'a> Decimal<'a> {
    fn new(text: &'a str) -> Self {
        let (sign, unsigned) = match text.strip_prefix('-') {
            Some(unsigned) => (-1, unsigned),
            None => (1, text),
        };
        let (mantissa, exponent_text) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let significant = mantissa.trim_matches(['0', '.']);

        Self {
            sign: if significant.is_empty() { 0 } else { sign },
            significant,
            exponent: parse_exponent(exponent_text).saturating_add(mantissa_exponent(mantissa)),
        }
    }

    /// Compares the absolute values of two numbers that are not zero.
    fn compare_magnitude(&self, other: &Self) -> Ordering {
        let by_exponent = self.exponent.cmp(&other.exponent);
        by_exponent.then_with(|| self.digits().cmp(other.digits()))
    }

    fn digits(&self) -> impl Iterator<Item = u8> {
        self.significant.bytes().filter(u8::is_ascii_digit)
    }
}

/// Parses the valid exponent after the `e` of a number. It saturates if it exceeds 64 bits.
fn parse_exponent(text: &str) -> i64 {
    match text.parse() {
        Ok(exponent) => exponent,
        Err(_) if text.starts_with('-') => i64::MIN,
        Err(_) => i64::MAX,
    }
}

/// Returns the exponent with which a mantissa has the form `0.DIGITS * 10^exponent`.
fn mantissa_exponent(mantissa: &str) -> i64 {
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    // `12.3` is `0.123 * 10^2`.
    let integer_digits = integer.trim_start_matches('0').len();
    if integer_digits > 0 {
        return integer_digits as i64;
    }

    // `0.05` is `0.5 * 10^-1`.
    let leading_zeros = fraction.len() - fraction.trim_start_matches('0').len();
    -(leading_zeros as i64)
}
