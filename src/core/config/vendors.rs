//! Vendor settings: settings that only other distributions of Apache Kafka have.
//!
//! Ottla ignores most vendor settings, but refuses those that hold data or enforce a rule.
//!
//! Ignoring such a setting would lose records, as with a vendor's tiered storage, or accept
//! requests that the vendor's broker rejects, as with schema validation.
//!
//! An entry of `RULES` matches whole words anywhere in a key, so that it covers the variants for
//! brokers, listeners and topics, and those of other vendors. For example, `tier` matches
//! `confluent.tier.enable`.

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
    /// Any non-empty value, unless it ends with one of these suffixes. A suffix identifies a value
    /// without an effect, such as the name of a class that does nothing.
    Unless(&'static [&'static str]),
}

const IF_SET: Active = Active::Unless(&[]);

impl Active {
    fn matches(self, value: &str) -> bool {
        match self {
            Self::IfTrue => value.eq_ignore_ascii_case("true"),
            Self::Unless(suffixes) => {
                let has_no_effect = suffixes.iter().any(|suffix| value.ends_with(suffix));
                !value.is_empty() && !has_no_effect
            }
        }
    }
}

/// Refuses the settings whose key contains `words` between dots, if their value is `active`.
struct Rule {
    words: &'static str,
    active: Active,
    reason: &'static str,
}

const fn holds_data(words: &'static str, active: Active) -> Rule {
    Rule {
        words,
        active,
        reason: HOLDS_DATA,
    }
}

const fn enforces_rule(words: &'static str, active: Active) -> Rule {
    Rule {
        words,
        active,
        reason: ENFORCES_RULE,
    }
}

const RULES: &[Rule] = &[
    // Confluent Server
    holds_data("tier", Active::IfTrue),
    enforces_rule("schema.validation", Active::IfTrue),
    enforces_rule("placement.constraints", Active::Unless(&["{}"])),
    enforces_rule(
        "broker.interceptor.class",
        Active::Unless(&[".DefaultBrokerInterceptor"]),
    ),
    enforces_rule("record.interceptor.classes", IF_SET),
    enforces_rule("multitenant.listener.names", IF_SET),
    enforces_rule("revoked.certificate.ids", IF_SET),
    holds_data("encryption.key.manager.class", IF_SET),
    enforces_rule("fips", Active::IfTrue),
    // AutoMQ
    holds_data("elasticstream", Active::IfTrue),
    holds_data("table.topic", Active::IfTrue),
    holds_data("s3.data.buckets", IF_SET),
    holds_data("s3.wal.path", IF_SET),
    // Aiven
    holds_data("diskless", Active::IfTrue),
    holds_data("inkless", Active::IfTrue),
    holds_data("inkless.storage.backend.class", IF_SET),
    // Amazon MSK
    holds_data("remote.log.msk", IF_SET),
    // LinkedIn
    enforces_rule("observer.class.name", Active::Unless(&[".NoOpObserver"])),
    enforces_rule("maintenance.broker.list", IF_SET),
    // Any distribution
    holds_data("tiered", Active::IfTrue),
    holds_data("encryption", Active::IfTrue),
    enforces_rule("compaction.strategy", Active::Unless(&["offset"])),
];

/// Prefixes of the settings that Apache Kafka passes to plugins. The class of the plugin decides
/// whether Ottla supports them.
const PLUGIN_PREFIXES: [&str; 3] = ["rsm.config.", "rlmm.config.", "config.providers."];

/// Returns why Ottla cannot run with this setting of a broker or a topic.
pub fn refusal(key: &str, value: &str) -> Option<String> {
    let rule = rules_of(key).find(|rule| rule.active.matches(value.trim()))?;
    let why = rule.reason;
    Some(format!(
        "this setting belongs to another distribution of Apache Kafka. {why}"
    ))
}

/// Returns whether [`refusal`] refuses some value of the key.
pub fn is_key(key: &str) -> bool {
    rules_of(key).next().is_some()
}

/// Returns the rules that match a key.
fn rules_of(key: &str) -> impl Iterator<Item = &'static Rule> {
    let candidates: &'static [Rule] = if is_known_key(key) { &[] } else { RULES };

    // The name of a listener is not a word of the setting.
    let base = super::synonyms::listener_base(key).unwrap_or(key);

    // With a dot at both ends, only whole words match, including the first and the last one.
    let dotted_key = format!(".{base}.");
    candidates
        .iter()
        .filter(move |rule| dotted_key.contains(&format!(".{}.", rule.words)))
}

/// Returns whether the key belongs to Apache Kafka, to a plugin or to Ottla.
fn is_known_key(key: &str) -> bool {
    defs::find(Scope::Broker, key).is_some()
        || defs::find(Scope::Topic, key).is_some()
        || key.starts_with("ottla.")
        || PLUGIN_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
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
