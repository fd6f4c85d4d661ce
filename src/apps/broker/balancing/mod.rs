//! Runs the partition balancer inside the brokers (decision 30).
//!
//! Requests to the balancer, such as draining a broker, are stored as dynamic broker configs. The
//! *driver* executes them in *rounds*: it reads the state of the cluster, plans, and starts or ends
//! moves. Every broker has the task in this file, but only one is the driver: the unfenced Ottla
//! broker with the lowest id. Brokers of Apache Kafka in the same cluster do not count.
//!
//! The driver is an ordinary client with the inter-broker credentials of the node, so the ACLs of
//! that principal apply. While the configs contain no work, the task has no timer and no
//! connection.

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
/// Limits of the time between the starts of two rounds. The maximum is also the pause after a
/// panic.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// One process of a broker. The software of a broker can only change with its epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Registration {
    broker_id: i32,
    epoch: i64,
}

/// Runs until the metadata log is closed. `peers` are the settings for connections to brokers, or
/// the reason why there are none.
pub async fn run(node: Arc<Node>, peers: Result<PeerSettings, SettingError>) {
    let mut images = node.controller.published();
    let node_id = node.config.node_id;

    loop {
        let is_closed = images
            .wait_for(|image| is_needed(image, node_id))
            .await
            .is_err();
        if is_closed {
            return;
        }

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
            Ok(Err(_log_closed)) => return,
            Err(_panic) => sleep(INTERVAL_MAX).await,
        }
    }
}

/// Returns whether the balancer has work, and this broker is able to do it.
fn is_needed(image: &Image, node_id: i32) -> bool {
    has_work(image) && image.active_broker(node_id).is_some()
}

/// Returns the unfenced brokers that take precedence over this node if they are Ottla brokers.
fn lower_brokers(image: &Image, node_id: i32) -> BTreeSet<Registration> {
    image
        .brokers
        .range(..node_id)
        .filter(|(_, broker)| !broker.fenced)
        .map(|(&broker_id, broker)| Registration {
            broker_id,
            epoch: broker.epoch,
        })
        .collect()
}

/// The state of the task while there is work.
struct Task<'a> {
    node: &'a Node,
    peers: &'a Result<PeerSettings, SettingError>,
    /// Connects at the first round.
    client: Option<Arc<Client>>,
    /// `None` while another broker is the driver.
    driver: Option<Driver>,
    /// Caches for each broker with a lower id whether it runs Ottla.
    is_ottla: BTreeMap<Registration, bool>,
    /// The error of the previous round, so that a repeated error is logged only once.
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

            let start = Instant::now();
            let triggers = Triggers::of(&image);
            let lower = lower_brokers(&image, node_id);

            // Abandon the round if this broker is no longer active, or if the brokers with lower
            // ids change. A newly unfenced one may become the driver and start a round of its own.
            // A newly fenced one may never answer the request that `step` is waiting for.
            let is_election_outdated = |image: &Arc<Image>| {
                image.active_broker(node_id).is_none() || lower_brokers(image, node_id) != lower
            };
            let outdated = images
                .wait_for(is_election_outdated)
                .map(|image| image.map(drop));
            let result = tokio::select! {
                result = self.step(&image, &lower) => result,
                result = outdated => {
                    result?;
                    continue;
                }
            };

            let is_urgent = self.publish(result);

            // Pause for as long as the round took, so that the slow rounds of a large cluster take
            // at most half of the time, within the limits of the interval. A step before the
            // driver's own `next_round` would only observe the cluster, so wait for that time too.
            let mut earliest = start + (start.elapsed() * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
            if let Some(driver) = &self.driver {
                earliest = earliest.max(driver.next_round());
            }

            // Without urgent work, the next round waits for a relevant change, or for the maximum
            // interval.
            if !is_urgent {
                let changed = images
                    .wait_for(|image| Triggers::of(image) != triggers)
                    .map(|image| image.map(drop));
                if let Ok(result) = timeout_at(start + INTERVAL_MAX, changed).await {
                    result?;
                }
            }

            // Even urgent work waits until `earliest`. If no work is left, the next iteration
            // returns.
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
            let state = BalancerState::default();
            self.node.activity.set_balancer(Some(state));
            Driver::new(Role::Broker(self.node.config.node_id))
        });

        let progress = driver.step(&client).await?;
        Ok(Some(progress))
    }

    /// Returns whether a broker runs Ottla. It requests an activity report, the broker's statistics
    /// for Ottla's tools, which is an API that Apache Kafka does not have.
    async fn is_ottla(
        &mut self,
        client: &Client,
        broker: Registration,
    ) -> Result<bool, ClientError> {
        if let Some(is_ottla) = self.is_ottla.get(&broker) {
            return Ok(*is_ottla);
        }

        // The client may still have a connection to the previous process of this broker, with the
        // API versions of that process. It would judge by these versions, without sending the
        // activity request. This request fails on such a stale connection.
        client.api_versions(Some(broker.broker_id)).await?;

        let report = client
            .activity(broker.broker_id, &Query::default(), REQUEST_TIMEOUT)
            .await;
        let is_ottla = match report {
            // A broker that responds with an error code, such as a denial, knows the request.
            Err(ClientError::Api(_)) => true,
            // `None` means that the broker does not support the request.
            report => report?.is_some(),
        };

        self.is_ottla.insert(broker, is_ottla);
        Ok(is_ottla)
    }

    /// Returns the client, and connects it to the inter-broker listener of this node if necessary.
    async fn client(&mut self, image: &Image) -> Result<Arc<Client>, Failure> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }

        let node_id = self.node.config.node_id;
        let listener = &self.node.config.listeners.inter_broker;
        let failure = |why: &dyn ToString| Failure {
            message: format!(
                "the broker cannot connect to listener {listener}: {}",
                why.to_string()
            ),
            is_temporary: false,
        };

        let peers = self.peers.clone().map_err(|error| failure(&error))?;
        let peers = PeerSettings {
            client_id: CLIENT_ID.to_owned(),
            ..peers
        };

        let endpoint = image
            .brokers
            .get(&node_id)
            .and_then(|broker| broker.endpoint(listener))
            .ok_or_else(|| failure(&"it is not advertised"))?;
        let address = Address {
            host: endpoint.host.clone(),
            port: endpoint.port,
        };

        let connector = Connector::Network(peers);
        // The client gets no time for retries, because the next round repeats a failed one.
        let api_timeout = Duration::ZERO;
        let settings = ClientSettings::inside_broker(
            node_id,
            address,
            connector,
            REQUEST_TIMEOUT,
            api_timeout,
        );
        let client = Arc::new(Client::connect(settings).await?);

        self.client = Some(client.clone());
        Ok(client)
    }

    /// Stores the result of a step for the commands and the metrics. Returns whether the next step
    /// should follow soon.
    fn publish(&mut self, result: Result<Option<Progress>, Failure>) -> bool {
        let previous_error = self.last_error.take();

        match result {
            Ok(progress) => {
                let state = progress.as_ref().map(balancer_state);
                self.node.activity.set_balancer(state);
                // `None` means that another broker is the driver. A step is unsettled if it has
                // executed actions or postponed its round. It is not driving if it was only allowed
                // to observe. In both cases, work may be left.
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

/// Converts the result of a round to the state that the commands and the metrics show.
fn balancer_state(progress: &Progress) -> BalancerState {
    let status = &progress.status;
    let own_moves = status.running.iter().filter(|running| running.is_own);

    let mut blocked_partitions = BTreeMap::new();
    for blocked in &status.plan.blocked {
        let reason = blocked.reason.to_string();
        *blocked_partitions.entry(reason).or_default() += blocked.partitions;
    }

    BalancerState {
        activity: progress.activity(),
        running_moves: own_moves.count(),
        planned_moves: status.plan.moves.len(),
        remaining_bytes: progress.remaining_bytes(),
        blocked_partitions,
        deviation_percent: progress.deviation_percent(),
        planning_time: progress.planning_time,
    }
}
