//! Suggestions for misspelled configuration keys.

use super::defs::{self, Scope};

/// Maximum edit distance between similar keys.
const EDITS_MAX: usize = 2;
/// Minimum length of a key for suggestions; shorter keys resemble too many others.
const KEY_CHARS_MIN: usize = 6;

/// Returns the known key that most resembles `unknown`. For a topic key such as `retention.ms`,
/// this is the corresponding broker key, `log.retention.ms`.
pub(super) fn similar_key(unknown: &str) -> Option<&'static str> {
    let of_topic = format!("log.{unknown}");
    if let Some(def) = defs::broker().find(|def| def.name == of_topic) {
        return Some(def.name);
    }
    nearest_key(unknown, defs::broker().map(|def| def.name))
}

/// Returns the key of a scope that most resembles `key`, or `None` if the scope has `key` itself.
pub fn similar_key_in(scope: Scope, key: &str) -> Option<&'static str> {
    nearest_key(key, defs::all(scope).map(|def| def.name)).filter(|similar| *similar != key)
}

/// Returns the key with the fewest differences, unless it has too many.
pub fn nearest_key<'a>(unknown: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if unknown.chars().count() < KEY_CHARS_MIN {
        return None;
    }
    known
        .map(|name| (edits(unknown, name), name))
        .filter(|(edits, _)| *edits <= EDITS_MAX)
        .min()
        .map(|(_, name)| name)
}

/// Levenshtein distance.
fn edits(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (0..=to.chars().count()).collect();
    for (line, from) in from.chars().enumerate() {
        let mut next = vec![line + 1];
        for ((replaced, removed), to) in row.iter().zip(row.iter().skip(1)).zip(to.chars()) {
            let inserted = next.last().map_or(usize::MAX, |last| last + 1);
            next.push(
                inserted
                    .min(removed + 1)
                    .min(replaced + usize::from(from != to)),
            );
        }
        row = next;
    }
    row.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_keys_find_the_right_one() {
        for (unknown, similar) in [
            ("log.retention.hour", Some("log.retention.hours")),
            ("proces.role", Some("process.roles")),
            ("num.partition", Some("num.partitions")),
            ("retention.ms", Some("log.retention.ms")),
            ("my.own.setting", None),
            ("id", None),
        ] {
            assert_eq!(similar_key(unknown), similar, "{unknown}");
        }
    }

    #[test]
    fn edits_are_counted() {
        for (from, to, count) in [("", "abc", 3), ("abc", "abc", 0), ("kitten", "sitting", 3)] {
            assert_eq!(edits(from, to), count, "{from} {to}");
        }
    }
}
