//! Background tasks of tiered storage: one for each tiered partition, one for each partition whose
//! remote segments are deleted, one that completes interrupted deletions, and one that starts the
//! downloads.
//!
//! The task of a partition is replaced when its leader epoch or its configuration changes, which
//! also cancels an upload.
//!
//! A deletion has two steps. It is first *recorded*: the metadata topic `__remote_log_metadata`
//! marks the segments as DeleteStarted, so that any broker can resume it. Then the objects are
//! removed. The *metadata partition* of a partition is the partition of that topic with its
//! records. The *interval* is `remote.log.manager.task.interval.ms`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC;
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::keys;
use ottla_metadata::image::{ConfigKind, ConfigResource, Topic};
use ottla_metadata::{Delta, Image};
use ottla_replica::Partition;
use ottla_storage::RemoteConfig;
use ottla_tasks::{critical, spawn_blocking};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::Tier;
use crate::error::{Result, TierError};
use crate::maintenance::Progress;
use crate::segments::RemoteSegment;

const ENABLE: &str = keys::topic::REMOTE_STORAGE_ENABLE.name();
const DELETE_ON_DISABLE: &str = keys::topic::REMOTE_LOG_DELETE_ON_DISABLE.name();
/// Time for which a shutdown waits until the deletions of topics are recorded.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a task checks whether the transaction that delays its copy has ended.
const TRANSACTION_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
/// Failures before this one are not reported. They are normal while leaders change.
const FIRST_REPORTED_FAILURE: u32 = 3;
/// After the first reported failure, only each failure whose number is a multiple of this is
/// logged.
const LOGGED_FAILURES_INTERVAL: u32 = 10;

/// The running tasks.
pub struct TierTasks {
    tier: Arc<Tier>,
    runtime: Handle,
    /// `None` after the shutdown.
    running: Mutex<Option<Running>>,
    /// Has a receiver for each deletion that is not yet recorded in the metadata topic. Nothing is
    /// sent: the shutdown only waits until all receivers are dropped.
    unrecorded: watch::Sender<()>,
}

#[derive(Default)]
struct Running {
    tasks: JoinSet<()>,
    /// The task of each partition that has one.
    partitions: HashMap<TopicIdPartition, (Assignment, AbortHandle)>,
    /// `None` until the first call of [`TierTasks::apply`].
    previous_image: Option<Arc<Image>>,
}

/// What the task of a partition depends on.
struct Assignment {
    partition: Arc<Partition>,
    leader_epoch: i32,
    /// `None` if the remote segments are to be deleted.
    config: Option<RemoteConfig>,
}

impl Assignment {
    fn is_same_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.partition, &other.partition)
            && self.leader_epoch == other.leader_epoch
            && self.config == other.config
    }
}

impl TierTasks {
    /// Must be called on the runtime.
    pub fn start(tier: Arc<Tier>) -> Arc<Self> {
        let deletions = tier.clone().resume_interrupted_deletions();
        let downloads = tier.clone().run_downloads();

        let mut running = Running::default();
        running.tasks.spawn(critical("tiered storage", deletions));
        running.tasks.spawn(critical("tiered storage", downloads));

        Arc::new(Self {
            tier,
            runtime: Handle::current(),
            running: Mutex::new(Some(running)),
            unrecorded: watch::Sender::new(()),
        })
    }

    /// Starts and stops tasks. Must be called after the replica manager has applied the change.
    pub fn apply(&self, image: &Arc<Image>, delta: &Delta) {
        let Some(running) = &mut *self.running.lock() else {
            return;
        };

        // The set keeps finished tasks until they are joined.
        while running.tasks.try_join_next().is_some() {}

        // The first call must also start the tasks of the partitions that `delta` does not mention.
        let changed = if running.previous_image.is_some() {
            changed_partitions(image, delta, running.partitions.keys())
        } else {
            let partitions = self.tier.replicas.all();
            partitions.iter().map(|partition| partition.id()).collect()
        };
        for id in changed {
            self.assign(running, image, id);
        }

        if let Some(previous) = running.previous_image.replace(image.clone()) {
            self.delete_topics(running, &previous, delta);
        }
    }

    /// Cancels all tasks. First waits briefly until the deletions of topics are recorded, because
    /// no broker would resume them otherwise.
    pub async fn stop(&self) {
        let recorded = timeout(STOP_TIMEOUT, self.unrecorded.closed()).await;
        if recorded.is_err() {
            tracing::warn!(
                "objects of deleted topics may remain in remote storage; see 'ottla tier check'"
            );
        }

        self.running.lock().take();
    }

    /// Starts, replaces or stops the task of a partition.
    fn assign(&self, running: &mut Running, image: &Image, id: TopicIdPartition) {
        let previous = running.partitions.remove(&id);
        let assignment = self.assignment(image, id, previous.is_some());

        if let Some((old, task)) = previous {
            if assignment.as_ref().is_some_and(|new| old.is_same_as(new)) {
                running.partitions.insert(id, (old, task));
                return;
            }
            task.abort();
        }

        if let Some(assignment) = assignment {
            let tier = self.tier.clone();
            let partition = assignment.partition.clone();
            let task = match assignment.config {
                Some(_) => self.spawn(running, tier.run_partition(partition)),
                None => self.spawn(running, tier.run_disabled(partition)),
            };
            running.partitions.insert(id, (assignment, task));
        }
    }

    /// Returns `None` if a partition needs no task on this broker.
    fn assignment(
        &self,
        image: &Image,
        id: TopicIdPartition,
        has_task: bool,
    ) -> Option<Assignment> {
        let partition = self.tier.replicas.get(&id)?;
        let leader_epoch = partition.leader_epoch();
        let config = partition.log().config().remote;

        let topic = &partition.name().topic;
        let needs_task = config.is_some() || deletes_remote_segments(image, topic, has_task);
        if !needs_task {
            return None;
        }

        Some(Assignment {
            partition,
            leader_epoch,
            config,
        })
    }

    /// Deletes the segments of the topics that `delta` deletes. Only this event starts the
    /// deletion. A topic that is merely absent from an image may be newer than that image.
    fn delete_topics(&self, running: &mut Running, previous: &Image, delta: &Delta) {
        let node_id = self.tier.replicas.node_id();

        for topic in delta.deleted_topics.values() {
            // A topic whose tiered storage was disabled may still have segments to delete.
            let is_tiered = is_set(previous, &topic.name, ENABLE)
                || is_set(previous, &topic.name, DELETE_ON_DISABLE);

            for (index, state) in topic.partitions.iter() {
                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition: *index,
                };

                // The leader of the deleted partition starts at once. The leader of its metadata
                // partition repeats the deletion one interval later. That covers a partition whose
                // leader is offline, and a topic that has segments although its settings no longer
                // show that it was tiered.
                let delay = if is_tiered && state.leader == node_id {
                    Duration::ZERO
                } else if self.leads_metadata_partition(previous, id) {
                    self.tier.interval
                } else {
                    continue;
                };

                let name = TopicPartition::new(topic.name.clone(), *index);
                self.delete_partition(running, id, name, delay);
            }
        }
    }

    /// Returns whether this broker leads the metadata partition of `id`.
    fn leads_metadata_partition(&self, image: &Image, id: TopicIdPartition) -> bool {
        let index = self.tier.metadata.index_of(id);
        image
            .partition(REMOTE_LOG_METADATA_TOPIC, index)
            .is_some_and(|state| state.leader == self.tier.replicas.node_id())
    }

    /// Starts a task that deletes all segments of a partition after `delay`. Without a delay,
    /// [`Self::stop`] waits until the deletion is recorded.
    fn delete_partition(
        &self,
        running: &mut Running,
        id: TopicIdPartition,
        name: TopicPartition,
        delay: Duration,
    ) {
        let tier = self.tier.clone();
        let unrecorded = delay.is_zero().then(|| self.unrecorded.subscribe());

        self.spawn(running, async move {
            sleep(delay).await;
            tier.record_deletion_with_retries(id, &name, |_| true).await;
            drop(unrecorded);

            tier.remove_objects_with_retries(id, &name).await;
        });
    }

    fn spawn(
        &self,
        running: &mut Running,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        running
            .tasks
            .spawn_on(critical("tiered storage", task), &self.runtime)
    }
}

/// Returns whether a partition whose log is not tiered must delete its remote segments. `has_task`
/// is true if the partition still has a task of tiered storage.
fn deletes_remote_segments(image: &Image, topic: &str, has_task: bool) -> bool {
    // Nothing is deleted while the topic itself still asks for tiered storage.
    if is_set(image, topic, ENABLE) {
        return false;
    }

    // Tiered storage can only be disabled together with `remote.log.delete.on.disable`. If that
    // setting is removed afterwards, a partition that has a task still completes the deletion.
    has_task || is_set(image, topic, DELETE_ON_DISABLE)
}

/// Returns the partitions whose task may be affected by `delta`. `assigned` are those that have
/// one.
fn changed_partitions<'a>(
    image: &Image,
    delta: &Delta,
    assigned: impl Iterator<Item = &'a TopicIdPartition>,
) -> HashSet<TopicIdPartition> {
    let mut changed = HashSet::new();
    for (topic_id, topic) in &delta.topics {
        changed.extend(topic.partitions.iter().map(|index| TopicIdPartition {
            topic_id: *topic_id,
            partition: *index,
        }));
    }
    for topic in delta.deleted_topics.values() {
        changed.extend(partition_ids(topic));
    }
    for resource in &delta.configs {
        if resource.kind == ConfigKind::Topic
            && let Some(topic) = image.topics.by_name(&resource.name)
        {
            changed.extend(partition_ids(topic));
        }
    }

    // The defaults of a broker can change the limits of a tiered topic, but not whether a topic is
    // tiered.
    let has_broker_change = delta
        .configs
        .iter()
        .any(|resource| resource.kind == ConfigKind::Broker);
    if has_broker_change {
        changed.extend(assigned);
    }

    changed
}

fn partition_ids(topic: &Topic) -> impl Iterator<Item = TopicIdPartition> {
    topic.partitions.keys().map(|index| TopicIdPartition {
        topic_id: topic.id,
        partition: *index,
    })
}

/// Resolves when the transaction that starts at `first_offset` has ended. Never resolves without
/// one.
async fn transaction_end(partition: &Partition, first_offset: Option<i64>) {
    let Some(first_offset) = first_offset else {
        return std::future::pending().await;
    };

    loop {
        sleep(TRANSACTION_INTERVAL).await;
        if partition.log().last_stable_offset() != first_offset {
            return;
        }
    }
}

/// Returns whether the configuration of a topic itself sets `key` to true.
fn is_set(image: &Image, topic: &str, key: &str) -> bool {
    let value = image.configs.value(&ConfigResource::topic(topic), key);
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Exponential backoff for a task that repeats a failed operation.
#[derive(Default)]
struct Backoff {
    /// Number of consecutive failures.
    failures: u32,
}

impl Backoff {
    /// Returns whether the failure that [`Self::after`] counts next appears in the status.
    fn reports_next_failure(&self) -> bool {
        self.failures + 1 >= FIRST_REPORTED_FAILURE
    }

    /// Logs a failure and waits, for at most `interval`.
    async fn after(&mut self, error: &TierError, partition: &TopicPartition, interval: Duration) {
        self.failures += 1;
        let failures = self.failures;

        let is_reminder =
            failures > FIRST_REPORTED_FAILURE && failures.is_multiple_of(LOGGED_FAILURES_INTERVAL);
        if failures == FIRST_REPORTED_FAILURE || is_reminder {
            tracing::error!(%partition, %error, failures, "tiered storage task failed; retrying");
        }

        // The cap only keeps the shift from overflowing.
        let doublings = (failures - 1).min(16);
        let delay = FIRST_BACKOFF.saturating_mul(1 << doublings);
        sleep(delay.min(interval)).await;
    }
}

impl Tier {
    /// Maintains a tiered partition at each interval. Never returns.
    async fn run_partition(self: Arc<Self>, partition: Arc<Partition>) {
        let mut progress = Progress::default();
        let mut backoff = Backoff::default();

        loop {
            match self.maintain(&partition, &mut progress).await {
                Ok(()) => {
                    backoff = Backoff::default();
                    partition.update_remote_stats(|stats| stats.error = None);

                    // A copy that waits for a transaction starts soon after its end.
                    let ended = transaction_end(&partition, progress.awaited_transaction());
                    let _ = timeout(self.interval, ended).await;
                }
                Err(error) => {
                    if backoff.reports_next_failure() {
                        partition
                            .update_remote_stats(|stats| stats.error = Some(error.to_string()));
                    }

                    backoff.after(&error, partition.name(), self.interval).await;
                }
            }
        }
    }

    /// Deletes the segments of a topic whose tiered storage is disabled.
    ///
    /// Tiered storage may be enabled again while this broker is cut off from the controller, and
    /// another leader may then copy new segments. Segments that are newer than this task are kept.
    async fn run_disabled(self: Arc<Self>, partition: Arc<Partition>) {
        // Every replica resets its state of tiered storage, but only the leader deletes.
        partition.clear_remote_stats();
        partition.set_lacks_uncopied_records(false);

        let leader_epoch = partition.leader_epoch();
        let started_ms = self.clock.now_ms();
        if !partition.is_leader() {
            return;
        }

        // As with retention, the log start offset passes the segments before they are deleted.
        let mut backoff = Backoff::default();
        while let Err(error) = start_at_local_log(&partition).await {
            backoff.after(&error, partition.name(), self.interval).await;
        }
        partition.wake_waiters();

        let id = partition.id();
        let is_older = |segment: &RemoteSegment| {
            segment.copied_ms <= started_ms && !segment.is_after_epoch(leader_epoch)
        };
        self.record_deletion_with_retries(id, partition.name(), is_older)
            .await;
        self.remove_objects_with_retries(id, partition.name()).await;
    }

    /// Repeats [`Self::start_deleting`] until it succeeds.
    async fn record_deletion_with_retries(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        is_selected: impl Fn(&RemoteSegment) -> bool,
    ) {
        let mut backoff = Backoff::default();
        while let Err(error) = self.start_deleting(id, &is_selected).await {
            backoff.after(&error, name, self.interval).await;
        }
    }

    /// Repeats [`Self::remove_objects`] until it succeeds.
    async fn remove_objects_with_retries(&self, id: TopicIdPartition, name: &TopicPartition) {
        let mut backoff = Backoff::default();
        while let Err(error) = self.remove_objects(id).await {
            backoff.after(&error, name, self.interval).await;
        }
    }

    /// Removes the objects of all segments of a partition whose deletion has started.
    async fn remove_objects(&self, id: TopicIdPartition) -> Result<()> {
        while self.finish_deletions(id).await? {}
        Ok(())
    }

    /// Removes the objects whose deletion was started by a broker that has stopped since, if their
    /// topic is deleted or no longer tiered.
    async fn resume_interrupted_deletions(self: Arc<Self>) {
        loop {
            sleep(self.interval).await;

            let indexes: Vec<i32> = self.metadata.led_indexes().collect();
            for index in indexes {
                if self.metadata.catch_up(index).await.is_ok() {
                    self.remove_objects_of_untiered_topics(index).await;
                }
            }
        }
    }

    /// Finishes the deletions in one metadata partition, up to the first failure. Skips tiered
    /// topics, whose leaders finish their own.
    async fn remove_objects_of_untiered_topics(&self, index: i32) {
        let image = self.replicas.image();
        let ids = self.metadata.partitions_in(index);
        let is_tiered = |id: &TopicIdPartition| {
            let topic = image.topics.by_id(id.topic_id);
            topic.is_some_and(|topic| is_set(&image, &topic.name, ENABLE))
        };

        for id in ids.into_iter().filter(|id| !is_tiered(id)) {
            if let Err(error) = self.remove_objects(id).await {
                tracing::warn!(
                    %error,
                    "failed to delete the remote segments of a topic that is deleted or no longer \
                     tiered"
                );
                break;
            }
        }
    }
}

/// Raises the log start offset to the local start offset.
async fn start_at_local_log(partition: &Partition) -> Result<()> {
    let log = partition.log();
    spawn_blocking(move || log.delete_records_before(log.local_start_offset()))
        .await?
        .map_err(TierError::local)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;

    #[test]
    fn only_the_partitions_of_a_delta_are_visited() {
        let [changed, tiered] = [1, 2].map(|topic| TopicIdPartition {
            topic_id: Uuid::from_u128(topic),
            partition: 3,
        });
        let image = Image::empty();

        let mut delta = Delta::default();
        delta
            .topics
            .entry(changed.topic_id)
            .or_default()
            .partitions
            .insert(3);
        assert_eq!(
            changed_partitions(&image, &delta, [tiered].iter()),
            [changed].into()
        );

        delta.configs.insert(ConfigResource::cluster_default());
        assert_eq!(
            changed_partitions(&image, &delta, [tiered].iter()),
            [changed, tiered].into()
        );
    }
}
