//! Restores the segments in the store as a new topic (decision 35).
//!
//! `ottla tier restore` copies the objects to the directory of the new topic, and writes their metadata. These segments have no broker id.
//! A leader whose log is empty continues after them, like a new follower.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ottla_base::{TopicIdPartition, TopicPartition, Uuid};
use ottla_replica::Partition;

use crate::copy::segment_id;
use crate::error::{Result, TierError};
use crate::format::manifest::{Description, Manifest};
use crate::format::records::{MetadataRecord, SegmentRecord, State, UpdateRecord, metadata_partition};
use crate::inventory::{Catalog, ObjectSizes, REQUESTS_IN_FLIGHT, SegmentKey, StoredTopic};
use crate::segments::{Lineage, RESTORED_BROKER_ID};
use crate::store::{INDEXES, LOG, MANIFEST, RemoteStore};
use crate::{Tier, blocking};

/// The segments of a topic in the store.
#[derive(Debug, Default)]
pub struct RestorePlan {
    /// By partition, and sorted by start offset.
    pub partitions: BTreeMap<i32, Vec<SourceSegment>>,
    /// The reasons why segments that have a manifest cannot be restored.
    pub unusable: Vec<TierError>,
}

/// A segment that has all its objects.
#[derive(Debug)]
pub struct SourceSegment {
    key: SegmentKey,
    /// Has no id.
    record: SegmentRecord,
    pub size_bytes: u64,
}

impl RestorePlan {
    /// Returns a leader epoch above those of all records. Clients reject a leader whose epoch is below that of a record.
    pub fn leader_epoch(&self) -> i32 {
        let segments = self.partitions.values().flatten();
        let epochs = segments.flat_map(|segment| &segment.record.epochs);
        epochs
            .map(|entry| entry.epoch.saturating_add(1))
            .max()
            .unwrap_or(0)
    }

    /// Returns the ranges of offsets that the segments of a partition cover. There are several if segments are missing.
    pub fn offsets(&self, partition: i32) -> Vec<Range<i64>> {
        let mut ranges: Vec<Range<i64>> = Vec::new();
        for SourceSegment { record, .. } in self.partitions.get(&partition).into_iter().flatten() {
            let end = record.end_offset + 1;
            match ranges.last_mut() {
                Some(last) if record.start_offset <= last.end => last.end = last.end.max(end),
                _ => ranges.push(record.start_offset..end),
            }
        }
        ranges
    }

    /// Returns whether the segments of `target`, if it has any, come from this plan.
    pub fn is_source_of(&self, target: Uuid, catalog: &Catalog) -> bool {
        let mut segments = self.partitions.values().flatten();
        !catalog.partitions.keys().any(|id| id.topic_id == target)
            || segments.any(|segment| segment.state_in(target, catalog).is_some())
    }
}

impl SourceSegment {
    /// Returns whether the copy for the topic `target` is finished.
    pub fn is_restored(&self, target: Uuid, catalog: &Catalog) -> bool {
        self.state_in(target, catalog) == Some(State::CopyFinished)
    }

    /// Returns the partition of the metadata topic, which has `partitions`, and the value of the record that starts or finishes the copy.
    pub fn metadata_record(
        &self,
        target: &StoredTopic,
        partitions: usize,
        is_finished: bool,
        now_ms: i64,
    ) -> Result<(i32, Bytes)> {
        let started = self.record_in(target, now_ms);
        let index = metadata_partition(started.id.partition.id(), partitions);
        let record = if is_finished {
            MetadataRecord::Update(UpdateRecord {
                id: started.id,
                broker_id: RESTORED_BROKER_ID,
                event_timestamp_ms: now_ms,
                custom_metadata: None,
                state: State::CopyFinished as i8,
            })
        } else {
            MetadataRecord::Segment(started)
        };
        Ok((index, record.encode().map_err(TierError::local)?))
    }

    /// The id is new, because brokers cache segments by id. It is the same in each attempt.
    fn key_in(&self, target: Uuid) -> SegmentKey {
        let id = Uuid::from_u128(self.key.id.as_u128() ^ target.as_u128());
        SegmentKey { id, ..self.key }
    }

    fn state_in(&self, target: Uuid, catalog: &Catalog) -> Option<State> {
        catalog.state(target, self.key.partition, self.key_in(target).id)
    }

    fn record_in(&self, target: &StoredTopic, now_ms: i64) -> SegmentRecord {
        let (topic_id, partition) = (target.id, self.key.partition);
        let name = TopicPartition::new(&*target.name, partition);
        SegmentRecord {
            id: segment_id(
                TopicIdPartition { topic_id, partition },
                &name,
                self.key_in(topic_id).id,
            ),
            broker_id: RESTORED_BROKER_ID,
            event_timestamp_ms: now_ms,
            ..self.record.clone()
        }
    }
}

impl Catalog {
    /// Returns the offset at which the leader of a restored partition continues.
    pub fn restored_end(&self, topic_id: Uuid, partition: i32) -> Option<i64> {
        let segments = self.partitions.get(&TopicIdPartition { topic_id, partition })?;
        segments.last_restored().map(|segment| segment.offsets.end)
    }
}

impl RemoteStore {
    /// Reads the manifests of a topic. A segment without one was not uploaded completely, or is being deleted.
    pub async fn plan_restore(&self, topic: &StoredTopic) -> Result<RestorePlan> {
        let stored = self.segments_of(topic).await?.into_iter();
        let stored = stored.filter(|(_, [manifest, ..])| manifest.is_some());
        let segments = stream::iter(stored).map(|(key, sizes)| self.source_segment(topic, key, sizes));
        let (mut segments, mut plan) = (segments.buffered(REQUESTS_IN_FLIGHT), RestorePlan::default());
        while let Some(segment) = segments.next().await {
            match segment {
                Ok(segment) => plan
                    .partitions
                    .entry(segment.key.partition)
                    .or_default()
                    .push(segment),
                Err(error @ (TierError::NotFound { .. } | TierError::Damaged { .. })) => {
                    plan.unusable.push(error)
                }
                Err(error) => return Err(error),
            }
        }
        Ok(plan)
    }

    async fn source_segment(
        &self,
        topic: &StoredTopic,
        key: SegmentKey,
        sizes: ObjectSizes,
    ) -> Result<SourceSegment> {
        let [_, indexes, log] = sizes;
        for (suffix, size) in [(INDEXES, indexes), (LOG, log)] {
            size.ok_or_else(|| TierError::NotFound {
                key: self.key_of(topic, key, suffix),
            })?;
        }
        let manifest_key = self.key_of(topic, key, MANIFEST);
        let record = self.read_manifest(&manifest_key).await?.segment_record();
        let record = record.filter(|record| record.start_offset == key.start_offset);
        Ok(SourceSegment {
            key,
            record: record.ok_or_else(|| {
                TierError::damaged(&manifest_key)("it has no valid offsets and leader epochs")
            })?,
            size_bytes: sizes.iter().flatten().sum(),
        })
    }

    /// Copies the objects of a segment inside the store. The source remains unchanged.
    pub async fn restore_segment(
        &self,
        source: &StoredTopic,
        segment: &SourceSegment,
        target: &StoredTopic,
        now_ms: i64,
    ) -> Result<()> {
        let keys = |suffix| {
            let from = self.key_of(source, segment.key, suffix);
            (from, self.key_of(target, segment.key_in(target.id), suffix))
        };
        for (from, to) in [LOG, INDEXES].map(keys) {
            self.copy(&from, &to).await?;
        }
        let (from, to) = keys(MANIFEST);
        let manifest = Manifest {
            remote_log_segment_metadata: Description::of(&segment.record_in(target, now_ms)),
            ..self.read_manifest(&from).await?
        };
        let manifest = serde_json::to_vec(&manifest).map_err(TierError::local)?;
        self.put(&to, manifest.into()).await
    }

    async fn read_manifest(&self, key: &str) -> Result<Manifest> {
        serde_json::from_slice(&self.manifest(key).await?).map_err(TierError::damaged(key))
    }
}

impl Tier {
    /// Moves an empty log to the end of the restored segments. Their list is complete once the copies of the topic are enabled.
    pub(crate) async fn continue_after_restore(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<()> {
        let (id, log) = (partition.id(), partition.log());
        let is_enabled = log.config().remote.is_some_and(|remote| !remote.is_copy_disabled);
        if !is_enabled || log.local_start_offset() < log.log_end_offset() {
            return Ok(());
        }
        let last = self
            .metadata
            .with(id, |segments| segments.last_restored().cloned());
        let Some(last) = last.filter(|last| last.offsets.end > log.log_end_offset()) else {
            return Ok(());
        };
        let prefix = self.prefix_after(partition, &last).await?;
        let lineage = Lineage {
            epochs: prefix.epochs.clone(),
            end_offset: prefix.end_offset,
        };
        let (tier, partition) = (self.clone(), partition.clone());
        blocking(move || {
            let segments = tier
                .metadata
                .with(id, |segments| segments.of_log(0..lineage.end_offset, &lineage));
            let (first, _) = segments.first().ok_or(TierError::NoSegment(last.offsets.start))?;
            Ok(partition.continue_after_remote(first.offsets.start, &prefix)?)
        })
        .await
    }
}
