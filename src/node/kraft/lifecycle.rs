//! Lifecycle of this broker in the cluster: registered and fenced, unfenced and serving, in
//! controlled shutdown, stopped.
//!
//! It sends registrations and heartbeats to the controller, in this process or on another node. A
//! broker can lose its registration while it runs: it was unregistered by an administrator, or
//! another process with the same `node.id` registered while this one sent no heartbeats. As in
//! Kafka, an unregistered broker returns only with a restart. A replaced broker stops, because
//! clients might confuse the two processes.
//!
//! A *cordoned* log directory receives no new replicas. Heartbeats report the cordoned and the
//! failed directories. They also carry a `ReplicaReport`, Ottla's summary of problems such as
//! damaged replicas and full disks. *Published* metadata is the metadata that this node has
//! applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ottla_base::{ErrorCode, Uuid};
use ottla_metadata::controller::{Heartbeat, HeartbeatResponse, RegisterBroker, ReplicaReport};
use ottla_metadata::image::{Broker, Endpoint};
use ottla_metadata::{Image, Problem};
use ottla_storage::dirs::LogDir;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, info, warn};

use super::controller_client::{ControllerLink, RESPONSE_WAIT_MAX};
use super::controller_loop::supported_features;
use super::failed_dirs::FailedDirs;

/// Retry interval during startup and shutdown while the controller is not ready.
const RETRY_INTERVAL_MS: u64 = 10;

/// Identity and properties with which the broker registers.
#[derive(Clone)]
pub struct Identity {
    pub broker_id: i32,
    /// Incarnation id of this process.
    pub incarnation_id: Uuid,
    pub endpoints: Vec<Endpoint>,
    pub rack: Option<String>,
    /// `directory.id` of each log directory.
    pub log_dirs: Vec<Uuid>,
    /// The log directories themselves; they may be cordoned at any time.
    pub dirs: Vec<Arc<LogDir>>,
    /// See [`previous_broker_epoch`].
    pub previous_broker_epoch: i64,
    pub heartbeat_interval_ms: u64,
    /// How long a refused registration is retried.
    pub registration_timeout_ms: u64,
}

/// Returns the broker epoch of the previous process if all log directories have all its writes, and
/// -1 otherwise.
///
/// If the registration has that epoch, the controller keeps the broker among the eligible leader
/// replicas (ELR, KIP-966) of its partitions. With -1, it assumes that the broker has lost records.
pub fn previous_broker_epoch(dirs: &[Arc<LogDir>]) -> i64 {
    let mut epochs = dirs
        .iter()
        .map(|dir| dir.previous_broker_epoch().unwrap_or(-1));
    let first = epochs.next().unwrap_or(-1);
    if epochs.all(|epoch| epoch == first) {
        first
    } else {
        -1
    }
}

impl Identity {
    fn registration(&self) -> RegisterBroker {
        RegisterBroker {
            broker_id: self.broker_id,
            incarnation_id: self.incarnation_id,
            endpoints: self.endpoints.clone(),
            features: supported_features(),
            rack: self.rack.clone(),
            log_dirs: self.log_dirs.clone(),
            previous_broker_epoch: self.previous_broker_epoch,
            is_migrating_zk_broker: false,
        }
    }
}

/// The state of this broker when the last heartbeat was due, even if it was skipped or has failed.
#[derive(Default)]
struct StateAtHeartbeat {
    /// `None` before the first heartbeat.
    metadata_offset: Option<i64>,
    cordoned_dirs: Vec<Uuid>,
}

/// A registered broker.
pub struct BrokerLifecycle {
    controller: ControllerLink,
    identity: Identity,
    /// Broker epoch of the current registration.
    epoch: AtomicI64,
    /// Set at shutdown. No heartbeat may follow the one that requests the controlled shutdown.
    is_leaving: watch::Sender<bool>,
    /// Time of the registration, or of the last heartbeat that the controller has accepted.
    accepted_at: Mutex<Instant>,
}

impl BrokerLifecycle {
    /// Registers the broker. The controller keeps it fenced until the first heartbeat of
    /// [`Self::send_heartbeats`].
    ///
    /// All errors are retried, because their causes can end: the session of a previous incarnation
    /// expires, or an operator unregisters another broker or adds an ACL.
    pub async fn register(controller: ControllerLink, identity: Identity) -> Result<Self, Problem> {
        let request = identity.registration();
        let deadline = Instant::now() + Duration::from_millis(identity.registration_timeout_ms);
        let mut logged_error = None;

        let epoch = loop {
            match controller.register_broker(request.clone()).await {
                Ok(epoch) => break epoch,
                Err(problem) if Instant::now() < deadline => {
                    if logged_error != Some(problem.code) {
                        logged_error = Some(problem.code);
                        warn!(
                            broker_id = identity.broker_id,
                            %problem,
                            "registration failed; retrying"
                        );
                    }
                    sleep(Duration::from_millis(identity.heartbeat_interval_ms)).await;
                }
                Err(problem) => return Err(problem),
            }
        };

        info!(broker_id = identity.broker_id, epoch, "broker registered");
        Ok(Self {
            controller,
            identity,
            epoch: AtomicI64::new(epoch),
            is_leaving: watch::Sender::default(),
            accepted_at: Mutex::new(Instant::now()),
        })
    }

    /// Returns the epoch of the last registration, which the clean-shutdown file must contain.
    pub fn epoch(&self) -> i64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Returns the time since the controller last accepted a heartbeat.
    pub fn heartbeat_age(&self) -> Duration {
        self.accepted_at.lock().elapsed()
    }

    /// Resolves when another process has registered with this `node.id`.
    pub async fn replaced(&self) {
        // Until the metadata has caught up, it shows the registration of the previous process,
        // which also has another incarnation id. The higher epoch excludes that one.
        let is_successor = |broker: &Arc<Broker>| {
            broker.epoch > self.epoch() && broker.incarnation_id != self.identity.incarnation_id
        };
        let has_successor = |image: &Arc<Image>| {
            image
                .brokers
                .get(&self.identity.broker_id)
                .is_some_and(is_successor)
        };

        let mut published = self.controller.published();
        if published.wait_for(has_successor).await.is_err() {
            // The node no longer receives metadata and stops.
            std::future::pending().await
        }
    }

    /// Makes [`Self::send_heartbeats`] end after the heartbeat in flight. A cancelled heartbeat
    /// could still reach the controller after the shutdown request and unfence this broker again.
    pub fn end_heartbeats(&self) {
        self.is_leaving.send_replace(true);
    }

    /// Sends heartbeats until [`Self::end_heartbeats`] is called. Each heartbeat requests that this
    /// broker is unfenced. The controller does this once the broker has read the metadata log up to
    /// its own registration, and then elects leaders for partitions without one.
    ///
    /// The next heartbeat is sent on time even if the previous response is late, because the
    /// session of a busy broker must not expire. Responses can be late because a controller in this
    /// process responds only after the node has applied all earlier metadata changes.
    ///
    /// Some metadata changes cause an additional heartbeat: see `has_change_to_report`.
    pub async fn send_heartbeats(
        &self,
        dir_failures: &FailedDirs,
        report: impl Fn() -> ReplicaReport,
    ) {
        let mut interval = interval(self.heartbeat_interval());
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut published = self.controller.published();
        let mut last_state = StateAtHeartbeat::default();
        let mut was_fenced = true;
        loop {
            tokio::select! {
                _ = interval.tick() => {}
                () = dir_failures.next() => {}
                () = self.wait_for_change_to_report(&mut published, &last_state) => {}
                () = wait_until_set(&self.is_leaving) => return,
            }
            last_state.metadata_offset = Some(published.borrow_and_update().offset);
            last_state.cordoned_dirs = self.cordoned_dirs();

            if self.controller.is_metadata_blocked() {
                // The metadata log waits for disk space or file descriptors. This broker would not
                // notice that it has become a leader, so its session must expire.
                continue;
            }

            let request = Heartbeat {
                offline_log_dirs: dir_failures.ids(),
                report: Some(report()),
                ..Heartbeat::default()
            };
            let Some(HeartbeatResponse { is_fenced, .. }) = self.periodic_heartbeat(&request).await
            else {
                continue;
            };

            dir_failures.record_acknowledged(request.offline_log_dirs);
            *self.accepted_at.lock() = Instant::now();
            log_fencing_change(was_fenced, is_fenced);
            was_fenced = is_fenced;

            if is_fenced {
                // Only a heartbeat unfences the broker, so the next one does not wait for the
                // interval.
                interval.reset_after(Duration::from_millis(RETRY_INTERVAL_MS));
            } else if self.lacks_log_dirs() {
                self.register_log_dirs(&dir_failures.ids(), self.request_timeout())
                    .await;
            }
        }
    }

    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.identity.heartbeat_interval_ms)
    }

    /// Returns a timeout with which a request to a controller that does not respond ends before the
    /// next heartbeat is due.
    fn request_timeout(&self) -> Duration {
        self.heartbeat_interval() * 3 / 4
    }

    /// Sends a heartbeat. Logs the reason and returns `None` if it fails, or if the controller runs
    /// in this process and has not responded within the heartbeat interval.
    async fn periodic_heartbeat(&self, request: &Heartbeat) -> Option<HeartbeatResponse> {
        let response = self.heartbeat(request, self.request_timeout());
        let result = if self.controller.remote_controllers().is_some() {
            // The request has its own timeout. A second one here could expire while a new
            // connection is being opened.
            response.await
        } else {
            let Ok(result) = timeout(self.heartbeat_interval(), response).await else {
                debug!("heartbeat delayed: applying metadata changes");
                return None;
            };
            result
        };

        result.inspect_err(log_failed_heartbeat).ok()
    }

    /// Resolves when a metadata change requires a heartbeat before the next regular one.
    async fn wait_for_change_to_report(
        &self,
        published: &mut watch::Receiver<Arc<Image>>,
        last_state: &StateAtHeartbeat,
    ) {
        let needs_heartbeat = |image: &Arc<Image>| self.has_change_to_report(image, last_state);
        if published.wait_for(needs_heartbeat).await.is_err() {
            // The node no longer receives metadata and stops.
            std::future::pending().await
        }
    }

    fn has_change_to_report(&self, image: &Image, last_state: &StateAtHeartbeat) -> bool {
        if self.cordoned_dirs() != last_state.cordoned_dirs {
            return true;
        }

        // A broker in controlled shutdown may stop only when all other brokers know the new leaders
        // of its partitions. While one waits for that, each new metadata offset is reported at
        // once.
        let has_new_offset = last_state
            .metadata_offset
            .is_none_or(|offset| image.offset > offset);
        let is_waiting_to_stop = |broker: &Arc<Broker>| {
            broker.id != self.identity.broker_id && broker.in_controlled_shutdown && !broker.fenced
        };
        has_new_offset && image.brokers.values().any(is_waiting_to_stop)
    }

    fn cordoned_dirs(&self) -> Vec<Uuid> {
        let cordoned = self.identity.dirs.iter().filter(|dir| dir.is_cordoned());
        cordoned.map(|dir| dir.id()).collect()
    }

    /// Returns whether `metadata.version` has been raised to 3.7-IV2 since this broker registered.
    /// Earlier registrations contain no log directories (KIP-858).
    fn lacks_log_dirs(&self) -> bool {
        let image = self.controller.image();
        let Some(broker) = image.brokers.get(&self.identity.broker_id) else {
            return false;
        };

        // The epoch shows that this is the current registration, not that of an earlier or a later
        // process.
        image.features.metadata_version().has_directories()
            && broker.epoch == self.epoch()
            && broker.directories.is_empty()
    }

    /// Registers this process again, now with its log directories. The broker keeps its epoch and
    /// is not fenced. After a failure, the next heartbeat triggers another attempt.
    async fn register_log_dirs(&self, failed_dirs: &[Uuid], limit: Duration) {
        let mut request = self.identity.registration();
        request.log_dirs.retain(|dir| !failed_dirs.contains(dir));

        match timeout(limit, self.controller.register_broker(request)).await {
            Ok(Ok(epoch)) => {
                self.epoch.store(epoch, Ordering::Release);
                info!(
                    epoch,
                    "registered the log dirs after an upgrade of metadata.version"
                );
            }
            Ok(Err(problem)) => warn!(%problem, "cannot register the log dirs"),
            Err(_) => warn!("cannot register the log dirs: the controller does not answer"),
        }
    }

    /// Hands over all partitions that this broker leads. Returns when the controller allows the
    /// broker to stop, or when there is no controller any more: when a whole cluster is stopped,
    /// the last nodes have no controller to respond to them.
    pub async fn controlled_shutdown(&self) -> Result<(), Problem> {
        let Some(controllers) = self.controller.remote_controllers() else {
            return self.leave().await;
        };

        tokio::select! {
            result = self.leave() => result,
            () = controllers.no_leader_reachable() => {
                Err(Problem::new(ErrorCode::NotController, "the quorum has no leader"))
            }
        }
    }

    /// Requests the controlled shutdown with heartbeats until the controller allows this broker to
    /// stop.
    async fn leave(&self) -> Result<(), Problem> {
        let request = Heartbeat {
            want_shut_down: true,
            ..Heartbeat::default()
        };

        loop {
            let response = self.heartbeat(&request, RESPONSE_WAIT_MAX).await?;
            if response.should_shut_down {
                return Ok(());
            }
            sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
        }
    }

    /// Sends one heartbeat with the id and the epoch of this broker. `limit` is the request timeout
    /// for a controller on another node.
    pub(super) async fn heartbeat(
        &self,
        template: &Heartbeat,
        limit: Duration,
    ) -> Result<HeartbeatResponse, Problem> {
        let request = Heartbeat {
            broker_id: self.identity.broker_id,
            broker_epoch: self.epoch(),
            cordoned_log_dirs: Some(self.cordoned_dirs()),
            ..template.clone()
        };
        self.controller.heartbeat(request, limit).await
    }
}

fn log_fencing_change(was_fenced: bool, is_fenced: bool) {
    match (was_fenced, is_fenced) {
        (true, false) => info!("the controller unfenced this broker"),
        (false, true) => warn!("the controller fenced this broker"),
        _ => {}
    }
}

fn log_failed_heartbeat(problem: &Problem) {
    match problem.code {
        ErrorCode::StaleBrokerEpoch => warn!(
            "this broker is no longer registered; stop it, or restart it unless \
                 another broker has its node.id"
        ),
        ErrorCode::NotController => warn!(error = problem.message, "heartbeat failed"),
        _ => warn!(%problem, "the controller did not accept the heartbeat"),
    }
}

/// Waits until the flag is set. This cannot fail, because the sender outlives this call.
async fn wait_until_set(flag: &watch::Sender<bool>) {
    let _ = flag.subscribe().wait_for(|is_set| *is_set).await;
}
