//! JVM settings for Apache Kafka that are not in `server.properties`: the system properties in `KAFKA_OPTS`, and the
//! JAAS file that one of them names. With them, Ottla can run under an existing Kafka service definition.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::sync::Arc;

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::jaas::{self, JaasError, LoginModule, Options, Sections};
use super::listeners::Listener;
use super::providers::Environment;
use super::sasl::SaslMechanism;
use super::sasl::oauth::strimzi;
use super::tls::StoreLocation;

const VARIABLE: &str = "KAFKA_OPTS";
pub(super) const LOGIN_FILE: &str = "java.security.auth.login.config";

#[derive(Clone, Default)]
pub(super) struct JavaOptions {
    /// `-Dname=value`
    properties: BTreeMap<String, String>,
    login_file: Option<Arc<LoginFile>>,
    /// Environment variables of Strimzi's OAuth library, by the name of the option.
    oauth_variables: BTreeMap<&'static str, String>,
}

/// JAAS file, read once at startup. A read or parse error is only reported if a listener needs the file.
struct LoginFile {
    path: String,
    sections: Result<Sections, JaasError>,
}

/// Prints only the names, because the values may contain passwords.
impl fmt::Debug for JavaOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.properties.keys()).finish()
    }
}

impl JavaOptions {
    pub fn of(environment: Environment<'_>) -> Self {
        let options = environment(VARIABLE).unwrap_or_default();
        // Quotes in `KAFKA_OPTS` are not interpreted, as in Kafka's scripts.
        let property = |word: &str| {
            let (name, value) = word.strip_prefix("-D")?.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        };
        let properties: BTreeMap<_, _> = options.split_whitespace().filter_map(property).collect();
        let login_file = properties
            .get(LOGIN_FILE)
            .map(|path| Arc::new(LoginFile::read(path, &properties)));
        let variable = |name: &'static str| {
            let value = environment(&name.to_uppercase().replace('.', "_"));
            Some((name, value.or_else(|| environment(name))?))
        };
        Self {
            properties,
            login_file,
            oauth_variables: strimzi::option_names().filter_map(variable).collect(),
        }
    }

    /// Returns an option of Strimzi's OAuth library that is set for the whole process.
    pub fn oauth_option(&self, name: &str) -> Option<&str> {
        let variable = || self.oauth_variables.get(name).map(String::as_str);
        self.property(name).or_else(variable)
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Returns the first supported module in a section of the JAAS file.
    pub fn first_login_module(&self, section: &str) -> Result<Option<&(LoginModule, Options)>, SettingError> {
        let Some(file) = &self.login_file else {
            return Ok(None);
        };
        let sections = file
            .sections
            .as_ref()
            .map_err(|why| SettingError::new(LOGIN_FILE, format!("{}: {why}", file.path)))?;
        Ok(sections.first(section))
    }

    /// Returns the trust store of the JVM, which applies where the settings name none.
    pub fn truststore(&self) -> Option<StoreLocation> {
        Some(StoreLocation::Java {
            path: self.property("javax.net.ssl.trustStore")?.into(),
            password: self
                .property("javax.net.ssl.trustStorePassword")
                .map(str::to_owned),
        })
    }
}

impl LoginFile {
    fn read(path: &str, properties: &BTreeMap<String, String>) -> Self {
        // The path starts with `=` if the property was set with `==`, which makes Java ignore other login files. It can
        // also be a file URL.
        let path = path.trim_start_matches('=');
        let path = path.strip_prefix("file:").unwrap_or(path);
        let text = fs::read_to_string(path).map_err(JaasError::File);
        // Replaces `${name}` in the file with the value of that system property.
        let filled =
            |text: String, (name, value): (&String, &String)| text.replace(&format!("${{{name}}}"), value);
        let text = text.map(|text| properties.iter().fold(text, filled));
        Self {
            path: path.to_owned(),
            sections: text.and_then(|text| Sections::parse(&text)),
        }
    }
}

impl BrokerConfig {
    /// Returns the options of a mechanism's login module for a listener. `sasl.jaas.config` takes precedence over the
    /// JAAS file. `None` if neither is set. The error contains the key.
    pub(super) fn login_module(
        &self,
        listener: &Listener,
        mechanism: SaslMechanism,
    ) -> Result<Option<Options>, SettingError> {
        let (own, kind) = (listener.name.to_lowercase(), mechanism.name().to_lowercase());
        let key = format!("listener.name.{own}.{kind}.sasl.jaas.config");
        let expected = LoginModule::of(mechanism);
        if let Some(text) = self.raw_value(&key) {
            return match jaas::parse(text) {
                Ok((module, options)) if module == expected => Ok(Some(options)),
                Ok(_) => Err(SettingError::new(
                    key,
                    format!("this is not the login module of {}", mechanism.name()),
                )),
                Err(why) => Err(SettingError::new(key, why)),
            };
        }
        let Some(file) = &self.java.login_file else {
            return Ok(None);
        };
        match &file.sections {
            Ok(sections) => Ok(sections.options(&listener.name, expected).cloned()),
            Err(why) => {
                let why = format!("not set, and {} ({LOGIN_FILE}) cannot be used: {why}", file.path);
                Err(SettingError::new(key, why))
            }
        }
    }
}
