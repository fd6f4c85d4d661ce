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
use ottla_client::{Client, ClientError};
use ottla_client_operations::balancer::{Driver, PERMISSIONS, Progress, Role};
use ottla_config::SettingError;
use ottla_metadata::Image;
use ottla_peers::PeerSettings;
use tokio::sync::watch::{self, error::RecvError};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{info, warn};

use super::own_client;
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
        let waited = wait_until(&mut images, |image| is_needed(image, node_id)).await;
        if waited.is_err() {
            return;
        }

        let mut task = Task {
            node: &node,
            peers: &peers,
            client: None,
            driver: None,
            runs_ottla: BTreeMap::new(),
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

/// Waits for an image that meets the condition. Fails if the metadata log is closed.
async fn wait_until(
    images: &mut watch::Receiver<Arc<Image>>,
    condition: impl FnMut(&Arc<Image>) -> bool,
) -> Result<(), RecvError> {
    images.wait_for(condition).await?;
    Ok(())
}

/// Waits until `deadline`, or until the metadata no longer matches `triggers`. Fails if the
/// metadata log is closed.
async fn wait_for_trigger(
    images: &mut watch::Receiver<Arc<Image>>,
    triggers: &Triggers,
    deadline: Instant,
) -> Result<(), RecvError> {
    let changed = wait_until(images, |image| Triggers::of(image) != *triggers);
    match timeout_at(deadline, changed).await {
        Ok(result) => result,
        Err(_elapsed) => Ok(()),
    }
}

/// Waits until `deadline`. Returns early if this broker has no work left, or if the metadata log is
/// closed.
async fn pause_while_needed(
    images: &mut watch::Receiver<Arc<Image>>,
    node_id: i32,
    deadline: Instant,
) {
    tokio::select! {
        () = sleep_until(deadline) => {}
        _ = wait_until(images, |image| !is_needed(image, node_id)) => {}
    }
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
    runs_ottla: BTreeMap<Registration, bool>,
    /// The error of the previous round, so that a repeated error is logged only once.
    last_error: Option<String>,
}

/// Why a round has failed.
struct Failure {
    message: String,
    is_temporary: bool,
}

impl Task<'_> {
    /// Repeatedly executes a step, publishes its result, and waits until the next one is due.
    ///
    /// Returns when no work is left or this broker is not active. Fails if the metadata log is
    /// closed.
    async fn run(&mut self, images: &mut watch::Receiver<Arc<Image>>) -> Result<(), RecvError> {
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
            let election_outdated = wait_until(images, |image| {
                image.active_broker(node_id).is_none() || lower_brokers(image, node_id) != lower
            });
            let result = tokio::select! {
                result = self.step(&image, &lower) => result,
                waited = election_outdated => {
                    waited?;
                    continue;
                }
            };

            let has_urgent_work = leaves_urgent_work(&result);
            match result {
                Ok(progress) => self.publish_progress(progress.as_ref()),
                Err(failure) => self.publish_failure(failure),
            }

            // Without urgent work, the next round needs a change of the metadata, or a timeout.
            let earliest = self.earliest_next_round(start);
            if !has_urgent_work {
                wait_for_trigger(images, &triggers, start + INTERVAL_MAX).await?;
            }

            // Even urgent work waits until `earliest`.
            pause_while_needed(images, node_id, earliest).await;
        }
    }

    /// Returns the earliest time for the round after the one that began at `start`.
    fn earliest_next_round(&self, start: Instant) -> Instant {
        // Pause for as long as the round took, so that the slow rounds of a large cluster take at
        // most half of the time, within the limits of the interval.
        let after_pause = start + (start.elapsed() * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);

        match &self.driver {
            // A step before the driver's own `next_round` would only observe the cluster.
            Some(driver) => after_pause.max(driver.next_round()),
            None => after_pause,
        }
    }

    /// Determines which broker is the driver, and executes a round if it is this one. Returns
    /// `None` if one of the `lower` brokers is the driver.
    async fn step(
        &mut self,
        image: &Image,
        lower: &BTreeSet<Registration>,
    ) -> Result<Option<Progress>, Failure> {
        let client = self.ensure_connected(image).await?;

        let other_driver = self.find_ottla_broker(&client, lower).await?;
        if other_driver.is_some() {
            self.driver = None;
            return Ok(None);
        }

        if self.driver.is_none() {
            info!("balancer runs on this broker");
            self.node
                .activity
                .set_balancer(Some(BalancerState::default()));
        }
        let node_id = self.node.config.node_id;
        let driver = self
            .driver
            .get_or_insert_with(|| Driver::new(Role::Broker(node_id)));

        let progress = driver.step(&client).await?;
        Ok(Some(progress))
    }

    /// Returns the first of `brokers` that runs Ottla. Probes those that are not in the cache yet,
    /// and removes all other brokers from it.
    async fn find_ottla_broker(
        &mut self,
        client: &Client,
        brokers: &BTreeSet<Registration>,
    ) -> Result<Option<Registration>, ClientError> {
        self.runs_ottla.retain(|broker, _| brokers.contains(broker));

        for &broker in brokers {
            let cached = self.runs_ottla.get(&broker).copied();
            let runs_ottla = match cached {
                Some(runs_ottla) => runs_ottla,
                None => probe_for_ottla(client, broker.broker_id).await?,
            };
            self.runs_ottla.insert(broker, runs_ottla);

            if runs_ottla {
                return Ok(Some(broker));
            }
        }
        Ok(None)
    }

    /// Returns the client, and connects it to the inter-broker listener of this node if necessary.
    async fn ensure_connected(&mut self, image: &Image) -> Result<Arc<Client>, Failure> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }

        let settings =
            own_client::settings(self.node, image, self.peers, CLIENT_ID, REQUEST_TIMEOUT);
        let settings = settings.map_err(|message| Failure {
            message,
            is_temporary: false,
        })?;
        let client = Arc::new(Client::connect(settings).await?);

        self.client = Some(client.clone());
        Ok(client)
    }

    /// Stores the progress of a step for the commands and the metrics. It is `None` if another
    /// broker is the driver.
    fn publish_progress(&mut self, progress: Option<&Progress>) {
        self.last_error = None;
        self.node
            .activity
            .set_balancer(progress.map(balancer_state));
    }

    /// Adds the error of a step to the state that the commands and the metrics show.
    fn publish_failure(&mut self, failure: Failure) {
        if self.last_error.as_ref() != Some(&failure.message) {
            warn!(error = failure.message, "round of the balancer failed");
        }

        let mut state = self.node.activity.balancer().unwrap_or_default();
        state.activity.error = Some(failure.message.clone());
        self.node.activity.set_balancer(Some(state));
        self.last_error = Some(failure.message);
    }
}

/// Returns whether the next step should follow soon after one with this result.
fn leaves_urgent_work(result: &Result<Option<Progress>, Failure>) -> bool {
    match result {
        // A step is unsettled if it has executed actions or postponed its round. It is not driving
        // if it was only allowed to observe. In both cases, work may be left.
        Ok(Some(progress)) => !progress.is_settled || !progress.is_driving,
        // Another broker is the driver.
        Ok(None) => false,
        Err(failure) => failure.is_temporary,
    }
}

/// Asks a broker whether it runs Ottla. It requests an activity report, the broker's statistics for
/// Ottla's tools, which is an API that Apache Kafka does not have.
async fn probe_for_ottla(client: &Client, broker_id: i32) -> Result<bool, ClientError> {
    // The client caches the API versions of each connection. If the broker has restarted with other
    // software, the cached versions would give the wrong answer without any request being sent. So
    // first send a request, which fails if the connection leads to the previous process.
    client.api_versions(Some(broker_id)).await?;

    let response = client
        .activity(broker_id, &Query::default(), REQUEST_TIMEOUT)
        .await;
    match response {
        // `None` means that the broker does not support the request.
        Ok(report) => Ok(report.is_some()),
        // A broker that responds with an error code, such as a denial, knows the request.
        Err(ClientError::Api(_)) => Ok(true),
        Err(error) => Err(error),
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
