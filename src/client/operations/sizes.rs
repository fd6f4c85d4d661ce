//! Sizes as text, for the command line and the console.

const UNITS: &[&str] = &["KiB", "MiB", "GiB", "TiB", "PiB"];

/// Formats a number of bytes with a binary unit.
pub fn size(bytes: i64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for next in UNITS {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = next;
    }

    let digits = if unit == "B" || value >= 100.0 { 0 } else { 1 };
    format!("{value:.digits$} {unit}")
}

/// Like [`size`], for an unsigned number.
pub fn bytes_text(bytes: u64) -> String {
    size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_have_a_unit() {
        assert_eq!(size(1000), "1000 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(300 << 30), "300 GiB");
    }
}
