//! Recognizes config changes that make the brokers delete records.
//!
//! A config can be set at several *levels*. In order of precedence, these are the topic, one
//! broker, the cluster-wide default, the broker's configuration file and the built-in default. The
//! *synonyms* of a config list its values at these levels. A *reset* removes the value of one
//! level.

use crate::configs::{ConfigEntry, ConfigSource};

/// Topic configs that control retention, with Kafka's defaults. The corresponding broker configs
/// have the prefix `log.`.
const RETENTION: [(&str, &str); 4] = [
    ("retention.ms", "604800000"),
    ("retention.bytes", "-1"),
    ("cleanup.policy", "delete"),
    ("remote.storage.enable", "false"),
];

/// Describes a change that lowers the retention, adds a cleanup policy or disables tiering. An
/// unknown old value counts as unlimited.
///
/// Returns `None` if the change deletes no records. `config` is the current entry for `key`, and
/// `value` is the new value, or `None` for a reset. `own_source` is the level that is being
/// changed, such as `ConfigSource::Topic` for a topic. After a reset, the value of the next level
/// applies.
pub fn describe_loss(
    key: &str,
    config: Option<&ConfigEntry>,
    value: Option<&str>,
    own_source: ConfigSource,
) -> Option<String> {
    let name = key.strip_prefix("log.").unwrap_or(key);
    let (_, default) = RETENTION
        .iter()
        .find(|(retention_key, _)| *retention_key == name)?;

    let new = match value {
        Some(value) => value.to_owned(),
        None => match effect_of_reset(config, own_source, default) {
            ResetEffect::NoChange => return None,
            ResetEffect::NewValue(value) => value,
            ResetEffect::Unknown => {
                return Some(format!(
                    "resetting {key} can delete records, because the value that then applies is \
                     unknown"
                ));
            }
        },
    };

    // An unknown old value is represented by an empty string.
    let old = config
        .and_then(|config| config.value.as_deref())
        .unwrap_or_default();
    if !keeps_fewer_records(name, old, &new) {
        return None;
    }

    let from = if old.is_empty() {
        String::new()
    } else {
        format!(" from {old}")
    };
    Some(format!("changing {key}{from} to {new} can delete records"))
}

/// How a reset affects the value of a config.
enum ResetEffect {
    /// The level that is reset does not set the config.
    NoChange,
    /// The value of the next level applies, or Kafka's default if no other level has one.
    NewValue(String),
    /// The value of the next level cannot be determined.
    Unknown,
}

/// Returns the effect of removing the value of the level `own_source`.
fn effect_of_reset(
    config: Option<&ConfigEntry>,
    own_source: ConfigSource,
    default: &str,
) -> ResetEffect {
    let Some(config) = config else {
        return ResetEffect::Unknown;
    };
    if config.source != own_source {
        return ResetEffect::NoChange;
    }
    // The synonyms of a cluster-wide default do not include the configuration files of the brokers.
    if own_source == ConfigSource::BrokerDefault {
        return ResetEffect::Unknown;
    }

    let next_value = value_of_next_level(config, own_source);
    ResetEffect::NewValue(next_value.unwrap_or_else(|| default.to_owned()))
}

/// Compares two values of a config in [`RETENTION`]. `old` is empty if it is unknown.
fn keeps_fewer_records(name: &str, old: &str, new: &str) -> bool {
    match name {
        // Each of the two policies removes records that the other one keeps, so adding either is a
        // loss.
        "cleanup.policy" => ["compact", "delete"]
            .iter()
            .any(|policy| new.contains(policy) && !old.contains(policy)),
        // Disabling tiered storage drops the records that only the remote storage has.
        "remote.storage.enable" => new.trim().eq_ignore_ascii_case("false") && old != "false",
        _ => {
            // `retention.ms` or `retention.bytes`. Neither -1 nor an unknown value parses, so both
            // count as unlimited.
            let limit = |text: &str| text.trim().parse::<u64>().unwrap_or(u64::MAX);
            limit(new) < limit(old)
        }
    }
}

/// Returns the value that applies once `own_source` no longer sets the config, in the unit of the
/// config.
fn value_of_next_level(config: &ConfigEntry, own_source: ConfigSource) -> Option<String> {
    let synonym = config
        .synonyms
        .iter()
        .find(|synonym| synonym.source != own_source)?;
    let value = synonym.value.as_deref()?;

    let unit_ms = match synonym.name.as_str() {
        "log.retention.hours" => 3_600_000,
        "log.retention.minutes" => 60_000,
        _ => return Some(value.to_owned()),
    };
    let units: i64 = value.parse().ok()?;
    Some(units.saturating_mul(unit_ms).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_that_keep_fewer_records_are_losses() {
        for (key, old, new, is_loss) in [
            ("retention.ms", "5000", Some("1000"), true),
            ("retention.ms", "5000", Some("-1"), false),
            ("retention.ms", "5000", None, false),
            ("retention.ms", "-1", None, true),
            ("log.retention.bytes", "-1", Some("1000"), true),
            ("cleanup.policy", "compact", None, true),
            ("cleanup.policy", "delete", Some("compact"), true),
            ("cleanup.policy", "compact,delete", Some("compact"), false),
            ("remote.storage.enable", "true", Some("false"), true),
            ("remote.storage.enable", "true", None, true),
            ("remote.storage.enable", "false", Some("false"), false),
            ("remote.storage.enable", "false", Some("true"), false),
            ("segment.ms", "5000", Some("1000"), false),
        ] {
            let config = ConfigEntry {
                name: key.to_owned(),
                value: Some(old.to_owned()),
                source: ConfigSource::Topic,
                is_sensitive: false,
                synonyms: Vec::new(),
            };

            let loss = describe_loss(key, Some(&config), new, ConfigSource::Topic);
            assert_eq!(loss.is_some(), is_loss, "{key} from {old} to {new:?}");
        }
    }

    #[test]
    fn a_reset_to_an_unknown_value_is_a_loss() {
        let config = ConfigEntry {
            name: "log.retention.bytes".to_owned(),
            value: Some("-1".to_owned()),
            source: ConfigSource::BrokerDefault,
            is_sensitive: false,
            synonyms: Vec::new(),
        };

        assert!(
            describe_loss(
                &config.name,
                Some(&config),
                None,
                ConfigSource::BrokerDefault
            )
            .is_some()
        );
        assert!(describe_loss("retention.bytes", None, None, ConfigSource::Topic).is_some());
    }
}
