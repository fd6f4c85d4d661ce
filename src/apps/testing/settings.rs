//! Configuration of the nodes of a test cluster.

use std::net::SocketAddr;
use std::path::Path;

use ottla_config::{BrokerConfig, Source};

use crate::{Error, Result};

/// Listener for clients. Brokers use another one among themselves, so that request faults affect
/// only clients.
pub(crate) const CLIENT_LISTENER: &str = "PLAINTEXT";
pub(crate) const CONTROLLER_LISTENER: &str = "CONTROLLER";
const INTER_BROKER_LISTENER: &str = "INTERNAL";

/// Keys that define the structure of the cluster. Tests cannot override them.
const RESERVED_KEYS: [&str; 13] = [
    "advertised.listeners",
    "broker.id",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
];

/// Defaults that speed up the first use of a coordinator, the unfencing of a broker, and the
/// election after all brokers were killed.
const DEFAULTS: [(&str, &str); 5] = [
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("broker.heartbeat.interval.ms", "250"),
    ("ottla.unclean.recovery.timeout.ms", "0"),
];

const REPLICATION_FACTOR_KEYS: [&str; 4] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "share.coordinator.state.topic.replication.factor",
];
const REPLICATION_FACTOR_MAX: usize = 3;

/// The settings that all nodes of a cluster share.
pub(crate) struct ClusterSettings<'a> {
    pub brokers: usize,
    pub controller_id: i32,
    pub controller_address: SocketAddr,
    pub data_dir: &'a Path,
    pub overrides: &'a [(&'a str, &'a str)],
}

impl ClusterSettings<'_> {
    /// Returns the configuration of a node. `client_address` is `None` for a node without the
    /// broker role.
    pub fn config(&self, id: i32, client_address: Option<SocketAddr>) -> Result<BrokerConfig> {
        for (key, _) in self.overrides {
            if RESERVED_KEYS.contains(key) {
                return Err(Error(format!(
                    "{key} cannot be overridden: the test cluster sets it"
                )));
            }
        }

        let mut settings = Vec::new();
        let mut set = |key: &str, value: &str| settings.push((key.to_owned(), value.to_owned()));
        for (key, value) in self.structure(id, client_address) {
            set(key, &value);
        }

        let replication_factor = self.brokers.min(REPLICATION_FACTOR_MAX).to_string();
        for key in REPLICATION_FACTOR_KEYS {
            set(key, &replication_factor);
        }

        // The settings of the test come last, so that they replace the defaults.
        for (key, value) in DEFAULTS.iter().chain(self.overrides) {
            set(key, value);
        }

        let config = BrokerConfig::load(&Source {
            file: None,
            overrides: &settings,
            environment: &|_| None,
        });
        config.map_err(Error::new)
    }

    /// Returns the settings that define the roles, the listeners and the directory of a node.
    fn structure(
        &self,
        id: i32,
        client_address: Option<SocketAddr>,
    ) -> Vec<(&'static str, String)> {
        let mut roles = Vec::new();
        let mut listeners = Vec::new();
        if let Some(address) = client_address {
            roles.push("broker");
            listeners.push(format!("{CLIENT_LISTENER}://{address}"));
            listeners.push(format!("{INTER_BROKER_LISTENER}://127.0.0.1:0"));
        }
        if id == self.controller_id {
            roles.push("controller");
            listeners.push(format!(
                "{CONTROLLER_LISTENER}://{}",
                self.controller_address
            ));
        }

        let protocols = [CLIENT_LISTENER, INTER_BROKER_LISTENER, CONTROLLER_LISTENER]
            .map(|listener| format!("{listener}:PLAINTEXT"));
        let log_dir = self.data_dir.join(format!("node-{id}"));

        vec![
            ("node.id", id.to_string()),
            ("process.roles", roles.join(",")),
            ("listeners", listeners.join(",")),
            ("controller.listener.names", CONTROLLER_LISTENER.to_owned()),
            ("listener.security.protocol.map", protocols.join(",")),
            (
                "inter.broker.listener.name",
                INTER_BROKER_LISTENER.to_owned(),
            ),
            (
                "controller.quorum.bootstrap.servers",
                self.controller_address.to_string(),
            ),
            ("log.dirs", log_dir.to_string_lossy().into_owned()),
            ("ottla.console.listeners", String::new()),
        ]
    }
}
