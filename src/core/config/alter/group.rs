//! Validation of group configuration changes. Each value must be within the bounds that the broker
//! configuration sets.

use std::collections::BTreeMap;

use crate::defs::{self, Scope};
use crate::effective::EffectiveConfig;
use crate::error::ConfigError;
use crate::group_rules;
use crate::keys::{self, Key};
use crate::settings::Settings;
use crate::value::parse_value;

const TAGS_KEY: &str = "streams.rack.aware.assignment.tags";

/// Validates the complete set of values that are set on a group.
pub fn validate_group(
    overrides: &BTreeMap<&str, &str>,
    effective: &EffectiveConfig,
) -> Result<(), ConfigError> {
    for (name, text) in overrides {
        let Some(def) = defs::find(Scope::Group, name) else {
            return Err(ConfigError::invalid(format!(
                "Unknown group config name: {name}"
            )));
        };
        parse_value(def, text)?;
    }

    if let Some(tags) = overrides.get(TAGS_KEY)
        && let Some(message) = group_rules::duplicate_tags(TAGS_KEY, tags)
    {
        return Err(ConfigError::invalid(message));
    }

    let group = effective.group(overrides.iter().map(|(name, text)| (*name, *text)));
    // Inherited values are validated with the broker configuration.
    for bound in BOUNDS {
        if overrides.contains_key(bound.key.name()) {
            bound.check(group.get(bound.key), effective)?;
        }
    }

    if let Some(message) = group_rules::unknown_streams_assignor(overrides, effective) {
        return Err(ConfigError::invalid(message));
    }

    // The prefix is reserved for internal topics.
    if group.get(QUEUE_KEY).starts_with("__") {
        return Err(ConfigError::invalid(format!(
            "{QUEUE_KEY}: DLQ topic name must not start with '__'"
        )));
    }

    // Unlike the bounds, this includes inherited values: a group may set only its heartbeat
    // interval, and exceed the session timeout of the broker.
    for [session, heartbeat] in SESSIONS {
        if group.get(session) <= group.get(heartbeat) {
            return Err(ConfigError::invalid(format!(
                "{session} must be greater than {heartbeat}"
            )));
        }
    }

    Ok(())
}

/// A group key and the broker keys that define its minimum and maximum.
struct Bound {
    key: Key<i32, keys::Group>,
    least: Option<Key<i32>>,
    most: Option<Key<i32>>,
}

impl Bound {
    fn check(&self, value: i32, broker: &EffectiveConfig) -> Result<(), ConfigError> {
        let limit = |key: Option<Key<i32>>| key.map(|key| broker.get(key));
        let rule = match (limit(self.least), limit(self.most)) {
            (Some(least), Some(most)) if value < least || value > most => {
                format!("in the range {least} to {most} inclusive.")
            }
            (Some(least), None) if value < least => format!("greater than or equal to {least}"),
            (None, Some(most)) if value > most => format!("less than or equal to {most}"),
            _ => return Ok(()),
        };
        Err(ConfigError::invalid(format!("{} must be {rule}", self.key)))
    }
}

const fn between(key: Key<i32, keys::Group>, least: Key<i32>, most: Key<i32>) -> Bound {
    Bound {
        key,
        least: Some(least),
        most: Some(most),
    }
}

const BOUNDS: &[Bound] = &[
    between(
        keys::group::CONSUMER_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    between(
        keys::group::CONSUMER_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
    ),
    between(
        keys::group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
    between(
        keys::group::SHARE_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    between(
        keys::group::SHARE_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
    ),
    between(
        keys::group::SHARE_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
    ),
    between(
        keys::group::SHARE_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
    ),
    between(
        keys::group::SHARE_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
    ),
    between(
        keys::group::SHARE_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
    between(
        keys::group::STREAMS_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    between(
        keys::group::STREAMS_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
    ),
    Bound {
        key: keys::group::STREAMS_NUM_STANDBY_REPLICAS,
        least: None,
        most: Some(keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS),
    },
    between(
        keys::group::STREAMS_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
    Bound {
        key: keys::group::STREAMS_TASK_OFFSET_INTERVAL_MS,
        least: Some(keys::GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS),
        most: None,
    },
    Bound {
        key: keys::group::STREAMS_NUM_WARMUP_REPLICAS,
        least: None,
        most: Some(keys::GROUP_STREAMS_MAX_WARMUP_REPLICAS),
    },
];

/// The topic of the dead-letter queue of a share group.
const QUEUE_KEY: Key<String, keys::Group> = keys::group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME;

/// The session timeout and the heartbeat interval of each type of group.
const SESSIONS: [[Key<i32, keys::Group>; 2]; 3] = [
    [
        keys::group::CONSUMER_SESSION_TIMEOUT_MS,
        keys::group::CONSUMER_HEARTBEAT_INTERVAL_MS,
    ],
    [
        keys::group::SHARE_SESSION_TIMEOUT_MS,
        keys::group::SHARE_HEARTBEAT_INTERVAL_MS,
    ],
    [
        keys::group::STREAMS_SESSION_TIMEOUT_MS,
        keys::group::STREAMS_HEARTBEAT_INTERVAL_MS,
    ],
];

#[cfg(test)]
mod tests {
    use super::super::broker::tests::effective;
    use super::*;

    fn refusal(own: &[(&str, &str)]) -> String {
        validate_group(&own.iter().copied().collect(), &effective(&[]))
            .expect_err("a refusal")
            .message
    }

    #[test]
    fn a_dead_letter_queue_is_not_an_internal_topic() {
        validate_group(
            &BTreeMap::from([(QUEUE_KEY.name(), "_queue")]),
            &effective(&[]),
        )
        .expect("valid");
        assert_eq!(
            refusal(&[(QUEUE_KEY.name(), "__queue")]),
            "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'"
        );
    }

    #[test]
    fn bounds_are_the_brokers() {
        validate_group(
            &BTreeMap::from([("consumer.session.timeout.ms", "50000")]),
            &effective(&[]),
        )
        .expect("within");

        assert_eq!(
            refusal(&[("session", "1")]),
            "Unknown group config name: session"
        );
        assert_eq!(
            refusal(&[("consumer.session.timeout.ms", "44999")]),
            "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive."
        );
        assert_eq!(
            refusal(&[("streams.num.standby.replicas", "3")]),
            "streams.num.standby.replicas must be less than or equal to 2"
        );

        let wide = effective(&[("group.consumer.max.heartbeat.interval.ms", "50000")]);
        let own = BTreeMap::from([("consumer.heartbeat.interval.ms", "45000")]);
        assert_eq!(
            validate_group(&own, &wide).expect_err("a refusal").message,
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
    }

    #[test]
    fn streams_settings_are_validated() {
        for (key, value, message) in [
            (
                "streams.task.offset.interval.ms",
                "14999",
                "must be greater than or equal to 15000",
            ),
            (
                "streams.num.warmup.replicas",
                "21",
                "must be less than or equal to 20",
            ),
            (
                TAGS_KEY,
                "zone, zone",
                "must not contain duplicate tag keys.",
            ),
            (
                "streams.assignor.name",
                "other",
                "'other' is not a registered task assignor. Registered assignors are: [sticky].",
            ),
        ] {
            assert_eq!(refusal(&[(key, value)]), format!("{key} {message}"));
        }

        let valid = BTreeMap::from([("streams.assignor.name", "sticky"), (TAGS_KEY, "zone,rack")]);
        validate_group(&valid, &effective(&[])).expect("valid");
    }
}
