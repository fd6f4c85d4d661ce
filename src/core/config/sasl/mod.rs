//! SASL settings of a listener: mechanisms, PLAIN users and session lifetime.
//!
//! Each key is first looked up with the listener prefix in lower case
//! (`listener.name.<listener>.<key>`), and some keys before that with the mechanism
//! (`listener.name.<listener>.<mechanism>.<key>`). As in Kafka, `sasl.jaas.config` is only read
//! with the latter prefix. OAUTHBEARER token validation is in [`oauth`], the service principal for
//! GSSAPI in [`kerberos`], and dynamic changes in `changed`.

mod changed;
pub mod kerberos;
pub mod oauth;

use std::net::IpAddr;

use self::kerberos::KerberosSettings;
use self::oauth::TokenRules;
use super::broker::BrokerConfig;
use super::classes;
use super::error::SettingError;
use super::jaas::Options;
use super::keys::{self, Key};
use super::listeners::Listener;
use super::providers::check_resolved;
use super::settings::{FromValue, Settings as _, value_or_default};
use super::value::java_trim;

/// The SASL mechanisms that Ottla supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    Plain,
    ScramSha256,
    ScramSha512,
    OAuthBearer,
    Gssapi,
}

impl SaslMechanism {
    pub(super) const ALL: [Self; 5] = [
        Self::Plain,
        Self::ScramSha256,
        Self::ScramSha512,
        Self::OAuthBearer,
        Self::Gssapi,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }
}

/// SASL settings of one listener. The type does not implement `Debug`, because it contains
/// passwords.
#[derive(Clone, Default)]
pub struct SaslSettings {
    /// Enabled mechanisms, in the order of the configuration.
    pub mechanisms: Vec<ListenerMechanisms>,
    /// User names and passwords for PLAIN.
    pub plain_users: Vec<(String, String)>,
    /// Validation rules for OAUTHBEARER tokens.
    pub tokens: Option<TokenRules>,
    /// Service principal and keytab for GSSAPI.
    pub kerberos: Option<KerberosSettings>,
    /// `sasl.server.max.receive.size`
    pub message_bytes_max: usize,
}

/// A mechanism that a listener enables, with its session lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerMechanisms {
    pub mechanism: SaslMechanism,
    /// `connections.max.reauth.ms`. 0 means that sessions do not expire.
    pub session_ms_max: u64,
}

/// Results of a startup check. `problems` prevent the start, and `notices` are logged as warnings.
#[derive(Default)]
pub(super) struct Findings {
    pub problems: Vec<SettingError>,
    pub notices: Vec<SettingError>,
}

/// Validates the settings of all SASL listeners.
pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut findings = Findings::default();
    for listener in &config.listeners.all {
        if listener.protocol.has_sasl() {
            let config = config.for_listener(listener);
            Reader { config, listener }.settings(&mut findings);
        }
    }

    findings
}

impl BrokerConfig {
    /// Returns the SASL settings of a listener. They are empty if the listener does not use SASL.
    pub fn sasl(&self, listener: &Listener) -> SaslSettings {
        if !listener.protocol.has_sasl() {
            return SaslSettings::default();
        }

        let config = self.for_listener(listener);
        Reader { config, listener }.settings(&mut Findings::default())
    }
}

/// Returns whether a listener on this host is only reachable from the same machine.
fn is_local(host: &str) -> bool {
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Key for a Java class that authenticates clients.
const HANDLER: Key<Option<String>> = keys::SASL_SERVER_CALLBACK_HANDLER_CLASS;

/// Returns whether `class` is Kafka's default server callback handler for PLAIN, SCRAM or GSSAPI.
fn is_default_handler(mechanism: SaslMechanism, class: &str) -> bool {
    let default = match mechanism {
        SaslMechanism::Plain => "plain.internals.PlainServerCallbackHandler",
        SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => {
            "scram.internals.ScramServerCallbackHandler"
        }
        SaslMechanism::Gssapi => "authenticator.SaslServerCallbackHandler",
        // It has several supported handlers, which `oauth` checks.
        SaslMechanism::OAuthBearer => return false,
    };
    class.strip_prefix("org.apache.kafka.common.security.") == Some(default)
}

/// Reads the SASL settings of one listener. [`kerberos`] and [`oauth`] add the methods for their
/// mechanisms.
struct Reader<'a> {
    config: &'a BrokerConfig,
    listener: &'a Listener,
}

impl Reader<'_> {
    fn settings(&self, findings: &mut Findings) -> SaslSettings {
        let mechanisms = self.mechanisms(findings);

        let mut plain_users = Vec::new();
        let mut tokens = None;
        let mut kerberos = None;
        for mechanism in &mechanisms {
            findings.problems.extend(self.handler_problem(*mechanism));
            let options = self.login_module(*mechanism, findings);
            match mechanism {
                SaslMechanism::Plain => plain_users = self.plain_users(options, findings),
                SaslMechanism::OAuthBearer => tokens = self.token_rules(options.as_ref(), findings),
                SaslMechanism::Gssapi => kerberos = self.kerberos(options.as_ref(), findings),
                SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => {}
            }
        }

        // A negative size means no limit.
        let receive_size = self.get(None, keys::SASL_SERVER_MAX_RECEIVE_SIZE);
        let message_bytes_max = usize::try_from(receive_size).unwrap_or(usize::MAX);

        SaslSettings {
            mechanisms: mechanisms
                .into_iter()
                .map(|mechanism| self.with_session_lifetime(mechanism))
                .collect(),
            plain_users,
            tokens,
            kerberos,
            message_bytes_max,
        }
    }

    fn with_session_lifetime(&self, mechanism: SaslMechanism) -> ListenerMechanisms {
        let reauth_ms = self.get(Some(mechanism), keys::CONNECTIONS_MAX_REAUTH_MS);
        ListenerMechanisms {
            mechanism,
            session_ms_max: u64::try_from(reauth_ms).unwrap_or(0),
        }
    }

    fn plain_users(
        &self,
        options: Option<Options>,
        findings: &mut Findings,
    ) -> Vec<(String, String)> {
        let users: Vec<_> = options.into_iter().flat_map(Options::users).collect();

        let key = self.key(Some(SaslMechanism::Plain), keys::SASL_JAAS_CONFIG);
        // An unresolved reference such as `${env:PASSWORD}` would itself be accepted as the
        // password.
        for (_, password) in &users {
            if let Err(problem) = check_resolved(self.config, &key, password) {
                findings.problems.push(problem);
            }
        }

        users
    }

    /// Returns the enabled mechanisms that Ottla supports. The others only cause a warning, as long
    /// as one mechanism remains.
    fn mechanisms(&self, findings: &mut Findings) -> Vec<SaslMechanism> {
        let listener = &self.listener.name;
        let key = self.source_key(None, keys::SASL_ENABLED_MECHANISMS);
        let names = self.get(None, keys::SASL_ENABLED_MECHANISMS);
        findings.problems.extend(self.inter_broker_problem(&names));

        let mut mechanisms = Vec::new();
        let mut unknown = Vec::new();
        for name in &names {
            match SaslMechanism::from_name(name) {
                Some(mechanism) => mechanisms.push(mechanism),
                None => unknown.push(name.as_str()),
            }
        }

        let is_exposed = !self.listener.protocol.has_tls() && !is_local(&self.listener.host);
        if is_exposed && mechanisms.contains(&SaslMechanism::Plain) {
            let why =
                format!("listener {listener} accepts unencrypted passwords (PLAIN without TLS)");
            findings.notices.push(SettingError::new(key.clone(), why));
        }

        if mechanisms.is_empty() {
            let supported = SaslMechanism::ALL.map(SaslMechanism::name).join(", ");
            let why = format!(
                "listener {listener} enables no mechanism that Ottla supports ({supported}), only \
                 [{}]",
                names.join(", ")
            );
            findings.problems.push(SettingError::new(key, why));
        } else if !unknown.is_empty() {
            let why = format!(
                "listener {listener} does not offer {}: Ottla does not support it",
                unknown.join(", ")
            );
            findings.notices.push(SettingError::new(key, why));
        }

        mechanisms
    }

    /// Checks that the inter-broker mechanism is enabled, as Kafka does. A single-node cluster does
    /// not use it, but the same file must remain valid for Apache Kafka.
    fn inter_broker_problem(&self, enabled: &[String]) -> Option<SettingError> {
        const KEY: Key<String> = keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL;

        let mechanism = self.config.get(KEY);
        let is_inter_broker = self.listener.name == self.config.listeners.inter_broker;
        if !is_inter_broker || enabled.contains(&mechanism) {
            return None;
        }

        let why = format!(
            "{KEY} must be included in sasl.enabled.mechanisms when SASL is used for inter-broker \
             communication"
        );
        Some(SettingError::new(KEY, why))
    }

    /// Rejects a custom server callback handler.
    fn handler_problem(&self, mechanism: SaslMechanism) -> Option<SettingError> {
        // The handler of OAUTHBEARER selects the token validation, and is checked with it.
        if mechanism == SaslMechanism::OAuthBearer {
            return None;
        }

        let key = self.key(Some(mechanism), HANDLER);
        let class = java_trim(self.config.raw_value(&key)?);
        if is_default_handler(mechanism, class) {
            return None;
        }

        let replacement = "SCRAM credentials or the users of sasl.jaas.config";
        Some(classes::unsupported(key, class, replacement))
    }

    /// Returns the options of the mechanism's login module. The module is optional for SCRAM,
    /// because servers use none of its options.
    fn login_module(&self, mechanism: SaslMechanism, findings: &mut Findings) -> Option<Options> {
        match self.config.login_module(self.listener, mechanism) {
            Ok(None) if mechanism == SaslMechanism::Plain => {
                let why = format!(
                    "listener {} enables PLAIN: define its users here, or in a JAAS file named by \
                     -Djava.security.auth.login.config in KAFKA_OPTS",
                    self.listener.name
                );
                let key = self.key(Some(mechanism), keys::SASL_JAAS_CONFIG);
                findings.problems.push(SettingError::new(key, why));
                None
            }
            Ok(options) => options,
            Err(error) => {
                findings.problems.push(error);
                None
            }
        }
    }

    /// Returns the name of a key with the listener prefix, and with that of the mechanism if one is
    /// given.
    fn key<T>(&self, mechanism: Option<SaslMechanism>, key: Key<T>) -> String {
        let listener = self.listener.name.to_lowercase();
        match mechanism {
            Some(mechanism) => format!(
                "listener.name.{listener}.{}.{key}",
                mechanism.name().to_lowercase()
            ),
            None => format!("listener.name.{listener}.{key}"),
        }
    }

    /// Returns the name of the key that sets the effective value.
    fn source_key<T>(&self, mechanism: Option<SaslMechanism>, key: Key<T>) -> String {
        let is_set = |name: &str| self.config.raw_value(name).is_some();

        // Without a mechanism, the first two names are the same.
        let mechanism_key = self.key(mechanism, key);
        if is_set(&mechanism_key) {
            return mechanism_key;
        }

        let listener_key = self.key(None, key);
        if is_set(&listener_key) {
            return listener_key;
        }

        key.into()
    }

    /// Returns the effective value: that of the mechanism, of the listener, or the general one.
    fn get<T: FromValue>(&self, mechanism: Option<SaslMechanism>, key: Key<T>) -> T {
        let text = self.config.raw_value(&self.source_key(mechanism, key));
        T::from_value(value_or_default(key.def, text))
    }
}
