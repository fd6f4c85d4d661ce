//! Limits for the text of clients in error messages and log lines.

use std::borrow::Cow;

/// Longer than any valid topic name.
const NAME_BYTES_MAX: usize = 255;
/// Length to which a longer name is shortened.
const PREFIX_BYTES: usize = 32;

/// Returns a name for an error message, or its beginning if it is very long.
///
/// A name can have 32 KiB. A request contains it once, but the response repeats the message for
/// each partition.
pub fn name(name: &str) -> Cow<'_, str> {
    if name.len() <= NAME_BYTES_MAX {
        Cow::Borrowed(name)
    } else {
        at_most(name, PREFIX_BYTES)
    }
}

/// Replaces everything after the first `bytes_max` bytes with an ellipsis.
pub fn at_most(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        Cow::Borrowed(text)
    } else {
        let prefix = &text[..text.floor_char_boundary(bytes_max)];
        Cow::Owned(format!("{prefix}..."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_names_are_shortened() {
        assert_eq!(name(&"a".repeat(255)).len(), 255);
        assert_eq!(name(&"€".repeat(100)), format!("{}...", "€".repeat(10)));
    }
}
