//! Parses timestamps in the format that Kafka's Java tools accept.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum TimestampError {
    #[error("Error parsing timestamp. It does not contain a 'T' according to ISO8601 format")]
    MissingTime,
    #[error("Unparseable date: \"{0}\"")]
    Unparseable(String),
}

/// Parses a date with a time in milliseconds, such as `2026-12-01T10:00:00.000+02:00`. Without a
/// time zone it is in UTC. Returns milliseconds since the epoch.
pub fn timestamp_ms(text: &str) -> Result<i64, TimestampError> {
    let (_, time) = text.split_once('T').ok_or(TimestampError::MissingTime)?;
    let text = if time.contains(['+', '-', 'Z']) {
        text.to_owned()
    } else {
        format!("{text}Z")
    };
    parse_timestamp(&text).ok_or(TimestampError::Unparseable(text))
}

/// Parses a timestamp that ends with a time zone.
fn parse_timestamp(text: &str) -> Option<i64> {
    let (time, rest) = text.split_once('.')?;
    let time = DateTime::strptime("%Y-%m-%dT%H:%M:%S", time).ok()?;

    // Java reads a number of milliseconds, not a fraction: `.5` is 5 ms.
    let zone_start = rest.find(|c: char| !c.is_ascii_digit())?;
    let (millis, zone) = rest.split_at_checked(zone_start)?;
    let millis = millis.parse::<i64>().ok().filter(|millis| *millis < 1000)?;

    let local_ms = Offset::UTC.to_timestamp(time).ok()?.as_millisecond() + millis;
    Some(local_ms - parse_zone_minutes(zone)? * 60_000)
}

/// Parses the time zone `Z`, `+hh:mm` or `+hh`, and returns its offset from UTC in minutes. As in
/// Java, text after the zone is ignored: `+0230` is read as `+02`.
fn parse_zone_minutes(text: &str) -> Option<i64> {
    let sign = match text.chars().next()? {
        'Z' => return Some(0),
        '+' => 1,
        '-' => -1,
        _ => return None,
    };

    let two_digits = |at: usize| text.get(at..at + 2)?.parse::<i64>().ok();
    let hours = two_digits(1)?;
    let minutes = if text.get(3..4) == Some(":") {
        two_digits(4).unwrap_or(0)
    } else {
        0
    };
    Some(sign * (hours * 60 + minutes))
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
}
