//! Validation of group configuration changes. Each value must be within the bounds that the broker configuration sets.

use std::collections::BTreeMap;

use crate::defs::{self, Scope};
use crate::effective::EffectiveConfig;
use crate::error::ConfigError;
use crate::group_rules;
use crate::settings::Settings;
use crate::value::parse_value;

const TAGS_KEY: &str = "streams.rack.aware.assignment.tags";

/// Validates the complete set of values that are set on a group.
pub fn validate_group(own: &BTreeMap<&str, &str>, effective: &EffectiveConfig) -> Result<(), ConfigError> {
    for (name, text) in own {
        let Some(def) = defs::find(Scope::Group, name) else {
            return Err(ConfigError::invalid(format!("Unknown group config name: {name}")));
        };
        parse_value(def, text)?;
    }
    let group = effective.group(own.iter().map(|(name, text)| (*name, *text)));
    let duplicates = own
        .get(TAGS_KEY)
        .and_then(|text| group_rules::duplicate_tags(TAGS_KEY, text));
    if let Some(message) = duplicates {
        return Err(ConfigError::invalid(message));
    }
    for bound in BOUNDS.iter().filter(|bound| own.contains_key(bound.key)) {
        bound.check(group.i32(bound.key), effective)?;
    }
    if let Some(message) = group_rules::unknown_streams_assignor(own, effective) {
        return Err(ConfigError::invalid(message));
    }
    if group.string(QUEUE_KEY).is_some_and(|name| name.starts_with("__")) {
        return Err(ConfigError::invalid(format!(
            "{QUEUE_KEY}: DLQ topic name must not start with '__'"
        )));
    }
    for (session, heartbeat) in SESSIONS {
        if group.i32(session) <= group.i32(heartbeat) {
            return Err(ConfigError::invalid(format!(
                "{session} must be greater than {heartbeat}"
            )));
        }
    }
    Ok(())
}

/// A group key and the broker keys that define its minimum and maximum.
struct Bound {
    key: &'static str,
    least: Option<&'static str>,
    most: Option<&'static str>,
}

impl Bound {
    fn check(&self, value: i32, broker: &EffectiveConfig) -> Result<(), ConfigError> {
        let limit = |key: Option<&str>| key.map(|key| broker.i32(key));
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

const fn between(key: &'static str, least: &'static str, most: &'static str) -> Bound {
    Bound {
        key,
        least: Some(least),
        most: Some(most),
    }
}

const BOUNDS: &[Bound] = &[
    between(
        "consumer.heartbeat.interval.ms",
        "group.consumer.min.heartbeat.interval.ms",
        "group.consumer.max.heartbeat.interval.ms",
    ),
    between(
        "consumer.session.timeout.ms",
        "group.consumer.min.session.timeout.ms",
        "group.consumer.max.session.timeout.ms",
    ),
    between(
        "consumer.assignment.interval.ms",
        "group.consumer.min.assignment.interval.ms",
        "group.consumer.max.assignment.interval.ms",
    ),
    between(
        "share.heartbeat.interval.ms",
        "group.share.min.heartbeat.interval.ms",
        "group.share.max.heartbeat.interval.ms",
    ),
    between(
        "share.session.timeout.ms",
        "group.share.min.session.timeout.ms",
        "group.share.max.session.timeout.ms",
    ),
    between(
        "share.record.lock.duration.ms",
        "group.share.min.record.lock.duration.ms",
        "group.share.max.record.lock.duration.ms",
    ),
    between(
        "share.delivery.count.limit",
        "group.share.min.delivery.count.limit",
        "group.share.max.delivery.count.limit",
    ),
    between(
        "share.partition.max.record.locks",
        "group.share.min.partition.max.record.locks",
        "group.share.max.partition.max.record.locks",
    ),
    between(
        "share.assignment.interval.ms",
        "group.share.min.assignment.interval.ms",
        "group.share.max.assignment.interval.ms",
    ),
    between(
        "streams.heartbeat.interval.ms",
        "group.streams.min.heartbeat.interval.ms",
        "group.streams.max.heartbeat.interval.ms",
    ),
    between(
        "streams.session.timeout.ms",
        "group.streams.min.session.timeout.ms",
        "group.streams.max.session.timeout.ms",
    ),
    Bound {
        key: "streams.num.standby.replicas",
        least: None,
        most: Some("group.streams.max.standby.replicas"),
    },
    between(
        "streams.assignment.interval.ms",
        "group.streams.min.assignment.interval.ms",
        "group.streams.max.assignment.interval.ms",
    ),
    Bound {
        key: "streams.task.offset.interval.ms",
        least: Some("group.streams.min.task.offset.interval.ms"),
        most: None,
    },
    Bound {
        key: "streams.num.warmup.replicas",
        least: None,
        most: Some("group.streams.max.warmup.replicas"),
    },
];

const QUEUE_KEY: &str = "errors.deadletterqueue.topic.name";

const SESSIONS: &[(&str, &str)] = &[
    ("consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"),
    ("share.session.timeout.ms", "share.heartbeat.interval.ms"),
    ("streams.session.timeout.ms", "streams.heartbeat.interval.ms"),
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
        validate_group(&BTreeMap::from([(QUEUE_KEY, "_queue")]), &effective(&[])).expect("valid");
        assert_eq!(
            refusal(&[(QUEUE_KEY, "__queue")]),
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
        assert_eq!(refusal(&[("session", "1")]), "Unknown group config name: session");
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
            (TAGS_KEY, "zone, zone", "must not contain duplicate tag keys."),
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

    #[test]
    fn every_bound_is_a_key() {
        for bound in BOUNDS {
            assert!(defs::find(Scope::Group, bound.key).is_some(), "{}", bound.key);
            for key in [bound.least, bound.most].into_iter().flatten() {
                assert!(defs::find(Scope::Broker, key).is_some(), "{key}");
            }
        }
    }
}
