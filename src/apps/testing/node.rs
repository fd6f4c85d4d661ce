//! One node of a test cluster, which can be killed and restarted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::Uuid;
use ottla_broker::{Broker, Environment};
use ottla_config::BrokerConfig;
use ottla_kraft::format::{FormatOptions, InitialVoter, format};

use crate::clock::AdvancedClock;
use crate::fault::Faults;
use crate::faulty_service::FaultyService;
use crate::node_runtime::NodeRuntime;
use crate::settings::CONTROLLER_LISTENER;
use crate::{Error, Result};

/// A formatted node. Dropping it kills the node, if it is running.
pub(crate) struct Node {
    config: Arc<BrokerConfig>,
    clock: Arc<AdvancedClock>,
    faults: Arc<Faults>,
    /// `None` before the start and after a kill.
    running: Option<Running>,
}

/// One run of a node, from its start to its kill.
struct Running {
    broker: Broker,
    runtime: NodeRuntime,
    /// Makes the [`FaultyService`] of this run close each connection that sends a request.
    is_killed: Arc<AtomicBool>,
}

impl Node {
    /// Formats the log directory of a new node. A controller is the only voter of its quorum.
    pub fn format(
        config: BrokerConfig,
        cluster_id: &str,
        clock: Arc<AdvancedClock>,
        faults: Arc<Faults>,
    ) -> Result<Self> {
        let controller_listeners = config
            .listeners
            .all
            .iter()
            .filter(|listener| listener.is_controller);
        let voters = controller_listeners.map(|listener| InitialVoter {
            id: config.node_id,
            host: listener.host.clone(),
            port: listener.port,
            directory_id: Uuid::nil(),
        });

        let formatted = format(&FormatOptions {
            cluster_id: cluster_id.to_owned(),
            node_id: config.node_id,
            log_dirs: config.log_dirs.clone(),
            metadata_log_dir: config.metadata_log_dir.clone(),
            controller_listener: CONTROLLER_LISTENER.to_owned(),
            is_dynamic_quorum: true,
            initial_voters: voters.collect(),
            ..FormatOptions::default()
        });
        formatted.map_err(Error::failed_to(format!("format node {}", config.node_id)))?;

        Ok(Self {
            config: Arc::new(config),
            clock,
            faults,
            running: None,
        })
    }

    pub fn id(&self) -> i32 {
        self.config.node_id
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the node. It serves requests when this returns.
    pub fn start(&mut self) -> Result<()> {
        let is_killed = Arc::new(AtomicBool::new(false));
        let wrapper = FaultyService::wrapper(self.id(), self.faults.clone(), is_killed.clone());
        let environment = Environment {
            clock: self.clock.clone(),
            wrap_service: Some(wrapper),
            ..Environment::default()
        };

        let runtime = NodeRuntime::new()?;
        let opening = Broker::open_in(self.config.clone(), environment);
        let opened = runtime.run(async { opening.await.map_err(Error::new) });
        let broker = opened.map_err(Error::failed_to(format!("start node {}", self.id())))?;

        self.running = Some(Running {
            broker,
            runtime,
            is_killed,
        });
        Ok(())
    }

    /// Ends the node without a clean shutdown, and drops its runtime.
    pub fn kill(&mut self) -> Result<()> {
        let mut running = self.running.take().ok_or_else(|| not_running(self.id()))?;

        // A paused node must not execute the requests that wait in its sockets.
        running.is_killed.store(true, Ordering::SeqCst);
        running.runtime.resume();

        let broker = running.broker;
        let aborted = running.runtime.run(async {
            broker.abort().await;
            Ok(())
        });
        aborted.map_err(Error::failed_to(format!("kill node {}", self.id())))
    }

    /// Returns the runtime of a running node.
    pub fn runtime(&mut self) -> Result<&mut NodeRuntime> {
        let id = self.id();
        let running = self.running.as_mut().ok_or_else(|| not_running(id))?;
        Ok(&mut running.runtime)
    }

    /// Fences a killed broker. This node must be the controller.
    pub fn fence(&self, broker_id: i32) -> Result<()> {
        let running = self
            .running
            .as_ref()
            .ok_or_else(|| not_running(self.id()))?;

        let fencing = running.broker.fence(broker_id);
        let fenced = running
            .runtime
            .run(async { fencing.await.map_err(Error::new) });
        fenced.map_err(Error::failed_to(format!("fence broker {broker_id}")))
    }

    /// Waits until the metadata of this node shows the broker as active or as fenced. Returns
    /// immediately if this node is killed or paused.
    pub fn wait_for_broker(&self, broker_id: i32, is_active: bool) -> Result<()> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        if running.runtime.is_paused() {
            return Ok(());
        }

        let waiting = running.broker.wait_for_broker(broker_id, is_active);
        let shown = running
            .runtime
            .run(async { waiting.await.map_err(Error::new) });
        let operation = format!("update the metadata of node {}", self.id());
        shown.map_err(Error::failed_to(operation))
    }

    /// Advances the timers, if the node is running.
    pub fn advance_timers(&self, by: Duration) -> Result<()> {
        let Some(running) = &self.running else {
            return Ok(());
        };

        let advanced = running.broker.advance_timers(by);
        let operation = format!("apply retention on node {}", self.id());
        advanced.map_err(Error::failed_to(operation))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.is_running()
            && let Err(error) = self.kill()
        {
            tracing::error!("{error}");
        }
    }
}

fn not_running(id: i32) -> Error {
    Error(format!("broker {id} was killed; restart it first"))
}
