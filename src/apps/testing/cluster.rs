//! A cluster in this process, and the operations that tests perform on it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ottla_base::Uuid;
use ottla_base::ids::uuid_to_string;
use ottla_base::platform::{ReservedPort, raise_open_file_limit};
use parking_lot::Mutex;
use tracing::warn;

use crate::clock::AdvancedClock;
use crate::data_dir::DataDir;
use crate::fault::Faults;
use crate::node::Node;
use crate::settings::ClusterSettings;
use crate::{Error, Fault, Result};

/// Maximum cluster size. Each broker has its own threads, so a mistyped count could exhaust the
/// machine's resources.
const BROKERS_MAX: usize = 32;
/// Id of the separate controller.
const CONTROLLER_ID: i32 = 1000;

/// Brokers with the ids 1, 2, 3 and so on, on free ports of the loopback interface. Dropping the
/// cluster stops them and removes their data.
///
/// A cluster of several brokers has a dedicated controller that no fault affects, so a test can
/// kill the brokers in any order. A single broker is its own controller.
pub struct Cluster {
    // The fields are dropped in this order: the nodes stop before their ports and data are
    // released.
    nodes: Mutex<Nodes>,
    client_ports: Vec<ReservedPort>,
    _controller_port: ReservedPort,
    data_dir: DataDir,
    clock: Arc<AdvancedClock>,
    faults: Arc<Faults>,
}

struct Nodes {
    brokers: Vec<Node>,
    /// `None` if the only broker is its own controller.
    controller: Option<Node>,
}

/// The state of a broker in the metadata of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BrokerState {
    Active,
    Fenced,
}

impl Cluster {
    /// Starts this number of brokers. When this returns, all of them serve clients and list each
    /// other in their metadata.
    pub fn start(brokers: usize) -> Result<Self> {
        Self::start_with(brokers, &[])
    }

    /// Like [`Self::start`], with these keys of `server.properties` for all nodes.
    pub fn start_with(brokers: usize, settings: &[(&str, &str)]) -> Result<Self> {
        if !(1..=BROKERS_MAX).contains(&brokers) {
            return Err(Error(format!(
                "a test cluster has 1 to {BROKERS_MAX} brokers, not {brokers}"
            )));
        }

        // The default of macOS is 256 open files. If this fails, a small cluster still works.
        let _ = raise_open_file_limit();

        let reserve_port = || ReservedPort::new().map_err(Error::failed_to("reserve a port"));
        let data_dir = DataDir::create()?;
        let controller_port = reserve_port()?;
        let client_ports = (0..brokers)
            .map(|_| reserve_port())
            .collect::<Result<Vec<_>>>()?;

        let cluster_settings = ClusterSettings {
            brokers,
            controller_id: if brokers == 1 { 1 } else { CONTROLLER_ID },
            controller_address: controller_port.address,
            data_dir: data_dir.path(),
            overrides: settings,
        };
        let clock = Arc::<AdvancedClock>::default();
        let faults = Arc::<Faults>::default();
        let mut nodes = Nodes::format(&cluster_settings, &client_ports, &clock, &faults)?;
        nodes.start()?;

        Ok(Self {
            nodes: Mutex::new(nodes),
            client_ports,
            _controller_port: controller_port,
            data_dir,
            clock,
            faults,
        })
    }

    /// Returns the value for the client setting `bootstrap.servers`: the addresses of all brokers,
    /// in the order of their ids.
    pub fn bootstrap_servers(&self) -> String {
        let addresses: Vec<String> = self
            .client_ports
            .iter()
            .map(|port| port.address.to_string())
            .collect();
        addresses.join(",")
    }

    /// Returns the address at which a broker serves clients. It stays the same after a restart.
    pub fn address(&self, broker_id: i32) -> Result<SocketAddr> {
        let index = self.index(broker_id)?;
        Ok(self.client_ports[index].address)
    }

    /// Returns the temporary directory. It contains the log directories `node-1`, `node-2` and so
    /// on.
    pub fn data_dir(&self) -> &Path {
        self.data_dir.path()
    }

    /// Freezes a broker, like SIGSTOP. Connections stay open, but the broker sends no responses,
    /// heartbeats or replica fetches. A separate controller fences it after
    /// `broker.session.timeout.ms`.
    pub fn pause(&self, broker_id: i32) -> Result<()> {
        let index = self.index(broker_id)?;
        self.nodes.lock().brokers[index].runtime()?.pause()
    }

    /// Continues a paused broker. It then handles the requests that arrived in the meantime.
    pub fn resume(&self, broker_id: i32) -> Result<()> {
        let index = self.index(broker_id)?;
        self.nodes.lock().brokers[index].runtime()?.resume();
        Ok(())
    }

    /// Ends a broker without a clean shutdown, like SIGKILL. When this returns, its port refuses
    /// connections, and the metadata of the other brokers shows the new leaders.
    pub fn kill(&self, broker_id: i32) -> Result<()> {
        let index = self.index(broker_id)?;
        self.nodes.lock().kill(index)
    }

    /// Starts a broker again with the same port and data, and kills it first if it is running. When
    /// this returns, it serves clients; its replicas may still be catching up.
    pub fn restart(&self, broker_id: i32) -> Result<()> {
        let index = self.index(broker_id)?;
        let mut nodes = self.nodes.lock();

        if nodes.brokers[index].is_running() {
            nodes.kill(index)?;
        }

        nodes.brokers[index].start()?;
        nodes.wait_for_broker(broker_id, BrokerState::Active)
    }

    /// Adds a fault for the requests that clients send from now on. If several faults match a
    /// request, the oldest applies.
    pub fn inject(&self, fault: Fault) -> Result<()> {
        if let Some(broker_id) = fault.broker_id {
            // Rejects the id of a broker that does not exist.
            self.index(broker_id)?;
        }
        self.faults.add(fault)
    }

    /// Returns the number of injected faults that can still trigger. A test can use it to assert
    /// that a fault has occurred.
    pub fn pending_faults(&self) -> usize {
        self.faults.count()
    }

    /// Removes all request faults. Requests that are already delayed stay delayed.
    pub fn clear_faults(&self) {
        self.faults.clear();
    }

    /// Advances the wall clock of all nodes and the timers of the group and transaction
    /// coordinators, and applies retention. Sessions of group members expire, and transactions time
    /// out.
    ///
    /// Timeouts of requests, broker sessions, replica lag and the record locks of share groups stay
    /// in real time.
    pub fn advance_clock(&self, by: Duration) -> Result<()> {
        let nodes = self.nodes.lock();
        self.clock.advance(by)?;

        for node in &nodes.brokers {
            node.advance_timers(by)?;
        }
        Ok(())
    }

    /// Returns the position of a broker in `client_ports` and in [`Nodes::brokers`].
    fn index(&self, broker_id: i32) -> Result<usize> {
        let count = self.client_ports.len();
        match usize::try_from(broker_id) {
            Ok(id) if (1..=count).contains(&id) => Ok(id - 1),
            _ => Err(Error(format!(
                "there is no broker {broker_id}; the ids are 1 to {count}"
            ))),
        }
    }
}

impl Nodes {
    /// Formats a broker for each client port, and a separate controller if there are several.
    fn format(
        settings: &ClusterSettings<'_>,
        client_ports: &[ReservedPort],
        clock: &Arc<AdvancedClock>,
        faults: &Arc<Faults>,
    ) -> Result<Self> {
        let cluster_id = uuid_to_string(Uuid::new_v4());
        let format_node = |config| Node::format(config, &cluster_id, clock.clone(), faults.clone());

        let mut brokers = Vec::new();
        for (id, port) in (1..).zip(client_ports) {
            let config = settings.config(id, Some(port.address))?;
            // All nodes have the same overrides, so their notices are logged only once.
            if id == 1 {
                for notice in config.notices() {
                    warn!("{notice}");
                }
            }
            brokers.push(format_node(config)?);
        }

        let controller = if brokers.len() > 1 {
            let config = settings.config(CONTROLLER_ID, None)?;
            Some(format_node(config)?)
        } else {
            None
        };

        Ok(Self {
            brokers,
            controller,
        })
    }

    /// Starts the controller, and then all brokers in parallel. Waits until each broker lists all
    /// others as active.
    fn start(&mut self) -> Result<()> {
        if let Some(controller) = &mut self.controller {
            controller.start()?;
        }

        thread::scope(|scope| {
            let starts: Vec<_> = self
                .brokers
                .iter_mut()
                .map(|node| scope.spawn(|| node.start()))
                .collect();
            for start in starts {
                start
                    .join()
                    .map_err(|_| Error::new("a broker panicked at startup"))??;
            }
            Ok(())
        })?;

        for node in &self.brokers {
            self.wait_for_broker(node.id(), BrokerState::Active)?;
        }
        Ok(())
    }

    /// Kills a broker and fences it at once, so that the test need not wait for its session
    /// timeout.
    fn kill(&mut self, index: usize) -> Result<()> {
        self.brokers[index].kill()?;

        let id = self.brokers[index].id();
        if let Some(controller) = &self.controller {
            controller.fence(id)?;
        }
        self.wait_for_broker(id, BrokerState::Fenced)
    }

    /// Waits until the metadata of each running broker shows broker `id` in this state.
    fn wait_for_broker(&self, id: i32, state: BrokerState) -> Result<()> {
        let is_active = state == BrokerState::Active;
        for node in &self.brokers {
            node.wait_for_broker(id, is_active)?;
        }
        Ok(())
    }
}
