//! Errors for settings that name a Java class which Ottla does not implement.
//!
//! The errors never suggest removing the setting. Such a class usually enforces a rule, as a topic
//! policy does, and the default behaviour would accept the requests that the class rejects.

use std::collections::BTreeSet;

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::keys;
use super::settings::Settings as _;
use super::value::java_trim;

const PRINCIPAL_BUILDER: &str = "principal.builder.class";
const DEFAULT_PRINCIPAL_BUILDER: &str =
    "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";
/// Builds the same principals as the default, and attaches the token for Strimzi's own authorizer.
const STRIMZI_PRINCIPAL_BUILDER: &str = "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder";

/// Returns the error for a class. `replacement` names the feature of Ottla that is closest to it.
pub(super) fn unsupported(key: impl Into<String>, class: &str, replacement: &str) -> SettingError {
    if class.is_empty() {
        return SettingError::new(key, "the value is empty; name a class");
    }

    let why = format!(
        "Ottla does not support the class {class}, and its rules would not apply without this \
         setting. Keep this node on Apache Kafka until the cluster uses {replacement} instead"
    );
    SettingError::new(key, why)
}

/// Rejects policies, quota callbacks and the principal builders that a listener would use.
pub(super) fn problems(config: &BrokerConfig) -> Vec<SettingError> {
    let plugins = [
        (keys::CREATE_TOPIC_POLICY_CLASS_NAME, "ACLs"),
        (keys::ALTER_CONFIG_POLICY_CLASS_NAME, "ACLs"),
        (
            keys::CLIENT_QUOTA_CALLBACK_CLASS,
            "the quotas of kafka-configs.sh",
        ),
    ];

    let mut problems = Vec::new();
    for (key, replacement) in plugins {
        if let Some(class) = config.get(key)
            && !class.is_empty()
        {
            problems.push(unsupported(key, &class, replacement));
        }
    }

    for (key, class) in principal_builders_in_use(config) {
        let class = java_trim(class);
        if class != DEFAULT_PRINCIPAL_BUILDER && class != STRIMZI_PRINCIPAL_BUILDER {
            let replacement =
                "ssl.principal.mapping.rules or sasl.kerberos.principal.to.local.rules";
            problems.push(unsupported(key, class, replacement));
        }
    }

    problems
}

/// Returns the key and the class of each configured principal builder that applies to a listener.
fn principal_builders_in_use(config: &BrokerConfig) -> BTreeSet<(String, &str)> {
    let mut builders = BTreeSet::new();
    for listener in &config.listeners.all {
        let config = config.for_listener(listener);
        let listener_key = format!(
            "listener.name.{}.{PRINCIPAL_BUILDER}",
            listener.name.to_lowercase()
        );

        if let Some(class) = config.raw_value(&listener_key) {
            builders.insert((listener_key, class));
        } else if let Some(class) = config.raw_value(PRINCIPAL_BUILDER) {
            builders.insert((PRINCIPAL_BUILDER.to_owned(), class));
        }
    }

    builders
}

#[cfg(test)]
mod tests {
    use crate::test_config;

    const LISTENERS: &[(&str, &str)] = &[
        (
            "listeners",
            "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_SSL,CONTROLLER:PLAINTEXT",
        ),
        ("ssl.keystore.location", "/k.p12"),
        ("ssl.keystore.password", "secret"),
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512,OAUTHBEARER"),
        (
            "listener.name.safe.plain.sasl.jaas.config",
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=b;",
        ),
        (
            OAUTH_MODULE,
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;",
        ),
    ];
    const OAUTH_MODULE: &str = "listener.name.safe.oauthbearer.sasl.jaas.config";
    const PLAIN_HANDLER: &str = "listener.name.safe.plain.sasl.server.callback.handler.class";
    const SCRAM_HANDLER: &str =
        "listener.name.safe.scram-sha-512.sasl.server.callback.handler.class";

    #[test]
    fn custom_classes_are_refused_without_the_advice_to_remove_them() {
        for key in [
            "authorizer.class.name",
            "principal.builder.class",
            "listener.name.safe.principal.builder.class",
            "create.topic.policy.class.name",
            "ssl.engine.factory.class",
            "listener.name.safe.oauthbearer.sasl.server.callback.handler.class",
            PLAIN_HANDLER,
            SCRAM_HANDLER,
        ] {
            let refusal = test_config::load(LISTENERS, &[(key, "my.Class")], None).expect_err(key);
            assert!(
                refusal.contains(key) && refusal.contains("my.Class"),
                "{refusal}"
            );
            assert!(!refusal.contains("remove"), "{refusal}");
        }
    }

    #[test]
    fn default_classes_may_be_named() {
        let class = |name: &str| format!("org.apache.kafka.common.security.{name}");
        for (key, value) in [
            (
                "ssl.engine.factory.class",
                class("ssl.DefaultSslEngineFactory"),
            ),
            (
                PLAIN_HANDLER,
                class("plain.internals.PlainServerCallbackHandler"),
            ),
            (
                SCRAM_HANDLER,
                class("scram.internals.ScramServerCallbackHandler"),
            ),
            ("config.providers", "without-class".to_owned()),
        ] {
            assert_eq!(
                test_config::load(LISTENERS, &[(key, &value)], None).err(),
                None
            );
        }
    }

    #[test]
    fn options_of_another_token_validator_do_not_lead_to_unsigned_tokens() {
        let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
                      oauth.jwks.endpoint.uri=\"https://login.example.org/keys\";";
        let refusal =
            test_config::load(LISTENERS, &[(OAUTH_MODULE, module)], None).expect_err("a refusal");
        assert!(refusal.contains("oauth.jwks.endpoint.uri"), "{refusal}");

        let unsigned = test_config::load(LISTENERS, &[], None).expect("a configuration");
        assert!(
            unsigned
                .security_warnings()
                .concat()
                .contains("accepts unsigned")
        );
    }
}
