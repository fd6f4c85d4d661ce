//! The periodic work of a tiered partition. Every replica learns which of its segments are copied.
//! The leader also applies total retention, deletes segments and copies new ones.
//!
//! A segment is deleted in three steps: the log start offset passes it, its state becomes
//! DeleteStarted, and its objects are removed. Any leader can continue after any of them.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_replica::Partition;
use ottla_replica::remote::WaitKind;
use ottla_storage::LogConfig;
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::copy::{Attempt, DueSegment, due_segments, segment_id};
use crate::error::{Result, TierError};
use crate::format::records::{MetadataRecord, ObjectName, State, UpdateRecord};
use crate::segments::{Lineage, PartitionSegments, RemoteSegment, Retention};
use crate::store::{DELETES_IN_FLIGHT, MANIFEST, SUFFIXES};
use crate::waits::Wait;

/// Number of segments whose deletion shares the writes to the metadata topic.
const DELETE_BATCH: usize = 100;
/// Number of segments of which one must exist before a leader changes anything in the store.
const PROBED_SEGMENTS: usize = 3;

/// State of a partition for one leader epoch and one configuration.
#[derive(Default)]
pub struct Progress {
    is_store_verified: bool,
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

impl Tier {
    /// Does all work that is due for a tiered partition.
    pub(crate) async fn maintain(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        progress: &mut Progress,
    ) -> Result<()> {
        let id = partition.id();
        let is_current = self.metadata.catch_up(self.metadata.index_of(id)).await;
        if is_current.is_ok() && partition.is_leader() {
            self.continue_after_restore(partition).await?;
        }
        // An incomplete leader copies nothing. A replica of Apache Kafka would take later copies as
        // a proof of the earlier ones.
        if is_current.is_ok() {
            let missing = self.compare_with_remote(partition).await?;
            self.compare_with_replicas(partition, missing).await?;
        }
        let mut deletion = Ok(true);
        loop {
            // The lag is also reported while the metadata is not available.
            let (tier, replica) = (self.clone(), partition.clone());
            let next = spawn_blocking(move || tier.update_tiered_end(&replica)).await??;
            self.track_transaction(partition, next.as_ref(), progress);
            let next = next.filter(|next| next.is_stable);
            let wait = next
                .is_some()
                .then(|| self.waits.begin(partition, WaitKind::Copy));
            let step = async {
                is_current.clone()?;
                self.step(partition, next, progress, &mut deletion).await
            };
            let has_more = step.await;
            match wait {
                Some(wait) => wait.end(&has_more),
                None => self.waits.record_progress(id, WaitKind::Copy),
            }
            if !has_more? {
                break;
            }
        }
        if !partition.is_leader() {
            return Ok(());
        }
        deletion?;
        let (tier, partition) = (self.clone(), partition.clone());
        spawn_blocking(move || tier.check_complete(&partition)).await?
    }

    /// Deletes some segments, and copies `next`. Returns whether there may be more work. `deletion`
    /// is the result of the last deletion.
    async fn step(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        next: Option<DueSegment>,
        progress: &mut Progress,
        deletion: &mut Result<bool>,
    ) -> Result<bool> {
        if !partition.is_leader() {
            return Ok(false);
        }
        // A file system can be unmounted at any time, so each copy is preceded by a check.
        if !progress.is_store_verified || next.is_some() {
            self.verify_store(partition, next.is_some()).await?;
            progress.is_store_verified = true;
        }
        // A store that denies deletions must not stop the copies.
        if deletion.is_ok() {
            *deletion = self.expire(partition).await;
        }
        let Some(next) = next.filter(|next| next.offsets.end > partition.log().log_start_offset())
        else {
            return Ok(*deletion == Ok(true));
        };
        let copied = self
            .copy(partition, next.offsets.start, &mut progress.attempt)
            .await;
        let bytes = *copied.as_ref().unwrap_or(&0);
        partition.update_remote_stats(|stats| stats.copies.record(copied.is_ok(), bytes));
        copied?;
        self.check_progress(partition, next.offsets.start)
            .map(|()| true)
    }

    fn track_transaction(
        &self,
        partition: &Partition,
        next: Option<&DueSegment>,
        progress: &mut Progress,
    ) {
        let log = partition.log();
        // Without an open transaction, the last stable offset is at least this high watermark.
        let (high_watermark, first_offset) = (log.high_watermark(), log.last_stable_offset());
        let is_waiting = next.is_some_and(|next| !next.is_stable) && first_offset < high_watermark;
        if progress.awaited_transaction() != is_waiting.then_some(first_offset) {
            let wait = || {
                self.waits
                    .begin(partition, WaitKind::Transaction { first_offset })
            };
            progress.transaction = is_waiting.then(|| (first_offset, wait()));
        }
    }

    /// Fails if a finished copy does not count for the log, which would otherwise copy the segment
    /// again and again.
    fn check_progress(&self, partition: &Partition, base_offset: i64) -> Result<()> {
        let log = partition.log();
        let (from, lineage) = (log.tiered_end().max(base_offset), Lineage::of(&log));
        let end = self.metadata.with(partition.id(), |segments| {
            segments.tiered_end(from, &lineage)
        });
        (end > from).then_some(()).ok_or_else(|| {
            TierError::local("the copied segment does not match the leader epochs of the log")
        })
    }

    /// Updates the log and the metrics from the metadata. Returns the next segment to copy. Blocks.
    pub(crate) fn update_tiered_end(&self, partition: &Partition) -> Result<Option<DueSegment>> {
        let (log, is_leader) = (partition.log(), partition.is_leader());
        let (truncations, lineage) = (log.truncations(), Lineage::of(&log));
        let end = self.metadata.with(partition.id(), |segments| {
            segments.tiered_end(log.local_start_offset(), &lineage)
        });
        if end > log.log_start_offset() {
            partition.update_remote_stats(|stats| stats.copied_end = end);
        }
        log.set_tiered_end(end, truncations);
        let config = log.config().remote.filter(|_| is_leader);
        let due = config.map_or(Ok(Vec::new()), |config| {
            due_segments(&log, &config, self.clock.now_ms())
        })?;
        let totals = |segments: &mut dyn Iterator<Item = &Arc<RemoteSegment>>| {
            let counted = segments.filter(|_| is_leader);
            counted.fold((0, 0), |(count, bytes), segment| {
                (count + 1, bytes + u64::from(segment.size_bytes))
            })
        };
        let (stored, deleting) = self.metadata.with(partition.id(), |segments| {
            (
                totals(&mut segments.finished()),
                totals(&mut segments.unfinished(State::DeleteStarted)),
            )
        });
        partition.update_remote_stats(|stats| {
            (stats.segments, stats.size_bytes) = stored;
            (stats.delete_lag_segments, stats.delete_lag_bytes) = deleting;
            stats.copy_lag_segments = due.len() as u64;
            stats.copy_lag_bytes = due.iter().map(|segment| segment.size_bytes).sum();
        });
        Ok(due.into_iter().next())
    }

    /// Fails if the newest segments are all missing, as they are with a wrong bucket or prefix.
    /// Copies would then be unreadable for the other brokers, and deletions would leave the objects
    /// behind.
    async fn verify_store(&self, partition: &Partition, will_copy: bool) -> Result<()> {
        self.store.check_root().await?;
        let (id, log_start) = (partition.id(), partition.log().log_start_offset());
        let newest: Vec<_> = self.metadata.with(id, |segments| {
            let live = segments.finished().rev().take(PROBED_SEGMENTS);
            live.filter(|segment| segment.offsets.end > log_start)
                .cloned()
                .collect()
        });
        if newest.is_empty() && self.store.is_empty_directory().await? {
            self.verify_empty_directory().await?;
            if will_copy {
                // If the first copy fails, its deletion must not wait for a mount.
                self.store.mark_mounted().await;
            }
            return Ok(());
        }
        let mut missing = None;
        for segment in newest {
            match self
                .store
                .size_bytes(
                    &self
                        .store
                        .name(id, partition.name(), &segment)
                        .key(MANIFEST),
                )
                .await
            {
                Err(error @ TierError::NotFound { .. }) => {
                    missing = missing.or(Some((error, segment.offsets.end)))
                }
                found => return found.map(drop),
            }
        }
        missing.map_or(Ok(()), |(error, end)| {
            Err(TierError::Local(format!(
                "{error}. Check the bucket and the key prefix, or the mount of the file system. \
                 If the objects are lost, delete the records before offset {end}"
            )))
        })
    }

    /// Fails if the directory of a file system is empty although other partitions have segments. It
    /// is then not mounted, or not shared.
    async fn verify_empty_directory(&self) -> Result<()> {
        for index in self.metadata.indexes() {
            self.metadata.catch_up(index).await?;
            let (image, ids) = (self.replicas.image(), self.metadata.partitions_in(index));
            let has_segments = |id: &TopicIdPartition| {
                image.topics.by_id(id.topic_id).is_some()
                    && self
                        .metadata
                        .with(*id, |segments| segments.finished().next().is_some())
            };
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

    /// Applies total retention, and deletes some of the obsolete segments. Returns whether it has
    /// deleted any.
    async fn expire(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<bool> {
        let (id, tier, replica) = (partition.id(), self.clone(), partition.clone());
        let obsolete = spawn_blocking(move || -> Result<_> {
            tier.advance_log_start(&replica)?;
            let (log, leader_epoch) = (replica.log(), replica.leader_epoch());
            let log_start = log.log_start_offset();
            let (lineage, oldest_timestamp_ms) =
                (Lineage::of(&log), tier.oldest_timestamp_ms(&log.config()));
            // The log start offset may never pass the records that an unclean election has
            // discarded.
            let is_discarded_and_old = |segment: &RemoteSegment| {
                segment.max_timestamp_ms < oldest_timestamp_ms
                    && lineage.common_end(segment) <= log_start.max(segment.offsets.start)
            };
            Ok(tier.metadata.with(id, |segments| {
                let expired = segments.finished();
                let expired = expired.filter(|segment| {
                    segment.offsets.end <= log_start || is_discarded_and_old(segment)
                });
                // This broker may not know that it has lost the leadership to a replica with a
                // shorter log.
                expired
                    .chain(segments.redundant_copies(log_start, &lineage))
                    .filter(|segment| !segment.is_after_epoch(leader_epoch))
                    .take(DELETE_BATCH)
                    .cloned()
                    .collect::<Vec<_>>()
            }))
        });
        self.set_state(id, &obsolete.await??, State::DeleteStarted)
            .await?;
        let deleted = self.finish_deletions(id).await;
        if deleted != Ok(false) {
            partition.update_remote_stats(|stats| stats.deletes.record(deleted.is_ok(), 0));
        }
        deleted
    }

    /// Returns the time before which records have expired, or −1.
    fn oldest_timestamp_ms(&self, config: &LogConfig) -> i64 {
        match config.retention_ms {
            retention_ms @ 0.. if config.cleanup_delete => {
                self.clock.now_ms().saturating_sub(retention_ms)
            }
            _ => -1,
        }
    }

    /// Blocks.
    fn advance_log_start(&self, partition: &Partition) -> Result<()> {
        let log = partition.log();
        let (config, lineage, tiered_end) = (log.config(), Lineage::of(&log), log.tiered_end());
        let only_local = log.segments();
        let only_local = only_local
            .iter()
            .filter(|segment| segment.base_offset() >= tiered_end);
        let retention = Retention {
            oldest_timestamp_ms: self.oldest_timestamp_ms(&config),
            bytes: config.retention_bytes,
            local_bytes: only_local.map(|segment| segment.size_bytes()).sum(),
        };
        let start = self.metadata.with(partition.id(), |segments| {
            let start =
                segments.deleted_before(log.log_start_offset()..log.local_start_offset(), &lineage);
            let expired_end = retention.expired_end(&segments.of_log(start..tiered_end, &lineage));
            expired_end
                .filter(|_| config.cleanup_delete)
                .unwrap_or(start)
        });
        let start = start.min(log.high_watermark());
        if start > log.log_start_offset() {
            partition.delete_records_before(start)?;
            tracing::info!(partition = %partition.name(), log_start_offset = start, "retention advanced the log start offset");
        }
        Ok(())
    }

    /// Starts the deletion of the selected segments of a partition.
    pub(crate) async fn start_deleting(
        &self,
        id: TopicIdPartition,
        is_selected: impl Fn(&RemoteSegment) -> bool,
    ) -> Result<()> {
        self.metadata.catch_up(self.metadata.index_of(id)).await?;
        let all = |segments: &PartitionSegments| {
            segments
                .finished()
                .chain(segments.unfinished(State::CopyStarted))
                .filter(|segment| is_selected(segment))
                .cloned()
                .collect::<Vec<_>>()
        };
        for batch in self.metadata.with(id, all).chunks(DELETE_BATCH) {
            self.set_state(id, batch, State::DeleteStarted).await?;
        }
        Ok(())
    }

    /// Removes the objects of some of the segments whose deletion has started. Returns whether
    /// there were any.
    pub(crate) async fn finish_deletions(&self, id: TopicIdPartition) -> Result<bool> {
        let (name, started) = self.metadata.with(id, |segments| {
            let started = segments.unfinished(State::DeleteStarted).take(DELETE_BATCH);
            (segments.name.clone(), started.cloned().collect::<Vec<_>>())
        });
        if started.is_empty() {
            self.waits.record_progress(id, WaitKind::Deletion);
            return Ok(false);
        }
        let wait = self.waits.begin_by_id(id, &name, WaitKind::Deletion);
        wait.during(self.delete_objects(id, &name, &started))
            .await
            .map(|()| true)
    }

    async fn delete_objects(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        started: &[Arc<RemoteSegment>],
    ) -> Result<()> {
        self.store.prepare_deletions().await?;
        let names = started
            .iter()
            .map(|segment| self.store.name(id, name, segment));
        let delete = |name: ObjectName| async move {
            let mut missing = Vec::new();
            for key in SUFFIXES.map(|suffix| name.key(suffix)) {
                if !self.store.remove(&key).await? {
                    missing.push(key);
                }
            }
            if missing.is_empty() {
                self.waits.record_progress(id, WaitKind::Deletion);
            }
            Ok::<_, TierError>(missing)
        };
        let missing = stream::iter(names.collect::<Vec<_>>())
            .map(delete)
            .buffer_unordered(DELETES_IN_FLIGHT)
            .try_concat()
            .await?;
        self.store.confirm_deletions(missing).await?;
        self.set_state(id, started, State::DeleteFinished).await
    }

    async fn set_state(
        &self,
        id: TopicIdPartition,
        segments: &[Arc<RemoteSegment>],
        state: State,
    ) -> Result<()> {
        if segments.is_empty() {
            return Ok(());
        }
        let name = self.metadata.with(id, |segments| segments.name.clone());
        let records = segments
            .iter()
            .map(|segment| self.update_record(id, &name, segment, state));
        let records: Vec<_> = records.map(MetadataRecord::Update).collect();
        self.metadata.write(id, &records).await
    }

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
