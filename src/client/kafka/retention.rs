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

    // If the resource does not set the config, a reset changes nothing.
    let is_inherited = config.is_some_and(|config| config.source != own_source);
    if value.is_none() && is_inherited {
        return None;
    }

    let new = match value {
        Some(value) => Some(value.to_owned()),
        None => value_after_reset(config, own_source, default),
    };
    let Some(new) = new else {
        return Some(format!(
            "resetting {key} can delete records, because the value that then applies is unknown"
        ));
    };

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

/// Returns the value of the next level, or Kafka's `default` if the synonyms list no other level.
/// Returns `None` if that value is unknown.
fn value_after_reset(
    config: Option<&ConfigEntry>,
    own_source: ConfigSource,
    default: &str,
) -> Option<String> {
    // The synonyms of a cluster-wide default do not include the configuration files of the brokers.
    if own_source == ConfigSource::BrokerDefault {
        return None;
    }

    let next_level = inherited(config?, own_source);
    Some(next_level.unwrap_or_else(|| default.to_owned()))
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
fn inherited(config: &ConfigEntry, own_source: ConfigSource) -> Option<String> {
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
