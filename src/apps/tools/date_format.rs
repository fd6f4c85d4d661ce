//! Dates in the patterns of Java's `SimpleDateFormat`.

use jiff::Timestamp;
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
        if letter == '\'' {
            // Quoted text; two quotes stand for one.
            let quoted = rest.get(1..).unwrap_or_default();
            let (literal, tail) = quoted.split_once('\'').unwrap_or((quoted, ""));
            text.push_str(if literal.is_empty() { "'" } else { literal });
            rest = tail;
            continue;
        }

        // The number of repetitions of a letter is the minimum width of its field.
        let tail = rest.trim_start_matches(letter);
        let width = (rest.len() - tail.len()) / letter.len_utf8();
        rest = tail;

        let value = match letter {
            // `yy` is the year without its century.
            'y' if width == 2 => time.year() % 100,
            'y' => time.year(),
            'M' => time.month().into(),
            'd' => time.day().into(),
            'H' => time.hour().into(),
            'm' => time.minute().into(),
            's' => time.second().into(),
            'S' => time.millisecond(),
            // Separators and unsupported letters are copied unchanged.
            other => {
                text.extend(std::iter::repeat_n(other, width));
                continue;
            }
        };
        text.push_str(&format!("{value:0width$}"));
    }
    text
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
