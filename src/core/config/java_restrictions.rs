//! Options of the JVM with which Apache Kafka admits fewer clients. Those that Ottla cannot apply
//! prevent the start.
//!
//! All properties of a family such as `jdk.tls.` count as restrictions, except for values whose
//! rule is known to hold in Ottla. A property of a later Java release is therefore refused, not
//! ignored.

use std::path::Path;

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::files::read_bounded;
use super::jaas::LoginModule;
use super::java_options::JavaOption;
use super::listeners::SecurityProtocol;
use super::sasl::SaslMechanism;
use super::tls::TlsVersion;
use super::value::split_list;
use super::{keys, properties, tls};

const FAMILIES: [&str; 9] = [
    "com.redhat.fips",
    "java.security.manager",
    "jdk.certpath.",
    "jdk.crypto.",
    "jdk.disabled.",
    "jdk.sasl.",
    "jdk.security.",
    "jdk.tls.",
    "ocsp.",
];
/// The families that concern only TLS and its certificates.
const TLS_FAMILIES: [&str; 4] = ["jdk.certpath.", "jdk.disabled.", "jdk.tls.", "ocsp."];
/// Prefixes of the properties that Java 17 and 25 read only with `Security.getProperty`. Their `-D`
/// form has no effect.
const ONLY_IN_FILE: [&str; 12] = [
    "jdk.certpath.disabledAlgorithms",
    "jdk.disabled.namedCurves",
    "jdk.sasl.disabledMechanisms",
    "jdk.security.caDistrustPolicies",
    "jdk.security.legacyAlgorithms",
    "jdk.security.provider.preferred",
    "jdk.tls.alpnCharset",
    "jdk.tls.disabledAlgorithms",
    "jdk.tls.keyLimits",
    "jdk.tls.legacyAlgorithms",
    "jdk.tls.server.defaultDHEParameters",
    "ocsp.",
];
const REVOCATION: [&str; 2] = [
    "com.sun.net.ssl.checkRevocation",
    "com.sun.security.enableCRLDP",
];
const SECURITY_FILE: &str = "java.security.properties";
/// Prefixes of the security properties that do not concern clients.
const HARMLESS_IN_FILE: [&str; 4] = [
    "keystore.",
    "networkaddress.",
    "securerandom.",
    "policy.url.",
];
/// Options with which the JVM reads further options from a file.
const OPTION_FILES: [&str; 3] = ["@", "-XX:VMOptionsFile=", "-XX:Flags="];
const ALLOWED_MODULES: &str = "org.apache.kafka.allowed.login.modules";
const DISALLOWED_MODULES: &str = "org.apache.kafka.disallowed.login.modules";

const NOT_APPLIED: &str = "Ottla cannot apply this restriction. Set ssl.enabled.protocols, \
                           ssl.cipher.suites, sasl.enabled.mechanisms or ottla.ssl.crl.location \
                           instead and remove the option, or keep this node on Apache Kafka";

/// Returns an error for each option that Ottla cannot apply. Without TLS and SASL, no option
/// concerns clients.
pub(super) fn problems(config: &BrokerConfig) -> Vec<SettingError> {
    if !protocols(config).any(|protocol| protocol.has_tls() || protocol.has_sasl()) {
        return Vec::new();
    }

    let problem = |option: &JavaOption| {
        let why = match option.property() {
            // Of several definitions, only the last one applies.
            Some((name, value)) if config.java.property(name) == Some(value) => {
                property_problem(config, name, value)?
            }
            None if OPTION_FILES
                .iter()
                .any(|start| option.text.starts_with(start)) =>
            {
                "Ottla does not read files of options, which may restrict access. Put their -D \
                 options into KAFKA_OPTS instead"
                    .to_owned()
            }
            _ => return None,
        };
        let name = option.text.split('=').next().unwrap_or_default();
        Some(SettingError::new(
            format!("{}: {name}", option.variable),
            why,
        ))
    };
    config.java.options().iter().filter_map(problem).collect()
}

/// Returns the protocols of the listeners and of the connections to controllers.
fn protocols(config: &BrokerConfig) -> impl Iterator<Item = SecurityProtocol> {
    let of_listeners = config
        .listeners
        .all
        .iter()
        .map(|listener| listener.protocol);
    of_listeners.chain(config.listeners.controller_protocol)
}

fn property_problem(config: &BrokerConfig, name: &str, value: &str) -> Option<String> {
    match name {
        SECURITY_FILE => security_file_problem(config, value),
        ALLOWED_MODULES => module_problem(config, value, true),
        DISALLOWED_MODULES if config.java.property(ALLOWED_MODULES).is_none() => {
            module_problem(config, value, false)
        }
        _ if REVOCATION.contains(&name) && !value.eq_ignore_ascii_case("false") => {
            revocation_problem(config)
        }
        _ if ONLY_IN_FILE.iter().any(|start| name.starts_with(start)) => None,
        _ if FAMILIES.iter().any(|family| name.starts_with(family))
            && !holds(config, name, value) =>
        {
            Some(NOT_APPLIED.to_owned())
        }
        _ => None,
    }
}

/// Returns whether Ottla admits no client that this property excludes.
fn holds(config: &BrokerConfig, name: &str, value: &str) -> bool {
    let has_tls = protocols(config).any(|protocol| protocol.has_tls());
    if !has_tls && TLS_FAMILIES.iter().any(|family| name.starts_with(family)) {
        return true;
    }

    let is_at_least = |least: u32| value.parse().is_ok_and(|number: u32| number >= least);
    let versions = split_list(value);
    let has_version = |version: &str| versions.iter().any(|other| other == version);

    match name {
        // These concern features that rustls lacks, only relax a rule, or do not affect who can
        // connect.
        "jdk.security.allowNonCaAnchor"
        | "jdk.tls.acknowledgeCloseNotify"
        | "jdk.tls.allowUnsafeServerCertChange"
        | "jdk.tls.client.enableSessionTicketExtension"
        | "jdk.tls.ephemeralDHKeySize"
        | "jdk.tls.rejectClientInitiatedRenegotiation"
        | "jdk.tls.server.enableSessionTicketExtension" => true,
        "com.redhat.fips" | "ocsp.enable" => value.eq_ignore_ascii_case("false"),
        "crypto.policy" => value == "unlimited",
        "java.security.manager" => matches!(value, "allow" | "disallow"),
        "jdk.tls.client.protocols" => has_version("TLSv1.2"),
        "jdk.tls.server.protocols" => {
            (has_version("TLSv1.2") || !tls::offers(config, TlsVersion::Tls12))
                && (has_version("TLSv1.3") || !tls::offers(config, TlsVersion::Tls13))
        }
        // The defaults of Java.
        "jdk.tls.maxCertificateChainLength" => is_at_least(10),
        "jdk.tls.maxHandshakeMessageSize" => is_at_least(32_768),
        _ => false,
    }
}

/// The option may stay for a return to Apache Kafka, once Ottla has the revocation lists.
fn revocation_problem(config: &BrokerConfig) -> Option<String> {
    let listener = tls::listener_without_revocation(config)?;
    Some(format!(
        "Ottla does not download revocation lists, so listener {listener} would accept revoked \
         certificates. Set {} to a file with the lists of the certificate authorities",
        keys::OTTLA_SSL_CRL_LOCATION
    ))
}

fn security_file_problem(config: &BrokerConfig, location: &str) -> Option<String> {
    let path = location.trim_start_matches('=');
    let path = path.strip_prefix("file:").unwrap_or(path);
    let entries = read_bounded(Path::new(path)).and_then(|bytes| {
        properties::parse(&properties::latin1(&bytes)).map_err(std::io::Error::other)
    });
    let entries = match entries {
        Ok(entries) => entries,
        Err(why) => {
            return Some(format!(
                "cannot read {path}, which may restrict access: {why}. Make it readable, or \
                 remove the option"
            ));
        }
    };

    let entry = entries.iter().find(|entry| {
        let is_harmless = HARMLESS_IN_FILE
            .iter()
            .any(|start| entry.key.starts_with(start));
        !is_harmless && !holds(config, &entry.key, &entry.value)
    })?;
    Some(format!(
        "{path}:{}: {}: {NOT_APPLIED}",
        entry.line, entry.key
    ))
}

fn module_problem(config: &BrokerConfig, list: &str, lists_allowed: bool) -> Option<String> {
    let classes = split_list(list);
    let listeners = config.listeners.all.iter();
    let mut mechanisms = listeners.flat_map(|listener| config.sasl(listener).mechanisms);
    let class = |mechanism: SaslMechanism| LoginModule::of(mechanism).class();

    let refused = mechanisms.find(|offer| {
        classes
            .iter()
            .any(|listed| listed == class(offer.mechanism))
            != lists_allowed
    })?;
    Some(format!(
        "{} is not allowed, but a listener enables {}. Allow the module, or remove the mechanism \
         from sasl.enabled.mechanisms",
        class(refused.mechanism),
        refused.mechanism.name()
    ))
}
