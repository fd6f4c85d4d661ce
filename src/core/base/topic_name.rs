//! Validation of topic names.
//!
//! Topic names are used in directory names, which limit their length and characters.

use crate::limits::TOPIC_NAME_LENGTH_MAX;
use crate::quote;

/// Returns why a topic name is invalid, as a message for the client, or `None` if it is valid.
pub fn problem(name: &str) -> Option<String> {
    if name.is_empty() {
        return Some("Topic name is invalid: the empty string is not allowed".to_owned());
    }
    if name == "." || name == ".." {
        return Some(format!("Topic name is invalid: '{name}' is not allowed"));
    }

    if name.len() > TOPIC_NAME_LENGTH_MAX {
        return Some(format!(
            "Topic name is invalid: the length of '{}' is longer than the max allowed length \
             {TOPIC_NAME_LENGTH_MAX}",
            quote::name(name)
        ));
    }

    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if !name.chars().all(is_legal) {
        return Some(format!(
            "Topic name is invalid: '{name}' contains one or more characters other than ASCII \
             alphanumerics, '.', '_' and '-'"
        ));
    }

    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_can_be_directories_are_names() {
        for name in ["a", "a.b_c-D9", "__consumer_offsets", &"x".repeat(249)] {
            assert_eq!(problem(name), None, "{name}");
        }
        for name in ["", ".", "..", "a b", "a/b", "ä", "a\0", &"x".repeat(250)] {
            assert!(problem(name).is_some(), "{name}");
        }
    }
}
