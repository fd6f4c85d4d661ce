//! The brokers of the demo. They run in this process and listen only on the loopback interface.
//!
//! The simulated applications log in on the SHOP listener and are subject to ACLs. The PLAINTEXT
//! listener is open, so that commands and other clients work without settings: its clients are
//! `User:ANONYMOUS`, which is a super user. The *console* is Ottla's web interface.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures::future::{join_all, select_all, try_join_all};
use ottla_base::Uuid;
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_base::platform::ReservedPort;
use ottla_broker::{Broker, Environment};
use ottla_client::{Client, ClientSettings, join};
use ottla_config::{BrokerConfig, ClientConfig, Source};
use ottla_kraft::format::{FormatOptions, InitialVoter, format};
use ottla_startup::with_console;

use super::shop::APPLICATIONS;

pub const CLIENT_PORT: u16 = 9092;
pub const CONSOLE_PORT: u16 = 9644;
/// Name and password of the super user for the console.
pub const VISITOR: &str = "demo";

const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
const BROKERS: i32 = 4;
/// The first brokers are also controllers.
const CONTROLLERS: i32 = 3;

const SETTINGS: &[(&str, &str)] = &[
    ("ottla.console.cluster.name", "Demo shop"),
    ("ottla.console.cluster.color", "purple"),
    ("controller.listener.names", "CONTROLLER"),
    ("inter.broker.listener.name", "INTERNAL"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SHOP:SASL_PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-256,PLAIN"),
    (
        "listener.name.shop.scram-sha-256.sasl.jaas.config",
        "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    ),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("auto.create.topics.enable", "false"),
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("offsets.topic.replication.factor", "3"),
    ("offsets.topic.num.partitions", "4"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.num.partitions", "1"),
    ("group.initial.rebalance.delay.ms", "0"),
    // Limits of the disk usage.
    ("log.retention.bytes", "4194304"),
    ("log.segment.bytes", "1048576"),
    ("offsets.topic.segment.bytes", "1048576"),
    ("transaction.state.log.segment.bytes", "1048576"),
    ("metadata.log.segment.bytes", "8388608"),
    ("metadata.max.retention.bytes", "8388608"),
];

pub struct Cluster {
    brokers: Vec<Broker>,
    /// The open listener of the first broker.
    pub clients: SocketAddr,
    pub console: SocketAddr,
    pub application_login: Login,
}

/// Address and password with which the applications log in.
#[derive(Clone)]
pub struct Login {
    pub bootstrap: String,
    pub password: String,
}

/// The values that the configurations of all nodes are derived from.
struct Plan<'a> {
    dir: &'a Path,
    cluster_id: String,
    voters: Vec<InitialVoter>,
    client_port: u16,
    console_port: u16,
    password: String,
}

impl Cluster {
    /// Formats and starts all nodes, each in a subdirectory of `dir`.
    pub async fn start(dir: &Path, client_port: u16, console_port: u16) -> Result<Self> {
        // The addresses of the voters must be known before the nodes are formatted.
        let reserved: Vec<_> = (0..CONTROLLERS)
            .map(|_| ReservedPort::new())
            .collect::<std::io::Result<_>>()
            .context("failed to reserve a port")?;
        let voters = (1..).zip(&reserved).map(|(id, reserved)| InitialVoter {
            id,
            host: HOST.to_string(),
            port: reserved.address.port(),
            directory_id: random_id(),
        });

        let plan = Plan {
            dir,
            cluster_id: uuid_to_string(random_id()),
            voters: voters.collect(),
            client_port,
            console_port,
            password: Uuid::new_v4().simple().to_string(),
        };
        let configs: Vec<_> = (1..=BROKERS)
            .map(|id| plan.format(id))
            .collect::<Result<_>>()?;

        let open = |config| Broker::open_in(config, with_console(Environment::default()));
        let brokers = try_join_all(configs.into_iter().map(open)).await?;

        let first = brokers.first().context("no broker has started")?;
        let clients = listener_address(first, "PLAINTEXT")?;
        let console = *first
            .console()
            .first()
            .context("the console has not started")?;
        let shop = listener_address(first, "SHOP")?;

        Ok(Self {
            clients,
            console,
            application_login: Login {
                bootstrap: shop.to_string(),
                password: plan.password,
            },
            brokers,
        })
    }

    /// Returns a client with all permissions.
    pub async fn connect_as_operator(&self) -> Result<Client> {
        let settings = ClientSettings::new(&self.clients.to_string(), &ClientConfig::default())?;
        Ok(Client::connect(settings).await?)
    }

    /// Resolves when a node can no longer work.
    pub async fn failed(&self) {
        select_all(self.brokers.iter().map(|broker| Box::pin(broker.failed()))).await;
    }

    /// Stops all nodes without a controlled shutdown, because their data is deleted.
    pub async fn stop(self) {
        join_all(self.brokers.into_iter().map(Broker::abort)).await;
    }
}

fn listener_address(broker: &Broker, listener: &str) -> Result<SocketAddr> {
    let (_, address) = broker
        .bound()
        .into_iter()
        .find(|(name, _)| name == listener)
        .context("a listener has not started")?;
    Ok(address)
}

impl Plan<'_> {
    /// Formats the log directory of a node, and returns its configuration.
    fn format(&self, id: i32) -> Result<Arc<BrokerConfig>> {
        let config = self.config(id)?;
        let mut options = FormatOptions {
            cluster_id: self.cluster_id.clone(),
            node_id: id,
            log_dirs: config.log_dirs.clone(),
            metadata_log_dir: config.metadata_log_dir.clone(),
            controller_listener: "CONTROLLER".to_owned(),
            is_dynamic_quorum: true,
            ..FormatOptions::default()
        };
        if config.is_controller {
            options.initial_voters.clone_from(&self.voters);
            options.scram = vec![format!("SCRAM-SHA-256=[name={VISITOR},password={VISITOR}]")];
        }

        format(&options).with_context(|| format!("failed to format node {id}"))?;
        Ok(Arc::new(config))
    }

    fn config(&self, id: i32) -> Result<BrokerConfig> {
        let shared = SETTINGS.iter().map(|&(key, value)| (key, value.to_owned()));
        let overrides: Vec<_> = shared
            .chain(self.node_settings(id))
            .map(|(key, value)| (key.to_owned(), value))
            .collect();

        let source = Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        };
        Ok(BrokerConfig::load(&source)?)
    }

    /// Returns the settings that depend on the node or on the plan.
    fn node_settings(&self, id: i32) -> Vec<(&'static str, String)> {
        // Only the first broker has a fixed port and the console. Port 0 selects a free port.
        let (port, console) = match id {
            1 => (self.client_port, format!("{HOST}:{}", self.console_port)),
            _ => (0, String::new()),
        };

        let mut roles = "broker";
        let mut listeners =
            format!("PLAINTEXT://{HOST}:{port},SHOP://{HOST}:0,INTERNAL://{HOST}:0");
        if let Some(voter) = self.voters.iter().find(|voter| voter.id == id) {
            roles = "broker,controller";
            listeners += &format!(",CONTROLLER://{HOST}:{}", voter.port);
        }

        let voters = self
            .voters
            .iter()
            .map(|voter| format!("{HOST}:{}", voter.port));

        // The applications use PLAIN, because a debug build needs much CPU time for each SCRAM
        // login.
        let users = APPLICATIONS
            .iter()
            .map(|application| format!("user_{}=\"{}\"", application.name, self.password));
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule";

        vec![
            ("node.id", id.to_string()),
            ("process.roles", roles.to_owned()),
            ("listeners", listeners),
            ("controller.quorum.bootstrap.servers", join(voters, ",")),
            // Odd ids are in `zone-1`, and even ids in `zone-2`.
            ("broker.rack", format!("zone-{}", 2 - id % 2)),
            ("log.dirs", format!("{}/node-{id}", self.dir.display())),
            ("ottla.console.listeners", console),
            ("super.users", format!("User:ANONYMOUS;User:{VISITOR}")),
            (
                "listener.name.shop.plain.sasl.jaas.config",
                format!("{module} required {};", join(users, " ")),
            ),
        ]
    }
}

/// Returns the requested port, which must be free. Otherwise returns the default port if it is
/// free, or 0 for any free port.
pub fn choose_port(requested: Option<u16>, default: u16) -> Result<u16> {
    let port = requested.unwrap_or(default);
    match TcpListener::bind((HOST, port)) {
        Ok(_) => Ok(port),
        Err(_) if requested.is_none() => Ok(0),
        Err(error) => Err(error).context(format!("failed to listen on {HOST}:{port}")),
    }
}
