//! Committed offsets, including pending offsets of open transactions.
//!
//! A transactional commit is stored under its producer id until the transaction marker is replayed.
//! Until then, the offset of its partition is "unstable" (KIP-447).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_base::Uuid;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;

use crate::records::{OffsetCommitKey, OffsetCommitValue, Record};

/// Expiration time of an offset to which the retention time of the group applies.
pub(crate) const NO_EXPIRE_TIMESTAMP: i64 = -1;

/// Last committed offset of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    /// Offset of the record in `__consumer_offsets`. Determines whether a transactional or a
    /// regular commit is newer.
    pub record_offset: i64,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
    pub commit_timestamp_ms: i64,
    /// [`NO_EXPIRE_TIMESTAMP`] unless the commit has its own retention time.
    pub expire_timestamp_ms: i64,
    /// Nil if the commit identified the topic only by its name.
    pub topic_id: Uuid,
}

impl Committed {
    pub fn from_record(record_offset: i64, value: OffsetCommitValue) -> Self {
        Self {
            record_offset,
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: value.metadata,
            commit_timestamp_ms: value.commit_timestamp,
            expire_timestamp_ms: value.expire_timestamp,
            topic_id: value.topic_id,
        }
    }
}

/// Offsets of one topic, by partition.
pub(crate) type Partitions = BTreeMap<i32, Committed>;
/// Offsets of one group, by topic name.
pub(crate) type Topics = BTreeMap<String, Partitions>;
/// Offsets by group id. Contains no empty maps.
type Groups = HashMap<Arc<str>, Topics>;
/// Ids of the producers with a pending offset in one group, by topic name and partition.
type PendingProducers = BTreeMap<(String, i32), BTreeSet<i64>>;

/// The offsets of all groups in one partition of `__consumer_offsets`.
#[derive(Debug, Default)]
pub(crate) struct OffsetStore {
    committed: Groups,
    /// Offsets by producer id that take effect when the producer's transaction commits.
    pending: HashMap<i64, Groups>,
    /// Index of `pending` by group id. Contains no empty maps.
    pending_index: HashMap<Arc<str>, PendingProducers>,
}

/// The partitions of a group whose offsets an open transaction may change.
pub(crate) struct Unstable<'a> {
    producers: Option<&'a PendingProducers>,
}

impl Unstable<'_> {
    /// The empty set, for fetches that ignore open transactions.
    pub const NONE: Self = Self { producers: None };

    pub fn contains(&self, topic: &str, partition: i32) -> bool {
        let Some(producers) = self.producers else {
            return false;
        };

        // The lookup below copies the topic name, once for each partition of a request. A request
        // with a very long name and many partitions would make that expensive. No topic can have
        // such a name, so it has no offsets either.
        if topic.len() > TOPIC_NAME_LENGTH_MAX {
            return false;
        }

        producers.contains_key(&(topic.to_owned(), partition))
    }
}

impl OffsetStore {
    pub fn of_group(&self, group: &str) -> Option<&Topics> {
        self.committed.get(group)
    }

    /// Returns the number of committed offsets, without those of open transactions.
    pub fn count(&self) -> usize {
        self.committed
            .values()
            .flat_map(Topics::values)
            .map(Partitions::len)
            .sum()
    }

    pub fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&Committed> {
        self.committed.get(group)?.get(topic)?.get(&partition)
    }

    /// Returns whether the partition has an offset that a tombstone would remove.
    pub fn is_committed_or_pending(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.get(group, topic, partition).is_some() || self.is_unstable(group, topic, partition)
    }

    /// Returns whether an open transaction may change the offset of the partition.
    pub fn is_unstable(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.unstable(group).contains(topic, partition)
    }

    pub fn unstable(&self, group: &str) -> Unstable<'_> {
        Unstable {
            producers: self.pending_index.get(group),
        }
    }

    pub fn has_open_transactions(&self, group: &str) -> bool {
        self.pending_index.contains_key(group)
    }

    /// Stores an offset that takes effect immediately.
    pub fn commit(&mut self, key: OffsetCommitKey, committed: Committed) {
        insert_offset(&mut self.committed, key, committed);
    }

    /// Stores an offset that stays pending until the producer's transaction ends.
    pub fn commit_in_transaction(
        &mut self,
        producer_id: i64,
        key: OffsetCommitKey,
        committed: Committed,
    ) {
        let partitions = self.pending_index.entry(key.group.clone()).or_default();
        partitions
            .entry((key.topic.clone(), key.partition))
            .or_default()
            .insert(producer_id);

        let pending = self.pending.entry(producer_id).or_default();
        insert_offset(pending, key, committed);
    }

    /// Applies a tombstone: removes the committed and pending offsets of the partition.
    pub fn remove(&mut self, key: &OffsetCommitKey) {
        remove_offset(&mut self.committed, key);

        let producer_ids = self.remove_partition_from_index(key);
        for producer_id in producer_ids {
            if let Some(pending) = self.pending.get_mut(&producer_id) {
                remove_offset(pending, key);
            }
        }
    }

    /// Ends a transaction. If it was committed, its pending offsets take effect.
    ///
    /// The order of the offset records in the log decides, and not the position of the marker. If a
    /// regular commit was written between a transactional commit and its marker, the regular commit
    /// is newer and stays.
    pub fn end_transaction(&mut self, producer_id: i64, committed: bool) {
        let pending = self.pending.remove(&producer_id).unwrap_or_default();

        for (group, topics) in pending {
            for (topic, partitions) in topics {
                for (partition, offset) in partitions {
                    self.remove_producer_from_index(&group, &topic, partition, producer_id);
                    if committed {
                        self.commit_if_newer(&group, &topic, partition, offset);
                    }
                }
            }
        }
    }

    /// Stores the offset of a committed transaction, unless the current offset was written after
    /// it.
    fn commit_if_newer(
        &mut self,
        group: &Arc<str>,
        topic: &str,
        partition: i32,
        offset: Committed,
    ) {
        if let Some(current) = self.get(group, topic, partition)
            && current.record_offset >= offset.record_offset
        {
            return;
        }

        let key = OffsetCommitKey {
            group: group.clone(),
            topic: topic.to_owned(),
            partition,
        };
        self.commit(key, offset);
    }

    /// Returns the tombstones for all offsets of a group, including the pending ones.
    pub fn tombstones(&self, group: &str) -> Vec<Record> {
        let mut keys: BTreeSet<(&str, i32)> = BTreeSet::new();
        if let Some(topics) = self.committed.get(group) {
            for (topic, partitions) in topics {
                keys.extend(
                    partitions
                        .keys()
                        .map(|partition| (topic.as_str(), *partition)),
                );
            }
        }
        if let Some(pending) = self.pending_index.get(group) {
            keys.extend(
                pending
                    .keys()
                    .map(|(topic, partition)| (topic.as_str(), *partition)),
            );
        }

        keys.into_iter()
            .map(|(topic, partition)| tombstone(group, topic, partition))
            .collect()
    }

    /// Returns the tombstones for the committed and pending offsets of a deleted topic. Offsets
    /// without a topic id are matched by name. Offsets with another id belong to another topic with
    /// the same name, and are kept.
    pub fn tombstones_of_topic(&self, topic_id: Uuid, name: &str) -> Vec<Record> {
        let stores = std::iter::once(&self.committed).chain(self.pending.values());

        let mut keys = BTreeSet::new();
        for (group, topics) in stores.flatten() {
            for (partition, committed) in topics.get(name).into_iter().flatten() {
                if committed.topic_id.is_nil() || committed.topic_id == topic_id {
                    keys.insert((&**group, *partition));
                }
            }
        }

        keys.into_iter()
            .map(|(group, partition)| tombstone(group, name, partition))
            .collect()
    }

    /// Removes the index entry of a partition. Returns the producers that it listed.
    fn remove_partition_from_index(&mut self, key: &OffsetCommitKey) -> BTreeSet<i64> {
        let Some(partitions) = self.pending_index.get_mut(&key.group) else {
            return BTreeSet::new();
        };

        let producer_ids = partitions.remove(&(key.topic.clone(), key.partition));
        if partitions.is_empty() {
            self.pending_index.remove(&key.group);
        }
        producer_ids.unwrap_or_default()
    }

    /// Removes one producer from the index entry of a partition, and the entries that become empty.
    fn remove_producer_from_index(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        producer_id: i64,
    ) {
        let Some(partitions) = self.pending_index.get_mut(group) else {
            return;
        };
        let key = (topic.to_owned(), partition);
        let Some(producers) = partitions.get_mut(&key) else {
            return;
        };
        debug_assert!(
            !producers.is_empty(),
            "an empty entry would keep the partition unstable"
        );

        producers.remove(&producer_id);
        if producers.is_empty() {
            partitions.remove(&key);
        }
        if partitions.is_empty() {
            self.pending_index.remove(group);
        }
    }
}

pub(crate) fn tombstone(group: &str, topic: &str, partition: i32) -> Record {
    let key = OffsetCommitKey {
        group: group.into(),
        topic: topic.to_owned(),
        partition,
    };
    Record::OffsetCommit(key, None)
}

fn insert_offset(groups: &mut Groups, key: OffsetCommitKey, committed: Committed) {
    let topics = groups.entry(key.group).or_default();
    let partitions = topics.entry(key.topic).or_default();
    partitions.insert(key.partition, committed);
}

/// Removes an offset, and the maps that become empty.
fn remove_offset(groups: &mut Groups, key: &OffsetCommitKey) {
    let Some(topics) = groups.get_mut(&key.group) else {
        return;
    };

    if let Some(partitions) = topics.get_mut(&key.topic) {
        partitions.remove(&key.partition);
        if partitions.is_empty() {
            topics.remove(&key.topic);
        }
    }

    if topics.is_empty() {
        groups.remove(&key.group);
    }
}
