//! Dynamic settings for TLS and SASL, other than key stores and trust stores. They follow the rules
//! of Apache Kafka:
//!
//! - Values without a listener prefix take effect at the next start, and only on broker listeners.
//! - Values with a listener prefix, including login modules, are stored and described, but never
//!   take effect.
//!
//! This module calls the file, combined with the dynamic values of the first kind, the start
//! configuration. It is validated when a value changes, because a mistake would otherwise show only
//! after the next restart, when no client may be able to log in and revert it.

use std::sync::Arc;

use super::check;
use crate::alter::is_cluster_listener_key;
use crate::authorizer::{ALLOW_EVERYONE, SUPER_USERS};
use crate::broker::BrokerConfig;
use crate::effective::EffectiveConfig;
use crate::error::SettingError;
use crate::listeners::Listener;
use crate::synonyms::store_key;
use crate::{classes, java_restrictions, keys, peer_connections, tls};

impl EffectiveConfig {
    /// Returns the validated start configuration. The error names a setting that Ottla cannot
    /// apply.
    ///
    /// If the configuration is valid only without the dynamic
    /// `sasl.mechanism.inter.broker.protocol`, that value is left out. It does not affect which
    /// clients can log in.
    pub fn of_logins(&self) -> Result<Arc<BrokerConfig>, SettingError> {
        let mechanism = keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL.name();
        let first_error = match validated(self.start_config()) {
            Ok(config) => return Ok(config),
            Err(error) => error,
        };

        match validated(self.start_config_without(Some(mechanism))) {
            Ok(config) => Ok(config),
            // The first error blames the mechanism, which on its own would not be fatal. Report the
            // problem that remains without the mechanism.
            Err(second_error) if first_error.key == mechanism => Err(second_error),
            Err(_) => Err(first_error),
        }
    }

    /// Returns why [`Self::of_logins`] ignores the dynamic `sasl.mechanism.inter.broker.protocol`,
    /// if it does.
    pub fn ignored_inter_broker_mechanism(&self) -> Option<SettingError> {
        let error = validated(self.start_config()).err()?;
        self.of_logins().is_ok().then_some(error)
    }

    /// Like [`Self::of_logins`], without validation.
    pub(crate) fn start_config(&self) -> Arc<BrokerConfig> {
        self.start_config_without(None)
    }

    /// Builds the start configuration, without the dynamic value of the key `ignored`.
    fn start_config_without(&self, ignored: Option<&str>) -> Arc<BrokerConfig> {
        let applies = |key: &str| {
            let is_security = key.starts_with("ssl.")
                || key.starts_with("sasl.")
                || key == keys::PRINCIPAL_BUILDER_CLASS.name();
            is_security && ignored != Some(key)
        };
        let values: Vec<_> = self
            .broker_pairs()
            .filter(|(key, _)| applies(key))
            .collect();
        // A dedicated controller has no broker listener to which the values could apply.
        if values.is_empty() || !self.node().is_broker {
            return self.node().clone();
        }

        let mut config = self.node().with(&values);
        config.without_dynamic = Some(self.node().clone());
        Arc::new(config)
    }

    /// Returns the dynamic keys for listeners and authorization that differ from the file, but
    /// never take effect.
    pub fn keys_without_effect(&self) -> Vec<&str> {
        self.cluster_pairs()
            .chain(self.broker_pairs())
            .filter(|(key, value)| self.node().raw_value(key) != Some(value))
            .map(|(key, _)| key)
            .filter(|key| never_takes_effect(key))
            .collect()
    }
}

/// Returns whether a dynamic key of a listener or of the authorizer has no effect. The only dynamic
/// listener keys that take effect are key stores, trust stores and connection limits.
/// `num.network.threads` is not reported either, although Ottla does not use it.
fn never_takes_effect(key: &str) -> bool {
    let Some(rest) = key.strip_prefix("listener.name.") else {
        return key == SUPER_USERS || key == ALLOW_EVERYONE;
    };

    // The name of the listener can contain dots, so the general key can start after any dot.
    let is_limit = rest
        .match_indices('.')
        .filter_map(|(dot, _)| rest.get(dot + 1..))
        .any(is_cluster_listener_key);
    let is_store = store_key(key).is_some();

    !is_store && !is_limit
}

/// Checks the security settings of a start configuration. Without dynamic values it equals the
/// file, which was checked when it was loaded.
fn validated(config: Arc<BrokerConfig>) -> Result<Arc<BrokerConfig>, SettingError> {
    if config.without_dynamic.is_none() {
        return Ok(config);
    }

    let mut problems = check(&config).problems;
    problems.extend(tls::check(&config).problems);
    problems.extend(classes::problems(&config));
    problems.extend(java_restrictions::problems(&config));
    problems.extend(peer_connections::problems(&config));

    match problems.into_iter().next() {
        Some(error) => Err(config.locate(error)),
        None => Ok(config),
    }
}

impl BrokerConfig {
    /// Returns the configuration from which to read the security settings of a listener. Dynamic
    /// values apply only to broker listeners, so a controller listener uses the file alone.
    pub(crate) fn for_listener(&self, listener: &Listener) -> &Self {
        match &self.without_dynamic {
            Some(file) if listener.is_controller => file,
            _ => self,
        }
    }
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
            let config = EffectiveConfig::new(node.clone(), [], own.iter().copied()).of_logins()?;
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
