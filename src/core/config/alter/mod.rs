//! Validation of configuration changes before they are written to the metadata log, with Kafka's
//! error codes and messages.
//!
//! The controller calls [`apply`] and one of the `validate_*` functions. Changes of broker keys are
//! first validated by the broker that receives the request ([`validate_broker`]), because only that
//! broker knows its own `server.properties`.

mod broker;
pub mod client_metrics;
mod group;
mod topic;

use std::collections::{HashMap, HashSet};

use super::def::Kind;
use super::defs::{self, Scope};
use super::error::ConfigError;

pub(super) use broker::{is_cluster_listener_key, is_security_key};
pub use broker::{validate_broker, validate_broker_op, validate_broker_values};
pub use client_metrics::validate_client_metrics;
pub use group::validate_group;
pub use topic::validate_topic;

/// Operation of an incremental change on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Set,
    Delete,
    /// Adds values to a list.
    Append,
    /// Removes values from a list.
    Subtract,
}

impl Op {
    pub const fn from_code(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }

    /// Name of the operation in Kafka's error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Delete => "DELETE",
            Self::Append => "APPEND",
            Self::Subtract => "SUBTRACT",
        }
    }
}

/// One change of an IncrementalAlterConfigs request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub op: Op,
    /// `None` only for [`Op::Delete`].
    pub value: Option<String>,
}

/// Maximum length of a value in a config record.
const VALUE_LENGTH_MAX: usize = i16::MAX as usize;

/// Returns the value of a key after a change, or `None` if the key is no longer set.
pub fn apply(
    scope: Scope,
    current: Option<&str>,
    change: &Change,
) -> Result<Option<String>, ConfigError> {
    let value = change.value.as_deref().unwrap_or_default();
    let after = match change.op {
        Op::Set => value.to_owned(),
        Op::Delete => return Ok(None),
        Op::Append => append(list_items(scope, current, change)?, value),
        Op::Subtract => subtract(list_items(scope, current, change)?, value),
    };

    // Kafka measures the length of the Java string.
    if after.encode_utf16().count() > VALUE_LENGTH_MAX {
        return Err(ConfigError::invalid(format!(
            "The configuration value cannot be added because it exceeds the maximum value size of \
             {VALUE_LENGTH_MAX} bytes."
        )));
    }

    Ok(Some(after))
}

/// Returns the items of the list that an `APPEND` or a `SUBTRACT` changes. A key that is not set
/// starts with its default.
fn list_items<'a>(
    scope: Scope,
    current: Option<&'a str>,
    change: &Change,
) -> Result<Vec<&'a str>, ConfigError> {
    // Kafka's controller supports these operations only for topic and broker keys.
    let def = match scope {
        Scope::Topic | Scope::Broker => defs::find(scope, &change.key),
        Scope::Group | Scope::ClientMetrics => None,
    };
    let Some(def) = def.filter(|def| def.kind == Kind::List) else {
        return Err(ConfigError::invalid(format!(
            "Can't {} to key {} because its type is not LIST.",
            change.op.name(),
            change.key
        )));
    };

    let text = current.or(def.default.value()).unwrap_or_default();
    Ok(text.split(',').filter(|item| !item.is_empty()).collect())
}

/// Adds the items of `value` that the list does not contain yet.
fn append<'a>(mut items: Vec<&'a str>, value: &'a str) -> String {
    let mut seen: HashSet<&str> = items.iter().copied().collect();
    for item in value.split(',') {
        let is_new = seen.insert(item);
        if is_new {
            items.push(item);
        }
    }

    items.join(",")
}

/// Removes the first occurrence of each item of `value`. An item that `value` contains twice is
/// removed twice.
fn subtract(items: Vec<&str>, value: &str) -> String {
    let mut removals: HashMap<&str, usize> = HashMap::new();
    for item in value.split(',') {
        *removals.entry(item).or_default() += 1;
    }

    let mut remaining = Vec::new();
    for item in items {
        match removals.get_mut(item) {
            Some(count) if *count > 0 => *count -= 1,
            _ => remaining.push(item),
        }
    }

    remaining.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, op: Op, value: &str) -> Change {
        Change {
            key: key.to_owned(),
            op,
            value: Some(value.to_owned()),
        }
    }

    fn topic(current: Option<&str>, op: Op, value: &str) -> Option<String> {
        apply(Scope::Topic, current, &change("cleanup.policy", op, value)).expect("a list")
    }

    #[test]
    fn lists_are_edited_from_their_default() {
        assert_eq!(
            topic(None, Op::Append, "compact").as_deref(),
            Some("delete,compact")
        );
        assert_eq!(
            topic(Some("compact"), Op::Append, "delete,compact").as_deref(),
            Some("compact,delete")
        );
        assert_eq!(
            topic(Some("compact,delete"), Op::Subtract, "delete,other").as_deref(),
            Some("compact")
        );
        assert_eq!(
            topic(Some("delete"), Op::Subtract, "delete").as_deref(),
            Some("")
        );
        assert_eq!(
            topic(Some("a,b,a"), Op::Subtract, "a").as_deref(),
            Some("b,a")
        );
        assert_eq!(
            topic(Some("a"), Op::Append, "b,b,a,c").as_deref(),
            Some("a,b,c")
        );
        assert_eq!(topic(Some("x"), Op::Set, "y").as_deref(), Some("y"));
        assert_eq!(topic(Some("x"), Op::Delete, ""), None);
    }

    #[test]
    fn other_keys_cannot_be_edited_as_lists() {
        for (scope, key) in [
            (Scope::Topic, "retention.ms"),
            (Scope::Topic, "no.such.key"),
            (Scope::ClientMetrics, "metrics"),
        ] {
            let error = apply(scope, None, &change(key, Op::Append, "a")).expect_err("a refusal");
            assert_eq!(
                error.message,
                format!("Can't APPEND to key {key} because its type is not LIST.")
            );
        }
    }

    #[test]
    fn a_value_has_to_fit_into_a_record() {
        let long = change("cleanup.policy", Op::Set, &"x".repeat(VALUE_LENGTH_MAX + 1));
        assert!(apply(Scope::Topic, None, &long).is_err());
    }
}
