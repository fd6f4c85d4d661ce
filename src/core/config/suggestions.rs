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
    // `row[n]` is the distance between the characters of `from` seen so far and the first `n`
    // characters of `to`.
    let mut row: Vec<usize> = (0..=to.chars().count()).collect();

    for (index, from_char) in from.chars().enumerate() {
        let mut distance = index + 1;
        let mut next_row = vec![distance];

        let previous_cells = row.iter().zip(row.iter().skip(1));
        for ((diagonal, above), to_char) in previous_cells.zip(to.chars()) {
            let by_insertion = distance + 1;
            let by_deletion = above + 1;
            let by_substitution = diagonal + usize::from(from_char != to_char);

            distance = by_insertion.min(by_deletion).min(by_substitution);
            next_row.push(distance);
        }
        row = next_row;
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
