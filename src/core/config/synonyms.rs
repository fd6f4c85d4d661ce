//! Synonyms of configuration keys: topic keys and the broker keys that contain their defaults, and
//! broker keys for the same setting in milliseconds, minutes and hours.

use super::alter::is_security_key;

/// Returns the broker keys for the same setting, in order of precedence. A listener-specific key
/// (`listener.name.<listener>.<key>`) is followed by the general key.
pub fn broker_synonyms(name: &str) -> Vec<String> {
    if let Some(family) = Family::of(name) {
        return family.keys.iter().map(|key| (*key).to_owned()).collect();
    }

    match listener_base(name) {
        Some(base) => vec![
            name.to_owned(),
            mechanism_key(base).unwrap_or(base).to_owned(),
        ],
        None => vec![name.to_owned()],
    }
}

/// Like [`broker_synonyms`], but without the general key of a listener-specific one, because a
/// dynamic change of the listener-specific key must not hide the general key.
pub fn broker_synonyms_without_listeners(name: &str) -> Vec<&str> {
    match Family::of(name) {
        Some(family) => family.keys.to_vec(),
        None => vec![name],
    }
}

/// Returns the key without its `listener.name.<listener>.` prefix.
pub fn listener_base(name: &str) -> Option<&str> {
    let rest = name.strip_prefix("listener.name.")?;
    rest.split_once('.').map(|(_, base)| base)
}

/// Returns the key of a key store or trust store that follows the prefix of a listener, or `None`
/// for other keys. The name of the listener can contain dots, so words are dropped until such a key
/// remains: `listener.name.my.net.ssl.keystore.type` yields `ssl.keystore.type`.
pub(super) fn store_key(name: &str) -> Option<&str> {
    let mut base = listener_base(name)?;
    while !is_security_key(base) {
        (_, base) = base.split_once('.')?;
    }
    Some(base)
}

/// Returns the broker key that contains the default of a topic key.
pub fn topic_default(name: &str) -> Option<&'static str> {
    TOPIC
        .iter()
        .find(|(topic, _)| *topic == name)
        .map(|(_, broker)| *broker)
}

/// Returns the broker key that contains the default of a group key: usually the same name with the
/// prefix `group.`. Returns `None` for keys without a broker key.
pub fn group_default(name: &str) -> Option<String> {
    match name {
        "errors.deadletterqueue.copy.record.enable"
        | "errors.deadletterqueue.topic.name"
        | "share.auto.offset.reset"
        | "share.isolation.level"
        | "share.renew.acknowledge.enable" => None,
        "streams.assignor.name" => Some("group.streams.assignors".to_owned()),
        _ => Some(format!("group.{name}")),
    }
}

/// Keys for the same setting in different units.
struct Family {
    keys: &'static [&'static str],
    /// Whether the other keys are synonyms of the first one, but not vice versa.
    one_way: bool,
}

impl Family {
    /// Returns the family whose keys are the synonyms of `name`.
    fn of(name: &str) -> Option<&'static Self> {
        FAMILIES.iter().find(|family| {
            if family.one_way {
                family.keys.first() == Some(&name)
            } else {
                family.keys.contains(&name)
            }
        })
    }
}

const FAMILIES: &[Family] = &[
    Family {
        keys: &["log.roll.ms", "log.roll.hours"],
        one_way: false,
    },
    Family {
        keys: &["log.roll.jitter.ms", "log.roll.jitter.hours"],
        one_way: false,
    },
    Family {
        keys: &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
        one_way: true,
    },
    Family {
        keys: &[
            "log.retention.ms",
            "log.retention.minutes",
            "log.retention.hours",
        ],
        one_way: false,
    },
];

/// Keys that can have a SASL mechanism after the listener prefix.
const MECHANISM_KEYS: &[&str] = &[
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
    "connections.max.reauth.ms",
];

/// Returns the key without its `<mechanism>.` prefix.
pub(super) fn mechanism_key(base: &str) -> Option<&'static str> {
    MECHANISM_KEYS
        .iter()
        .copied()
        .find(|key| base.ends_with(key))
}

/// Topic keys and the broker keys that contain their defaults.
const TOPIC: &[(&str, &str)] = &[
    ("cleanup.policy", "log.cleanup.policy"),
    ("compression.gzip.level", "compression.gzip.level"),
    ("compression.lz4.level", "compression.lz4.level"),
    ("compression.type", "compression.type"),
    ("compression.zstd.level", "compression.zstd.level"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("file.delete.delay.ms", "log.segment.delete.delay.ms"),
    ("flush.messages", "log.flush.interval.messages"),
    ("flush.ms", "log.flush.interval.ms"),
    ("index.interval.bytes", "log.index.interval.bytes"),
    ("local.retention.bytes", "log.local.retention.bytes"),
    ("local.retention.ms", "log.local.retention.ms"),
    ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    (
        "max.decompressed.message.bytes",
        "max.decompressed.message.bytes",
    ),
    ("max.message.bytes", "message.max.bytes"),
    (
        "message.timestamp.after.max.ms",
        "log.message.timestamp.after.max.ms",
    ),
    (
        "message.timestamp.before.max.ms",
        "log.message.timestamp.before.max.ms",
    ),
    ("message.timestamp.type", "log.message.timestamp.type"),
    (
        "min.cleanable.dirty.ratio",
        "log.cleaner.min.cleanable.ratio",
    ),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("preallocate", "log.preallocate"),
    ("remote.copy.lag.bytes", "log.remote.copy.lag.bytes"),
    ("remote.copy.lag.ms", "log.remote.copy.lag.ms"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
    ("segment.bytes", "log.segment.bytes"),
    ("segment.index.bytes", "log.index.size.max.bytes"),
    ("segment.jitter.ms", "log.roll.jitter.ms"),
    ("segment.ms", "log.roll.ms"),
    (
        "unclean.leader.election.enable",
        "unclean.leader.election.enable",
    ),
];

#[cfg(test)]
mod tests {
    use super::super::defs::{Scope, all, find};
    use super::*;

    const KAFKA: &str = include_str!("testdata/kafka-configs.txt");

    #[test]
    fn defaults_of_topic_and_group_keys_equal_kafkas() {
        let rows = |prefix: &'static str| {
            KAFKA
                .lines()
                .filter_map(move |line| line.strip_prefix(prefix)?.split_once('|'))
        };

        for (topic, broker) in rows("topic-synonym|") {
            assert_eq!(topic_default(topic), Some(broker));
        }
        assert_eq!(rows("topic-synonym|").count(), TOPIC.len());

        for (group, broker) in rows("group-synonym|") {
            assert_eq!(group_default(group).as_deref().unwrap_or("-"), broker);
        }
        assert_eq!(rows("group-synonym|").count(), all(Scope::Group).count());
    }

    #[test]
    fn every_synonym_is_a_key() {
        for key in FAMILIES
            .iter()
            .flat_map(|family| family.keys)
            .chain(MECHANISM_KEYS)
        {
            assert!(find(Scope::Broker, key).is_some(), "{key}");
        }
    }

    #[test]
    fn a_listeners_key_falls_back_to_the_general_one() {
        assert_eq!(
            broker_synonyms("listener.name.internal.plain.sasl.jaas.config"),
            [
                "listener.name.internal.plain.sasl.jaas.config",
                "sasl.jaas.config"
            ]
        );
        assert_eq!(
            broker_synonyms("listener.name.a.max.connections"),
            ["listener.name.a.max.connections", "max.connections"]
        );
        assert_eq!(
            broker_synonyms("log.retention.hours"),
            [
                "log.retention.ms",
                "log.retention.minutes",
                "log.retention.hours"
            ]
        );
        assert_eq!(
            broker_synonyms("log.flush.scheduler.interval.ms"),
            ["log.flush.scheduler.interval.ms"]
        );
    }
}
