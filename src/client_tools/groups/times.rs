//! Times and durations in the formats of Java.

use ottla_client::time::utc_ms;
use thiserror::Error;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[derive(Debug, Error)]
pub enum TimestampError {
    #[error("Error parsing timestamp. It does not contain a 'T' according to ISO8601 format")]
    MissingTime,
    #[error("Unparseable date: \"{0}\"")]
    Unparseable(String),
}

/// Parses a date with a time in milliseconds, such as `2026-12-01T10:00:00.000+02:00`. Without a time zone it is in
/// UTC. Returns milliseconds since the epoch.
pub fn timestamp_ms(text: &str) -> Result<i64, TimestampError> {
    let (_, time) = text.split_once('T').ok_or(TimestampError::MissingTime)?;
    let text = if time.contains(['+', '-', 'Z']) {
        text.to_owned()
    } else {
        format!("{text}Z")
    };
    parse_timestamp(&text).ok_or(TimestampError::Unparseable(text))
}

fn parse_timestamp(text: &str) -> Option<i64> {
    let mut rest = text;
    let mut fields = [0; 7];
    for (field, end) in fields.iter_mut().zip(["-", "-", "T", ":", ":", ".", ""]) {
        *field = number(&mut rest)?;
        rest = rest.strip_prefix(end)?;
    }
    Some(utc_ms(fields)? - zone(rest)? * 60_000)
}

/// Removes digits from the start of the text.
fn number(rest: &mut &str) -> Option<i64> {
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (digits, tail) = rest.split_at_checked(end)?;
    *rest = tail;
    digits.parse::<u32>().ok().map(i64::from)
}

/// Parses `Z`, `+hh:mm` or `+hh`, and returns minutes. Java ignores everything after it, even minutes without a colon.
fn zone(text: &str) -> Option<i64> {
    let sign = match text.chars().next()? {
        'Z' => return Some(0),
        '+' => 1,
        '-' => -1,
        _ => return None,
    };
    let pair = |at: usize| text.get(at..at + 2)?.parse::<i64>().ok();
    let minutes = if text.get(3..4) == Some(":") {
        pair(4).unwrap_or(0)
    } else {
        0
    };
    Some(sign * (pair(1)? * 60 + minutes))
}

/// Parses an ISO 8601 duration of days, hours, minutes and seconds, such as `P1DT2H` or `-PT0.5S`, to milliseconds.
pub fn duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(&text)),
    };
    let text = text.strip_prefix('P')?;
    let (days, time) = match text.split_once('T') {
        // A `T` must be followed by a time.
        Some((_, "")) => return None,
        Some((days, time)) => (days, time),
        None if text.is_empty() => return None,
        None => (text, ""),
    };
    let mut total: i64 = 0;
    if !days.is_empty() {
        total = days.strip_suffix('D')?.parse::<i64>().ok()?.checked_mul(DAY_MS)?;
    }
    let mut rest = time;
    for (unit, unit_ms) in [('H', 3_600_000), ('M', 60_000)] {
        if let Some((count, tail)) = rest.split_once(unit) {
            total = total.checked_add(count.parse::<i64>().ok()?.checked_mul(unit_ms)?)?;
            rest = tail;
        }
    }
    if !rest.is_empty() {
        let seconds = rest.strip_suffix('S')?.replace(',', ".");
        // Rust also parses `inf` and exponents.
        if seconds.contains(|c: char| c.is_ascii_alphabetic()) {
            return None;
        }
        total = total.checked_add((seconds.parse::<f64>().ok()? * 1000.0).floor() as i64)?;
    }
    total.checked_mul(sign)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed_as_by_java() {
        let valid = |text| timestamp_ms(text).expect(text);
        assert_eq!(valid("1970-01-01T00:00:00.000"), 0);
        assert_eq!(valid("2000-02-29T12:00:00.001Z"), 951_825_600_001);
        assert_eq!(
            valid("2026-12-01T02:00:00.000+02:00"),
            valid("2026-12-01T00:00:00.000")
        );
        assert_eq!(
            valid("2026-12-01T02:00:00.000+0230"),
            valid("2026-12-01T00:00:00.000")
        );
        for text in [
            "yesterday",
            "2020-02-30T00:00:00.000",
            "2020-01-01T00:00:00",
            "2020-01-01T24:00:00.000",
            "2020-01-01T9223372036854775807:00:00.000",
        ] {
            assert!(timestamp_ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_parsed_as_by_java() {
        for (text, expected) in [
            ("P1D", Some(DAY_MS)),
            ("PT1H30M", Some(5_400_000)),
            ("-PT1H", Some(-3_600_000)),
            ("P2DT0.5S", Some(2 * DAY_MS + 500)),
            ("pt0s", Some(0)),
            ("1h", None),
            ("P", None),
            ("PT", None),
            ("P1H", None),
            ("PTinfS", None),
            ("P106751991167DT24H", None),
        ] {
            assert_eq!(duration_ms(text), expected, "{text}");
        }
    }
}
