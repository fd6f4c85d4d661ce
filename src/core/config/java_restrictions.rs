//! Rejects JVM options that restrict access in Apache Kafka, but would have no effect in Ottla.
//!
//! For example, a service definition sets `-Djdk.tls.server.protocols=TLSv1.3`, so Apache Kafka
//! refuses TLS 1.2 clients. If Ottla ignored the option, it would admit those clients after the
//! migration. The node therefore does not start until its own settings are at least as strict.
//!
//! A family is a set of properties with a common prefix, such as `jdk.tls.`. Every property of a
//! family counts as a restriction, unless Ottla is known to satisfy its value. A property that a
//! later Java release adds is therefore refused, not ignored.
//!
//! Java has two kinds of properties. System properties are set with `-Dname=value`. Security
//! properties are set in the security file, which `-Djava.security.properties` names. Every entry
//! of that file counts as a restriction, unless it is known to be harmless or satisfied.

use std::path::Path;

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::files::read_bounded;
use super::jaas::LoginModule;
use super::java_options::JavaOption;
use super::listeners::SecurityProtocol;
use super::tls::TlsVersion;
use super::value::split_list;
use super::{keys, properties, tls};

/// Prefixes of the properties that count as restrictions.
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
const ONLY_IN_SECURITY_FILE: [&str; 12] = [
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

/// Properties that enable checks for revoked certificates.
const REVOCATION: [&str; 2] = [
    "com.sun.net.ssl.checkRevocation",
    "com.sun.security.enableCRLDP",
];

/// The property with the path of a file of security properties.
const SECURITY_FILE: &str = "java.security.properties";

/// Prefixes of the security properties that do not concern clients.
const HARMLESS_IN_SECURITY_FILE: [&str; 4] = [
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

const OPTION_FILE_NOT_READ: &str = "Ottla does not read files of options, which may restrict \
                                    access. Put their -D options into KAFKA_OPTS instead";

/// Returns an error for each option that Ottla cannot apply. Without TLS and SASL, no option
/// concerns clients.
pub(super) fn problems(config: &BrokerConfig) -> Vec<SettingError> {
    if !protocols(config).any(|protocol| protocol.has_tls() || protocol.has_sasl()) {
        return Vec::new();
    }

    config
        .java
        .options()
        .iter()
        .filter_map(|option| option_problem(config, option))
        .collect()
}

fn option_problem(config: &BrokerConfig, option: &JavaOption) -> Option<SettingError> {
    let why = match option.property() {
        Some((name, value)) => property_problem(config, name, value)?,
        None if starts_with_any(&option.text, &OPTION_FILES) => OPTION_FILE_NOT_READ.to_owned(),
        None => return None,
    };

    let name = option.text.split('=').next().unwrap_or_default();
    let key = format!("{}: {name}", option.variable);
    Some(SettingError::new(key, why))
}

fn starts_with_any(text: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| text.starts_with(prefix))
}

/// Returns the protocols of the listeners and of the connections to controllers.
fn protocols(config: &BrokerConfig) -> impl Iterator<Item = SecurityProtocol> {
    config
        .listeners
        .all
        .iter()
        .map(|listener| listener.protocol)
        .chain(config.listeners.controller_protocol)
}

/// Returns why Ottla cannot run with a system property.
fn property_problem(config: &BrokerConfig, name: &str, value: &str) -> Option<String> {
    // If a property is defined several times, only its last value applies.
    let is_effective_value = config.java.property(name) == Some(value);
    if !is_effective_value {
        return None;
    }

    match name {
        SECURITY_FILE => security_file_problem(config, value),
        ALLOWED_MODULES => module_problem(config, value, ModuleList::Allowed),
        // The list of allowed modules takes precedence if both are set.
        DISALLOWED_MODULES if config.java.property(ALLOWED_MODULES).is_some() => None,
        DISALLOWED_MODULES => module_problem(config, value, ModuleList::Disallowed),
        _ => restriction_problem(config, name, value),
    }
}

/// Rejects a system property that enables revocation checks or belongs to a family, unless Ottla is
/// at least as strict.
fn restriction_problem(config: &BrokerConfig, name: &str, value: &str) -> Option<String> {
    let enables_revocation = REVOCATION.contains(&name) && !value.eq_ignore_ascii_case("false");
    if enables_revocation {
        return revocation_problem(config);
    }

    // Java ignores these as `-D` options, so they restrict nothing in Apache Kafka either.
    if starts_with_any(name, &ONLY_IN_SECURITY_FILE) {
        return None;
    }

    let is_restriction = starts_with_any(name, &FAMILIES);
    if is_restriction && !is_satisfied(config, name, value) {
        return Some(NOT_APPLIED.to_owned());
    }

    None
}

/// Returns whether Ottla already refuses every client that this property would exclude in Java.
fn is_satisfied(config: &BrokerConfig, name: &str, value: &str) -> bool {
    let has_tls = protocols(config).any(|protocol| protocol.has_tls());
    if !has_tls && starts_with_any(name, &TLS_FAMILIES) {
        return true;
    }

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
        // These two values install no security manager.
        "java.security.manager" => matches!(value, "allow" | "disallow"),
        // A list with TLS 1.2 admits the oldest version that Ottla's own connections can use.
        "jdk.tls.client.protocols" => list_contains(value, "TLSv1.2"),
        "jdk.tls.server.protocols" => !offers_unlisted_version(config, value),
        // A limit at or above Java's default adds no restriction.
        "jdk.tls.maxCertificateChainLength" => is_at_least(value, 10),
        "jdk.tls.maxHandshakeMessageSize" => is_at_least(value, 32_768),
        _ => false,
    }
}

/// Returns whether a listener enables a TLS version that is missing from the list.
fn offers_unlisted_version(config: &BrokerConfig, list: &str) -> bool {
    [
        ("TLSv1.2", TlsVersion::Tls12),
        ("TLSv1.3", TlsVersion::Tls13),
    ]
    .into_iter()
    .any(|(name, version)| !list_contains(list, name) && tls::offers(config, version))
}

fn list_contains(list: &str, item: &str) -> bool {
    split_list(list).iter().any(|listed| listed == item)
}

fn is_at_least(value: &str, minimum: u32) -> bool {
    value.parse().is_ok_and(|number: u32| number >= minimum)
}

/// Rejects revocation checks unless Ottla has revocation lists. With the lists, the option can
/// remain set for a rollback to Apache Kafka.
fn revocation_problem(config: &BrokerConfig) -> Option<String> {
    let listener = tls::listener_without_revocation(config)?;
    Some(format!(
        "Ottla does not download revocation lists, so listener {listener} would accept revoked \
         certificates. Set {} to a file with the lists of the certificate authorities",
        keys::OTTLA_SSL_CRL_LOCATION
    ))
}

/// Returns the first entry of a security properties file that Ottla cannot apply.
fn security_file_problem(config: &BrokerConfig, location: &str) -> Option<String> {
    // With `-Dname==path`, the value starts with `=`. It can also be a file URL.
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
        let is_harmless = starts_with_any(&entry.key, &HARMLESS_IN_SECURITY_FILE);
        !is_harmless && !is_satisfied(config, &entry.key, &entry.value)
    })?;
    Some(format!(
        "{path}:{}: {}: {NOT_APPLIED}",
        entry.line, entry.key
    ))
}

/// The meaning of a list of login modules.
#[derive(Clone, Copy)]
enum ModuleList {
    Allowed,
    Disallowed,
}

/// Rejects the first enabled SASL mechanism whose login module the list excludes.
fn module_problem(config: &BrokerConfig, list: &str, meaning: ModuleList) -> Option<String> {
    let classes = split_list(list);
    let is_excluded = |module: LoginModule| {
        let is_listed = classes.iter().any(|class| class == module.class());
        match meaning {
            ModuleList::Allowed => !is_listed,
            ModuleList::Disallowed => is_listed,
        }
    };

    let mechanism = config
        .listeners
        .all
        .iter()
        .flat_map(|listener| config.sasl(listener).mechanisms)
        .map(|offer| offer.mechanism)
        .find(|mechanism| is_excluded(LoginModule::of(*mechanism)))?;

    Some(format!(
        "{} is not allowed, but a listener enables {}. Allow the module, or remove the mechanism \
         from sasl.enabled.mechanisms",
        LoginModule::of(mechanism).class(),
        mechanism.name()
    ))
}
