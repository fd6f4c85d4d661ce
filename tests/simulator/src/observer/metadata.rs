//! The committed metadata, derived from the disks of the voters.
//!
//! A voter *acknowledges* its log when it has synced it while its stored epoch equals the epoch of
//! the last batch. A batch is committed when a majority of the voters has acknowledged it in one
//! epoch (Raft, section 5.4.2). No leader can know this earlier, so the observer is never behind a
//! correct node, and a node that is ahead of it has committed too early.
//!
//! During a change of the voters, the majorities of the old and of the new set overlap, so either
//! one suffices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_base::Uuid;
use ottla_base::ids::{METADATA_TOPIC, METADATA_TOPIC_ID, TopicIdPartition, uuid_from_string};
use ottla_kraft::metadata_log::batches::{Entry, decode_first};
use ottla_metadata::image::Partition;
use ottla_metadata::{Image, Record, Replay};
use ottla_storage::batch::control::ControlRecord;
use ottla_wire::TopicKey;
use serde::Deserialize;
use tracing::debug;

use super::{Batch, Log, LogId, Logs};
use crate::kernel::Kernel;

/// The id of a voter, and that of its metadata directory. The latter is nil in a static quorum.
pub type Voter = (i32, Uuid);

/// The content of a `quorum-state` file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuorumState {
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub voted_id: i32,
}

impl QuorumState {
    /// Returns the state in the page cache, or `None` if the file is missing or damaged.
    pub fn read(kernel: &Kernel, log: &Log) -> Option<Self> {
        serde_json::from_slice(log.file(kernel, "quorum-state")?).ok()
    }

    /// Returns the latest state that is certain to survive a power loss.
    pub fn read_durable(kernel: &Kernel, log: &Log) -> Self {
        let read = |name: &str| -> Option<Self> {
            let inode = log.directory(kernel).synced_entries.get(name)?;
            let content = kernel.volumes[log.id.0].inode(*inode).file.synced();

            // The copy contains the state twice.
            let mut states = serde_json::Deserializer::from_slice(content).into_iter();
            states.next()?.ok()
        };

        // A node writes the copy first, so the copy prevails within an epoch
        // (`docs/developing/repair.md`).
        let states = ["quorum-state", "quorum-state.copy"].into_iter();
        let latest = states.filter_map(read).max_by_key(|it| it.leader_epoch);
        latest.unwrap_or_default()
    }
}

impl Default for QuorumState {
    fn default() -> Self {
        Self {
            leader_id: -1,
            leader_epoch: 0,
            voted_id: -1,
        }
    }
}

/// A batch that has just been committed.
pub struct Commit {
    pub batch: Batch,
    /// One entry for each offset.
    pub entries: Vec<Entry>,
    /// The images before and after the batch. They omit the records of an open metadata
    /// transaction, so the batch that ends one may change more than its own entries.
    pub before: Arc<Image>,
    pub after: Arc<Image>,
}

/// The committed metadata log, and all images that it has had.
pub struct Metadata {
    /// All committed batches, from offset 0.
    pub batches: Vec<Batch>,
    pub voters: Vec<Voter>,

    replay: Replay,
    /// The image after each batch, with the time of its commit. The first one is empty.
    images: Vec<(Duration, Arc<Image>)>,
    /// The name of each topic that has ever existed.
    topic_names: BTreeMap<Uuid, Arc<str>>,
    /// The partitions and leader epochs for which [`Self::reuses_deleted_offsets`] holds.
    offset_reuses: BTreeSet<(TopicIdPartition, i32)>,

    /// The end offset that each replica has acknowledged, by epoch.
    acknowledged: BTreeMap<i32, BTreeMap<Voter, i64>>,
    /// The epoch of the latest acknowledgement, in which further batches may now be committed.
    latest_epoch: i32,
}

impl Metadata {
    pub(super) fn new(voters: impl Iterator<Item = i32>) -> Self {
        Self {
            batches: Vec::new(),
            voters: voters.map(|id| (id, Uuid::nil())).collect(),
            replay: Replay::new(Image::empty()),
            images: vec![(Duration::ZERO, Arc::new(Image::empty()))],
            topic_names: BTreeMap::from([(METADATA_TOPIC_ID, METADATA_TOPIC.into())]),
            offset_reuses: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            latest_epoch: 0,
        }
    }

    /// Returns the offset after the last committed batch.
    pub fn end_offset(&self) -> i64 {
        let last = self.batches.last();
        last.map_or(0, |batch| batch.header.next_offset())
    }

    /// Returns the latest image. Nodes may still have an earlier one.
    pub fn image(&self) -> &Arc<Image> {
        &self.images[self.images.len() - 1].1
    }

    /// Returns all images from the oldest to the latest, each with the time of its commit.
    pub fn images(&self) -> &[(Duration, Arc<Image>)] {
        &self.images
    }

    /// Returns the image that was the latest at `time`, and all later ones.
    pub fn images_since(&self, time: Duration) -> impl DoubleEndedIterator<Item = &Arc<Image>> {
        let first = self.images.partition_point(|(at, _)| *at < time);
        let images = &self.images[first.saturating_sub(1)..];
        images.iter().map(|(_, image)| image)
    }

    /// Returns whether a topic with this name was ever deleted, or has had an unclean election.
    pub fn may_have_lost_records(&self, name: &str) -> bool {
        self.images
            .array_windows()
            .any(|[(_, before), (_, after)]| {
                let mut old_topics = before.topics.iter();
                old_topics
                    .find(|old| &*old.name == name)
                    .is_some_and(|old| {
                        after.topics.by_id(old.id).is_none_or(|new| {
                            let mut states = old.partitions.values().zip(new.partitions.values());
                            states.any(|(old, new)| elects_outsider(old, new))
                        })
                    })
            })
    }

    /// Returns whether the leader of an epoch was elected from outside the ISR and the ELR,
    /// although another replica had deleted all of its records, and later ones.
    pub fn reuses_deleted_offsets(&self, id: TopicIdPartition, leader_epoch: i32) -> bool {
        self.offset_reuses.contains(&(id, leader_epoch))
    }

    /// Returns whether [`Self::reuses_deleted_offsets`] has held for a topic with this name.
    pub fn has_reused_deleted_offsets(&self, name: &str) -> bool {
        let mut topic_ids = self.offset_reuses.iter().map(|(id, _)| id.topic_id);
        topic_ids.any(|id| self.topic_names.get(&id).is_some_and(|it| **it == *name))
    }

    /// Returns the latest state of a partition.
    pub fn partition(&self, id: TopicIdPartition) -> Option<&Arc<Partition>> {
        let topic = self.image().topics.by_id(id.topic_id)?;
        topic.partitions.get(&id.partition)
    }

    /// Returns the name of a topic, which may have been deleted.
    pub fn topic_name(&self, id: Uuid) -> Option<&str> {
        self.topic_names.get(&id).map(Arc::as_ref)
    }

    /// Returns the id of the topic in a request. A name has none if no topic or several topics have
    /// had it.
    pub fn topic_id(&self, key: &TopicKey) -> Option<Uuid> {
        let wanted = match key {
            TopicKey::Id(id) => return Some(*id),
            TopicKey::Name(name) => name.as_str(),
        };

        let mut matching = self
            .topic_names
            .iter()
            .filter(|(_, name)| ***name == *wanted);
        let (id, _) = matching.next()?;
        matching.next().is_none().then_some(*id)
    }

    /// Returns a name such as `stream-0` for a finding.
    pub fn describe(&self, id: TopicIdPartition) -> String {
        let topic = self.topic_name(id.topic_id).unwrap_or("an unknown topic");
        format!("{topic}-{}", id.partition)
    }

    /// Records how far a replica of the metadata log is synced in its current epoch.
    pub(super) fn acknowledge(&mut self, kernel: &Kernel, logs: &Logs, id: LogId) {
        let Some(log) = logs.get(id) else { return };
        if log.end_offset() <= self.end_offset() {
            return;
        }

        let synced_end = log.synced_end_offset(kernel);
        let Some(last_synced) = log.batch_at(synced_end - 1) else {
            return;
        };
        let epoch = last_synced.header.leader_epoch;
        if QuorumState::read(kernel, log).is_none_or(|state| state.leader_epoch != epoch) {
            return;
        }

        let replica = (log.node, directory_id(kernel, log).unwrap_or_default());
        let ends = self.acknowledged.entry(epoch).or_default();
        let end = ends.entry(replica).or_default();
        *end = synced_end.max(*end);
        self.latest_epoch = epoch;
    }

    /// Commits the next batch, if a majority has acknowledged it.
    pub(super) fn commit_next(&mut self, kernel: &Kernel, logs: &Logs) -> Result<Option<Commit>> {
        let Some(batch) = self.next_committed_batch(logs) else {
            return Ok(None);
        };
        let header = batch.header;
        let (_, entries) = decode_first(&batch.bytes)?.context("a batch is empty")?;
        let before = self.image().clone();

        for (offset, entry) in (header.base_offset..).zip(&entries) {
            self.apply(entry, offset, header.leader_epoch)
                .with_context(|| format!("the metadata record at offset {offset} is invalid"))?;
        }
        self.replay.take_delta();

        let after = Arc::new(self.replay.image().clone());
        self.record_offset_reuses(kernel, logs, &after);
        self.images.push((kernel.now, after.clone()));
        self.batches.push(batch.clone());
        Ok(Some(Commit {
            batch,
            entries,
            before,
            after,
        }))
    }

    /// Looks at the elections between the latest image and `after`.
    fn record_offset_reuses(&mut self, kernel: &Kernel, logs: &Logs, after: &Image) {
        for topic in after.topics.iter() {
            for (&partition, new) in &topic.partitions {
                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition,
                };
                let old = self.partition(id);
                if !old.is_some_and(|old| elects_outsider(old, new)) {
                    continue;
                }

                let elected_end = logs.on_node(new.leader, id).map(Log::end_offset).max();
                let is_later_and_empty = |log: &Log| {
                    new.replicas.contains(&log.node)
                        && log.end_offset() > elected_end.unwrap_or(0)
                        && log.has_deleted_all_records(kernel)
                };
                if logs.of_partition(id).any(is_later_and_empty) {
                    self.offset_reuses.insert((id, new.leader_epoch));
                }
            }
        }
    }

    fn next_committed_batch(&self, logs: &Logs) -> Option<Batch> {
        let offset = self.end_offset();
        let epoch = self.latest_epoch;

        // The logs that end in this epoch are prefixes of the leader's log.
        let ends_in_epoch = |log: &&Log| {
            let last = log.batches().next_back();
            last.is_some_and(|batch| batch.header.leader_epoch == epoch)
        };
        let longest = logs
            .iter()
            .filter(|log| log.is_metadata() && log.batch_at(offset).is_some())
            .filter(ends_in_epoch)
            .max_by_key(|log| log.end_offset())?;
        let batch = longest.batch_at(offset)?;

        let ends = self.acknowledged.get(&epoch)?;
        let has_majority = |voters: &[Voter]| {
            let has_batch = |(id, directory): &&Voter| {
                ends.iter().any(|(replica, end)| {
                    let is_voter =
                        replica.0 == *id && (directory.is_nil() || replica.1 == *directory);
                    is_voter && *end >= batch.header.next_offset()
                })
            };
            2 * voters.iter().filter(has_batch).count() > voters.len()
        };

        let mut proposed = longest.batches_from(offset).filter_map(proposed_voters);
        let is_committed = has_majority(&self.voters) || proposed.any(|it| has_majority(&it));
        is_committed.then(|| batch.clone())
    }

    fn apply(&mut self, entry: &Entry, offset: i64, epoch: i32) -> Result<()> {
        if !matches!(entry, Entry::Record(Record::NoOp(_))) {
            debug!(offset, epoch, "committed {entry:?}");
        }

        match entry {
            Entry::Record(record) => {
                if let Record::Topic(topic) = record {
                    self.topic_names
                        .insert(topic.topic_id, topic.name.as_str().into());
                }
                self.replay.apply(record, offset, epoch)?;
            }
            Entry::Control(_) => {
                if let Some(voters) = voters_of(entry) {
                    self.voters = voters;
                }
                self.replay.advance(offset, epoch);
            }
        }
        Ok(())
    }
}

/// Returns the voters that a batch sets.
pub fn proposed_voters(batch: &Batch) -> Option<Vec<Voter>> {
    if !batch.header.is_control() {
        return None;
    }

    let (_, entries) = decode_first(&batch.bytes).ok()??;
    entries.iter().find_map(voters_of)
}

fn voters_of(entry: &Entry) -> Option<Vec<Voter>> {
    let Entry::Control(ControlRecord::KRaftVoters(voters)) = entry else {
        return None;
    };
    Some(
        voters
            .iter()
            .map(|voter| (voter.id, voter.directory_id))
            .collect(),
    )
}

/// Returns the id in the `meta.properties` of the volume that has a log.
fn directory_id(kernel: &Kernel, log: &Log) -> Option<Uuid> {
    let volume = &kernel.volumes[log.id.0];
    let inode = volume.root().entries.get("meta.properties")?;
    let text = str::from_utf8(volume.inode(*inode).file.written()).ok()?;

    let id = text
        .lines()
        .find_map(|line| line.strip_prefix("directory.id="))?;
    uuid_from_string(id)
}

/// Returns whether a change elects a replica that need not have all committed records.
pub fn elects_outsider(old: &Partition, new: &Partition) -> bool {
    new.has_leader() && !old.isr.contains(&new.leader) && !old.elr.contains(&new.leader)
}
