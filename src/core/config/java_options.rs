//! JVM settings for Apache Kafka that are not in `server.properties`: the options in variables such
//! as `KAFKA_OPTS`, and the JAAS file that one of them names. With them, Ottla can run under an
//! existing Kafka service definition.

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

/// Variables whose options reach the JVM of a broker. A later one takes precedence. The JVM itself
/// reads those with `JAVA` in their name, and Kafka's scripts pass the others.
pub const JVM_VARIABLES: [&str; 10] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];

/// The system property with the path of the JAAS file.
pub(super) const LOGIN_FILE: &str = "java.security.auth.login.config";

/// An option of the JVM. The type does not implement `Debug`, because options can contain
/// passwords.
#[derive(Clone)]
pub(super) struct JavaOption {
    pub variable: &'static str,
    pub text: String,
}

impl JavaOption {
    /// Returns the options of all variables, in the order in which the JVM receives them.
    pub fn all(environment: Environment<'_>) -> Vec<Self> {
        let mut options = Vec::new();
        for variable in JVM_VARIABLES {
            let value = environment(variable).unwrap_or_default();
            // The JVM interprets quotes in the variables that it reads itself, but Kafka's scripts
            // do not.
            let has_quotes = variable.contains("JAVA");
            for text in words(&value, has_quotes) {
                options.push(Self { variable, text });
            }
        }

        options
    }

    /// Returns the name and the value of `-Dname=value`. The value of `-Dname` is empty.
    pub fn property(&self) -> Option<(&str, &str)> {
        let definition = self.text.strip_prefix("-D")?;
        Some(definition.split_once('=').unwrap_or((definition, "")))
    }
}

/// Splits a variable at ASCII white space. With `has_quotes`, quoted white space is part of a word,
/// and the quotes are removed.
fn words(text: &str, has_quotes: bool) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;

    for c in text.chars() {
        match quote {
            None if c.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            None if has_quotes && matches!(c, '"' | '\'') => quote = Some(c),
            Some(opening) if c == opening => quote = None,
            _ => word.push(c),
        }
    }
    words.push(word);

    words.retain(|word| !word.is_empty());
    words
}

/// Returns whether an option of the JVM names a JAAS file.
pub fn names_jaas_file(environment: Environment<'_>) -> bool {
    JavaOption::all(environment)
        .iter()
        .filter_map(JavaOption::property)
        .any(|(name, _)| name == LOGIN_FILE)
}

/// The options of the JVM and the settings that follow from them.
#[derive(Clone, Default)]
pub(super) struct JavaOptions {
    options: Vec<JavaOption>,
    /// The system properties, from `-Dname=value`. The last definition applies.
    properties: BTreeMap<String, String>,
    login_file: Option<Arc<LoginFile>>,
    /// Environment variables of Strimzi's OAuth library, by the name of the option.
    oauth_variables: BTreeMap<&'static str, String>,
}

/// JAAS file, read once at startup. A read or parse error is only reported if a listener needs the
/// file.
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
        let options = JavaOption::all(environment);
        let properties: BTreeMap<_, _> = options
            .iter()
            .filter_map(JavaOption::property)
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();

        let login_file = properties
            .get(LOGIN_FILE)
            .map(|path| Arc::new(LoginFile::read(path, &properties)));

        // Strimzi's library accepts `oauth.client.id` as the variable `OAUTH_CLIENT_ID`, or else
        // under its own name.
        let mut oauth_variables = BTreeMap::new();
        for name in strimzi::option_names() {
            let upper_case_name = name.to_uppercase().replace('.', "_");
            if let Some(value) = environment(&upper_case_name).or_else(|| environment(name)) {
                oauth_variables.insert(name, value);
            }
        }

        Self {
            options,
            properties,
            login_file,
            oauth_variables,
        }
    }

    pub fn options(&self) -> &[JavaOption] {
        &self.options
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
    pub fn first_login_module(
        &self,
        section: &str,
    ) -> Result<Option<&(LoginModule, Options)>, SettingError> {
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
        let path = self.property("javax.net.ssl.trustStore")?;
        let password = self.property("javax.net.ssl.trustStorePassword");
        Some(StoreLocation::Java {
            path: path.into(),
            password: password.map(str::to_owned),
        })
    }
}

impl LoginFile {
    fn read(path: &str, properties: &BTreeMap<String, String>) -> Self {
        // The path starts with `=` if the property was set with `==`, which makes Java ignore other
        // login files. It can also be a file URL.
        let path = path.trim_start_matches('=');
        let path = path.strip_prefix("file:").unwrap_or(path);

        let text = fs::read_to_string(path).map_err(JaasError::File);
        Self {
            path: path.to_owned(),
            sections: text.and_then(|text| Sections::parse(&text, properties)),
        }
    }
}

/// Returns the key of `sasl.jaas.config` for a listener and a mechanism. As in Kafka, a node reads
/// this setting only with both prefixes.
pub(super) fn jaas_key(listener: &Listener, mechanism: SaslMechanism) -> String {
    let listener = listener.name.to_lowercase();
    let mechanism = mechanism.name().to_lowercase();
    format!("listener.name.{listener}.{mechanism}.sasl.jaas.config")
}

impl BrokerConfig {
    /// Returns the options of a mechanism's login module for a listener. `sasl.jaas.config` takes
    /// precedence over the JAAS file. `None` if neither is set. The error contains the key.
    pub(super) fn login_module(
        &self,
        listener: &Listener,
        mechanism: SaslMechanism,
    ) -> Result<Option<Options>, SettingError> {
        let key = jaas_key(listener, mechanism);
        let expected = LoginModule::of(mechanism);

        if let Some(text) = self.raw_value(&key) {
            let (module, options) =
                jaas::parse(text).map_err(|why| SettingError::new(&key, why))?;
            if module != expected {
                let why = format!("this is not the login module of {}", mechanism.name());
                return Err(SettingError::new(key, why));
            }
            return Ok(Some(options));
        }

        let Some(file) = &self.java.login_file else {
            return Ok(None);
        };
        match &file.sections {
            Ok(sections) => Ok(sections.options(&listener.name, expected).cloned()),
            Err(why) => {
                let why = format!(
                    "not set, and {} ({LOGIN_FILE}) cannot be used: {why}",
                    file.path
                );
                Err(SettingError::new(key, why))
            }
        }
    }
}
