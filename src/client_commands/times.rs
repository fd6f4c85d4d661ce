//! Times that people enter: `2h` for two hours ago, or `2026-12-01T10:00`.

use std::time::Duration;

use ottla_client::time::{now_ms, utc_ms};

use super::CommandError;

/// Larger numbers can be times in seconds and in milliseconds: both are in September 2001.
const SECONDS_MIN: i64 = 1_000_000_000;
const MILLISECONDS_MIN: i64 = SECONDS_MIN * 1000;

/// Parses a time, and returns milliseconds since the epoch. Without a time zone, it is in UTC. `@`
/// precedes a time in milliseconds.
pub fn parse_time(text: &str) -> Result<i64, String> {
    let ago = duration_ms(text).map(|duration_ms| now_ms() - duration_ms);
    let timestamp = || text.strip_prefix('@')?.parse().ok();
    ago.or_else(|| date_ms(text)).or_else(timestamp).ok_or_else(|| {
        format!("'{text}' is not a time. Examples: 2h, 1d12h, 2026-12-01, 2026-12-01T10:00, 2026-12-01T10:00+02:00, @MILLIS")
    })
}

/// Fails if an offset is after the end of all partitions and looks like a time.
pub fn check_offset(offset: i64, mut ends: impl Iterator<Item = i64>) -> Result<(), CommandError> {
    if offset < SECONDS_MIN || ends.any(|end| offset <= end) {
        return Ok(());
    }
    Err(offset_after_end(offset))
}

/// Error for an offset after the end of all partitions.
pub fn offset_after_end(offset: i64) -> CommandError {
    let advice = match offset {
        MILLISECONDS_MIN.. => format!("If this is a time in milliseconds, use @{offset}"),
        SECONDS_MIN.. => format!("If this is a time in seconds, use @{offset}000"),
        _ => "For the end of each partition, use 'end'".to_owned(),
    };
    CommandError::Usage(format!("all partitions end before offset {offset}. {advice}"))
}

/// Parses the duration of a measurement.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let seconds = text
        .parse()
        .ok()
        .filter(|seconds| (0.1..=3600.0).contains(seconds));
    let seconds = seconds.ok_or("expected a number of seconds from 0.1 to 3600")?;
    Ok(Duration::from_secs_f64(seconds))
}

/// Parses a duration of days, hours, minutes and seconds, such as `1d12h`.
pub fn duration_ms(text: &str) -> Option<i64> {
    let mut rest = text;
    let mut total = 0_i64;
    while !rest.is_empty() {
        let (count, tail) = rest.split_at_checked(rest.find(|c: char| !c.is_ascii_digit())?)?;
        let (unit_ms, after) = [
            ("ms", 1),
            ("d", 86_400_000),
            ("h", 3_600_000),
            ("m", 60_000),
            ("s", 1000),
        ]
        .iter()
        .find_map(|(unit, unit_ms)| Some((*unit_ms, tail.strip_prefix(unit)?)))?;
        total = total.checked_add(count.parse::<i64>().ok()?.checked_mul(unit_ms)?)?;
        rest = after;
    }
    (!text.is_empty()).then_some(total)
}

/// Parses a date with an optional time and an optional time zone.
fn date_ms(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let (time, zone_minutes) = match time.rfind(['+', '-', 'Z']) {
        Some(at) => (time.get(..at)?, zone_minutes(time.get(at..)?)?),
        None => (time, 0),
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let millisecond = format!("{fraction:0<3}").get(..3)?.parse().ok()?;
    let mut fields = [0; 7];
    let parts = date.split('-').chain(time.split(':'));
    let mut count = 0;
    for (field, part) in fields.iter_mut().zip(parts) {
        *field = part.parse().ok()?;
        count += 1;
    }
    fields[6] = millisecond;
    let is_complete = date.split('-').count() == 3 && (5..=6).contains(&count);
    is_complete
        .then(|| utc_ms(fields))?
        .map(|time_ms| time_ms - zone_minutes * 60_000)
}

/// Parses `Z`, `+02:00`, `+0200` or `+02`.
fn zone_minutes(text: &str) -> Option<i64> {
    let digits = text.get(1..)?.replace(':', "");
    let minutes = |digits: &str| {
        let hours: i64 = digits.get(..2)?.parse().ok()?;
        let minutes: i64 = digits
            .get(2..)
            .filter(|minutes| !minutes.is_empty())
            .unwrap_or("0")
            .parse()
            .ok()?;
        Some(hours * 60 + minutes)
    };
    match text.chars().next()? {
        'Z' if digits.is_empty() => Some(0),
        '+' => minutes(&digits),
        '-' => minutes(&digits).map(|minutes| -minutes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_not_taken_for_offsets() {
        assert!(check_offset(1_798_126_020_000, [0, 7].into_iter()).is_err());
        assert!(check_offset(1_798_126_020_000, [0, 2_000_000_000_000].into_iter()).is_ok());
        assert!(check_offset(1_798_126_020, [0, 7].into_iter()).is_err());
        assert!(check_offset(1000, [0, 7].into_iter()).is_ok());
        assert_eq!(parse_time("@1798126020000"), Ok(1_798_126_020_000));
    }

    #[test]
    fn measurements_have_a_limited_duration() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        for text in ["-1", "0", "NaN", "1e30", "10s"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_and_dates_are_parsed() {
        assert_eq!(duration_ms("1d12h"), Some(129_600_000));
        assert_eq!(duration_ms("90s"), Some(90_000));
        assert_eq!(duration_ms("250ms"), Some(250));
        assert_eq!(duration_ms("2 hours"), None);
        let ten = utc_ms([2026, 12, 1, 10, 0, 0, 0]);
        for text in [
            "2026-12-01T10:00",
            "2026-12-01 10:00:00.0",
            "2026-12-01T12:00+02:00",
            "2026-12-01T05:00:00-0500",
        ] {
            assert_eq!(date_ms(text), ten, "{text}");
        }
        assert_eq!(date_ms("2026-12-01"), ten.map(|ten| ten - 36_000_000));
        for text in ["", "yesterday", "2026-12", "2026-12-01T10", "2026-13-01", "10:00"] {
            assert_eq!(date_ms(text), None, "{text}");
        }
    }
}
