//! Broker role of a node: the components that a node with `process.roles=controller` does not have.
//!
//! ```text
//! begin: replicate -> register -> (the metadata is published) -> heartbeats, log maintenance
//!        -> unfenced -> (clients are served)
//! end:   controlled shutdown -> stop replication -> (connections are drained)
//!        -> stop log maintenance
//! ```
//!
//! The steps in parentheses belong to the caller. The role is a `Joining` until the broker has
//! registered, and a `BrokerRole` from then on. Log maintenance consists of the log manager
//! (retention and checkpoints), the log cleaner, and the *scrubber*, which reads all logs in the
//! background to find damage.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ottla_api::Node;
use ottla_base::Clock;
use ottla_config::{BrokerConfig, Settings, keys};
use ottla_kraft::ControllerLink;
use ottla_kraft::failed_dirs::FailedDirs;
use ottla_kraft::lifecycle::{BrokerLifecycle, Identity};
use ottla_kraft::metadata_publisher::membership::Membership;
use ottla_replica::log_cleaner::{CleanerSettings, CleanerStats, LogCleaner};
use ottla_replica::log_manager::{Intervals, LogManager};
use ottla_replica::replication::Replication;
use ottla_replica::scrub::ScrubTasks;
use ottla_tasks::{critical, spawn_blocking};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::assignments_manager::AssignmentsManager;
use super::peer_settings::PeerSettingsResult;
use super::{BrokerError, LogDirSet, client_redirection};

/// How long a shutdown waits until the controller has elected other leaders; the same limit as in
/// Kafka.
const CONTROLLED_SHUTDOWN_MAX: Duration = Duration::from_secs(5 * 60);
/// The default of `ottla.broker.max.replicas` is the available memory divided by this number. An
/// idle replica needs about a quarter of it.
const REPLICA_BYTES: usize = 16 << 10;

/// How long a shutdown waits for the response to a heartbeat in flight.
const HEARTBEAT_MAX: Duration = Duration::from_secs(3);

/// Interval between log messages while startup waits for the controller.
const UNFENCED_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A broker that has loaded its logs and does not send heartbeats yet.
pub(super) struct Joining {
    pub identity: Identity,
    pub replication: Option<Replication>,
    /// Signalled when this node has applied the metadata record of its own registration.
    pub metadata_applied: oneshot::Receiver<()>,
}

impl Joining {
    /// Registers the broker and starts its role. If this fails or is cancelled, the caller must
    /// call [`Self::end`]. In any case, it must stop the `log_manager` that this starts.
    pub async fn register(
        &mut self,
        node: &Arc<Node>,
        log_dirs: &LogDirSet,
        log_manager: &mut Option<LogManager>,
    ) -> Result<BrokerRole, BrokerError> {
        // Replication starts with the metadata record, even if the response to the registration is
        // lost. Retention and the checkpoints must then run too.
        let metadata_applied = async {
            (&mut self.metadata_applied).await?;
            let dirs = log_dirs.data.clone();
            let intervals = intervals(&node.config);
            *log_manager = Some(LogManager::spawn(dirs, node.clock.clone(), intervals));
            Ok::<_, oneshot::error::RecvError>(())
        };
        let metadata_applied = metadata_applied.shared();

        let identity = self.identity.clone();
        let mut registration = pin!(BrokerLifecycle::register(node.controller.clone(), identity));
        let lifecycle = tokio::select! {
            biased;
            registered = &mut registration => registered?,
            _ = metadata_applied.clone() => registration.await?,
        };
        let epoch = lifecycle.epoch();

        // If the start fails or is cancelled from here on, `end` must return the new epoch.
        self.identity.previous_broker_epoch = epoch;

        // Store the epoch in the log directories. If this process crashes and the page cache
        // survives, the next one registers with that epoch to show that it has lost no records.
        let dirs = log_dirs.data.clone();
        spawn_blocking(move || dirs.record_run(epoch)).await?;

        tokio::select! {
            applied = metadata_applied => applied.map_err(io::Error::other)?,
            // Another process may register with the same id right after this one. If both
            // registrations arrive in one metadata update, no image ever shows this process as
            // registered, and `metadata_applied` is never signalled.
            () = lifecycle.replaced() => return Err(BrokerError::Replaced(self.identity.broker_id)),
        }
        warn_about_lower_min_isr(node);

        let membership = Membership {
            broker_id: self.identity.broker_id,
            incarnation_id: self.identity.incarnation_id,
        };
        let replication = self.replication.take();
        Ok(BrokerRole::start_serving(
            lifecycle,
            membership,
            replication,
            node,
            log_dirs,
        ))
    }

    /// Stops replication. Returns the broker epoch for the clean-shutdown file.
    pub fn end(self) -> i64 {
        if let Some(replication) = &self.replication {
            replication.stop();
        }
        self.identity.previous_broker_epoch
    }
}

/// The background tasks of a registered broker.
pub(super) struct BrokerRole {
    membership: Membership,
    pub(super) lifecycle: Arc<BrokerLifecycle>,
    dir_failures: Arc<FailedDirs>,
    heartbeats: JoinHandle<()>,
    unwritable_reports: JoinHandle<()>,
    /// `None` if no connections to other brokers are configured; such a node is the only broker.
    replication: Option<Replication>,
    /// `None` when `log.cleaner.enable` is false.
    log_cleaner: Option<LogCleaner>,
    scrubber: ScrubTasks,
    /// `None` until the broker serves clients.
    balancer: Option<JoinHandle<()>>,
}

impl BrokerRole {
    /// Starts the cleaner, the scrubber, and the heartbeats that lead to the unfencing.
    fn start_serving(
        lifecycle: BrokerLifecycle,
        membership: Membership,
        replication: Option<Replication>,
        node: &Arc<Node>,
        log_dirs: &LogDirSet,
    ) -> Self {
        let config = &node.config;
        let clock = node.clock.clone();
        let lifecycle = Arc::new(lifecycle);

        let dir_failure_timeout =
            Duration::from_millis(config.get(keys::LOG_DIR_FAILURE_TIMEOUT_MS).unsigned_abs());
        let dir_failures = Arc::new(FailedDirs::watch(
            log_dirs.data.clone(),
            dir_failure_timeout,
        ));

        let replicas_max = replicas_max(config);
        info!(
            limit = replicas_max,
            "ottla.broker.max.replicas limits new partitions"
        );
        node.replicas.set_replicas_max(replicas_max);

        let heartbeats = spawn_heartbeats(node, lifecycle.clone(), dir_failures.clone());

        let log_cleaner = if config.get(keys::LOG_CLEANER_ENABLE) {
            Some(start_cleaner(node, log_dirs, clock))
        } else {
            None
        };

        let report_unwritable = AssignmentsManager::new(node).report_unwritable();
        let unwritable_reports =
            tokio::spawn(critical("unwritable replica reports", report_unwritable));

        let initial_delay =
            Duration::from_millis(config.get(keys::LOG_INITIAL_TASK_DELAY_MS).unsigned_abs());
        let scrubber = node.scrubber.spawn(initial_delay);

        Self {
            membership,
            lifecycle,
            dir_failures,
            heartbeats,
            unwritable_reports,
            replication,
            log_cleaner,
            scrubber,
            balancer: None,
        }
    }

    /// Waits until the controller has unfenced this broker and all modules have applied that
    /// metadata change. Clients that connect earlier would get metadata without this broker, and
    /// without any broker if it is the only one.
    ///
    /// There is no time limit, as by default in Apache Kafka. While no controller responds, clients
    /// should use other brokers.
    pub async fn unfenced(&self, controller: &ControllerLink) -> Result<(), BrokerError> {
        let mut waiting = pin!(self.wait_until_unfenced(controller));
        loop {
            match timeout(UNFENCED_REPORT_INTERVAL, &mut waiting).await {
                Ok(result) => return result,
                Err(_) => info!("clients are refused until the controller unfences this broker"),
            }
        }
    }

    /// Like [`Self::unfenced`], without the periodic log message. Fails if the node stops first.
    async fn wait_until_unfenced(&self, controller: &ControllerLink) -> Result<(), BrokerError> {
        let membership = self.membership;
        let mut images = controller.published();

        tokio::select! {
            waited = images.wait_for(|image| membership.is_unfenced_in(image)) => match waited {
                Ok(_image) => Ok(()),
                Err(_log_closed) => Err(BrokerError::NotUnfenced),
            },
            () = controller.stopped() => Err(BrokerError::NotUnfenced),
            () = self.failed() => Err(BrokerError::NotUnfenced),
            () = ottla_tasks::failed() => Err(BrokerError::NotUnfenced),
        }
    }

    /// Starts the task that moves partitions between brokers when an operator requests it or has
    /// enabled automatic balancing. It connects to the inter-broker listener of this node, which
    /// must be open.
    pub fn start_balancer(&mut self, node: &Arc<Node>, brokers: &PeerSettingsResult) {
        if self.balancer.is_none() {
            let balancer = crate::balancing::run(node.clone(), brokers.clone());
            self.balancer = Some(tokio::spawn(balancer));
        }
    }

    /// Returns a function that reads the metrics of the log cleaner, if there is one.
    pub fn cleaner_stats(&self) -> Option<impl Fn() -> CleanerStats + Send + Sync + use<>> {
        self.log_cleaner.as_ref().map(LogCleaner::stats)
    }

    /// Resolves when the broker must stop, because its disks failed or another process replaced its
    /// registration.
    pub async fn failed(&self) {
        tokio::select! {
            why = self.dir_failures.must_stop() => error!("{why}"),
            () = self.lifecycle.replaced() => {
                error!("{}", BrokerError::Replaced(self.membership.broker_id));
            }
        }
    }

    /// Performs the controlled shutdown, if it is enabled: serves requests until other brokers have
    /// taken over the partitions and the clients have moved to them. Then stops replication.
    pub async fn leave(&mut self, node: &Node) {
        if let Some(balancer) = &self.balancer {
            balancer.abort();
        }
        if !node.config.get(keys::CONTROLLED_SHUTDOWN_ENABLE) {
            return self.abort().await;
        }

        // If another broker can take over a partition, this one keeps answering for a moment, so
        // that its clients learn the new leader from a response. Decide this first, because the
        // controlled shutdown takes the leaderships away.
        let redirects_clients = client_redirection::is_needed(node);
        self.end_heartbeats().await;

        let shutdown = self.lifecycle.controlled_shutdown();
        match timeout(CONTROLLED_SHUTDOWN_MAX, shutdown).await {
            Ok(Ok(())) if redirects_clients => {
                client_redirection::wait_until_quiet(|| node.meters.client_data_requests()).await;
            }
            Ok(Ok(())) => {}
            Ok(Err(problem)) => error!(%problem, "controlled shutdown failed"),
            Err(_) => error!("controlled shutdown timed out: no response from the controller"),
        }

        if let Some(replication) = &self.replication {
            replication.stop();
        }
    }

    /// Stops heartbeats and replication without a controlled shutdown.
    pub async fn abort(&mut self) {
        if let Some(replication) = &self.replication {
            replication.stop();
        }
        self.end_heartbeats().await;
    }

    /// Stops the heartbeats, and waits for the response to one that is in flight. If that heartbeat
    /// reached the controller after the shutdown request, it could unfence this broker again.
    async fn end_heartbeats(&mut self) {
        self.lifecycle.end_heartbeats();
        if timeout(HEARTBEAT_MAX, &mut self.heartbeats).await.is_err() {
            self.heartbeats.abort();
        }
    }

    /// Stops all log maintenance; no task uses the logs when this returns. Returns the broker epoch
    /// of the registration.
    pub async fn end(self) -> i64 {
        self.unwritable_reports.abort();
        self.scrubber.stop().await;
        if let Some(log_cleaner) = self.log_cleaner {
            log_cleaner.stop().await;
        }

        self.lifecycle.epoch()
    }
}

fn spawn_heartbeats(
    node: &Node,
    lifecycle: Arc<BrokerLifecycle>,
    dir_failures: Arc<FailedDirs>,
) -> JoinHandle<()> {
    let replicas = node.replicas.clone();
    let heartbeats = async move {
        lifecycle
            .send_heartbeats(&dir_failures, || replicas.report())
            .await
    };
    tokio::spawn(critical("broker heartbeats", heartbeats))
}

/// Warns if a dynamic config overrides `min.insync.replicas` with a lower value. With eligible
/// leader replicas (KIP-966), the controller stores its own value as the cluster-wide default,
/// which takes precedence over the `server.properties` of a broker.
fn warn_about_lower_min_isr(node: &Node) {
    let configured = node.config.get(keys::MIN_INSYNC_REPLICAS);
    let effective = node.replicas.config().get(keys::MIN_INSYNC_REPLICAS);
    if effective < configured {
        warn!(
            configured,
            effective,
            "a dynamic config lowers min.insync.replicas; change it with `ottla config set \
             broker/default`"
        );
    }
}

/// Returns `ottla.broker.max.replicas`, whose default depends on the available memory.
fn replicas_max(config: &BrokerConfig) -> i32 {
    let by_memory = || i32::try_from(crate::machine::memory_bytes()? / REPLICA_BYTES).ok();
    config
        .get(keys::OTTLA_BROKER_MAX_REPLICAS)
        .or_else(by_memory)
        .unwrap_or(i32::MAX)
}

/// Starts the log cleaner. Its settings are dynamic, so it gets a function that returns their
/// current values.
fn start_cleaner(node: &Arc<Node>, log_dirs: &LogDirSet, clock: Arc<dyn Clock>) -> LogCleaner {
    let replicas = node.replicas.clone();

    // Kafka's default for the buffer would exceed the memory limit of a small container, so the
    // buffer gets at most a quarter of the memory.
    let buffer_bytes_max = crate::machine::memory_bytes().map_or(usize::MAX, |bytes| bytes / 4);
    let settings = Arc::new(move || {
        let settings = CleanerSettings::of(replicas.config().as_ref());
        CleanerSettings {
            dedupe_buffer_bytes: settings.dedupe_buffer_bytes.min(buffer_bytes_max),
            ..settings
        }
    });

    LogCleaner::spawn(log_dirs.data.clone(), clock, settings)
}

fn intervals(config: &BrokerConfig) -> Intervals {
    Intervals {
        log_retention_check_interval_ms: config.get(keys::LOG_RETENTION_CHECK_INTERVAL_MS),
        log_flush_offset_checkpoint_interval_ms: config
            .get(keys::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS)
            .into(),
        log_flush_start_offset_checkpoint_interval_ms: config
            .get(keys::LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS)
            .into(),
        replica_high_watermark_checkpoint_interval_ms: config
            .get(keys::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS),
        log_initial_task_delay_ms: config.get(keys::LOG_INITIAL_TASK_DELAY_MS),
        producer_id_expiration_check_interval_ms: config
            .get(keys::PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS)
            .into(),
        quarantine: ottla_storage::quarantine::QuarantineLimits {
            retention_ms: config.get(keys::OTTLA_QUARANTINE_RETENTION_MS),
            retention_bytes: config
                .get(keys::OTTLA_QUARANTINE_RETENTION_BYTES)
                .unsigned_abs(),
        },
    }
}
