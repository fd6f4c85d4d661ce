//! The configs that `kafka-configs --alter` sets and deletes.

use std::collections::BTreeMap;

use ottla_config::properties;

use crate::{Options, Stop, bail};

/// The configs to set, with their values, and the keys of the configs to delete.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub set: BTreeMap<String, String>,
    pub deleted: Vec<String>,
}

impl Changes {
    pub fn new(options: &Options) -> Result<Self, Stop> {
        let add_config = options.value("add-config");
        let add_config_file = options.value("add-config-file");
        let set = match (add_config, add_config_file) {
            (Some(_), Some(_)) => {
                bail!("--add-config and --add-config-file exclude each other");
            }
            (Some(text), None) => parse(text)?,
            (None, Some(path)) => read_file(path)?,
            (None, None) if options.has("delete-config") => BTreeMap::new(),
            (None, None) => {
                bail!(
                    "Specify the changes with --add-config, --add-config-file or --delete-config"
                );
            }
        };

        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '$' | '.' | '_' | '-');
        if let Some(key) = set.keys().find(|key| !key.chars().all(is_legal)) {
            bail!("Invalid character found for config key: {key}");
        }

        let deleted = options
            .values("delete-config")
            .flat_map(|keys| keys.split(','))
            .map(|key| key.trim().to_owned())
            .filter(|key| !key.is_empty())
            .collect();
        Ok(Self { set, deleted })
    }

    /// Returns the keys of all configs that are set or deleted.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.set.keys().chain(&self.deleted).map(String::as_str)
    }
}

/// Reads the configs in a properties file.
fn read_file(path: &str) -> Result<BTreeMap<String, String>, Stop> {
    let bytes = std::fs::read(path).map_err(|error| Stop::Failed(format!("{path}: {error}")))?;
    let entries = properties::parse(&properties::latin1(&bytes))
        .map_err(|error| Stop::Failed(format!("{path}: {error}")))?;
    Ok(entries
        .into_iter()
        .map(|entry| (entry.key, entry.value))
        .collect())
}

/// Parses `key=value,key=[value,value]`. As in Kafka's tool, all brackets are removed, even in the
/// middle of a value.
fn parse(text: &str) -> Result<BTreeMap<String, String>, Stop> {
    // Java's `split` drops empty items at the end.
    let text = text.trim_end_matches(',');

    let mut configs = BTreeMap::new();
    for (item, number) in split_outside_brackets(text, ',').into_iter().zip(1..) {
        let [key, value] = split_outside_brackets(item, '=')[..] else {
            // The message gives the number of the item instead of its text. In
            // `ssl.key.password=ab,cd`, the invalid item `cd` is a part of the password.
            bail!(
                "Invalid entity config in item {number}: expected key=value, or key=[value,value] \
                 for a value with commas"
            );
        };
        let value = value.replace(['[', ']'], "");
        configs.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    Ok(configs)
}

/// Splits `text` at each `separator` that is not between `[` and `]`. Brackets do not nest.
fn split_outside_brackets(text: &str, separator: char) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut part_start = 0;
    let mut is_in_brackets = false;
    for (index, character) in text.char_indices() {
        match character {
            '[' => is_in_brackets = true,
            ']' => is_in_brackets = false,
            _ => {}
        }
        if character == separator && !is_in_brackets {
            parts.extend(text.get(part_start..index));
            part_start = index + separator.len_utf8();
        }
    }

    parts.extend(text.get(part_start..));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_group_values() {
        let parsed = parse("a=1, b = [x,y=z] ,c=,").expect("parsed");
        let expected = [("a", "1"), ("b", "x,y=z"), ("c", "")];
        assert_eq!(
            parsed,
            expected
                .map(|(key, value)| (key.into(), value.into()))
                .into()
        );

        for invalid in ["", "a", "a=b=c", "a=1,,b=2"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn an_invalid_item_is_not_quoted() {
        let Err(Stop::Failed(message)) = parse("ssl.key.password=ab,s3cret") else {
            panic!("the item was accepted");
        };
        assert!(
            message.contains("item 2") && !message.contains("s3cret"),
            "{message}"
        );
    }
}
