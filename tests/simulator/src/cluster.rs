//! The nodes of a run, the clients that connect to them, and the random choices that actions and
//! checks share.
//!
//! A run is one simulation, whose plan fixes the size and the settings of the cluster. An action is
//! a fault or an administrative task, and the load is the set of clients that write and read
//! meanwhile. Each node has a supervisor task, which restarts its process unless a hold exists.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_base::ids::random_id;
use ottla_client::configs::ConfigResource;
use ottla_client::{Client, ClientSettings};
use ottla_config::ClientConfig;
use ottla_kraft::format::InitialVoter;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::kernel::VolumeId;
use crate::load::Stream;
use crate::node::{CLIENT_PORT, CONTROLLER_PORT, Node, mount};
use crate::plan::Plan;
use crate::report::RARE_EVENT_PROCESS;

pub const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);
/// Brokers have the ids from 1. The clients know all their names from the start.
pub const BROKER_ID_MAX: i32 = 9;
const FIRST_CONTROLLER_ID: i32 = 101;

/// The state that the actions, the load and the checks of a run share.
///
/// It is never dropped, and neither are its nodes, because a process runs one simulation.
pub struct Cluster {
    pub plan: Plan,
    /// The object store.
    pub store: VolumeId,
    /// The topics with a producer that operations may change.
    pub streams: RefCell<Vec<Rc<Stream>>>,

    /// Whether a loss is in progress: an action from `LOSSES` may have destroyed data of a node,
    /// and the cluster has not repaired it yet.
    pub has_loss: Cell<bool>,
    /// Whether faults or operations run concurrently with that loss.
    pub is_disturbed: Cell<bool>,
    /// Whether a request that clears or disables the ELR has failed, and may still take effect.
    pub may_lose_elr: Cell<bool>,
    /// The resources for which an abandoned request may still raise `min.insync.replicas`.
    pub late_min_isr_changes: RefCell<Vec<ConfigResource>>,
    /// Whether the clients start new writes.
    pub has_load: Cell<bool>,

    pub next_broker_id: Cell<i32>,
    next_controller_id: Cell<i32>,
    nodes: RefCell<Vec<&'static Node>>,
}

impl Cluster {
    /// Formats the nodes, which start at the next await.
    pub fn start(plan: Plan) -> Result<&'static Self> {
        let cluster: &Self = Box::leak(Box::new(Self {
            plan,
            store: mount("store"),
            streams: RefCell::default(),
            has_loss: Cell::new(false),
            is_disturbed: Cell::new(false),
            may_lose_elr: Cell::new(false),
            late_min_isr_changes: RefCell::default(),
            has_load: Cell::new(true),
            next_broker_id: Cell::new(1),
            next_controller_id: Cell::new(FIRST_CONTROLLER_ID),
            nodes: RefCell::default(),
        }));

        let plan = &cluster.plan;
        let combined_nodes = if plan.has_dedicated_controllers {
            0
        } else {
            plan.voters
        };
        for index in 0..plan.brokers {
            let is_broker = true;
            let is_controller = index < combined_nodes;
            cluster.add_node(is_broker, is_controller);
        }
        for _ in combined_nodes..plan.voters {
            cluster.add_controller();
        }

        let voters: Vec<_> = cluster
            .nodes_where(|node| node.is_controller)
            .into_iter()
            .map(|node| InitialVoter {
                id: node.id,
                host: node.name.clone(),
                port: CONTROLLER_PORT,
                directory_id: random_id(),
            })
            .collect();
        for node in cluster.nodes() {
            node.is_voter.set(node.is_controller);
            node.format(plan, if node.is_controller { &voters } else { &[] })?;
        }

        Ok(cluster)
    }

    /// Adds a node that is only a broker. The caller formats it before the next await.
    pub fn add_broker(&'static self) -> &'static Node {
        let is_broker = true;
        let is_controller = false;
        self.add_node(is_broker, is_controller)
    }

    /// Adds a node that is only a controller. The caller formats it before the next await.
    pub fn add_controller(&'static self) -> &'static Node {
        let is_broker = false;
        let is_controller = true;
        self.add_node(is_broker, is_controller)
    }

    /// Adds a node with empty volumes. Its supervisor starts it as soon as the caller awaits, so
    /// the caller must format it first.
    fn add_node(&'static self, is_broker: bool, is_controller: bool) -> &'static Node {
        let next_id = if is_broker {
            &self.next_broker_id
        } else {
            &self.next_controller_id
        };
        let id = next_id.replace(next_id.get() + 1);

        let node = Node::new(&self.plan, id, is_broker, is_controller);
        let node: &Node = Box::leak(Box::new(node));
        self.nodes.borrow_mut().push(node);
        spawn_local(node.supervise(self));
        node
    }

    /// Stops a node for good.
    pub async fn retire(&self, node: &Node) {
        self.nodes.borrow_mut().retain(|other| other.id != node.id);

        // The hold is never released, so the supervisor does not start the node again.
        let hold = node.stop().await;
        std::mem::forget(hold);
    }

    pub fn nodes(&self) -> Vec<&'static Node> {
        self.nodes.borrow().clone()
    }

    pub fn nodes_where(&self, condition: impl Fn(&Node) -> bool) -> Vec<&'static Node> {
        self.nodes()
            .into_iter()
            .filter(|node| condition(node))
            .collect()
    }

    pub fn brokers(&self) -> Vec<&'static Node> {
        self.nodes_where(|node| node.is_broker)
    }

    /// Chooses a node for a fault. It prefers the node that has last executed a rarely used log
    /// statement, because that node is probably in the middle of an unusual change.
    pub fn victim(&self, is_candidate: impl Fn(&Node) -> bool) -> Result<&'static Node> {
        let candidates = self.nodes_where(is_candidate);
        let process = RARE_EVENT_PROCESS.load(Relaxed);
        let preferred = candidates
            .iter()
            .find(|node| node.process() == Some(process));

        match preferred {
            Some(node) if fastrand::bool() => Ok(node),
            _ => any(candidates),
        }
    }

    /// Chooses the nodes for a fault: all brokers, a single node, or a random selection.
    pub fn victims(&self) -> Vec<&'static Node> {
        match fastrand::u8(..6) {
            0 => self.brokers(),
            1 | 2 => Vec::from_iter(self.victim(|_| true)),
            _ => some(self.nodes()),
        }
    }

    /// Returns whether the quorum has a majority without this node.
    pub fn quorum_survives(&self, node: &Node) -> bool {
        !node.is_voter.get() || self.nodes_where(|node| node.is_voter.get()).len() >= 3
    }

    /// Waits for the time between two requests of a client.
    pub async fn pace(&self) {
        sleep(self.plan.pause.mul_f64(2.0 * fastrand::f64())).await;
    }
}

/// Returns the addresses of all brokers that a run can have, whether or not they exist yet.
pub fn bootstrap_servers() -> String {
    let addresses = (1..=BROKER_ID_MAX).map(|id| format!("node-{id}:{CLIENT_PORT}"));
    ottla_client::join(addresses, ",")
}

/// Returns the configuration of a client, in which `settings` override the simulator's defaults.
pub fn client_config(settings: &[(&str, &str)]) -> Result<ClientConfig> {
    let defaults = [
        ("request.timeout.ms", "10000"),
        ("default.api.timeout.ms", "20000"),
        ("auto.offset.reset", "earliest"),
    ];

    let mut config = ClientConfig::load(None, &[], &|_| None)?;
    for (key, value) in defaults.iter().chain(settings) {
        config.set(key, value);
    }
    Ok(config)
}

/// Connects a new client, as each run of a tool does.
pub async fn connect() -> Result<Arc<Client>> {
    connect_at(&bootstrap_servers()).await
}

/// Connects a new client that gets its first metadata from one of these brokers.
pub async fn connect_to(brokers: &[&Node]) -> Result<Arc<Client>> {
    let addresses = brokers
        .iter()
        .map(|node| format!("{}:{CLIENT_PORT}", node.name));
    connect_at(&ottla_client::join(addresses, ",")).await
}

async fn connect_at(bootstrap: &str) -> Result<Arc<Client>> {
    let mut settings = ClientSettings::new(bootstrap, &client_config(&[])?)?;
    fastrand::shuffle(&mut settings.bootstrap);
    Ok(Arc::new(Client::connect(settings).await?))
}

/// Returns the finalized level of a feature.
pub async fn feature_level(name: &str) -> Result<i16> {
    let client = connect().await?;
    let features = client.features(None).await?;
    Ok(features.finalized.get(name).copied().unwrap_or(0))
}

/// Returns a random item, or fails if there is none.
pub fn any<T>(items: impl IntoIterator<Item = T>) -> Result<T> {
    fastrand::choice(Vec::from_iter(items)).context("no candidate")
}

/// Returns a random one of the results that a request has for its topics or partitions.
pub fn any_result<K, T, E: Into<anyhow::Error>>(
    results: impl IntoIterator<Item = (K, Result<T, E>)>,
) -> Result<T> {
    let (_, result) = any(results)?;
    result.map_err(Into::into)
}

/// Returns a random selection, which is empty only if `items` is. Half of the selections have one
/// item.
pub fn some<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    fastrand::shuffle(&mut items);

    let len = if fastrand::bool() {
        1
    } else {
        fastrand::usize(1..=items.len().max(1))
    };
    items.truncate(len);
    items
}

/// Returns true with a probability of `1 / count`.
pub fn one_in(count: u32) -> bool {
    fastrand::u32(..count) == 0
}

/// Waits for up to `max_s` seconds, and often for much less.
pub async fn wait_up_to(max_s: u64) {
    let share = fastrand::f64() * fastrand::f64();
    sleep(Duration::from_secs(max_s).mul_f64(share)).await;
}
