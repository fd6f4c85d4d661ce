//! The configs that `kafka-configs --alter` sets and deletes.

use std::collections::BTreeMap;

use ottla_config::properties;

use crate::{Options, Stop, bail};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub set: BTreeMap<String, String>,
    pub deleted: Vec<String>,
}

impl Changes {
    pub fn new(options: &Options) -> Result<Self, Stop> {
        let set = match (
            options.value("add-config"),
            options.value("add-config-file"),
        ) {
            (Some(_), Some(_)) => {
                bail!("--add-config and --add-config-file exclude each other");
            }
            (Some(text), None) => parse(text)?,
            (None, Some(path)) => {
                let bytes = std::fs::read(path)
                    .map_err(|error| Stop::Failed(format!("{path}: {error}")))?;
                let entries = properties::parse(&properties::latin1(&bytes));
                let entries = entries.map_err(|error| Stop::Failed(format!("{path}: {error}")))?;
                entries
                    .into_iter()
                    .map(|entry| (entry.key, entry.value))
                    .collect()
            }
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
            .flat_map(|keys| keys.split(','));
        let deleted = deleted
            .map(|key| key.trim().to_owned())
            .filter(|key| !key.is_empty());
        Ok(Self {
            set,
            deleted: deleted.collect(),
        })
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.set.keys().chain(&self.deleted).map(String::as_str)
    }
}

/// Parses `key=value,key=[value,value]`. As in Kafka's tool, all brackets are removed, even in the
/// middle of a value.
fn parse(text: &str) -> Result<BTreeMap<String, String>, Stop> {
    // Java's `split` drops empty items at the end.
    let text = text.trim_end_matches(',');
    let pair = |(item, number): (&str, usize)| match split_outside_brackets(item, '=').as_slice() {
        [key, value] => Ok((
            key.trim().to_owned(),
            value.replace(['[', ']'], "").trim().to_owned(),
        )),
        // The item may be the part of a password after a comma, so the message does not quote it.
        _ => Err(Stop::Failed(format!(
            "Invalid entity config in item {number}: expected key=value, or key=[value,value] for \
             a value with commas"
        ))),
    };
    split_outside_brackets(text, ',')
        .into_iter()
        .zip(1..)
        .map(pair)
        .collect()
}

fn split_outside_brackets(text: &str, separator: char) -> Vec<&str> {
    let mut is_inside = false;
    let is_end = |c: char| {
        is_inside = (is_inside || c == '[') && c != ']';
        c == separator && !is_inside
    };
    text.split(is_end).collect()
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
