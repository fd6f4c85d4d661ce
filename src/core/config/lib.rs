//! Configuration: all keys of Apache Kafka 4.4.0, the sources of their values, and the rules for
//! changing them.
//!
//! Precedence, highest first: the topic's or group's own value, the dynamic value of this broker,
//! the dynamic cluster-wide default, the file, the default.
//!
//! # Reading order
//!
//! 1. Keys: [`def`] is the definition of a key, `defs` has the tables, and [`keys`] has their typed
//!    constants. `value` parses and formats values, and `synonyms` relates keys to each other.
//! 2. Sources: [`properties`] and [`providers`] read the file. `java_options` and
//!    `java_restrictions` read the JVM settings.
//! 3. Startup: [`broker`] loads the configuration of a node. `check` has the rules that involve
//!    several keys, and `startup_warnings` reports settings that have no effect.
//! 4. Components: `listeners`, [`tls`], [`sasl`], `peer_connections` (connections to other nodes),
//!    `authorizer`, `console`, [`tiered`] and [`balancer`] each parse their own settings.
//! 5. Dynamic values: [`effective`] combines them with the file, [`describe`] serves
//!    DescribeConfigs, and [`alter`] validates changes.
//! 6. Other configurations: `client` reads that of a client, [`releases`] and [`zookeeper`] cover
//!    older releases of Kafka, and [`vendors`] covers other distributions.

pub mod allowed_delay;
pub mod alter;
mod authorizer;
pub mod balancer;
pub mod broker;
mod check;
mod classes;
mod client;
mod client_keys;
pub mod compound_values;
mod console;
pub mod def;
mod defs;
pub mod describe;
#[cfg(test)]
mod describe_kafka;
#[cfg(test)]
mod docs_page;
pub mod effective;
mod error;
mod files;
mod group_rules;
mod jaas;
mod java_options;
mod java_restrictions;
mod jmx;
pub mod keys;
mod listeners;
mod peer_connections;
pub mod properties;
pub mod providers;
pub mod releases;
pub mod sasl;
mod secrets;
#[cfg(test)]
mod security_tests;
mod settings;
mod startup_warnings;
mod suggestions;
mod synonyms;
#[cfg(test)]
mod test_config;
pub mod tiered;
pub mod tls;
mod value;
pub mod vendors;
pub mod zookeeper;

pub use authorizer::{ANONYMOUS, AuthorizerSettings};
pub use broker::{BrokerConfig, ContainerSettings, Source, StartError};
pub use client::ClientConfig;
pub use compound_values::ShareOffsetReset;
pub use console::{ConnectCluster, ConsoleSettings, MetricsAllowlist, OidcSettings, WebService};
pub use def::{ConfigDef, Kind, Support, UpdateMode, Valid};
pub use defs::{Scope, find};
pub use effective::{ClientMetricsSettings, EffectiveConfig, GroupSettings};
pub use error::{ConfigError, SettingError};
pub use files::read_bounded;
pub use java_options::{JVM_VARIABLES, names_jaas_file};
pub use keys::Key;
pub use listeners::{Address, Listener, Listeners, SecurityProtocol};
pub use peer_connections::{Credentials, LoginSettings, PeerConnectionSettings};
pub use sasl::{SaslMechanism, SaslSettings};
pub use secrets::{is_secret_name, shown_broker_value, without_secrets};
pub use settings::{FromValue, Settings};
pub use suggestions::{nearest_key, similar_key_in};
pub use tls::TlsSettings;
pub use tls::client::TlsClientSettings;
pub use value::{Value, java_trim, parse_value};
