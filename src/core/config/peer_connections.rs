//! Client settings for connections to other nodes of the cluster. Controllers are reached through
//! the first listener in `controller.listener.names`, brokers through the inter-broker listener.
//! Protocol, key stores and login come from the respective listener. Function names call such a set
//! of settings a link.
//!
//! The settings of Ottla's own clients are converted to the keys of a node and parsed here too.
//! `is_client` is then set, so that errors mention no listener.
//!
//! On a node with the controller role, missing client settings do not prevent the start, because
//! the cluster may have no other nodes.

use super::broker::BrokerConfig;
use super::effective::EffectiveConfig;
use super::error::SettingError;
use super::java_options::jaas_key;
use super::keys::{self, Key};
use super::listeners::{Address, Listener, SecurityProtocol, unbound_listener};
use super::sasl::SaslMechanism;
use super::sasl::kerberos::{KerberosClientSettings, client_settings};
use super::sasl::oauth::client_tokens::{self, OauthClientSettings};
use super::settings::Settings as _;
use super::tls::client::{self, TlsClientSettings};

/// Settings for connections to the other nodes through one listener.
#[derive(Clone)]
pub struct PeerConnectionSettings {
    /// The listener as configured on the other nodes. This node does not need to have it.
    pub listener: Listener,
    pub tls: Option<TlsClientSettings>,
    pub login: Option<LoginSettings>,
}

/// Credentials of this node for other nodes. The type does not implement `Debug`, because it
/// contains a password.
#[derive(Clone, PartialEq)]
pub struct LoginSettings {
    pub mechanism: SaslMechanism,
    pub credentials: Credentials,
}

/// The secret with which a node or a client logs in.
#[derive(Clone, PartialEq)]
pub enum Credentials {
    /// For PLAIN and SCRAM.
    Password { user: String, password: String },
    /// Delegation token, for SCRAM.
    DelegationToken { id: String, hmac: String },
    /// For OAUTHBEARER.
    Token(OauthClientSettings),
    /// For GSSAPI.
    Ticket(KerberosClientSettings),
}

/// Returns the problems with the settings for connections to controllers and to brokers. Empty on
/// nodes with the controller role.
pub(super) fn problems(config: &BrokerConfig) -> Vec<SettingError> {
    if config.is_controller {
        return Vec::new();
    }

    let links = [config.controller_link(), config.broker_link()];
    links.into_iter().filter_map(Result::err).collect()
}

impl BrokerConfig {
    /// Returns this configuration with the dynamic key stores and trust stores of all listeners,
    /// which also apply to connections to other nodes (KAFKA-8336). If a secret refers to a config
    /// provider, the call blocks, and returns the provider's error.
    pub fn with_dynamic_tls(&self, dynamic: &EffectiveConfig) -> Result<Self, SettingError> {
        // `dynamic_tls` selects keys by prefix, and every key starts with the empty one.
        const ALL_LISTENERS: &str = "";

        let values: Vec<_> = dynamic
            .dynamic_tls(ALL_LISTENERS)
            .collect::<Result<_, _>>()?;
        let values: Vec<_> = values
            .iter()
            .map(|(key, value)| (*key, value.as_str()))
            .collect();
        Ok(self.with(&values))
    }

    /// Returns the address that the settings give other nodes for a listener: its entry in
    /// `advertised.listeners`. For the first controller listener without a host, the default is
    /// this node's entry in `controller.quorum.voters` (KAFKA-20380).
    pub fn advertised_address(&self, listener: &Listener) -> Option<Address> {
        if let Some(address) = &listener.advertised {
            return Some(address.clone());
        }

        let is_first_controller_listener =
            self.listeners.controller_names.first() == Some(&listener.name);
        if is_first_controller_listener && listener.is_wildcard() {
            self.static_voter_address(self.node_id)
        } else {
            None
        }
    }

    /// Returns the address of a node in `controller.quorum.voters`.
    pub fn static_voter_address(&self, node_id: i32) -> Option<Address> {
        let voter = self.voters.iter().find(|voter| voter.id == node_id)?;
        Some(Address {
            host: voter.host.clone(),
            port: voter.port,
        })
    }

    /// Settings for connections to controllers.
    pub fn controller_link(&self) -> Result<PeerConnectionSettings, SettingError> {
        let listeners = &self.listeners;
        let name = listeners
            .controller_names
            .first()
            .cloned()
            .unwrap_or_default();
        let protocol = listeners
            .controller_protocol
            .unwrap_or(SecurityProtocol::Plaintext);
        let listener = Listener {
            is_controller: true,
            ..unbound_listener(name, protocol)
        };

        self.client_link(listener, keys::SASL_MECHANISM_CONTROLLER_PROTOCOL)
    }

    /// Settings for connections to other brokers.
    pub fn broker_link(&self) -> Result<PeerConnectionSettings, SettingError> {
        let name = &self.listeners.inter_broker;
        let Some(listener) = self.listeners.by_name(name) else {
            let why = format!("unknown listener {name}");
            return Err(SettingError::new("inter.broker.listener.name", why));
        };

        self.client_link(listener.clone(), keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL)
    }

    /// Settings for connections to a listener, with the SASL mechanism in `mechanism_key`.
    pub(super) fn client_link(
        &self,
        listener: Listener,
        mechanism_key: Key<String>,
    ) -> Result<PeerConnectionSettings, SettingError> {
        let tls = if listener.protocol.has_tls() {
            Some(self.client_tls(&listener)?)
        } else {
            None
        };
        let login = if listener.protocol.has_sasl() {
            Some(self.login(&listener, mechanism_key)?)
        } else {
            None
        };

        Ok(PeerConnectionSettings {
            listener,
            tls,
            login,
        })
    }

    fn client_tls(&self, listener: &Listener) -> Result<TlsClientSettings, SettingError> {
        let lookup = |key: &str| self.raw_value(key);
        let mut tls = client::settings(&lookup, listener)?;
        if tls.truststore.is_none() {
            tls.truststore = self.java.truststore();
        }
        Ok(tls)
    }

    fn login(
        &self,
        listener: &Listener,
        mechanism_key: Key<String>,
    ) -> Result<LoginSettings, SettingError> {
        let name = self.get(mechanism_key);
        let Some(mechanism) = SaslMechanism::from_name(&name) else {
            let supported = SaslMechanism::ALL.map(SaslMechanism::name).join(", ");
            let why = format!(
                "unsupported mechanism {name} for connections to {}; Ottla supports {supported}",
                self.describe_peers_through(listener)
            );
            return Err(SettingError::new(mechanism_key, why));
        };

        let credentials = match mechanism {
            SaslMechanism::OAuthBearer => {
                Credentials::Token(client_tokens::settings(self, listener)?)
            }
            SaslMechanism::Gssapi => Credentials::Ticket(client_settings(self, listener)?),
            _ => self.password(listener, mechanism)?,
        };

        Ok(LoginSettings {
            mechanism,
            credentials,
        })
    }

    /// Reads the credentials for PLAIN or SCRAM from the login module of the listener.
    fn password(
        &self,
        listener: &Listener,
        mechanism: SaslMechanism,
    ) -> Result<Credentials, SettingError> {
        let key = jaas_key(listener, mechanism);
        let name = mechanism.name();
        let Some(options) = self.login_module(listener, mechanism)? else {
            let target = self.describe_listener(listener);
            let required = if self.is_client {
                "this setting, or sasl.username and sasl.password"
            } else {
                "a user name and a password"
            };
            let why = format!("connections to {target} with {name} require {required}");
            return Err(SettingError::new(key, why));
        };

        // With `tokenauth=true`, the SCRAM user name and password are those of a delegation token
        // (KIP-48).
        let is_token = mechanism != SaslMechanism::Plain
            && options
                .get("tokenauth")
                .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let Some((user, password)) = options.client_credentials() else {
            let why = format!(
                "connections to {} require username=\"...\" and password=\"...\" here",
                self.describe_peers()
            );
            return Err(SettingError::new(key, why));
        };

        if is_token {
            Ok(Credentials::DelegationToken {
                id: user,
                hmac: password,
            })
        } else {
            Ok(Credentials::Password { user, password })
        }
    }

    /// Names the other end of outgoing connections in an error message.
    pub(super) fn describe_peers(&self) -> &'static str {
        if self.is_client {
            "brokers"
        } else {
            "other nodes"
        }
    }

    /// Like [`Self::describe_peers`], but a node also names the listener.
    pub(super) fn describe_peers_through(&self, listener: &Listener) -> String {
        let peers = self.describe_peers();
        if self.is_client {
            peers.to_owned()
        } else {
            format!("{peers} (listener {})", listener.name)
        }
    }

    /// Names a listener in an error message. A client names the brokers instead.
    pub(super) fn describe_listener(&self, listener: &Listener) -> String {
        if self.is_client {
            self.describe_peers().to_owned()
        } else {
            format!("listener {}", listener.name)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_config;
    use super::super::tls::StoreLocation;
    use super::*;

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

    type Properties<'a> = &'a [(&'a str, &'a str)];

    fn load(protocol: &str, properties: Properties) -> Result<BrokerConfig, String> {
        let map = format!("PLAINTEXT:PLAINTEXT,SAFE:{protocol},CONTROLLER:{protocol}");
        let own = [
            ("process.roles", "broker"),
            ("listeners", "PLAINTEXT://:9092,SAFE://:9094"),
            ("controller.listener.names", "CONTROLLER"),
            ("inter.broker.listener.name", "SAFE"),
            ("listener.security.protocol.map", &map),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
            ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512"),
            ("sasl.mechanism.controller.protocol", "PLAIN"),
            ("ssl.keystore.location", "/k.p12"),
            ("ssl.keystore.password", "hush"),
        ];
        test_config::load(&own, properties, None)
    }

    fn links(config: &BrokerConfig) -> [PeerConnectionSettings; 2] {
        let links = [config.controller_link(), config.broker_link()];
        links.map(|link| match link {
            Ok(link) => link,
            Err(error) => panic!("{error}"),
        })
    }

    #[test]
    fn each_way_out_has_the_settings_of_its_listener() {
        let plain = format!("{PLAIN} username=\"ottla\" password=\"a b\" user_x=\"y\";");
        let scram = format!("{SCRAM} username=broker password=\"c\";");
        let properties = [
            (
                "listener.name.controller.plain.sasl.jaas.config",
                plain.as_str(),
            ),
            ("listener.name.safe.scram-sha-512.sasl.jaas.config", &scram),
            ("ssl.truststore.location", "/general.jks"),
            (
                "listener.name.controller.ssl.truststore.location",
                "/own.jks",
            ),
            (
                "listener.name.controller.ssl.endpoint.identification.algorithm",
                "",
            ),
        ];
        let config = load("SASL_SSL", &properties).expect("a good file");
        let [controllers, brokers] = links(&config);

        let login = |link: &PeerConnectionSettings| match link.login.clone().expect("a login") {
            LoginSettings {
                mechanism,
                credentials: Credentials::Password { user, password },
            } => (mechanism, user, password),
            _ => panic!("not by a password"),
        };
        let of = |mechanism, user: &str, password: &str| {
            (mechanism, user.to_owned(), password.to_owned())
        };
        assert_eq!(
            login(&controllers),
            of(SaslMechanism::Plain, "ottla", "a b")
        );
        assert_eq!(
            login(&brokers),
            of(SaslMechanism::ScramSha512, "broker", "c")
        );

        let trust = |link: &PeerConnectionSettings| {
            let tls = link.tls.clone().expect("TLS");
            assert!(tls.keystore.is_some(), "the general key store is shown");
            let path = tls
                .truststore
                .as_ref()
                .and_then(|store| store.path())
                .map(|path| path.display().to_string());
            (path.unwrap_or_default(), tls.checks_names)
        };
        assert_eq!(trust(&controllers), ("/own.jks".to_owned(), false));
        assert_eq!(trust(&brokers), ("/general.jks".to_owned(), true));
    }

    #[test]
    fn errors_name_the_missing_key() {
        let trust = ("ssl.truststore.location", "/t.jks");
        let own = "listener.name.controller.plain.sasl.jaas.config";
        let server = format!("{PLAIN} user_alice=\"hush\";");
        let scram = format!("{SCRAM} username=a password=hush;");
        let general = format!("{PLAIN} username=a password=hush;");
        let cases: &[(&str, Properties, &str)] = &[
            (
                "SSL",
                &[trust, ("ssl.endpoint.identification.algorithm", "LDAPS")],
                "unsupported algorithm LDAPS",
            ),
            (
                "SASL_PLAINTEXT",
                &[("sasl.mechanism.controller.protocol", "DIGEST-MD5")],
                "sasl.mechanism.controller.protocol: unsupported mechanism DIGEST-MD5",
            ),
            (
                "SASL_PLAINTEXT",
                &[("sasl.jaas.config", &general)],
                "plain.sasl.jaas.config: connections to listener CONTROLLER with PLAIN require a \
                 user name",
            ),
            ("SASL_PLAINTEXT", &[(own, &server)], "require username="),
            (
                "SASL_PLAINTEXT",
                &[(own, &scram)],
                "not the login module of PLAIN",
            ),
        ];

        for (protocol, properties, part) in cases {
            let refusal = load(protocol, properties).err().unwrap_or_default();
            assert!(
                refusal.contains(part) && !refusal.contains("hush"),
                "{properties:?}: {refusal}"
            );
        }
    }

    #[test]
    fn a_node_that_is_alone_needs_nothing_of_it() {
        let properties = [
            ("process.roles", "broker,controller"),
            (
                "listeners",
                "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
            ),
        ];
        let mechanism = [("sasl.mechanism.controller.protocol", "SCRAM-SHA-512")];

        let loaded = load("SASL_SSL", &[&properties[..], &mechanism].concat());
        assert_eq!(loaded.err(), None);
    }

    #[test]
    fn dynamic_stores_of_a_listener_replace_those_of_the_file() {
        let file = load("SSL", &[("ssl.truststore.location", "/old.jks")]).expect("a good file");
        let changed = [("listener.name.safe.ssl.truststore.location", "/new.jks")];
        let dynamic = EffectiveConfig::new(file.clone().into(), [], changed);

        let paths = links(&file.with_dynamic_tls(&dynamic).expect("no providers")).map(|link| {
            let store = link
                .tls
                .and_then(|tls| tls.truststore)
                .expect("a trust store");
            store.path().expect("a file").display().to_string()
        });
        assert_eq!(paths, ["/old.jks", "/new.jks"]);
    }

    #[test]
    fn a_dynamic_trust_store_that_cannot_be_resolved_is_not_omitted() {
        let provider = [
            ("config.providers", "file"),
            ("config.providers.file.class", "FileConfigProvider"),
        ];
        let file = load("SSL", &provider).expect("a good file");
        let changed = [(
            "listener.name.safe.ssl.truststore.certificates",
            "${file:/missing:ca}",
        )];
        let dynamic = EffectiveConfig::new(file.clone().into(), [], changed);
        assert!(file.with_dynamic_tls(&dynamic).is_err());
    }

    #[test]
    fn a_controller_listener_without_a_host_advertises_the_address_of_the_voter() {
        let advertised = |listeners: &str, more: Properties| {
            let own = [
                ("process.roles", "controller"),
                ("node.id", "1"),
                ("listeners", listeners),
                ("controller.listener.names", "A,B"),
                ("listener.security.protocol.map", "A:PLAINTEXT,B:PLAINTEXT"),
                ("controller.quorum.voters", "2@two:2,1@one:1"),
            ];
            let config = test_config::load(&own, more, None).expect("a good file");
            config
                .listeners
                .all
                .iter()
                .map(|listener| config.advertised_address(listener))
                .map(|address| {
                    address
                        .map(|address| address.to_string())
                        .unwrap_or_default()
                })
                .collect::<Vec<_>>()
        };

        assert_eq!(advertised("A://:9093,B://:9094", &[]), ["one:1", ""]);
        assert_eq!(advertised("A://0.0.0.0:9093,B://:9094", &[]), ["one:1", ""]);
        assert_eq!(advertised("A://host:9093,B://:9094", &[]), ["", ""]);
        let explicit = [("advertised.listeners", "A://name:3")];
        assert_eq!(advertised("A://:9093,B://:9094", &explicit), ["name:3", ""]);
    }

    #[test]
    fn certificates_can_be_inline() {
        let properties = [
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.certificates", "c"),
        ];
        let [controllers, _] = links(&load("SSL", &properties).expect("a good file"));
        let truststore = controllers.tls.and_then(|tls| tls.truststore);
        assert!(matches!(
            truststore,
            Some(StoreLocation::Text { certificates, .. }) if certificates == "c"
        ));
    }
}
