//! Dynamic settings for TLS and SASL, other than key stores and trust stores. They follow the rules
//! of Apache Kafka:
//!
//! - Values without a listener prefix take effect at the next start, and only on broker listeners.
//! - Values with a listener prefix, including login modules, are stored and described, but never
//!   take effect.
//!
//! The *start configuration* is the configuration with which the node would start now: the file,
//! plus this broker's dynamic security values without a listener prefix. It is validated whenever a
//! value changes. A mistake would otherwise show only after the next restart, when no client may be
//! able to log in and revert it.
//!
//! An invalid start configuration prevents the start, with one exception. If only the dynamic
//! `sasl.mechanism.inter.broker.protocol` is at fault, the node ignores that value, because it does
//! not affect which clients can log in.

use std::sync::Arc;

use crate::alter::is_cluster_listener_key;
use crate::authorizer::{ALLOW_EVERYONE, SUPER_USERS};
use crate::broker::BrokerConfig;
use crate::effective::EffectiveConfig;
use crate::error::SettingError;
use crate::listeners::Listener;
use crate::synonyms::store_key;
use crate::{classes, java_restrictions, keys, peer_connections, sasl, tls};

const INTER_BROKER_MECHANISM: &str = keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL.name();

/// A start configuration that has passed validation.
struct ValidStartConfig {
    config: Arc<BrokerConfig>,
    /// The reason why `config` omits the dynamic inter-broker mechanism, if it does.
    mechanism_error: Option<SettingError>,
}

impl EffectiveConfig {
    /// Returns the start configuration, or an error that names a setting that Ottla cannot apply.
    pub fn validated_start_config(&self) -> Result<Arc<BrokerConfig>, SettingError> {
        Ok(self.choose_start_config()?.config)
    }

    /// Returns why [`Self::validated_start_config`] ignores the dynamic
    /// `sasl.mechanism.inter.broker.protocol`, if it does.
    pub fn ignored_inter_broker_mechanism(&self) -> Option<SettingError> {
        self.choose_start_config().ok()?.mechanism_error
    }

    /// Tries all dynamic security values first, and then all except the inter-broker mechanism.
    fn choose_start_config(&self) -> Result<ValidStartConfig, SettingError> {
        let mut values = self.dynamic_security_values();

        let config = self.file_with(&values);
        let Err(error_with_mechanism) = check_start_config(&config) else {
            return Ok(ValidStartConfig {
                config,
                mechanism_error: None,
            });
        };

        values.retain(|(key, _)| *key != INTER_BROKER_MECHANISM);
        let config = self.file_with(&values);
        let Err(error_without_mechanism) = check_start_config(&config) else {
            return Ok(ValidStartConfig {
                config,
                mechanism_error: Some(error_with_mechanism),
            });
        };

        // Both attempts have failed. The mechanism alone never prevents the start, so the error
        // must name one of the other settings.
        if error_with_mechanism.key == INTER_BROKER_MECHANISM {
            Err(error_without_mechanism)
        } else {
            Err(error_with_mechanism)
        }
    }

    /// Returns the start configuration with all dynamic security values, without validating it.
    pub(crate) fn start_config(&self) -> Arc<BrokerConfig> {
        self.file_with(&self.dynamic_security_values())
    }

    /// Returns this broker's dynamic values that take effect at the next start, with their keys.
    fn dynamic_security_values(&self) -> Vec<(&str, &str)> {
        self.broker_pairs()
            .filter(|(key, _)| takes_effect_at_start(key))
            .collect()
    }

    /// Returns the configuration of the file, with these dynamic values in place of its own.
    fn file_with(&self, dynamic_values: &[(&str, &str)]) -> Arc<BrokerConfig> {
        let file = Arc::clone(self.node());
        // A dedicated controller has no broker listener to which the values could apply.
        if dynamic_values.is_empty() || !file.is_broker {
            return file;
        }

        let mut config = file.with(dynamic_values);
        config.file_config = Some(file);
        Arc::new(config)
    }

    /// Returns the dynamic keys for listeners and authorization that differ from the file, but
    /// never take effect.
    pub fn keys_without_effect(&self) -> Vec<&str> {
        let mut ineffective_keys = Vec::new();
        for (key, value) in self.cluster_pairs().chain(self.broker_pairs()) {
            let differs_from_file = self.node().raw_value(key) != Some(value);
            if differs_from_file && never_takes_effect(key) {
                ineffective_keys.push(key);
            }
        }

        ineffective_keys
    }
}

impl BrokerConfig {
    /// Returns the configuration from which to read the security settings of a listener. Dynamic
    /// values apply only to broker listeners, so a controller listener uses the file alone.
    pub(crate) fn for_listener(&self, listener: &Listener) -> &Self {
        match &self.file_config {
            Some(file) if listener.is_controller => file,
            _ => self,
        }
    }

    /// Returns whether this is a start configuration that adds dynamic values to the file.
    fn has_dynamic_security_values(&self) -> bool {
        self.file_config.is_some()
    }
}

/// Checks the security settings of a start configuration, and returns the first problem.
fn check_start_config(config: &BrokerConfig) -> Result<(), SettingError> {
    // The file alone was checked when it was loaded.
    if !config.has_dynamic_security_values() {
        return Ok(());
    }

    let mut problems = sasl::check(config).problems;
    problems.extend(tls::check(config).problems);
    problems.extend(classes::problems(config));
    problems.extend(java_restrictions::problems(config));
    problems.extend(peer_connections::problems(config));

    match problems.into_iter().next() {
        Some(error) => Err(config.locate(error)),
        None => Ok(()),
    }
}

/// Returns whether the key is a security key without a listener prefix.
fn takes_effect_at_start(key: &str) -> bool {
    key.starts_with("ssl.")
        || key.starts_with("sasl.")
        || key == keys::PRINCIPAL_BUILDER_CLASS.name()
}

/// Returns whether the key belongs to a listener or to the authorizer, and is read only from the
/// file.
fn never_takes_effect(key: &str) -> bool {
    let Some(listener_and_key) = key.strip_prefix("listener.name.") else {
        return key == SUPER_USERS || key == ALLOW_EVERYONE;
    };

    let can_change_at_runtime = store_key(key).is_some() || is_network_limit(listener_and_key);
    !can_change_at_runtime
}

/// Returns whether `<listener>.<key>` limits the connections or the network threads of a listener.
fn is_network_limit(listener_and_key: &str) -> bool {
    // The name of the listener can contain dots, so the key can start after any dot.
    let mut rest = listener_and_key;
    while let Some((_, after_dot)) = rest.split_once('.') {
        if is_cluster_listener_key(after_dot) {
            return true;
        }
        rest = after_dot;
    }

    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alter::validate_broker;
    use crate::broker::Source;

    #[test]
    fn dynamic_mechanisms_are_validated() {
        let plain =
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=\"b\";"
                .to_owned();
        let properties = [
            (
                "listeners",
                "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
            ),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.safe.plain.sasl.jaas.config", &plain),
        ];
        let source = Source {
            file: None,
            overrides: &properties.map(|(key, value)| (key.to_owned(), value.to_owned())),
            environment: &|_| None,
        };
        let node = Arc::new(BrokerConfig::load(&source).unwrap());

        let mechanisms = |own: &[(&str, &str)]| {
            let effective = EffectiveConfig::new(node.clone(), [], own.iter().copied());
            let config = effective.validated_start_config()?;
            let offers = config
                .sasl(config.listeners.by_name("SAFE").unwrap())
                .mechanisms;
            let names: Vec<_> = offers.iter().map(|offer| offer.mechanism.name()).collect();
            Ok::<_, SettingError>(names.join(","))
        };

        const KEY: &str = "sasl.enabled.mechanisms";
        assert_eq!(mechanisms(&[]).unwrap(), "PLAIN");
        assert_eq!(
            mechanisms(&[(KEY, "SCRAM-SHA-256,PLAIN")]).unwrap(),
            "SCRAM-SHA-256,PLAIN"
        );

        let own = "listener.name.safe.sasl.enabled.mechanisms";
        assert_eq!(mechanisms(&[(own, "SCRAM-SHA-256")]).unwrap(), "PLAIN");

        let refusal = mechanisms(&[(KEY, "DIGEST-MD5")]).unwrap_err().to_string();
        assert!(
            refusal.contains("kafka-configs") && refusal.contains("DIGEST-MD5"),
            "{refusal}"
        );

        let own = [(KEY, "DIGEST-MD5")].into_iter().collect();
        let refused = validate_broker(&own, true, &EffectiveConfig::of_file(node.clone()));
        assert!(refused.is_err_and(|error| error.message.contains("DIGEST-MD5")));
    }
}
