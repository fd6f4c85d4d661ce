//! Ensures that only one of the brokers that share a ZooKeeper starts as a single KRaft node
//! (decision 48).
//!
//! A container that is configured for ZooKeeper starts as its own controller. If a Compose file has
//! three such brokers, they would silently form three clusters. So each node first *claims* the
//! ZooKeeper, and refuses to start if another broker has the claim. The claim has three parts:
//!
//! - The ephemeral znode `/ottla/running` excludes other brokers while the node runs.
//! - The persistent znode `/ottla/owner` excludes them while it is stopped. Without it, a refused
//!   broker would take over during a restart of the first one.
//! - A marker file in each broker's volume records whether its claim was granted or refused, in
//!   case ZooKeeper loses its data.
//!
//! A running node repeats the check, and stops if it finds another broker.

use std::fmt::Display;
use std::future::pending;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Error, Result, anyhow, ensure};
use ottla_base::ids::random_id;
use ottla_config::zookeeper::ZooKeeperSettings;
use ottla_config::{Address, BrokerConfig, ClientConfig, Settings as _, keys};
use ottla_offline::config;
use ottla_peers::Security;
use ottla_peers::zookeeper::{CreateMode, ZooKeeper};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::zookeeper::GENERATED_ID;
use crate::directories::is_empty;

pub const GRANTED_FILE: &str = "zookeeper-claim-granted";
pub const REFUSED_FILE: &str = "zookeeper-claim-refused";
/// Persistent znode with the name of the first broker.
const OWNER: &str = "/ottla/owner";
/// Ephemeral znode with a random id of the running process.
const RUNNING: &str = "/ottla/running";
/// Znodes whose children belong to a cluster of Apache Kafka. Tools can write ACLs without a
/// broker, and the node would not enforce them.
const KAFKA_ZNODES: [(&str, Conflict); 9] = [
    ("/brokers/ids", Conflict::KafkaBroker),
    ("/brokers/topics", Conflict::Topics),
    ("/kafka-acl/Cluster", Conflict::Acls),
    ("/kafka-acl/Group", Conflict::Acls),
    ("/kafka-acl/Topic", Conflict::Acls),
    ("/kafka-acl/TransactionalId", Conflict::Acls),
    ("/kafka-acl-extended/prefixed/Group", Conflict::Acls),
    ("/kafka-acl-extended/prefixed/Topic", Conflict::Acls),
    (
        "/kafka-acl-extended/prefixed/TransactionalId",
        Conflict::Acls,
    ),
];

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The checks also keep the session alive.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// ZooKeeper usually starts at the same time as the node, and takes longer.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(120);

/// The claim of this node, which a thread renews. The default is for nodes without ZooKeeper.
#[derive(Default)]
pub struct Claim {
    renewal: Option<Renewal>,
}

/// The channels from the thread that renews the claim.
struct Renewal {
    /// Receives the conflict that ends the claim. Dropping it stops the thread.
    conflict: oneshot::Receiver<Conflict>,
    /// Closed when the thread has ended.
    ended: oneshot::Receiver<()>,
}

impl Renewal {
    /// Starts the thread. The future of the login is not `Send`, so it cannot be a task.
    fn spawn(client: ClaimClient) -> Result<Self> {
        let (conflict_sender, conflict) = oneshot::channel();
        let (ended_sender, ended) = oneshot::channel();
        let runtime = Handle::current();

        thread::Builder::new()
            .name("zookeeper-claim".to_owned())
            .spawn(move || {
                runtime.block_on(client.renew(conflict_sender));
                drop(ended_sender);
            })?;

        Ok(Self { conflict, ended })
    }
}

impl Claim {
    /// Waits for ZooKeeper. Fails unless this node is its only broker.
    pub async fn acquire(zookeeper: &ClientConfig, config: &BrokerConfig) -> Result<Self> {
        check_node(config)?;

        let settings = ZooKeeperSettings::of(zookeeper)?;
        let mut client = ClaimClient {
            security: Security::open(settings.connection)?,
            servers: settings.servers,
            chroot: settings.chroot,
            session: None,
            name: broker_name(config),
            process_id: random_id().to_string(),
            is_granted: config.metadata_log_dir.join(GRANTED_FILE).exists(),
            is_failing: false,
        };

        if let Verdict::Refused(conflict) = client.acquire().await? {
            // Remember a refusal in favor of another Ottla broker, so that this volume stays
            // refused even if ZooKeeper loses its data.
            let is_other_ottla_broker = matches!(conflict, Conflict::Owner(_) | Conflict::Running);
            if is_other_ottla_broker && !client.is_granted {
                create_marker(config, REFUSED_FILE)?;
            }
            return Err(conflict.to_error());
        }

        create_marker(config, GRANTED_FILE)?;
        client.is_granted = true;
        warn!(
            "starting as a single KRaft node for development; ZooKeeper is unused, except to \
             refuse further brokers"
        );

        let renewal = Renewal::spawn(client)?;
        Ok(Self {
            renewal: Some(renewal),
        })
    }

    /// Resolves when another broker uses the ZooKeeper. The node must then stop.
    pub async fn lost(&mut self) -> Error {
        let Some(renewal) = &mut self.renewal else {
            return pending().await;
        };

        match (&mut renewal.conflict).await {
            Ok(conflict) => conflict.to_error(),
            Err(_) => anyhow!("the thread that checks ZooKeeper has panicked"),
        }
    }

    /// Closes the session, so that the next start need not wait for its timeout.
    pub async fn release(self) {
        if let Some(Renewal { conflict, ended }) = self.renewal {
            // Dropping the receiver tells the thread to close the session and to end.
            drop(conflict);
            // The thread may be in the middle of a check. If ZooKeeper is slow, give up: the
            // session then expires by itself.
            let _ = timeout(4 * CHECK_INTERVAL, ended).await;
        }
    }
}

/// Runs the checks that need no ZooKeeper. Writes nothing.
pub fn check_node(config: &BrokerConfig) -> Result<()> {
    let replication_factors = [
        (
            keys::DEFAULT_REPLICATION_FACTOR.name(),
            config.get(keys::DEFAULT_REPLICATION_FACTOR),
        ),
        (
            keys::OFFSETS_TOPIC_REPLICATION_FACTOR.name(),
            config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR).into(),
        ),
    ];
    for (key, replicas) in replication_factors {
        ensure!(
            replicas <= 1,
            refusal(format!("{key}={replicas} requires several brokers"))
        );
    }

    // The remaining checks apply only to a volume that has never had the claim.
    if config.metadata_log_dir.join(GRANTED_FILE).exists() {
        return Ok(());
    }

    let refused = config.metadata_log_dir.join(REFUSED_FILE);
    ensure!(
        !refused.exists(),
        refusal(format!(
            "an earlier start found another broker ({})",
            refused.display()
        ))
    );

    let directories = config::directories(config);
    match directories.iter().find(|dir| !is_empty(dir)) {
        Some(dir) => Err(refusal(format!("{} is not empty", dir.display()))),
        None => Ok(()),
    }
}

/// Returns the error for a node that must not start, with the alternatives.
fn refusal(reason: impl Display) -> Error {
    anyhow!(
        "KAFKA_ZOOKEEPER_CONNECT: Ottla accepts this variable only for a single new broker, but \
         {reason}. For several brokers, configure KRaft with KAFKA_PROCESS_ROLES, KAFKA_NODE_ID, \
         KAFKA_CONTROLLER_QUORUM_VOTERS, KAFKA_CONTROLLER_LISTENER_NAMES and CLUSTER_ID. To keep \
         the data of Apache Kafka, convert it with `ottla zookeeper import`. To start without \
         data, give the broker and ZooKeeper new volumes"
    )
}

/// Creates an empty file in the metadata log directory.
fn create_marker(config: &BrokerConfig, name: &str) -> Result<()> {
    let dir = &config.metadata_log_dir;
    // The marker must be durable before another directory is formatted, or the next start would
    // refuse that directory.
    let created = fs::create_dir_all(dir)
        .and_then(|()| fs::write(dir.join(name), ""))
        .and_then(|()| fs::File::open(dir)?.sync_all());

    created.map_err(|error| {
        anyhow!(
            "failed to write to {}: {error}. The user of the container must own this directory",
            dir.display()
        )
    })
}

/// Returns a name that differs between the brokers of a cluster: the configured id, or else the
/// advertised addresses.
fn broker_name(config: &BrokerConfig) -> String {
    // All brokers without `broker.id` get the same generated id, so it does not tell them apart.
    if config.node_id != GENERATED_ID {
        return format!("broker {}", config.node_id);
    }

    let host_name = nix::unistd::gethostname().unwrap_or_default();
    let addresses = config.listeners.broker().map(|listener| {
        let (host, port) = match &listener.advertised {
            Some(address) => (address.host.as_str(), address.port),
            None => (listener.host.as_str(), listener.port),
        };
        match host {
            "" | "0.0.0.0" | "::" => format!("{}:{port}", host_name.display()),
            _ => format!("{host}:{port}"),
        }
    });
    format!("the broker at {}", Vec::from_iter(addresses).join(","))
}

/// The result of a check that has reached ZooKeeper.
enum Verdict {
    /// This process has the claim.
    Granted,
    Refused(Conflict),
}

/// Reason why this node is not the only user of the ZooKeeper.
enum Conflict {
    KafkaBroker,
    Topics,
    Acls,
    /// [`OWNER`] contains the name of this other broker.
    Owner(String),
    /// [`RUNNING`] belongs to another process.
    Running,
}

impl Conflict {
    fn to_error(&self) -> Error {
        match self {
            Self::KafkaBroker => {
                refusal("a broker of Apache Kafka is registered in this ZooKeeper")
            }
            Self::Topics => refusal("this ZooKeeper has topics"),
            Self::Acls => refusal("this ZooKeeper has ACLs, which the node would not enforce"),
            Self::Owner(name) => refusal(format!(
                "{} has claimed this ZooKeeper",
                name.escape_debug()
            )),
            Self::Running => refusal("another broker is running with this ZooKeeper"),
        }
    }
}

/// The ZooKeeper client that acquires and renews the claim.
struct ClaimClient {
    /// The client connects to the first one.
    servers: Vec<Address>,
    chroot: String,
    security: Security,
    session: Option<ZooKeeper>,

    /// The content of [`OWNER`].
    name: String,
    /// The content of [`RUNNING`].
    process_id: String,
    /// Whether this volume has ever acquired the claim, as [`GRANTED_FILE`] records. The name of
    /// the broker may have changed since.
    is_granted: bool,
    /// Whether the last check has failed, so that only changes are logged.
    is_failing: bool,
}

impl ClaimClient {
    /// Repeats the check until it has a definite result. Two results are not definite at first:
    ///
    /// - ZooKeeper is unavailable. The check is repeated for up to [`CONNECT_WAIT_MAX`].
    /// - Another process has [`RUNNING`]. It may be a killed predecessor of this one, so the check
    ///   is repeated until the session of such a process would have expired.
    async fn acquire(&mut self) -> Result<Verdict> {
        let start = Instant::now();
        let mut session_deadline: Option<Instant> = None;

        loop {
            match self.check().await {
                Ok(Verdict::Refused(Conflict::Running)) => {
                    if session_deadline.is_some_and(|deadline| Instant::now() > deadline) {
                        return Ok(Verdict::Refused(Conflict::Running));
                    }
                    if session_deadline.is_none() {
                        info!("waiting for the ZooKeeper session of another process to expire");
                        session_deadline = Some(Instant::now() + self.session_expiry_max());
                    }
                }
                Ok(verdict) => return Ok(verdict),
                Err(error) => {
                    if start.elapsed() > CONNECT_WAIT_MAX {
                        return Err(refusal(format!(
                            "it cannot check ZooKeeper for other brokers ({error})"
                        )));
                    }
                    // ZooKeeper may be restarting, which extends all sessions. The wait for the
                    // other session must then start again.
                    session_deadline = None;
                }
            }

            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the time after which the ephemeral znode of a killed process is certainly gone.
    /// ZooKeeper rounds up, and so needs at most one and a half session timeouts. This allows twice
    /// that.
    fn session_expiry_max(&self) -> Duration {
        let session_timeout = match &self.session {
            Some(session) => session.session_timeout,
            None => SESSION_TIMEOUT,
        };
        3 * session_timeout
    }

    /// Repeats the check until there is a conflict, or the receiver is dropped. The node continues
    /// while ZooKeeper is unavailable.
    async fn renew(mut self, mut sender: oneshot::Sender<Conflict>) {
        loop {
            let is_released = timeout(CHECK_INTERVAL, sender.closed()).await.is_ok();
            if is_released {
                break;
            }

            if let Ok(Verdict::Refused(conflict)) = self.check().await {
                let _ = sender.send(conflict);
                return;
            }
        }

        if let Some(session) = self.session {
            let _ = session.close().await;
        }
    }

    /// Looks for other brokers, and creates the missing znodes. After a failure, the next call
    /// tries the next server.
    async fn check(&mut self) -> Result<Verdict> {
        let result = timeout(CHECK_TIMEOUT, self.try_check()).await;
        let result = result.unwrap_or_else(|_| Err(anyhow!("the request timed out")));

        match (&result, self.is_failing) {
            (Err(error), false) => info!(%error, "ZooKeeper is unavailable; retrying"),
            (Ok(_), true) => info!("ZooKeeper is available"),
            _ => {}
        }

        self.is_failing = result.is_err();
        if self.is_failing {
            self.session = None;
            self.servers.rotate_left(1);
        }
        result
    }

    /// Runs one check, without a time limit.
    async fn try_check(&mut self) -> Result<Verdict> {
        let server = self.servers.first().context("zookeeper.connect is empty")?;
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                ZooKeeper::connect(server, &self.chroot, &self.security, SESSION_TIMEOUT).await?
            }
        };
        let session = self.session.insert(session);
        // A server of an ensemble may lag behind its leader, and would then return outdated znodes.
        session.sync().await?;

        // A cluster of Apache Kafka must not use this ZooKeeper.
        let paths = KAFKA_ZNODES.map(|(path, _)| path.to_owned());
        let znodes = session.data(&paths).await?;
        for (znode, (_, conflict)) in znodes.into_iter().zip(KAFKA_ZNODES) {
            if znode.is_some_and(|znode| znode.has_children) {
                return Ok(Verdict::Refused(conflict));
            }
        }

        // The first broker creates the owner znode. A volume that was granted the claim before
        // keeps it even if the names differ, because the name can contain a generated host name.
        const DELETED: &str = "a znode was deleted during the check";
        let name = self.name.as_bytes();
        let owner = session
            .read_or_create(OWNER, name, CreateMode::Persistent)
            .await?
            .context(DELETED)?;
        if owner != name && !self.is_granted {
            let owner = String::from_utf8_lossy(&owner).into_owned();
            return Ok(Verdict::Refused(Conflict::Owner(owner)));
        }

        // Only one process may run at a time, even if several brokers pass the check above.
        let process_id = self.process_id.as_bytes();
        let running = session
            .read_or_create(RUNNING, process_id, CreateMode::Ephemeral)
            .await?
            .context(DELETED)?;
        if running != process_id {
            return Ok(Verdict::Refused(Conflict::Running));
        }

        Ok(Verdict::Granted)
    }
}
