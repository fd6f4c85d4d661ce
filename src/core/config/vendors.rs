//! Settings of other distributions of Apache Kafka that hold data or enforce a rule. Ottla refuses
//! them, and ignores their other settings.
//!
//! A rule matches words of a key, so that it covers the variants for brokers, listeners and topics,
//! and those of other vendors.

use super::defs::{self, Scope};

const HOLDS_DATA: &str = "Ottla cannot read the records that it has stored, even after it is \
                          disabled. Keep this distribution until these records have expired, or \
                          copy the topics with MirrorMaker 2";
const ENFORCES_RULE: &str = "Ottla would not enforce its rule. Keep this distribution until the \
                             cluster no longer needs that rule";

/// The values with which a setting has an effect.
#[derive(Clone, Copy)]
enum Active {
    IfTrue,
    /// All values except the empty one, and those that end with one of these texts.
    Unless(&'static [&'static str]),
}

const IF_SET: Active = Active::Unless(&[]);

const RULES: &[(&str, Active, &str)] = &[
    // Confluent Server
    ("tier", Active::IfTrue, HOLDS_DATA),
    ("schema.validation", Active::IfTrue, ENFORCES_RULE),
    (
        "placement.constraints",
        Active::Unless(&["{}"]),
        ENFORCES_RULE,
    ),
    (
        "broker.interceptor.class",
        Active::Unless(&[".DefaultBrokerInterceptor"]),
        ENFORCES_RULE,
    ),
    ("record.interceptor.classes", IF_SET, ENFORCES_RULE),
    ("multitenant.listener.names", IF_SET, ENFORCES_RULE),
    ("revoked.certificate.ids", IF_SET, ENFORCES_RULE),
    ("encryption.key.manager.class", IF_SET, HOLDS_DATA),
    ("fips", Active::IfTrue, ENFORCES_RULE),
    // AutoMQ
    ("elasticstream", Active::IfTrue, HOLDS_DATA),
    ("table.topic", Active::IfTrue, HOLDS_DATA),
    ("s3.data.buckets", IF_SET, HOLDS_DATA),
    ("s3.wal.path", IF_SET, HOLDS_DATA),
    // Aiven
    ("diskless", Active::IfTrue, HOLDS_DATA),
    ("inkless", Active::IfTrue, HOLDS_DATA),
    ("inkless.storage.backend.class", IF_SET, HOLDS_DATA),
    // Amazon MSK
    ("remote.log.msk", IF_SET, HOLDS_DATA),
    // LinkedIn
    (
        "observer.class.name",
        Active::Unless(&[".NoOpObserver"]),
        ENFORCES_RULE,
    ),
    ("maintenance.broker.list", IF_SET, ENFORCES_RULE),
    // Any distribution
    ("tiered", Active::IfTrue, HOLDS_DATA),
    ("encryption", Active::IfTrue, HOLDS_DATA),
    (
        "compaction.strategy",
        Active::Unless(&["offset"]),
        ENFORCES_RULE,
    ),
];

/// Prefixes of the settings that Apache Kafka passes to plugins. The class of the plugin decides
/// whether Ottla supports them.
const PLUGIN_PREFIXES: [&str; 3] = ["rsm.config.", "rlmm.config.", "config.providers."];

/// Returns why Ottla cannot run with this setting of a broker or a topic.
pub fn refusal(key: &str, value: &str) -> Option<String> {
    let value = value.trim();
    let (.., why) = rules_of(key).find(|(_, active, _)| match active {
        Active::IfTrue => value.eq_ignore_ascii_case("true"),
        Active::Unless(ends) => !value.is_empty() && !ends.iter().any(|end| value.ends_with(end)),
    })?;
    Some(format!(
        "this setting belongs to another distribution of Apache Kafka. {why}"
    ))
}

/// Returns whether [`refusal`] refuses some value of the key.
pub fn is_key(key: &str) -> bool {
    rules_of(key).next().is_some()
}

fn rules_of(key: &str) -> impl Iterator<Item = &'static (&'static str, Active, &'static str)> {
    let is_known = [Scope::Broker, Scope::Topic]
        .into_iter()
        .any(|scope| defs::find(scope, key).is_some())
        || key.starts_with("ottla.")
        || PLUGIN_PREFIXES.iter().any(|prefix| key.starts_with(prefix));

    // The name of a listener is not a word of the setting.
    let base = super::synonyms::listener_base(key).unwrap_or(key);
    let words = format!(".{base}.");
    RULES
        .iter()
        .filter(move |(part, ..)| !is_known && words.contains(&format!(".{part}.")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_settings_are_refused() {
        for (key, value) in [
            ("confluent.tier.enable", "true"),
            ("confluent.key.schema.validation", "True "),
            (
                "confluent.offsets.topic.placement.constraints",
                r#"{"version":1}"#,
            ),
            ("listener.name.external.broker.interceptor.class", "a.B"),
            ("s3.data.buckets", "0@s3://a"),
            ("log.diskless.enable", "true"),
            ("log.cleaner.compaction.strategy", "timestamp"),
        ] {
            assert!(refusal(key, value).is_some() && is_key(key), "{key}");
        }
    }

    #[test]
    fn other_settings_are_ignored() {
        for (key, value) in [
            ("confluent.tier.enable", "false"),
            ("confluent.tier.local.hotset.ms", "86400000"),
            ("confluent.tier.s3.bucket", "unused"),
            ("confluent.placement.constraints", ""),
            ("confluent.balancer.enable", "true"),
            ("confluent.cluster.link.enable", "true"),
            ("observer.class.name", "kafka.server.NoOpObserver"),
            ("listener.name.tier.ssl.allow.dn.changes", "true"),
            ("rsm.config.encryption.enabled", "true"),
        ] {
            assert_eq!(refusal(key, value), None, "{key}");
        }
    }
}
