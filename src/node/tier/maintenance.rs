//! The periodic work of a tiered partition. Every replica learns which of its segments are copied.
//! The leader also applies total retention, deletes segments and copies new ones.
//!
//! The entry point is `Tier::maintain`. It reads the metadata topic, checks that the log lacks no
//! records, and then repeats a *step* until no work is left. In each step, the leader verifies the
//! store, deletes a batch of segments, and copies one segment.
//!
//! A segment is deleted in three stages: the log start offset passes it, its state becomes
//! DeleteStarted, and its objects are removed. Any leader can continue after any of them.
//!
//! Terms:
//!
//! - The *metadata topic*, `__remote_log_metadata`, has the state of each remote segment.
//! - *Total retention* is `retention.ms` and `retention.bytes`, which cover both tiers.
//! - The *tiered end* is the offset below which remote storage has all records of the log.
//! - The *lineage* of a log is its leader epochs. It shows which remote segments belong to the log,
//!   and which an unclean election has discarded.
//! - A `Wait` tracks pending work, so that the status commands can report it if it is slow.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_replica::Partition;
use ottla_replica::remote::WaitKind;
use ottla_storage::LogConfig;
use ottla_tasks::spawn_blocking;
use tokio::time::Instant;

use crate::Tier;
use crate::copy::{Attempt, DueSegment, due_segments, segment_id};
use crate::error::{Result, TierError};
use crate::format::records::{MetadataRecord, ObjectName, State, UpdateRecord};
use crate::segments::{Lineage, RemoteSegment, Retention};
use crate::store::{DELETES_IN_FLIGHT, MANIFEST, SUFFIXES};
use crate::waits::Wait;

/// Number of segments whose deletion shares the writes to the metadata topic.
const DELETE_BATCH: usize = 100;
/// Number of newest segments that `verify_store` looks for. One of them must exist before a leader
/// changes anything in the store.
const PROBED_SEGMENTS: usize = 3;

/// State of a partition for one leader epoch and one configuration.
#[derive(Default)]
pub struct Progress {
    /// Whether [`Tier::verify_store`] has succeeded.
    is_store_verified: bool,
    /// The failed upload that the next copy repeats.
    attempt: Option<Attempt>,
    /// The first offset of the open transaction for which the next copy waits.
    transaction: Option<(i64, Wait)>,
}

impl Progress {
    pub fn awaited_transaction(&self) -> Option<i64> {
        self.transaction
            .as_ref()
            .map(|(first_offset, _)| *first_offset)
    }
}

/// The outcome of [`Tier::delete_and_copy`].
#[derive(Default)]
struct Step {
    /// Whether a segment was deleted or copied, so that more work may be due.
    has_advanced: bool,
    /// A failed deletion does not fail the step, because it must not stop the copies.
    deletion_error: Option<TierError>,
}

/// The number and the size of some remote segments, for the metrics.
#[derive(Default)]
struct Totals {
    segments: u64,
    size_bytes: u64,
}

impl Totals {
    fn of<'a>(segments: impl Iterator<Item = &'a Arc<RemoteSegment>>) -> Self {
        let mut totals = Self::default();
        for segment in segments {
            totals.segments += 1;
            totals.size_bytes += u64::from(segment.size_bytes);
        }
        totals
    }
}

impl Tier {
    /// Does all work that is due for a tiered partition.
    pub(crate) async fn maintain(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        progress: &mut Progress,
    ) -> Result<()> {
        let id = partition.id();
        let catch_up_result = self.metadata.catch_up_for(id).await;
        if catch_up_result.is_err() {
            // Nothing can be copied, but the metrics must still show the growing lag, and the
            // status must show the error as the reason why the next copy waits.
            let next = self.refresh_copy_state(partition, progress).await?;
            let wait = self.begin_copy_wait(partition, next.as_ref());
            self.end_copy_wait(id, wait, &catch_up_result);
            return catch_up_result;
        }

        // If `ottla tier restore` has filled the topic, its empty log moves to the end of these
        // segments.
        if partition.is_leader() {
            self.continue_after_restore(partition).await?;
        }

        // A leader that lacks records which other replicas still have fails here, before it copies
        // anything. If it copied later segments, a replica that runs Apache Kafka would assume that
        // the earlier ones are copied too.
        let offsets_in_neither_tier = self.compare_with_remote(partition).await?;
        self.compare_with_replicas(partition, offsets_in_neither_tier)
            .await?;

        // After a failed deletion, the steps only copy until the end of the interval.
        let mut deletion_error: Option<TierError> = None;
        let mut interval_start = Instant::now();
        loop {
            let may_delete = deletion_error.is_none();
            let step = self.run_step(partition, progress, may_delete).await?;
            if step.deletion_error.is_some() {
                // A deletion can time out slowly, so the interval for copies starts only now.
                interval_start = Instant::now();
            }
            deletion_error = deletion_error.or(step.deletion_error);
            if !step.has_advanced {
                break;
            }

            // A backlog can keep this loop running for hours.
            if interval_start.elapsed() >= self.interval {
                let result = self.conclude(partition, deletion_error.take()).await;
                let error = result.err().map(|error| error.to_string());
                partition.update_remote_stats(|stats| stats.error = error);
                interval_start = Instant::now();
            }
        }

        self.conclude(partition, deletion_error).await
    }

    /// Returns the result of the steps so far: a failed deletion, or records that a leader lacks.
    async fn conclude(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        deletion_error: Option<TierError>,
    ) -> Result<()> {
        if !partition.is_leader() {
            return Ok(());
        }

        if let Some(error) = deletion_error {
            return Err(error);
        }

        let tier = self.clone();
        let partition = partition.clone();
        spawn_blocking(move || tier.check_complete(&partition)).await?
    }

    /// Finds the next segment to copy, and runs one step. The status reports the step as the wait
    /// for that copy.
    async fn run_step(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        progress: &mut Progress,
        may_delete: bool,
    ) -> Result<Step> {
        let next = self.refresh_copy_state(partition, progress).await?;

        let wait = self.begin_copy_wait(partition, next.as_ref());
        let step = self
            .delete_and_copy(partition, next, progress, may_delete)
            .await;
        self.end_copy_wait(partition.id(), wait, &step);
        step
    }

    /// Updates the tiered end, the metrics and the wait for a transaction. Returns the segment that
    /// can be copied now, if any.
    async fn refresh_copy_state(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        progress: &mut Progress,
    ) -> Result<Option<DueSegment>> {
        let tier = self.clone();
        let replica = partition.clone();
        let next = spawn_blocking(move || tier.update_tiered_end(&replica)).await??;
        self.track_transaction(partition, next.as_ref(), progress);

        Ok(next.filter(|next| next.is_stable))
    }

    /// Begins the wait under which the status reports the copy of `next`, if there is one.
    fn begin_copy_wait(&self, partition: &Partition, next: Option<&DueSegment>) -> Option<Wait> {
        next.map(|_| self.waits.begin(partition, WaitKind::Copy))
    }

    /// Ends the wait that `begin_copy_wait` has returned. If there is none, no copy is due, so the
    /// failure of an earlier copy is no longer reported.
    fn end_copy_wait<T>(&self, id: TopicIdPartition, wait: Option<Wait>, result: &Result<T>) {
        match wait {
            Some(wait) => wait.end(result),
            None => self.waits.record_progress(id, WaitKind::Copy),
        }
    }

    /// Deletes some segments if `may_delete` is set, and copies `next`. Does nothing on a follower.
    async fn delete_and_copy(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        next: Option<DueSegment>,
        progress: &mut Progress,
        may_delete: bool,
    ) -> Result<Step> {
        let mut step = Step::default();
        if !partition.is_leader() {
            return Ok(step);
        }

        // A file system can be unmounted at any time, so each copy is preceded by a check.
        let will_copy = next.is_some();
        if will_copy || !progress.is_store_verified {
            self.verify_store(partition, will_copy).await?;
            progress.is_store_verified = true;
        }

        if may_delete {
            match self.expire(partition).await {
                Ok(has_deleted) => step.has_advanced = has_deleted,
                Err(error) => step.deletion_error = Some(error),
            }
        }

        // Retention may just have deleted the records of the next segment.
        let next = next.filter(|next| next.offsets.end > partition.log().log_start_offset());
        if let Some(next) = next {
            self.copy_and_check(partition, next.offsets.start, progress)
                .await?;
            step.has_advanced = true;
        }

        Ok(step)
    }

    /// Copies the segment at `base_offset`, counts the attempt in the metrics, and checks that the
    /// copy advances the tiered end.
    async fn copy_and_check(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        base_offset: i64,
        progress: &mut Progress,
    ) -> Result<()> {
        let copied = self
            .copy(partition, base_offset, &mut progress.attempt)
            .await;
        let bytes = *copied.as_ref().unwrap_or(&0);
        partition.update_remote_stats(|stats| stats.copies.record(copied.is_ok(), bytes));
        copied?;

        self.check_tiered_end_advances(partition, base_offset)
    }

    /// Starts or ends the reported wait for an open transaction that delays the copy of `next`.
    fn track_transaction(
        &self,
        partition: &Partition,
        next: Option<&DueSegment>,
        progress: &mut Progress,
    ) {
        let log = partition.log();
        // The high watermark is read first. Without an open transaction, the last stable offset
        // that is read afterwards cannot be below it.
        let high_watermark = log.high_watermark();
        let first_offset = log.last_stable_offset();

        let is_waiting = next.is_some_and(|next| !next.is_stable) && first_offset < high_watermark;
        if !is_waiting {
            progress.transaction = None;
        } else if progress.awaited_transaction() != Some(first_offset) {
            let wait = self
                .waits
                .begin(partition, WaitKind::Transaction { first_offset });
            progress.transaction = Some((first_offset, wait));
        }
    }

    /// Fails if a finished copy does not count for the log, which would otherwise copy the segment
    /// again and again.
    fn check_tiered_end_advances(&self, partition: &Partition, base_offset: i64) -> Result<()> {
        let log = partition.log();

        // Earlier offsets may have no copy, in which case the tiered end of the log is below this
        // segment and cannot advance. The check then starts at the segment itself.
        let previous_end = log.tiered_end().max(base_offset);
        let lineage = Lineage::of(&log);

        let end = self.metadata.with_segments(partition.id(), |segments| {
            segments.tiered_end(previous_end, &lineage)
        });
        if end <= previous_end {
            return Err(TierError::local(
                "the copied segment does not match the leader epochs of the log",
            ));
        }

        Ok(())
    }

    /// Derives the tiered end from the metadata, and passes it to the log and the metrics. Returns
    /// the first segment after it that is due for a copy. Blocks.
    pub(crate) fn update_tiered_end(&self, partition: &Partition) -> Result<Option<DueSegment>> {
        let log = partition.log();
        let is_leader = partition.is_leader();
        // Read before the lineage, so that the log ignores the result if it is truncated meanwhile.
        let truncations = log.truncations();
        let lineage = Lineage::of(&log);

        let end = self.metadata.with_segments(partition.id(), |segments| {
            segments.tiered_end(log.local_start_offset(), &lineage)
        });

        // Without any copy, `end` is just the start of the log, which is not reported as copied.
        if end > log.log_start_offset() {
            partition.update_remote_stats(|stats| stats.copied_end = end);
        }
        let has_new_copies = end > log.tiered_end();
        log.set_tiered_end(end, truncations);
        if has_new_copies {
            partition.repair_if_damaged();
        }

        // Only the leader copies segments.
        let due = match log.config().remote {
            Some(config) if is_leader => due_segments(&log, &config, self.clock.now_ms())?,
            _ => Vec::new(),
        };
        self.update_segment_metrics(partition, is_leader, &due);

        Ok(due.into_iter().next())
    }

    /// Reports the segments that are stored, being deleted, and `due` for a copy. A follower
    /// reports zeros.
    fn update_segment_metrics(&self, partition: &Partition, is_leader: bool, due: &[DueSegment]) {
        let (stored, deleting) = if is_leader {
            self.metadata.with_segments(partition.id(), |segments| {
                let stored = Totals::of(segments.finished());
                let deleting = Totals::of(segments.unfinished(State::DeleteStarted));
                (stored, deleting)
            })
        } else {
            (Totals::default(), Totals::default())
        };

        partition.update_remote_stats(|stats| {
            stats.segments = stored.segments;
            stats.size_bytes = stored.size_bytes;
            stats.delete_lag_segments = deleting.segments;
            stats.delete_lag_bytes = deleting.size_bytes;
            stats.copy_lag_segments = due.len() as u64;
            stats.copy_lag_bytes = due.iter().map(|segment| segment.size_bytes).sum();
        });
    }
}

/// Checks that the configured store is the one that has the segments of the cluster.
impl Tier {
    /// Fails if the newest segments are all missing, as they are with a wrong bucket or prefix.
    /// Copies would then be unreadable for the other brokers, and deletions would leave the objects
    /// behind.
    async fn verify_store(&self, partition: &Partition, will_copy: bool) -> Result<()> {
        self.store.check_root().await?;

        let id = partition.id();
        let log_start = partition.log().log_start_offset();
        let newest: Vec<_> = self.metadata.with_segments(id, |segments| {
            segments
                .finished()
                .rev()
                .take(PROBED_SEGMENTS)
                .filter(|segment| segment.offsets.end > log_start)
                .cloned()
                .collect()
        });

        // This partition has no segment to look for. An empty directory is then either a new store
        // or a mount point without its file system, which only the other partitions can tell.
        if newest.is_empty() && self.store.is_empty_directory().await? {
            self.verify_empty_directory().await?;
            if will_copy {
                // Deletions refuse an empty directory. The marker lets them clean up even if the
                // first copy fails before it has written anything.
                self.store.mark_mounted().await;
            }
            return Ok(());
        }

        self.verify_any_manifest(partition, newest).await
    }

    /// Fails if none of the segments, which are sorted from new to old, has a manifest in the
    /// store. Succeeds without segments.
    async fn verify_any_manifest(
        &self,
        partition: &Partition,
        segments: Vec<Arc<RemoteSegment>>,
    ) -> Result<()> {
        let mut newest_missing = None;
        for segment in segments {
            let name = self
                .store
                .object_name(partition.id(), partition.name(), &segment);
            match self.store.size_bytes(&name.key(MANIFEST)).await {
                Ok(_) => return Ok(()),
                Err(error @ TierError::NotFound { .. }) => {
                    newest_missing.get_or_insert((error, segment.offsets.end));
                }
                Err(error) => return Err(error),
            }
        }

        match newest_missing {
            Some((error, end)) => Err(TierError::Local(format!(
                "{error}. Check the bucket and the key prefix, or the mount of the file system. \
                 If the objects are lost, delete the records before offset {end}"
            ))),
            None => Ok(()),
        }
    }

    /// Fails if the directory of a file system is empty although other partitions have segments. It
    /// is then not mounted, or not shared.
    async fn verify_empty_directory(&self) -> Result<()> {
        for index in self.metadata.indexes() {
            self.metadata.catch_up(index).await?;

            let image = self.replicas.image();
            let ids = self.metadata.partitions_in(index);
            let has_segments = |id: &TopicIdPartition| {
                let topic_exists = image.topics.by_id(id.topic_id).is_some();
                topic_exists
                    && self
                        .metadata
                        .with_segments(*id, |segments| segments.finished().next().is_some())
            };

            // The directory is read again, because another partition may have made its first copy
            // meanwhile.
            if ids.iter().any(has_segments) && self.store.is_empty_directory().await? {
                return Err(TierError::Local(format!(
                    "{} is empty, but the cluster has remote segments. Mount the file system that \
                     all brokers share. If the objects are lost, create any file in the directory",
                    self.store
                )));
            }
        }

        Ok(())
    }
}

/// Retention and deletion.
impl Tier {
    /// Applies total retention, and deletes some of the obsolete segments. Returns whether it has
    /// deleted any.
    async fn expire(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<bool> {
        let id = partition.id();

        let tier = self.clone();
        let replica = partition.clone();
        let obsolete = spawn_blocking(move || -> Result<_> {
            tier.advance_log_start(&replica)?;
            Ok(tier.obsolete_segments(&replica))
        })
        .await??;
        self.set_state(id, &obsolete, State::DeleteStarted).await?;

        // The metrics count only the attempts to delete something.
        let result = self.finish_deletions(id).await;
        match &result {
            Ok(false) => {}
            Ok(true) | Err(_) => {
                partition.update_remote_stats(|stats| stats.deletes.record(result.is_ok(), 0));
            }
        }

        result
    }

    /// Returns the next batch of segments that the log no longer needs.
    fn obsolete_segments(&self, partition: &Partition) -> Vec<Arc<RemoteSegment>> {
        let log = partition.log();
        let leader_epoch = partition.leader_epoch();
        let log_start = log.log_start_offset();
        let lineage = Lineage::of(&log);
        let oldest_timestamp_ms = self.oldest_timestamp_ms(&log.config());

        // A segment normally becomes obsolete when the log start offset passes it. That may never
        // happen to a segment that an unclean election has discarded, because the new log can end
        // below it. Such a segment is deleted by its age instead.
        let is_discarded = |segment: &RemoteSegment| {
            let first_retained = segment.offsets.start.max(log_start);
            let shared_with_log = first_retained..lineage.common_end(segment);
            shared_with_log.is_empty()
        };
        let is_expired = |segment: &RemoteSegment| {
            let is_old = segment.max_timestamp_ms < oldest_timestamp_ms;
            segment.offsets.end <= log_start || (is_old && is_discarded(segment))
        };

        self.metadata.with_segments(partition.id(), |segments| {
            let expired = segments.finished().filter(|segment| is_expired(segment));

            // A segment with a later leader epoch is kept. It shows that another replica has become
            // the leader without this broker knowing. That replica's log may be shorter, and may
            // need the segment.
            expired
                .chain(segments.redundant_copies(log_start, &lineage))
                .filter(|segment| !segment.is_after_epoch(leader_epoch))
                .take(DELETE_BATCH)
                .cloned()
                .collect()
        })
    }

    /// Returns the time before which records have expired. Without retention by time, returns −1,
    /// which no timestamp is below.
    fn oldest_timestamp_ms(&self, config: &LogConfig) -> i64 {
        if config.cleanup_delete && config.retention_ms >= 0 {
            self.clock.now_ms().saturating_sub(config.retention_ms)
        } else {
            -1
        }
    }

    /// Raises the log start offset past the remote segments that exceed total retention or are
    /// deleted already. Blocks.
    fn advance_log_start(&self, partition: &Partition) -> Result<()> {
        let log = partition.log();
        let config = log.config();
        let lineage = Lineage::of(&log);
        let tiered_end = log.tiered_end();

        let uncopied_bytes = log
            .segments()
            .iter()
            .filter(|segment| segment.base_offset() >= tiered_end)
            .map(|segment| segment.size_bytes())
            .sum();
        let retention = Retention {
            oldest_timestamp_ms: self.oldest_timestamp_ms(&config),
            bytes: config.retention_bytes,
            local_bytes: uncopied_bytes,
        };

        let start = self.metadata.with_segments(partition.id(), |segments| {
            let remote = log.log_start_offset()..log.local_start_offset();
            let deleted_end = segments.deleted_before(remote, &lineage);
            if !config.cleanup_delete {
                return deleted_end;
            }

            let retained = segments.of_log(deleted_end..tiered_end, &lineage);
            retention.expired_end(&retained).unwrap_or(deleted_end)
        });

        // The log start offset must not pass the high watermark, which can lag on a new leader.
        let start = start.min(log.high_watermark());
        if start > log.log_start_offset() {
            partition.delete_records_before(start)?;
            tracing::info!(
                partition = %partition.name(),
                log_start_offset = start,
                "retention advanced the log start offset"
            );
        }

        Ok(())
    }

    /// Starts the deletion of the selected segments of a partition.
    pub(crate) async fn start_deleting(
        &self,
        id: TopicIdPartition,
        is_selected: impl Fn(&RemoteSegment) -> bool,
    ) -> Result<()> {
        self.metadata.catch_up_for(id).await?;

        let selected: Vec<_> = self.metadata.with_segments(id, |segments| {
            segments
                .finished()
                .chain(segments.unfinished(State::CopyStarted))
                .filter(|segment| is_selected(segment))
                .cloned()
                .collect()
        });
        for batch in selected.chunks(DELETE_BATCH) {
            self.set_state(id, batch, State::DeleteStarted).await?;
        }

        Ok(())
    }

    /// Removes the objects of some of the segments whose deletion has started. Returns whether
    /// there were any.
    pub(crate) async fn finish_deletions(&self, id: TopicIdPartition) -> Result<bool> {
        let (name, started) = self.metadata.with_segments(id, |segments| {
            let started = segments.unfinished(State::DeleteStarted).take(DELETE_BATCH);
            (segments.name.clone(), started.cloned().collect::<Vec<_>>())
        });
        if started.is_empty() {
            self.waits.record_progress(id, WaitKind::Deletion);
            return Ok(false);
        }

        let wait = self.waits.begin_by_id(id, &name, WaitKind::Deletion);
        wait.during(self.delete_objects(id, &name, &started))
            .await?;
        Ok(true)
    }

    /// Removes the objects of the segments, and then records that their deletion is finished.
    async fn delete_objects(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        started: &[Arc<RemoteSegment>],
    ) -> Result<()> {
        self.store.prepare_deletions().await?;

        let names: Vec<_> = started
            .iter()
            .map(|segment| self.store.object_name(id, name, segment))
            .collect();
        let missing = stream::iter(names)
            .map(|name| self.remove_segment(id, name))
            .buffer_unordered(DELETES_IN_FLIGHT)
            .try_concat()
            .await?;

        // A missing bucket also yields "not found", so these deletions need a proof.
        self.store.confirm_deletions(missing).await?;

        self.set_state(id, started, State::DeleteFinished).await
    }

    /// Removes the objects of a segment. Returns the keys of those that the store reports as
    /// missing.
    async fn remove_segment(&self, id: TopicIdPartition, name: ObjectName) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        for key in SUFFIXES.map(|suffix| name.key(suffix)) {
            let existed = self.store.delete_unconfirmed(&key).await?;
            if !existed {
                missing.push(key);
            }
        }

        // A missing object is no progress until its deletion is confirmed.
        if missing.is_empty() {
            self.waits.record_progress(id, WaitKind::Deletion);
        }
        Ok(missing)
    }

    /// Commits a new state of the segments to the metadata topic.
    async fn set_state(
        &self,
        id: TopicIdPartition,
        segments: &[Arc<RemoteSegment>],
        state: State,
    ) -> Result<()> {
        if segments.is_empty() {
            return Ok(());
        }

        let name = self
            .metadata
            .with_segments(id, |segments| segments.name.clone());
        let records: Vec<_> = segments
            .iter()
            .map(|segment| self.update_record(id, &name, segment, state))
            .map(MetadataRecord::Update)
            .collect();

        self.metadata.write(id, &records).await
    }

    /// Returns the record that changes the state of a segment.
    pub(crate) fn update_record(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        segment: &RemoteSegment,
        state: State,
    ) -> UpdateRecord {
        UpdateRecord {
            id: segment_id(id, name, segment.id),
            broker_id: self.replicas.node_id(),
            event_timestamp_ms: self.clock.now_ms(),
            custom_metadata: segment.custom_metadata.clone().map(Into::into),
            state: state as i8,
        }
    }
}
