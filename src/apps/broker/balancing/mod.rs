//! The built-in driver of the balancer (decision 30). Every broker has this task, and the unfenced
//! Ottla broker with the lowest id executes the rounds.
//!
//! It is an ordinary client with the inter-broker credentials of the node, so the ACLs of that
//! principal apply. While the broker configs contain no work, it has no timer and no connection.

mod triggers;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use ottla_activity::Query;
use ottla_api::Node;
use ottla_api::activity::BalancerState;
use ottla_client::{Client, ClientError, ClientSettings};
use ottla_client_operations::balancer::{Driver, PERMISSIONS, Progress, Role};
use ottla_config::{Address, SettingError};
use ottla_metadata::Image;
use ottla_peers::PeerSettings;
use ottla_peers::brokers::Connector;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{info, warn};

use triggers::{Triggers, has_work};

const CLIENT_ID: &str = "ottla-balancer";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits of the time between two rounds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The id and the epoch of a broker. Its software can only change with its epoch.
type Registration = (i32, i64);

/// Runs until the metadata log is closed. `peers` are the settings for connections to brokers, or
/// the reason why there are none.
pub async fn run(node: Arc<Node>, peers: Result<PeerSettings, SettingError>) {
    let mut images = node.controller.published();
    let node_id = node.config.node_id;
    while images
        .wait_for(|image| is_needed(image, node_id))
        .await
        .is_ok()
    {
        let mut task = Task {
            node: &node,
            peers: &peers,
            client: None,
            driver: None,
            is_ottla: BTreeMap::new(),
            last_error: None,
        };
        // The node does not depend on the balancer, so a panic only discards its state.
        let result = AssertUnwindSafe(task.run(&mut images)).catch_unwind().await;
        node.activity.set_balancer(None);
        match result {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => sleep(INTERVAL_MAX).await,
        }
    }
}

fn is_needed(image: &Image, node_id: i32) -> bool {
    has_work(image) && image.active_broker(node_id).is_some()
}

/// Returns the unfenced brokers that take precedence over this node if they are Ottla brokers.
fn lower_brokers(image: &Image, node_id: i32) -> BTreeSet<Registration> {
    let lower = image
        .brokers
        .range(..node_id)
        .filter(|(_, broker)| !broker.fenced);
    lower.map(|(id, broker)| (*id, broker.epoch)).collect()
}

/// The state of the task while there is work.
struct Task<'a> {
    node: &'a Node,
    peers: &'a Result<PeerSettings, SettingError>,
    client: Option<Arc<Client>>,
    /// `None` while another broker is the driver.
    driver: Option<Driver>,
    is_ottla: BTreeMap<Registration, bool>,
    last_error: Option<String>,
}

/// Why a round has failed.
struct Failure {
    message: String,
    is_temporary: bool,
}

impl Task<'_> {
    /// Returns when no work is left or this broker is not active. Fails if the metadata log is
    /// closed.
    async fn run(
        &mut self,
        images: &mut watch::Receiver<Arc<Image>>,
    ) -> Result<(), watch::error::RecvError> {
        let node_id = self.node.config.node_id;
        loop {
            let image = images.borrow_and_update().clone();
            if !is_needed(&image, node_id) {
                return Ok(());
            }
            let (start, triggers, lower) = (
                Instant::now(),
                Triggers::of(&image),
                lower_brokers(&image, node_id),
            );
            // A broker that is unfenced meanwhile may start its own round, and one that is fenced
            // may never respond.
            let is_deposed = |image: &Arc<Image>| {
                image.active_broker(node_id).is_none() || lower_brokers(image, node_id) != lower
            };
            let deposed = images.wait_for(is_deposed).map(|image| image.map(drop));
            let result = tokio::select! {
                result = self.step(&image, &lower) => result,
                result = deposed => {
                    result?;
                    continue;
                }
            };
            let is_urgent = self.publish(result);
            // In a large cluster, the rounds take at most half of the time.
            let earliest = start + (start.elapsed() * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
            let earliest =
                (self.driver.as_ref()).map_or(earliest, |driver| earliest.max(driver.next_round()));
            if !is_urgent {
                let changed = images.wait_for(|image| Triggers::of(image) != triggers);
                timeout_at(start + INTERVAL_MAX, changed.map(|image| image.map(drop)))
                    .await
                    .unwrap_or(Ok(()))?;
            }
            let is_done = images
                .wait_for(|image| !is_needed(image, node_id))
                .map(drop);
            tokio::select! {
                () = sleep_until(earliest) => {}
                () = is_done => {}
            }
        }
    }

    /// Executes a round, or returns `None` if another broker is the driver.
    async fn step(
        &mut self,
        image: &Image,
        lower: &BTreeSet<Registration>,
    ) -> Result<Option<Progress>, Failure> {
        let client = self.client(image).await?;
        self.is_ottla.retain(|broker, _| lower.contains(broker));
        for broker in lower {
            if self.is_ottla(&client, *broker).await? {
                self.driver = None;
                return Ok(None);
            }
        }
        let driver = self.driver.get_or_insert_with(|| {
            info!("balancer runs on this broker");
            self.node
                .activity
                .set_balancer(Some(BalancerState::default()));
            Driver::new(Role::Broker(self.node.config.node_id))
        });
        Ok(Some(driver.step(&client).await?))
    }

    async fn is_ottla(
        &mut self,
        client: &Client,
        broker: Registration,
    ) -> Result<bool, ClientError> {
        if let Some(is_ottla) = self.is_ottla.get(&broker) {
            return Ok(*is_ottla);
        }
        // The request fails on a connection to a previous process, whose API versions the client
        // would otherwise use.
        client.api_versions(Some(broker.0)).await?;
        let is_ottla = match client
            .activity(broker.0, &Query::default(), REQUEST_TIMEOUT)
            .await
        {
            Err(ClientError::Api(_)) => true,
            report => report?.is_some(),
        };
        self.is_ottla.insert(broker, is_ottla);
        Ok(is_ottla)
    }

    async fn client(&mut self, image: &Image) -> Result<Arc<Client>, Failure> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let (node_id, listener) = (
            self.node.config.node_id,
            &self.node.config.listeners.inter_broker,
        );
        let failure = |why: &dyn ToString| Failure {
            message: format!(
                "the broker cannot connect to listener {listener}: {}",
                why.to_string()
            ),
            is_temporary: false,
        };
        let peers = PeerSettings {
            client_id: CLIENT_ID.to_owned(),
            ..self.peers.clone().map_err(|error| failure(&error))?
        };
        let endpoint = image
            .brokers
            .get(&node_id)
            .and_then(|broker| broker.endpoint(listener));
        let endpoint = endpoint.ok_or_else(|| failure(&"it is not advertised"))?;
        let address = Address {
            host: endpoint.host.clone(),
            port: endpoint.port,
        };
        let connector = Connector::Network(peers);
        let settings = ClientSettings::inside_broker(
            node_id,
            address,
            connector,
            REQUEST_TIMEOUT,
            Duration::ZERO,
        );
        Ok(self
            .client
            .insert(Arc::new(Client::connect(settings).await?))
            .clone())
    }

    /// Stores the result of a step for the commands and the metrics. Returns whether the next step
    /// should follow soon.
    fn publish(&mut self, result: Result<Option<Progress>, Failure>) -> bool {
        let previous_error = self.last_error.take();
        match result {
            Ok(progress) => {
                self.node
                    .activity
                    .set_balancer(progress.as_ref().map(state));
                progress.is_some_and(|progress| !progress.is_settled || !progress.is_driving)
            }
            Err(failure) => {
                if previous_error.as_ref() != Some(&failure.message) {
                    warn!(error = failure.message, "round of the balancer failed");
                }
                let mut state = self.node.activity.balancer().unwrap_or_default();
                state.activity.error = Some(failure.message.clone());
                self.node.activity.set_balancer(Some(state));
                self.last_error = Some(failure.message);
                failure.is_temporary
            }
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let mut message = error.to_string();
        if error.is_denied() {
            let why = message.trim_end_matches('.');
            message =
                format!("{why}. Grant the principal of the inter-broker listener: {PERMISSIONS}");
        }
        Self {
            message,
            is_temporary: error.is_temporary(),
        }
    }
}

fn state(progress: &Progress) -> BalancerState {
    let (status, mut blocked_partitions) = (&progress.status, BTreeMap::new());
    for blocked in &status.plan.blocked {
        *blocked_partitions
            .entry(blocked.reason.to_string())
            .or_default() += blocked.partitions;
    }
    BalancerState {
        activity: progress.activity(),
        running_moves: status
            .running
            .iter()
            .filter(|running| running.is_own)
            .count(),
        planned_moves: status.plan.moves.len(),
        remaining_bytes: progress.remaining_bytes(),
        blocked_partitions,
        deviation_percent: progress.deviation_percent(),
        planning_time: progress.planning_time,
    }
}
