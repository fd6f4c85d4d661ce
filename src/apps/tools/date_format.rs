//! Dates in the patterns of Java's `SimpleDateFormat`.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Formats a timestamp in the local time zone. Supports the letters for numbers: `y`, `M`, `d`,
/// `H`, `m`, `s` and `S`.
pub fn format_date(pattern: &str, timestamp_ms: i64) -> String {
    format_in_zone(pattern, timestamp_ms, &TimeZone::system())
}

/// Formats a timestamp in `zone`. A timestamp outside the supported date range is printed as a
/// number.
fn format_in_zone(pattern: &str, timestamp_ms: i64, zone: &TimeZone) -> String {
    let Ok(timestamp) = Timestamp::from_millisecond(timestamp_ms) else {
        return timestamp_ms.to_string();
    };
    let time = zone.to_datetime(timestamp);

    let mut text = String::new();
    let mut rest = pattern;
    while let Some(letter) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix('\'') {
            let (literal, tail) = split_quoted(quoted);
            text.push_str(literal);
            rest = tail;
            continue;
        }

        // The number of repetitions of a letter is the minimum width of its field.
        let tail = rest.trim_start_matches(letter);
        let width = (rest.len() - tail.len()) / letter.len_utf8();
        match field(time, letter, width) {
            Some(value) => text.push_str(&format!("{value:0width$}")),
            // Separators and unsupported letters are copied unchanged.
            None => text.extend(std::iter::repeat_n(letter, width)),
        }
        rest = tail;
    }
    text
}

/// Splits the text after an opening quote into the literal and the rest of the pattern. Two quotes
/// stand for one.
fn split_quoted(quoted: &str) -> (&str, &str) {
    let (literal, tail) = quoted.split_once('\'').unwrap_or((quoted, ""));
    let literal = if literal.is_empty() { "'" } else { literal };
    (literal, tail)
}

/// Returns the part of `time` that `width` repetitions of `letter` select, if any.
fn field(time: DateTime, letter: char, width: usize) -> Option<i16> {
    Some(match letter {
        // `yy` is the year without its century.
        'y' if width == 2 => time.year() % 100,
        'y' => time.year(),
        'M' => time.month().into(),
        'd' => time.day().into(),
        'H' => time.hour().into(),
        'm' => time.minute().into(),
        's' => time.second().into(),
        'S' => time.millisecond(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_formatted() {
        let format = |pattern| format_in_zone(pattern, 1_796_119_205_007, &TimeZone::UTC);
        assert_eq!(format("yyyy-MM-dd HH:mm:ss:SSS"), "2026-12-01 10:00:05:007");
        assert_eq!(format("d.M.yy 'at' H''"), "1.12.26 at 10'");

        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a time zone");
        assert_eq!(format_in_zone("HH:mm", 1_796_119_205_007, &berlin), "11:00");
    }
}
