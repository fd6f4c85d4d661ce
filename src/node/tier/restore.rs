//! Restores the segments that a topic has in the object store as a new topic, without the metadata
//! of the original cluster (decision 35).
//!
//! `ottla tier restore` copies the objects to the directory of the new topic, and writes their
//! metadata. These segments have no broker id. A leader whose log is empty continues after them,
//! like a new follower.
//!
//! The *manifest* of a segment is the last object of its upload, and has a copy of its metadata. A
//! `Catalog` has the segments that the metadata topic lists, and a `Listing` those that the store
//! has. The *lineage* of a log, its leader epochs, shows which segments belong to it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ottla_base::{TopicIdPartition, TopicPartition, Uuid};
use ottla_replica::Partition;
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::copy::segment_id;
use crate::error::{Result, TierError};
use crate::format::chunks::stored_bytes;
use crate::format::indexes::decode_epochs;
use crate::format::manifest::{Description, IndexKind, Manifest};
use crate::format::records::{
    MetadataRecord, SegmentRecord, State, UpdateRecord, metadata_partition,
};
use crate::inventory::{
    Catalog, INCOMPLETE, Listing, ObjectSizes, REQUESTS_IN_FLIGHT, SegmentKey, StoredTopic,
};
use crate::ranges::merged;
use crate::segments::{Lineage, PartitionSegments, RESTORED_BROKER_ID};
use crate::store::{INDEXES, LOG, MANIFEST, RemoteStore, SUFFIXES};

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
    /// The metadata from the manifest. Its topic and partition are not set.
    record: SegmentRecord,
    /// The end of the records that an unclean election has not discarded.
    end_offset: i64,
    pub size_bytes: u64,
}

impl RestorePlan {
    /// Returns a leader epoch above those of all records. Clients reject a leader whose epoch is
    /// below that of a record.
    pub fn leader_epoch(&self) -> i32 {
        self.partitions
            .values()
            .flatten()
            .flat_map(|segment| &segment.record.epochs)
            .map(|entry| entry.epoch.saturating_add(1))
            .max()
            .unwrap_or(0)
    }

    /// Returns the ranges of offsets that the segments of a partition cover. There are several if
    /// segments are missing.
    pub fn offsets(&self, partition: i32) -> Vec<Range<i64>> {
        let segments = self.partitions.get(&partition).into_iter().flatten();
        merged(segments.map(|segment| segment.key.start_offset..segment.end_offset))
    }

    /// Returns whether a restore may continue into `target`: it has no segments yet, or one of them
    /// is the copy of a segment of this plan.
    pub fn is_source_of(&self, target: Uuid, catalog: &Catalog) -> bool {
        let has_segments = catalog.partitions.keys().any(|id| id.topic_id == target);
        if !has_segments {
            return true;
        }

        self.partitions
            .values()
            .flatten()
            .any(|segment| segment.state_in(target, catalog).is_some())
    }
}

impl SourceSegment {
    /// Returns whether the copy for the topic `target` is finished.
    pub fn is_restored(&self, target: Uuid, catalog: &Catalog) -> bool {
        self.state_in(target, catalog) == Some(State::CopyFinished)
    }

    /// Returns whether the directory of the topic `target` has all objects of the copy.
    pub fn is_stored(&self, target: Uuid, listing: &Listing) -> bool {
        let sizes = listing.segments.get(&self.key_in(target));
        sizes.is_some_and(|sizes| sizes.iter().all(Option::is_some))
    }

    /// Returns the record that starts or finishes the copy, as its partition in the metadata topic
    /// and its encoded value. `partitions` is the partition count of that topic.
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
            copy_finished(started)
        } else {
            MetadataRecord::Segment(started)
        };
        let value = record.encode().map_err(TierError::local)?;

        Ok((index, value))
    }

    /// Returns the key of the copy for the topic `target`.
    ///
    /// The copy needs a new segment id, because brokers cache segments by id. The id is derived
    /// from the source segment and the target, so a repeated restore writes the same objects.
    fn key_in(&self, target: Uuid) -> SegmentKey {
        let id = Uuid::from_u128(self.key.id.as_u128() ^ target.as_u128());
        SegmentKey { id, ..self.key }
    }

    fn state_in(&self, target: Uuid, catalog: &Catalog) -> Option<State> {
        catalog.state(target, self.key.partition, self.key_in(target).id)
    }

    /// Returns the record that starts the copy for the topic `target`.
    fn record_in(&self, target: &StoredTopic, now_ms: i64) -> SegmentRecord {
        let partition = TopicIdPartition {
            topic_id: target.id,
            partition: self.key.partition,
        };
        let name = TopicPartition::new(&*target.name, self.key.partition);

        SegmentRecord {
            id: segment_id(partition, &name, self.key_in(target.id).id),
            event_timestamp_ms: now_ms,
            ..self.record.clone()
        }
    }
}

/// Returns the record that finishes the copy of a segment.
fn copy_finished(segment: SegmentRecord) -> MetadataRecord {
    MetadataRecord::Update(UpdateRecord {
        id: segment.id,
        broker_id: segment.broker_id,
        event_timestamp_ms: segment.event_timestamp_ms,
        custom_metadata: None,
        state: State::CopyFinished as i8,
    })
}

impl Catalog {
    /// Returns the offset at which the leader of a restored partition continues.
    pub fn restored_end(&self, topic_id: Uuid, partition: i32) -> Option<i64> {
        let segments = self.partition(topic_id, partition)?;
        segments.last_restored().map(|segment| segment.offsets.end)
    }
}

impl RemoteStore {
    /// Reads the manifests of a topic. A segment without one was not uploaded completely, or is
    /// being deleted.
    pub async fn plan_restore(&self, topic: &StoredTopic, listing: Listing) -> Result<RestorePlan> {
        let with_manifest = listing
            .segments
            .into_iter()
            .filter(|(_, [manifest, ..])| manifest.is_some());
        let mut segments = stream::iter(with_manifest)
            .map(|(key, sizes)| self.source_segment(topic, key, sizes))
            .buffered(REQUESTS_IN_FLIGHT);

        let mut plan = RestorePlan::default();
        while let Some(segment) = segments.next().await {
            match segment {
                Ok(segment) => {
                    let partition = segment.key.partition;
                    plan.partitions.entry(partition).or_default().push(segment);
                }
                Err(error @ (TierError::NotFound { .. } | TierError::Damaged { .. })) => {
                    plan.unusable.push(error)
                }
                Err(error) => return Err(error),
            }
        }

        for segments in plan.partitions.values_mut() {
            self.retain_lineage(topic, segments).await?;
        }

        Ok(plan)
    }

    /// Removes the segments that an unclean election has discarded, and those whose offsets other
    /// segments cover.
    async fn retain_lineage(
        &self,
        topic: &StoredTopic,
        segments: &mut Vec<SourceSegment>,
    ) -> Result<()> {
        // The segments are replayed, so that the rules of a broker decide which ones form the log.
        let mut replayed = PartitionSegments::new(TopicPartition::new("", 0));
        for segment in segments.iter() {
            replayed.apply(MetadataRecord::Segment(segment.record.clone()));
            replayed.apply(copy_finished(segment.record.clone()));
        }

        // The segment with the latest leader epoch defines the log that is restored.
        let last = replayed
            .last_restored()
            .and_then(|last| segments.iter().find(|segment| segment.key.id == last.id));
        let Some(last) = last else {
            return Ok(());
        };
        let lineage = self.lineage_at_end(topic, last).await?;

        let mut end_offsets: HashMap<_, _> = replayed
            .of_log(0..lineage.end_offset, &lineage)
            .into_iter()
            .map(|located| (located.segment.id, located.end_offset))
            .collect();

        // The new leader continues after `last`, so it is kept even if other segments cover it.
        end_offsets.insert(last.key.id, last.end_offset);

        segments.retain_mut(|segment| {
            let Some(end_offset) = end_offsets.get(&segment.key.id) else {
                return false;
            };
            segment.end_offset = *end_offset;
            true
        });

        Ok(())
    }

    /// Downloads the leader epochs that the log had at the end of a segment.
    async fn lineage_at_end(
        &self,
        topic: &StoredTopic,
        segment: &SourceSegment,
    ) -> Result<Lineage> {
        let manifest_key = self.key_of(topic, segment.key, MANIFEST);
        let manifest = self.read_manifest(&manifest_key).await?;
        let cipher = self
            .keys
            .open_if_encrypted(manifest.encryption.as_ref())
            .map_err(TierError::damaged(&manifest_key))?;

        let key = self.key_of(topic, segment.key, INDEXES);
        let ranges = &manifest.segment_indexes;
        let index = self
            .index(&key, ranges, cipher.as_ref(), IndexKind::LeaderEpoch)
            .await?;

        Ok(Lineage {
            epochs: decode_epochs(&index).map_err(TierError::damaged(&key))?,
            end_offset: segment.end_offset,
        })
    }

    /// Creates or deletes the object that shows a later restore that `target` lacks segments.
    pub async fn set_incomplete(&self, target: &StoredTopic, is_incomplete: bool) -> Result<()> {
        let key = self.directory_of(target) + INCOMPLETE;
        if is_incomplete {
            self.put(&key, Bytes::new()).await
        } else {
            self.delete(&key).await
        }
    }

    /// Reads the manifest of a segment, and checks that its other objects are complete.
    async fn source_segment(
        &self,
        topic: &StoredTopic,
        key: SegmentKey,
        sizes: ObjectSizes,
    ) -> Result<SourceSegment> {
        let [manifest_key, indexes_key, log_key] =
            SUFFIXES.map(|suffix| self.key_of(topic, key, suffix));
        let manifest = self.read_manifest(&manifest_key).await?;

        let expected_log_bytes =
            stored_bytes(&manifest.chunk_index).map_err(TierError::damaged(&manifest_key))?;
        let [_, indexes_bytes, log_bytes] = sizes;
        check_size(indexes_key, indexes_bytes, manifest.segment_indexes.end())?;
        check_size(log_key, log_bytes, expected_log_bytes)?;

        let mut record = match manifest.segment_record() {
            Some(record) if record.start_offset == key.start_offset => record,
            _ => {
                let why = "it has no valid offsets and leader epochs";
                return Err(TierError::damaged(&manifest_key)(why));
            }
        };
        record.id.id = key.id;
        record.broker_id = RESTORED_BROKER_ID;

        Ok(SourceSegment {
            key,
            end_offset: record.end_offset + 1,
            record,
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
            let to = self.key_of(target, segment.key_in(target.id), suffix);
            (from, to)
        };

        for (from, to) in [LOG, INDEXES].map(keys) {
            self.copy(&from, &to).await?;
        }

        // The manifest names the segment, so it is rewritten. Like in an upload, it is the last
        // object.
        let (from, to) = keys(MANIFEST);
        let mut manifest = self.read_manifest(&from).await?;
        manifest.remote_log_segment_metadata = Description::of(&segment.record_in(target, now_ms));

        let manifest = serde_json::to_vec(&manifest).map_err(TierError::local)?;
        self.put(&to, manifest.into()).await
    }

    async fn read_manifest(&self, key: &str) -> Result<Manifest> {
        let json = self.manifest(key).await?;
        serde_json::from_slice(&json).map_err(TierError::damaged(key))
    }
}

/// Fails if an object does not exist, or is smaller than its manifest says.
fn check_size(key: String, size_bytes: Option<u64>, expected: u64) -> Result<()> {
    match size_bytes {
        None => Err(TierError::NotFound { key }),
        Some(size_bytes) if size_bytes < expected => {
            let why = format!("it ends before byte {expected}");
            Err(TierError::damaged(&key)(why))
        }
        Some(_) => Ok(()),
    }
}

impl Tier {
    /// Moves an empty log to the end of the restored segments. Does nothing while
    /// `remote.log.copy.disable` is set, because the restore may then still add segments.
    pub(crate) async fn continue_after_restore(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<()> {
        let id = partition.id();
        let log = partition.log();

        let is_enabled = log
            .config()
            .remote
            .is_some_and(|remote| !remote.is_copy_disabled);
        if !is_enabled || log.local_start_offset() < log.log_end_offset() {
            return Ok(());
        }

        let last = self
            .metadata
            .with_segments(id, |segments| segments.last_restored().cloned());

        // Nothing is left to do if the topic was not restored, or if the log has moved already.
        let Some(last) = last.filter(|last| last.offsets.end > log.log_end_offset()) else {
            return Ok(());
        };

        // The leader epochs and the producer state at the end of the segment.
        let prefix = self.prefix_after(partition, &last).await?;
        let lineage = Lineage {
            epochs: prefix.epochs.clone(),
            end_offset: prefix.end_offset,
        };

        let tier = self.clone();
        let partition = partition.clone();
        spawn_blocking(move || {
            let segments = tier.metadata.with_segments(id, |segments| {
                segments.of_log(0..lineage.end_offset, &lineage)
            });
            let first = segments
                .first()
                .ok_or(TierError::NoSegment(last.offsets.start))?;

            Ok(partition.continue_after_remote(first.segment.offsets.start, &prefix)?)
        })
        .await?
    }
}
