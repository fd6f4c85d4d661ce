//! SASL mechanisms that were changed dynamically with `kafka-configs`. As in Apache Kafka, they take effect at the next
//! restart. Other dynamic SASL settings never take effect: listener-specific values, including login modules, are
//! stored and described, but the values from the file apply.

use std::sync::Arc;

use super::check;
use crate::broker::BrokerConfig;
use crate::effective::EffectiveConfig;
use crate::error::SettingError;
use crate::peer_connections;

const KEYS: [&str; 2] = ["sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol"];

impl EffectiveConfig {
    /// Returns the startup configuration with the dynamically changed mechanisms, for use at startup. The error
    /// explains why logins would fail.
    pub fn of_logins(&self) -> Result<Arc<BrokerConfig>, SettingError> {
        let set = self.broker_pairs().filter(|(key, _)| KEYS.contains(key));
        let set: Vec<(&str, &str)> = set.collect();
        if set.is_empty() {
            return Ok(self.node().clone());
        }
        let config = self.node().with(&set);
        let mut problems = check(&config).problems;
        problems.extend(peer_connections::problems(&config));
        match problems.into_iter().next() {
            Some(error) => Err(config.locate(error)),
            None => Ok(Arc::new(config)),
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
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=\"b\";".to_owned();
        let properties = [
            ("listeners", "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093"),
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
            let offers = config.sasl(config.listeners.by_name("SAFE").unwrap()).mechanisms;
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
