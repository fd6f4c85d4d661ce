//! Parses durations and times on the command line. A time is `now`, `2h` for two hours ago, or
//! `2026-12-01T10:00`.
//!
//! Some options accept both times and offsets. A plain number is then an offset, so a Unix
//! timestamp needs the prefix `@`. [`reject_timestamp_as_offset`] detects a forgotten prefix.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use ottla_client::time::now_ms;

use super::CommandError;

/// Smallest numbers that are suspected to be Unix timestamps in seconds and in milliseconds. Both
/// are in September 2001.
const SECONDS_MIN: i64 = 1_000_000_000;
const MILLISECONDS_MIN: i64 = SECONDS_MIN * 1000;

/// Largest duration that [`wait_time`] accepts: 30 days.
const WAIT_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Parses a time, and returns milliseconds since the epoch. Without a time zone, it is in UTC. `@`
/// precedes a time in milliseconds.
pub fn parse_time(text: &str) -> Result<i64, String> {
    if text == "now" {
        return Ok(now_ms());
    }
    if let Some(ago_ms) = duration_ms(text) {
        return Ok(now_ms() - ago_ms);
    }
    if let Some(time_ms) = date_ms(text) {
        return Ok(time_ms);
    }
    if let Some(digits) = text.strip_prefix('@')
        && let Ok(time_ms) = digits.parse()
    {
        return Ok(time_ms);
    }

    Err(format!(
        "'{text}' is not a time. Examples: now, 2h, 1d12h, 2026-12-01, 2026-12-01T10:00, \
         2026-12-01T10:00+02:00, @MILLIS"
    ))
}

/// Parses a duration between 100 ms and one hour. A number without a unit is in seconds.
pub fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let range = Duration::from_millis(100)..=Duration::from_secs(3600);
    duration_or_number(text, "s")
        .filter(|duration| range.contains(duration))
        .ok_or("expected a duration from 100ms to 1h, such as 3s")
}

/// Parses a duration. A number without a unit is in minutes.
pub fn parse_minutes(text: &str) -> Result<Duration, &'static str> {
    duration_or_number(text, "m").ok_or("expected a duration such as 90s or 15m")
}

/// Parses how long a command waits, up to 30 days. A number without a unit is in seconds.
pub fn wait_time(text: &str) -> Result<Duration, &'static str> {
    duration_or_number(text, "s")
        .filter(|time| *time <= WAIT_MAX)
        .ok_or("expected a duration such as 90s or 10m, at most 30d")
}

/// Parses a duration, or a number that is in `unit`.
pub fn duration_or_number(text: &str, unit: &str) -> Option<Duration> {
    let millis = duration_ms(text).or_else(|| duration_ms(&format!("{text}{unit}")))?;
    Some(Duration::from_millis(millis.unsigned_abs()))
}

/// Parses a duration of days, hours, minutes and seconds, such as `1d12h`.
pub fn duration_ms(text: &str) -> Option<i64> {
    // Reject other formats that jiff accepts: signed durations, and `10:00:00`, which looks like a
    // time of day.
    if !text.chars().all(|c| c.is_ascii_alphanumeric() || c == '.') {
        return None;
    }

    let span = SpanParser::new().parse_span(text).ok()?;
    // Days are the largest supported unit. The conversion below rejects months and years, but would
    // accept weeks.
    if span.get_weeks() != 0 {
        return None;
    }

    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    duration.as_millis().try_into().ok()
}

/// Parses a date with an optional time and an optional time zone.
fn date_ms(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text).ok()?;
    // Reject an hour without minutes, such as `2026-12-01T10`.
    if pieces.time().is_some() && !text.contains(':') {
        return None;
    }

    let zone = match pieces.to_numeric_offset() {
        Some(offset) => TimeZone::fixed(offset),
        None => pieces.to_time_zone().ok()?.unwrap_or(TimeZone::UTC),
    };
    let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    Some(zone.to_timestamp(time).ok()?.as_millisecond())
}

/// Fails if an offset is probably a Unix timestamp without its `@`: it is large enough to be one,
/// and is after the end of all partitions.
pub fn reject_timestamp_as_offset(
    offset: i64,
    end_offsets: impl IntoIterator<Item = i64>,
) -> Result<(), CommandError> {
    let looks_like_timestamp = offset >= SECONDS_MIN;
    if looks_like_timestamp && end_offsets.into_iter().all(|end| offset > end) {
        return Err(offset_after_end(offset));
    }
    Ok(())
}

/// Returns the error for an offset after the end of all partitions.
pub fn offset_after_end(offset: i64) -> CommandError {
    let advice = match offset {
        MILLISECONDS_MIN.. => format!("If this is a time in milliseconds, use @{offset}"),
        SECONDS_MIN.. => format!("If this is a time in seconds, use @{offset}000"),
        _ => "For the end of each partition, use 'end'".to_owned(),
    };
    CommandError::Usage(format!(
        "all partitions end before offset {offset}. {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_not_taken_for_offsets() {
        assert!(reject_timestamp_as_offset(1_798_126_020_000, [0, 7]).is_err());
        assert!(reject_timestamp_as_offset(1_798_126_020_000, [0, 2_000_000_000_000]).is_ok());
        assert!(reject_timestamp_as_offset(1_798_126_020, [0, 7]).is_err());
        assert!(reject_timestamp_as_offset(1000, [0, 7]).is_ok());
        assert_eq!(parse_time("@1798126020000"), Ok(1_798_126_020_000));
    }

    #[test]
    fn measurements_have_a_limited_duration() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_seconds("3s"), Ok(Duration::from_secs(3)));
        for text in ["-1", "0", "NaN", "1e30", "2h", "10x"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_and_dates_are_parsed() {
        assert_eq!(duration_ms("1d12h"), Some(129_600_000));
        assert_eq!(duration_ms("90s"), Some(90_000));
        assert_eq!(duration_ms("250ms"), Some(250));
        for text in ["", "2 hours", "1w", "1mo", "-1h", "10:00:00"] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
        assert_eq!(parse_minutes("15"), parse_minutes("900s"));
        assert!(parse_time("now").is_ok());

        let ten = Some(1_796_119_200_000_i64);
        for text in [
            "2026-12-01T10:00",
            "2026-12-01 10:00:00.0",
            "2026-12-01T12:00+02:00",
            "2026-12-01T05:00:00-0500",
        ] {
            assert_eq!(date_ms(text), ten, "{text}");
        }
        assert_eq!(date_ms("2026-12-01"), ten.map(|ten| ten - 36_000_000));

        for text in [
            "",
            "yesterday",
            "2026-12",
            "2026-12-01T10",
            "2026-13-01",
            "10:00",
        ] {
            assert_eq!(date_ms(text), None, "{text}");
        }
    }
}
