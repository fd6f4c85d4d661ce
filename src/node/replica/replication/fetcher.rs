//! Replica fetcher: fetches many partitions from one leader, with one request in flight at a time.
//!
//! The data of each partition is processed independently. A partition whose disk hangs, or whose
//! records must be synced first, is left out of the next request and does not delay the others for
//! long.
//!
//! A leader without new records holds a request for `replica.fetch.wait.max.ms`. If this node
//! starts to follow another partition meanwhile, `acks=all` writes to that partition wait as well.
//! The fetcher therefore cancels the request in flight by closing the connection, and sends a new
//! one that includes the partition:
//!
//! 1. `Fetcher::add` notifies `added`.
//! 2. `wait_until_cancel_due` receives the notification, and gives the response a short time.
//! 3. `response_or_cancel` closes the connection. The next request cannot be cancelled.
//!
//! A replica is *unwritable* after a write has failed, usually because its disk is full. It fetches
//! no records until a test write succeeds.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_config::Address;
use ottla_metadata::image::Endpoint;
use ottla_peers::PeerError;
use ottla_peers::failure_log::FailureLog;
use ottla_peers::fetch::{Fetch, Fetched, FetchedPartition, PartitionToFetch};
use ottla_peers::list_offsets::OffsetSpec;
use ottla_storage::dirs::LogDirs;
use ottla_tasks::critical;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::reconciliation::{Reconciliation, RecordsAction};
use super::schedule::{
    BUSY_WAIT_MAX, FetchSchedule, NextFetch, RequestedPartition, SessionChanges, Step,
};
use super::{Connect, FetchSettings, Leader, OffsetQuery};
use crate::manager::cluster_view::Cluster;
use crate::{LeaderData, Partition, ReplicaError, SubmittedJob};

/// Delay before a fetch is repeated because one of the brokers has not received new metadata yet.
/// It doubles with each attempt, up to `replica.fetch.backoff.ms`.
const METADATA_DELAY_MIN: Duration = Duration::from_millis(2);
/// How long newly followed partitions wait for the response to a request in flight before it is
/// cancelled.
const CANCEL_DELAY: Duration = Duration::from_millis(5);
/// Minimum time between two cancelled requests. The next request must contain all partitions,
/// because the fetch session ends.
const CANCEL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Interval at which a fetcher that waits for a response checks whether the leader has registered
/// again.
const REGISTRATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which unwritable replicas request the log start offset of the leader.
const LOG_START_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest delay before the next fetch if the follower keeps truncating to the same offset, in
/// multiples of `replica.fetch.backoff.ms`.
const TRUNCATION_BACKOFFS_MAX: u32 = 10;

/// The parts of the leader's registration that a connection to it depends on.
#[derive(Clone, PartialEq)]
pub(super) struct Registration {
    broker_epoch: i64,
    /// The leader's endpoint for other brokers.
    pub(super) endpoint: Endpoint,
}

/// Replicates partitions from one leader over one fetch session.
pub(super) struct Fetcher {
    pub(super) leader_id: i32,
    pub(super) cluster: Arc<Cluster>,
    dirs: Arc<LogDirs>,
    pub(super) connect: Connect,
    pub(super) settings: FetchSettings,
    /// State of the removal of local records that the leader has compacted away, which a follower
    /// needs if it has missed their tombstones.
    pub(super) reconciliation: Reconciliation,

    schedule: Mutex<FetchSchedule>,
    /// Notified when the schedule has changed, so that a sleeping fetcher examines it again.
    wake: Notify,

    /// Notified when a partition is added that is missing from the request in flight, or whose
    /// leader epoch in that request is outdated.
    added: Notify,
    /// When a request was last cancelled, for [`CANCEL_INTERVAL_MIN`].
    cancelled_at: Mutex<Option<Instant>>,
    /// False after a request was cancelled, until the next one is answered. Otherwise, a follower
    /// of a slow leader could receive nothing while many partitions are added.
    may_cancel: AtomicBool,

    /// Client for the leader, with the registration that it connects to.
    leader_client: Mutex<Option<(Registration, Arc<dyn Leader>)>>,
    failures: FailureLog,
}

impl Fetcher {
    pub fn new(
        leader_id: i32,
        cluster: Arc<Cluster>,
        dirs: Arc<LogDirs>,
        connect: Connect,
        settings: FetchSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader_id,
            cluster,
            dirs,
            connect,
            settings,
            reconciliation: Reconciliation::default(),
            schedule: Mutex::default(),
            wake: Notify::new(),
            added: Notify::new(),
            cancelled_at: Mutex::new(None),
            may_cancel: AtomicBool::new(true),
            leader_client: Mutex::new(None),
            failures: FailureLog::default(),
        })
    }

    /// Adds a partition that has a new leader or leader epoch.
    pub fn add(&self, partition: Arc<Partition>) {
        let mut schedule = self.schedule.lock();
        if schedule.add(partition) {
            self.added.notify_one();
        }
        drop(schedule);

        self.wake.notify_one();
    }

    /// Removes a partition. Returns whether this fetcher had it.
    pub fn remove(&self, id: TopicIdPartition) -> bool {
        let is_removed = self.schedule.lock().remove(id);
        self.wake.notify_one();
        is_removed
    }

    /// Removes and returns all partitions.
    pub fn take(&self) -> Vec<Arc<Partition>> {
        self.schedule.lock().take_all()
    }

    pub fn is_idle(&self) -> bool {
        self.schedule.lock().is_empty()
    }

    /// Fetches until no partition is left.
    pub async fn run(self: &Arc<Self>) {
        tokio::select! {
            biased;
            () = self.fetch_until_idle() => {}
            () = self.follow_log_start_offsets() => {}
        }
    }

    async fn fetch_until_idle(self: &Arc<Self>) {
        loop {
            match self.next_step() {
                // `changes` has only the differences from the previous request of the fetch
                // session.
                Step::Fetch(changes) => self.fetch_and_process(changes).await,
                Step::Sleep(None) => self.wake.notified().await,
                Step::Sleep(Some(until)) => {
                    tokio::select! {
                        () = sleep_until(until) => {}
                        () = self.wake.notified() => {}
                    }
                }
                Step::Stop => return,
            }
        }
    }

    /// Applies the leader's log start offset to the replicas that do not fetch because their disk
    /// is full. Otherwise, DeleteRecords could not free any space there. Never returns.
    async fn follow_log_start_offsets(&self) {
        loop {
            sleep(LOG_START_CHECK_INTERVAL).await;

            let partitions = self.schedule.lock().unwritable();
            if partitions.is_empty() {
                continue;
            }
            let Some(registration) = self.registration() else {
                continue;
            };

            // Use a separate connection. On that of the fetch session, each request would wait for
            // the Fetch request in flight.
            let leader = (self.connect)(&registration.endpoint);
            for partition in partitions {
                self.follow_log_start_offset(partition, &*leader).await;
            }
        }
    }

    /// Requests the leader's log start offset and applies it to one replica. Failures are ignored,
    /// because the caller repeats the request after its interval.
    async fn follow_log_start_offset(&self, partition: Arc<Partition>, leader: &dyn Leader) {
        let Some(position) = partition.fetch_position(self.leader_id) else {
            return;
        };
        let query = OffsetQuery {
            replica_id: self.cluster.node_id,
            partition: partition.name().clone(),
            leader_epoch: position.leader_epoch,
            spec: OffsetSpec::Earliest,
        };
        let Ok(Ok(start)) = leader.offset(query).await else {
            return;
        };

        let data = LeaderData {
            // The leader's high watermark is never below its log start offset.
            high_watermark: start,
            log_start_offset: start,
            records: Bytes::new(),
        };
        if partition.has_changes(&data) {
            let replica = partition.clone();
            let now_ms = self.cluster.wall_ms();
            let applied = partition.queue(move || replica.append_fetched(&position, &data, now_ms));
            let _ = applied.await;
        }
    }

    fn next_step(&self) -> Step {
        let throttled_until = self.cluster.throttles.fetched.closed_until();
        let mut schedule = self.schedule.lock();

        // Discard a pending notification. The next request includes the partitions that were added
        // so far, so they are no reason to cancel it.
        let _ = self.added.notified().now_or_never();

        let offline_dirs = self.dirs.dirs().iter().filter(|dir| dir.is_offline());
        schedule.set_offline_dirs(offline_dirs.count());
        schedule.next(self.leader_id, Instant::now(), throttled_until)
    }

    /// Sends one fetch request and processes the partitions of its response.
    async fn fetch_and_process(self: &Arc<Self>, changes: SessionChanges) {
        let (leader, fetched) = match self.send_fetch(changes).await {
            Ok(fetched) => fetched,
            Err(next_fetch) => {
                self.schedule.lock().reset_session(next_fetch);
                return;
            }
        };

        let mut busy = Vec::new();
        for response in fetched.partitions {
            // Skip a partition that has left this fetcher or its session since the request was
            // sent, or that is still processing an earlier response.
            let Some(requested) = self.schedule.lock().begin_response(response.partition) else {
                continue;
            };

            // Poll the work once in this task. Only a partition that has to wait, for example for
            // its disk, gets a task of its own.
            let fetcher = self.clone();
            let mut work = Box::pin(fetcher.process_response(requested, response, leader.clone()));
            let is_finished = (&mut work).now_or_never().is_some();
            if !is_finished {
                busy.push(tokio::spawn(critical("replica fetcher", work)));
            }
        }

        if !busy.is_empty() {
            // Wait briefly, so that the next request can include these partitions. Those that take
            // longer wake this fetcher when they are finished.
            let _ = timeout(BUSY_WAIT_MAX, join_all(busy)).await;
        }
    }

    /// Sends a fetch request. If it fails, returns when to repeat it.
    async fn send_fetch(
        &self,
        changes: SessionChanges,
    ) -> Result<(Arc<dyn Leader>, Fetched), NextFetch> {
        let (registration, leader) = self.connect_to_leader()?;
        let request = self.request(&changes);
        let in_flight = leader.fetch(request, changes.removed, self.settings.response_wait_max);

        let response = tokio::select! {
            biased;
            response = self.response_or_cancel(&*leader, in_flight) => response,
            () = self.registration_changed(&registration) => None,
        };
        // The request was cancelled, or the leader has restarted. Neither calls for a backoff.
        let response = response.ok_or(NextFetch::Now)?;

        // A closed or refused connection is a sign that the leader's process has ended.
        let now_ms = self.cluster.now_ms();
        self.cluster
            .disconnected_leaders
            .record(self.leader_id, &response, now_ms);

        let error = match response {
            Ok(fetched) if fetched.error == ErrorCode::None => {
                self.failures.clear();
                return Ok((leader, fetched));
            }
            Ok(fetched) => fetched.error.to_string(),
            Err(error) => error.to_string(),
        };

        let Endpoint { host, port, .. } = registration.endpoint;
        self.log_failure(&Address { host, port }, &error);
        Err(self.after_backoff())
    }

    fn log_failure(&self, address: &dyn Display, error: &dyn Display) {
        let message = format!("replica fetch from broker {} failed", self.leader_id);
        self.failures.report(&message, address, error);
    }

    /// Waits for the response. Returns `None` if the request was cancelled because of new
    /// partitions.
    async fn response_or_cancel(
        &self,
        leader: &dyn Leader,
        mut in_flight: BoxFuture<'_, Result<Fetched, PeerError>>,
    ) -> Option<Result<Fetched, PeerError>> {
        loop {
            tokio::select! {
                response = &mut in_flight => {
                    self.may_cancel.store(true, Ordering::Relaxed);
                    return Some(response);
                }
                () = self.wait_until_cancel_due(), if self.may_cancel.load(Ordering::Relaxed) => {}
            }

            let has_disconnected = leader.disconnect();
            if has_disconnected {
                break;
            }

            // The connection is still being opened, so there is nothing to close. The wait has
            // consumed the notification, so repeat it in order to try again.
            self.added.notify_one();
        }

        self.may_cancel.store(false, Ordering::Relaxed);
        *self.cancelled_at.lock() = Some(Instant::now());

        // Use the response if it has arrived before the disconnect. An error is expected now, and
        // must not count as a failure of the leader.
        match in_flight.await {
            Ok(fetched) => Some(Ok(fetched)),
            Err(_) => None,
        }
    }

    /// Resolves when newly followed partitions should no longer wait for the response to the
    /// request in flight. A leader without new records responds after `replica.fetch.wait.max.ms`;
    /// meanwhile, their records cannot be committed.
    async fn wait_until_cancel_due(&self) {
        self.added.notified().await;

        let cancelled_at = *self.cancelled_at.lock();
        let mut due = Instant::now() + CANCEL_DELAY;
        if let Some(cancelled_at) = cancelled_at {
            due = due.max(cancelled_at + CANCEL_INTERVAL_MIN);
        }
        sleep_until(due).await;
    }

    /// Returns the client for the leader, or the time of the next attempt.
    ///
    /// A fetch session belongs to one client. If the leader has registered again, this drops the
    /// client and fails once, so that the caller resets the session. The next call creates a new
    /// client.
    fn connect_to_leader(&self) -> Result<(Registration, Arc<dyn Leader>), NextFetch> {
        let mut client = self.leader_client.lock();
        let Some(current) = self.registration() else {
            let error = format!(
                "the broker is not registered with listener {}",
                self.settings.listener
            );
            self.log_failure(&"unknown", &error);
            *client = None;
            return Err(self.after_backoff());
        };

        let (connected, leader) =
            client.get_or_insert_with(|| (current.clone(), (self.connect)(&current.endpoint)));

        let has_registered_again = *connected != current;
        if has_registered_again {
            *client = None;
            return Err(NextFetch::Now);
        }

        Ok((current, leader.clone()))
    }

    /// Returns the leader's registration in the current metadata, or `None` if it has none with the
    /// inter-broker listener.
    pub(super) fn registration(&self) -> Option<Registration> {
        let image = self.cluster.now().image;
        let broker = image.brokers.get(&self.leader_id)?;
        Some(Registration {
            broker_epoch: broker.epoch,
            endpoint: broker.endpoint(&self.settings.listener)?.clone(),
        })
    }

    /// Resolves when the leader has registered again. If its previous machine is gone, the request
    /// in flight would only end with a timeout.
    async fn registration_changed(&self, connected: &Registration) {
        loop {
            sleep(REGISTRATION_CHECK_INTERVAL).await;
            if self.registration().as_ref() != Some(connected) {
                return;
            }
        }
    }

    /// Builds the Fetch request for the updated partitions of the session.
    pub(super) fn request(&self, changes: &SessionChanges) -> Fetch {
        let max_wait_ms = self.max_wait_ms(changes.until);
        let moment = self.cluster.now();
        let partitions = changes
            .updated
            .iter()
            .map(|(id, position)| PartitionToFetch {
                partition: *id,
                current_leader_epoch: position.leader_epoch,
                offset: position.offset,
                last_fetched_epoch: position.last_fetched_epoch,
                log_start_offset: position.log_start_offset,
                max_bytes: self.settings.partition_max_bytes,
                directory_id: Uuid::nil(),
                high_watermark: None,
            });

        Fetch {
            version_max: moment.image.features.metadata_version().fetch_version(),
            cluster_id: None,
            replica_id: moment.node_id,
            replica_epoch: moment.broker_epoch,
            max_wait_ms,
            min_bytes: self.settings.min_bytes,
            max_bytes: self.settings.max_bytes,
            partitions: partitions.collect(),
        }
    }

    /// Returns how long the leader may wait for records, if other partitions are due at `until`.
    fn max_wait_ms(&self, until: Option<Instant>) -> i32 {
        let Some(until) = until else {
            return self.settings.max_wait_ms;
        };

        // Round up, so that the response does not arrive just before the partitions are due.
        let remaining_ms = until.duration_since(Instant::now()).as_millis() + 1;
        let remaining_ms = i32::try_from(remaining_ms).unwrap_or(i32::MAX);
        remaining_ms.min(self.settings.max_wait_ms)
    }

    fn after_backoff(&self) -> NextFetch {
        NextFetch::At(Instant::now() + self.settings.backoff)
    }

    /// Handles the response for one partition and schedules its next fetch.
    async fn process_response(
        self: Arc<Self>,
        fetch: RequestedPartition,
        response: FetchedPartition,
        leader: Arc<dyn Leader>,
    ) {
        let next_fetch = match response.error {
            ErrorCode::None => self.apply_response(&fetch, response).await,
            ErrorCode::OffsetOutOfRange => self.handle_out_of_range(&fetch, &*leader).await,
            ErrorCode::OffsetMovedToTieredStorage => {
                Ok(self.skip_remote(&fetch, response.log_start_offset).await)
            }
            ErrorCode::FencedLeaderEpoch => {
                Ok(NextFetch::AfterLeaderEpoch(fetch.position.leader_epoch))
            }
            error => Ok(self.handle_other_error(&fetch, error)),
        };

        fetch.partition.stall.set_failing(next_fetch.is_err());
        let next_fetch = next_fetch.unwrap_or_else(|error| {
            tracing::error!(
                partition = %fetch.partition.name(),
                position = ?fetch.position,
                %error,
                "failed to append fetched records"
            );
            fetch.partition.record_failed_write(&error);
            self.after_backoff()
        });

        self.schedule
            .lock()
            .finish_response(fetch.partition.id(), next_fetch);
        self.wake.notify_one();
    }

    /// Logs an error that only a retry can resolve, and returns when to retry.
    fn handle_other_error(&self, fetch: &RequestedPartition, error: ErrorCode) -> NextFetch {
        // These errors are expected until all brokers have received the new metadata.
        let awaits_metadata = matches!(
            error,
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::UnknownTopicId
                | ErrorCode::UnknownTopicOrPartition
        );

        if awaits_metadata {
            tracing::debug!(
                partition = %fetch.partition.name(),
                error = error.name(),
                "partition fetch failed"
            );
            self.after_metadata_delay(fetch.delays)
        } else {
            tracing::warn!(
                partition = %fetch.partition.name(),
                error = error.name(),
                "partition fetch failed"
            );
            self.after_backoff()
        }
    }

    /// Returns when to repeat a fetch that waits for new metadata. The delay doubles with each
    /// attempt.
    fn after_metadata_delay(&self, previous_delays: u32) -> NextFetch {
        // The limit of 16 only keeps the shift from overflowing.
        let delay = METADATA_DELAY_MIN.saturating_mul(1 << previous_delays.min(16));
        NextFetch::At(Instant::now() + delay.min(self.settings.backoff))
    }

    /// Applies a response without an error: appends its records, or truncates the log if it has
    /// diverged from the leader's.
    async fn apply_response(
        &self,
        fetch: &RequestedPartition,
        response: FetchedPartition,
    ) -> Result<NextFetch, ReplicaError> {
        let partition = &fetch.partition;
        let position = fetch.position;

        if let Some(diverging) = response.diverging_epoch {
            let replica = partition.clone();
            let truncated =
                partition.queue(move || replica.truncate_diverging(&position, diverging));
            truncated.await.unwrap_or(Err(ReplicaError::Offline))?;
            return Ok(self.after_truncation(partition));
        }

        // The leader has accepted this position. If it is past the last truncation, that resets the
        // count of repetitions for `after_truncation`.
        partition.stall.record_accepted(&position);

        let data = LeaderData {
            high_watermark: response.high_watermark,
            log_start_offset: response.log_start_offset,
            records: response.records,
        };
        let fetched_bytes = data.records.len();

        if partition.has_changes(&data) {
            match self.reconcile_if_needed(fetch, &data).await? {
                RecordsAction::Append => self.append(fetch, data).await?,
                // The position is unchanged, so the next fetch returns these records again.
                RecordsAction::FetchAgain => {}
            }
        }

        // A replica that the balancer is moving to this node syncs every few megabytes, so that the
        // kernel does not write a whole segment at once and stall the disk.
        if partition.moving.record_fetched(fetched_bytes) {
            partition.start_sync();
        }
        Ok(NextFetch::Now)
    }

    /// Returns when to fetch after a truncation. If the follower truncates to the same offset
    /// repeatedly, each fetch returns the same records, so the delay grows with the repetitions.
    fn after_truncation(&self, partition: &Partition) -> NextFetch {
        match partition.stall.repetitions() {
            0 => NextFetch::Now,
            repetitions => {
                let delay = self.settings.backoff * repetitions.min(TRUNCATION_BACKOFFS_MAX);
                NextFetch::At(Instant::now() + delay)
            }
        }
    }

    async fn append(
        &self,
        fetch: &RequestedPartition,
        data: LeaderData,
    ) -> Result<(), ReplicaError> {
        let partition = &fetch.partition;
        let position = fetch.position;
        let replica = partition.clone();
        let now_ms = self.cluster.wall_ms();

        // An append that may sync files must not run on a runtime thread.
        let may_sync = partition.append_may_sync(&position, &data);
        let append = move || replica.append_fetched(&position, &data, now_ms);
        let job = if may_sync {
            SubmittedJob::Queued(partition.queue(append))
        } else {
            partition.run_in_dir_queue(append)
        };

        match job.done().await.unwrap_or(Err(ReplicaError::Offline))? {
            // If required, sync the records before the next fetch, which confirms to the leader
            // that this replica has them.
            Some(appended) => partition.sync_if_required(&appended).await,
            None => Ok(()),
        }
    }

    /// Continues after the records that the leader has only in remote storage.
    async fn skip_remote(&self, fetch: &RequestedPartition, leader_start: i64) -> NextFetch {
        let partition = &fetch.partition;
        if partition.log().config().remote.is_none() && partition.remote_tier().is_ok() {
            // This broker has tiered storage, but has not received the configuration that enables
            // it for the topic yet.
            return self.after_backoff();
        }

        let restarted = self.restart_after_remote(fetch, leader_start).await;
        partition.update_remote_stats(|stats| stats.follower_starts.record(restarted.is_ok(), 0));

        match restarted {
            Ok(()) => NextFetch::Now,
            Err(error) => {
                tracing::warn!(
                    partition = %partition.name(),
                    %error,
                    "failed to start the follower after the remote segments"
                );
                self.after_backoff()
            }
        }
    }

    /// Reads the state of the log at the end of the remote segments, and restarts the local log
    /// there.
    async fn restart_after_remote(
        &self,
        fetch: &RequestedPartition,
        leader_start: i64,
    ) -> Result<(), ReplicaError> {
        let partition = &fetch.partition;
        let position = fetch.position;
        let prefix = partition
            .remote_tier()?
            .follower_start(partition.clone(), self.leader_id, position)
            .await?;

        let replica = partition.clone();
        let restarted =
            partition.queue(move || replica.restart_after_remote(&position, leader_start, &prefix));
        restarted.await.unwrap_or(Err(ReplicaError::Offline))
    }

    /// Handles an out-of-range error: requests the leader's log start and log end offsets to find
    /// the position from which to continue.
    async fn handle_out_of_range(
        &self,
        fetch: &RequestedPartition,
        leader: &dyn Leader,
    ) -> Result<NextFetch, ReplicaError> {
        let partition = &fetch.partition;
        let position = fetch.position;

        let query = |spec| OffsetQuery {
            replica_id: self.cluster.node_id,
            partition: partition.name().clone(),
            leader_epoch: position.leader_epoch,
            spec,
        };
        let end = leader.offset(query(OffsetSpec::Latest)).await;
        let start = leader.offset(query(OffsetSpec::Earliest)).await;
        let (log_start, log_end) = match (&start, &end) {
            (Ok(Ok(log_start)), Ok(Ok(log_end))) => (*log_start, *log_end),
            _ => {
                tracing::debug!(
                    partition = %partition.name(),
                    ?start,
                    ?end,
                    "failed to read offsets from the leader"
                );
                return Ok(self.after_backoff());
            }
        };

        let replica = partition.clone();
        let moved =
            partition.queue(move || replica.move_into_leader_range(&position, log_start, log_end));
        let has_moved = moved.await.unwrap_or(Err(ReplicaError::Offline))?;
        // If the position is unchanged, an immediate fetch would fail in the same way.
        if has_moved {
            Ok(NextFetch::Now)
        } else {
            Ok(self.after_backoff())
        }
    }
}
