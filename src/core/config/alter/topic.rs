//! Validation of topic configuration changes.

use std::collections::BTreeMap;

use crate::defs::{self, Scope};
use crate::effective::EffectiveConfig;
use crate::error::ConfigError;
use crate::keys::{self, Key};
use crate::settings::Settings;
use crate::tiered::TierLimits;
use crate::value::parse_value;

/// Validates the complete set of values that are set on a topic. `before` contains the current
/// values.
pub fn validate_topic(
    overrides: &BTreeMap<&str, &str>,
    before: &BTreeMap<&str, &str>,
    effective: &EffectiveConfig,
) -> Result<(), ConfigError> {
    for (name, text) in overrides {
        let Some(def) = defs::find(Scope::Topic, name) else {
            return Err(ConfigError::invalid(format!(
                "Unknown topic config name: {name}"
            )));
        };
        parse_value(def, text)?;
    }

    let topic = effective.topic(overrides.iter().map(|(name, text)| (*name, *text)));
    let lag_min_ms = topic.get(keys::topic::MIN_COMPACTION_LAG_MS);
    let lag_max_ms = topic.get(keys::topic::MAX_COMPACTION_LAG_MS);
    if lag_min_ms > lag_max_ms {
        return Err(ConfigError::invalid(format!(
            "conflict topic config setting min.compaction.lag.ms ({lag_min_ms}) > \
             max.compaction.lag.ms ({lag_max_ms})"
        )));
    }

    validate_tiering(&topic, before, effective)
}

/// Checks that tiered storage can be enabled or disabled as requested.
fn validate_tiering(
    topic: &impl Settings<keys::Topic>,
    before: &BTreeMap<&str, &str>,
    effective: &EffectiveConfig,
) -> Result<(), ConfigError> {
    let was_tiered = before
        .get("remote.storage.enable")
        .is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
    let is_tiered = topic.get(keys::topic::REMOTE_STORAGE_ENABLE);

    if is_tiered && !effective.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        return Err(ConfigError::invalid(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured \
             with remote log storage. Set ottla.tiered.url on the brokers, and \
             remote.log.storage.system.enable=true on dedicated controllers.",
        ));
    }

    if was_tiered && !is_tiered && !topic.get(keys::topic::REMOTE_LOG_DELETE_ON_DISABLE) {
        return Err(ConfigError::invalid(
            "It is invalid to disable remote storage without deleting remote data. If you want to \
             keep the remote data and turn to read only, please set \
             `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable \
             remote storage and delete all remote data, please set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`.",
        ));
    }

    if is_tiered && let Some(conflict) = tiering_conflict(topic) {
        return Err(ConfigError::invalid(conflict));
    }

    Ok(())
}

/// Returns why a topic with these settings cannot use tiered storage.
fn tiering_conflict(topic: &impl Settings<keys::Topic>) -> Option<String> {
    let policies = topic.get(keys::topic::CLEANUP_POLICY);
    if policies.iter().any(|policy| policy != "delete") {
        let why = "Remote log storage only supports topics with cleanup.policy=delete or \
                   cleanup.policy being an empty list.";
        return Some(why.to_owned());
    }

    let size = TierLimits::of_size(topic);
    let time = TierLimits::of_time(topic);
    limits_conflict(topic, size, keys::topic::LOCAL_RETENTION_BYTES, "bytes")
        .or_else(|| limits_conflict(topic, time, keys::topic::LOCAL_RETENTION_MS, "ms"))
}

/// Checks that copy lag ≤ local retention ≤ total retention. The copy lag is the delay before a
/// segment is copied to remote storage, which must happen before the local segment is deleted.
///
/// The function runs once for the size limits and once for the time limits. `unit` is the suffix of
/// their keys, `bytes` or `ms`.
fn limits_conflict(
    topic: &impl Settings<keys::Topic>,
    limits: TierLimits,
    local_key: Key<i64, keys::Topic>,
    unit: &str,
) -> Option<String> {
    let TierLimits {
        retention: total,
        local_retention: local,
        copy_lag,
    } = limits;
    let is_total_limited = total >= 0;
    let is_local_limited = local >= 0;

    let invalid_local =
        |why: String| format!("Invalid value {local} for configuration {local_key}: {why}");
    if is_total_limited && !is_local_limited {
        return Some(invalid_local(format!(
            "Value must not be -1 as retention.{unit} value is set as {total}."
        )));
    }
    if is_total_limited && local > total {
        return Some(invalid_local(format!(
            "Value must not be more than retention.{unit} property value: {total}"
        )));
    }

    if local != total && topic.get(keys::topic::REMOTE_LOG_COPY_DISABLE) {
        return Some(format!(
            "When `remote.log.copy.disable` is set to true, the `{local_key}` and \
             `retention.{unit}` must be set to the identical value because there will be no more \
             logs copied to the remote storage."
        ));
    }

    if is_local_limited && copy_lag > local {
        return Some(format!(
            "Invalid value {copy_lag} for configuration remote.copy.lag.{unit}: Value must not \
             exceed {local_key} (effective value: {local})"
        ));
    }

    None
}

#[cfg(test)]
mod tests {
    use super::super::broker::tests::effective;
    use super::*;

    fn refusal(own: &[(&str, &str)]) -> String {
        let own = own.iter().copied().collect();
        validate_topic(&own, &BTreeMap::new(), &effective(&[]))
            .expect_err("a refusal")
            .message
    }

    #[test]
    fn good_values_pass() {
        let own = BTreeMap::from([
            ("retention.ms", "-1"),
            ("cleanup.policy", "compact, delete"),
            ("segment.ms", "1"),
        ]);
        validate_topic(&own, &BTreeMap::new(), &effective(&[])).expect("good values");
    }

    #[test]
    fn refusals() {
        assert_eq!(
            refusal(&[("retention", "1")]),
            "Unknown topic config name: retention"
        );
        assert_eq!(
            refusal(&[("retention.ms", "-2")]),
            "Invalid value -2 for configuration retention.ms: Value must be at least -1"
        );
        assert!(
            refusal(&[("remote.storage.enable", "true")])
                .starts_with("Tiered Storage functionality is disabled")
        );
    }

    #[test]
    fn broker_values_are_used_for_comparisons() {
        let broker = effective(&[("log.cleaner.max.compaction.lag.ms", "10")]);
        let own = BTreeMap::from([("min.compaction.lag.ms", "11")]);
        let error = validate_topic(&own, &BTreeMap::new(), &broker).expect_err("a conflict");
        assert_eq!(
            error.message,
            "conflict topic config setting min.compaction.lag.ms (11) > max.compaction.lag.ms (10)"
        );
    }

    #[test]
    fn leaving_the_remote_tier_needs_a_word_about_its_data() {
        let before = BTreeMap::from([("remote.storage.enable", "true")]);
        assert!(validate_topic(&BTreeMap::new(), &before, &effective(&[])).is_err());

        let own = BTreeMap::from([("remote.log.delete.on.disable", "true")]);
        assert!(validate_topic(&own, &before, &effective(&[])).is_ok());
    }
}
