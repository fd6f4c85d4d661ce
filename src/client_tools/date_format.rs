//! Dates in the patterns of Java's `SimpleDateFormat`.

use ottla_client::time::utc_fields;

/// Formats a timestamp in UTC. Supports the letters for numbers: `y`, `M`, `d`, `H`, `m`, `s` and `S`.
pub fn format_date(pattern: &str, timestamp_ms: i64) -> String {
    let [year, month, day, hour, minute, second, ms] = utc_fields(timestamp_ms);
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
        let tail = rest.trim_start_matches(letter);
        let width = (rest.len() - tail.len()) / letter.len_utf8();
        rest = tail;
        let value = match letter {
            'y' if width == 2 => year % 100,
            'y' => year,
            'M' => month,
            'd' => day,
            'H' => hour,
            'm' => minute,
            's' => second,
            'S' => ms,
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
        let format = |pattern| format_date(pattern, 1_796_119_205_007);
        assert_eq!(format("yyyy-MM-dd HH:mm:ss:SSS"), "2026-12-01 10:00:05:007");
        assert_eq!(format("d.M.yy 'at' H''"), "1.12.26 at 10'");
    }
}
