//! Settings that Apache Kafka has removed, or whose defaults it has changed, since release 2.4.

use super::secrets::without_secrets;

/// A default of an older release that clients or operators notice.
pub struct OldDefault {
    pub key: &'static str,
    pub value: &'static str,
    /// The last release with this default.
    pub until: &'static str,
    /// The effect of the new default.
    pub effect: &'static str,
}

/// The changes since release 3.3. Thread pools, lingering and features in early access are left
/// out.
pub const OLD_DEFAULTS: &[OldDefault] = &[
    OldDefault {
        key: "log.message.timestamp.after.max.ms",
        value: "9223372036854775807",
        until: "3.9",
        effect: "records more than an hour in the future are rejected",
    },
    OldDefault {
        key: "metadata.max.retention.bytes",
        value: "-1",
        until: "3.3",
        effect: "the metadata log is limited to 100 MiB",
    },
    OldDefault {
        key: "num.recovery.threads.per.data.dir",
        value: "1",
        until: "3.9",
        effect: "two threads recover each log directory",
    },
    OldDefault {
        key: "producer.id.expiration.ms",
        value: "604800000",
        until: "3.3",
        effect: "idle producers are forgotten after one day",
    },
];

/// The settings of topics that release 4.0 has removed.
pub const REMOVED_TOPIC_KEYS: [&str; 3] = [
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
];

/// Returns the release that has added a setting of topics, if that was after 3.3.
pub fn first_release_of_topic_key(key: &str) -> Option<&'static str> {
    match key {
        "message.timestamp.before.max.ms" | "message.timestamp.after.max.ms" => Some("3.6"),
        "compression.gzip.level" | "compression.lz4.level" | "compression.zstd.level" => {
            Some("3.8")
        }
        "remote.log.copy.disable" | "remote.log.delete.on.disable" => Some("3.9"),
        "errors.deadletterqueue.group.enable"
        | "max.decompressed.message.bytes"
        | "remote.copy.lag.bytes"
        | "remote.copy.lag.ms" => Some("4.4"),
        _ => None,
    }
}

/// The replacement of a removed setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// These settings take the same value.
    Keys(&'static [&'static str]),
    /// The operator must decide.
    Advice(&'static str),
    /// The setting has no meaning in a KRaft cluster.
    Nothing,
}

impl Replacement {
    /// Returns `None` unless `key` is a removed setting of a broker or a topic.
    pub fn of(key: &str, value: &str) -> Option<Self> {
        // Releases before 0.11 wrote the message formats v0 and v1.
        let is_old_format = ["0.8", "0.9", "0.10"]
            .iter()
            .any(|release| value.trim().starts_with(release));

        Some(match key {
            "log.message.timestamp.difference.max.ms" => Self::Keys(&[
                "log.message.timestamp.before.max.ms",
                "log.message.timestamp.after.max.ms",
            ]),
            "message.timestamp.difference.max.ms" => Self::Keys(&[
                "message.timestamp.before.max.ms",
                "message.timestamp.after.max.ms",
            ]),
            "delegation.token.master.key" => Self::Keys(&["delegation.token.secret.key"]),

            "port" | "host.name" => Self::Advice("Only listeners applies"),
            "advertised.port" | "advertised.host.name" => {
                Self::Advice("Only advertised.listeners applies")
            }
            "control.plane.listener.name" => Self::Advice(
                "That listener now accepts all requests, and controllers use \
                 controller.listener.names",
            ),
            "quota.producer.default" => {
                Self::Advice("Set producer_byte_rate with kafka-configs.sh --client-defaults")
            }
            "quota.consumer.default" => {
                Self::Advice("Set consumer_byte_rate with kafka-configs.sh --client-defaults")
            }
            // -1 means all in-sync replicas, so with that value the removal changes nothing.
            "offsets.commit.required.acks" if value.trim() != "-1" => {
                Self::Advice("Offset commits wait for all in-sync replicas")
            }
            "log.message.format.version" | "message.format.version" if is_old_format => {
                Self::Advice("New records have format v2, and are not converted for old consumers")
            }

            "auto.include.jmx.reporter"
            | "broker.id.generation.enable"
            | "controlled.shutdown.max.retries"
            | "controlled.shutdown.retry.backoff.ms"
            | "inter.broker.protocol.version"
            | "leader.imbalance.per.broker.percentage"
            | "log.message.downconversion.enable"
            | "log.message.format.version"
            | "message.downconversion.enable"
            | "message.format.version"
            | "offsets.commit.required.acks"
            | "reserved.broker.max.id" => Self::Nothing,
            _ if key.starts_with("zookeeper.") || key.starts_with("password.encoder.") => {
                Self::Nothing
            }
            _ => return None,
        })
    }
}

/// Returns a warning if `key` is a removed setting that had an effect, unless `is_set` is true for
/// its replacements.
pub fn removal_warning(key: &str, value: &str, is_set: impl Fn(&str) -> bool) -> Option<String> {
    match Replacement::of(key, value)? {
        Replacement::Keys(keys) => {
            let value = if key.ends_with(".key") {
                // The value is a secret.
                "<the same value>".to_owned()
            } else {
                without_secrets(value.trim())
            };

            let missing: Vec<_> = keys
                .iter()
                .filter(|key| !is_set(key))
                .map(|key| format!("{key}={value}"))
                .collect();
            if missing.is_empty() {
                return None;
            }

            Some(format!(
                "{key} no longer exists. To keep its effect, set {}",
                missing.join(" and ")
            ))
        }
        Replacement::Advice(advice) => Some(format!("{key} no longer exists. {advice}")),
        Replacement::Nothing => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_missing_replacements_but_no_secret() {
        let warning = removal_warning("message.timestamp.difference.max.ms", "5", |key| {
            key.contains("before")
        });
        assert!(
            warning
                .unwrap()
                .ends_with("set message.timestamp.after.max.ms=5")
        );
        assert!(
            !removal_warning("delegation.token.master.key", "hunter2", |_| false)
                .unwrap()
                .contains("hunter2")
        );
        assert_eq!(
            removal_warning("delegation.token.master.key", "hunter2", |_| true),
            None
        );
    }
}
