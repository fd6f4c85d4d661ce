//! Values with units, such as `retention.ms=7d` or `segment.bytes=256MiB`.

use super::connection::key_value;
use super::times::duration_ms;

/// Binary and decimal units, as in GNU coreutils.
const SIZES: [(&str, i64); 9] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("kB", 1000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("K", 1 << 10),
    ("M", 1 << 20),
    ("G", 1 << 30),
];

/// Parses `KEY=VALUE`. If the key ends in `.ms` or `.bytes`, converts a value with a unit to
/// milliseconds or bytes. Other values are passed to the broker unchanged.
pub fn config(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_value(text)?;
    let (converted, units) = match key.rsplit('.').next() {
        Some("ms") => (duration_ms(&value), "d, h, m, s or ms".to_owned()),
        Some("bytes") => (size_bytes(&value), size_units()),
        _ => return Ok((key, value)),
    };

    let has_unit =
        value.starts_with(|c: char| c.is_ascii_digit()) && value.ends_with(char::is_alphabetic);
    match converted {
        Some(number) => Ok((key, number.to_string())),
        // An invalid number or unit, such as `7x`.
        None if has_unit => Err(format!(
            "expected a whole number, optionally with a unit: {units}"
        )),
        // A plain number such as `-1`, or other text, which the broker validates.
        None => Ok((key, value)),
    }
}

/// Parses a number of bytes, optionally with a unit.
pub fn bytes(text: &str) -> Result<i64, String> {
    match text.parse().ok().or_else(|| size_bytes(text)) {
        Some(bytes) if bytes >= 0 => Ok(bytes),
        _ => {
            let units = size_units();
            Err(format!(
                "expected a number of bytes, optionally with a unit: {units}"
            ))
        }
    }
}

/// Parses a number of bytes with a unit.
pub fn size_bytes(text: &str) -> Option<i64> {
    let (unit, factor) = SIZES.iter().find(|(unit, _)| text.ends_with(unit))?;
    let count: i64 = text.strip_suffix(unit)?.trim_end().parse().ok()?;
    count.checked_mul(*factor)
}

/// Lists the units of sizes for an error message.
fn size_units() -> String {
    SIZES.map(|(unit, _)| unit).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_to_the_unit_of_the_config() {
        let value = |text| config(text).unwrap().1;
        assert_eq!(value("retention.ms=7d"), "604800000");
        assert_eq!(value("retention.ms=-1"), "-1");
        assert_eq!(value("segment.bytes=256MiB"), "268435456");
        assert_eq!(value("max.message.bytes=2MB"), "2000000");

        assert!(config("retention.bytes=9999999999G").is_err());
        assert!(
            config("retention.ms=1w")
                .unwrap_err()
                .contains("d, h, m, s")
        );
        assert_eq!(value("cleanup.policy=7d"), "7d");
    }
}
