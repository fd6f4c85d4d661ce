//! Exact comparison of decimal numbers of any size. Numbers remain text, so nothing is rounded.

use std::cmp::Ordering;

use serde::de::IgnoredAny;

/// Returns whether `text` is a number in the syntax of JSON.
pub fn is_valid(text: &str) -> bool {
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_digit())
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Compares two valid numbers.
pub fn compare(left: &str, right: &str) -> Ordering {
    let (left, right) = (Decimal::new(left), Decimal::new(right));
    let magnitudes = || {
        let exponents = left.exponent.cmp(&right.exponent);
        exponents.then_with(|| left.digits().cmp(right.digits()))
    };
    match (left.sign, right.sign) {
        (1, 1) => magnitudes(),
        (-1, -1) => magnitudes().reverse(),
        (left, right) => left.cmp(&right),
    }
}

/// The number `sign * 0.DIGITS * 10^exponent`.
struct Decimal<'a> {
    sign: i8,
    /// Digits without leading and trailing zeros. They can contain the decimal point.
    significant: &'a str,
    exponent: i64,
}

impl<'a> Decimal<'a> {
    fn new(text: &'a str) -> Self {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let overflow = if exponent.starts_with('-') {
            i64::MIN
        } else {
            i64::MAX
        };
        let exponent = exponent.parse().unwrap_or(overflow);
        let point = mantissa.find('.').unwrap_or(mantissa.len());
        let first = mantissa.len() - mantissa.trim_start_matches(['0', '.']).len();
        let shift = point as i64 - first as i64 + i64::from(first > point);
        let significant = mantissa.trim_matches(['0', '.']);
        Self {
            sign: if significant.is_empty() { 0 } else { sign },
            significant,
            exponent: exponent.saturating_add(shift),
        }
    }

    fn digits(&self) -> impl Iterator<Item = u8> {
        self.significant.bytes().filter(u8::is_ascii_digit)
    }
}
