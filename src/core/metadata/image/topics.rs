//! Topics and their partition states.
//!
//! [`Topics`] also maintains indexes, so that the controller finds colliding names, offline
//! partitions and the replicas of a broker without reading every partition.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ottla_base::Uuid;
use ottla_base::ids::DIRECTORY_MIGRATING;

use super::ImageError;
use super::replica_index::{ReplicaCounts, ReplicaIndex};
use crate::delta::Delta;
use crate::features::MetadataVersion;
use crate::records::{
    ClearElrRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
};

/// Value of `leader` in a partition without a leader.
pub const NO_LEADER: i32 = -1;
/// Value of `leader` in a change record that keeps the leader.
pub const NO_LEADER_CHANGE: i32 = -2;
/// The leader was elected cleanly or has completed its recovery.
pub const RECOVERED: i8 = 0;
/// The leader was elected uncleanly and has not reported its recovery yet.
pub const RECOVERING: i8 = 1;
/// Value of `leader_recovery_state` in a change record that keeps the state.
const NO_RECOVERY_CHANGE: i8 = -1;

/// All topics, by id and by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topics {
    by_id: OrdMap<Uuid, Arc<Topic>>,
    ids: OrdMap<Arc<str>, Uuid>,

    /// Topic names that contain `.` or `_`, sorted by metric name.
    metric_names: OrdSet<MetricName>,
    /// Number of partitions that are offline or being reassigned, for each topic that has any.
    offline_or_reassigning: OrdMap<Arc<str>, usize>,
    replica_counts: ReplicaCounts,
}

/// Topic name that is sorted by its metric name, in which `.` and `_` are the same character. Kafka
/// does not allow two topics with the same metric name, such as `a.b` and `a_b`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MetricName(Arc<str>);

impl MetricName {
    /// Returns the bytes of the name, with `_` in place of `.`.
    fn unified(&self) -> impl Iterator<Item = u8> {
        self.0
            .bytes()
            .map(|byte| if byte == b'.' { b'_' } else { byte })
    }
}

impl Ord for MetricName {
    fn cmp(&self, other: &Self) -> Ordering {
        // A test counts the comparisons, to show that a search does not scan all names.
        #[cfg(test)]
        tests::COMPARISONS.set(tests::COMPARISONS.get() + 1);

        let by_metric = self.unified().cmp(other.unified());
        by_metric.then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for MetricName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A topic and its partitions, by index.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    pub name: Arc<str>,
    pub id: Uuid,
    pub partitions: OrdMap<i32, Arc<Partition>>,
    replicas: ReplicaIndex,
}

impl Topic {
    /// Returns the partitions that have the broker in their replicas, their ISR or their ELR, in
    /// ascending order.
    pub fn partitions_on(&self, broker_id: i32) -> impl Iterator<Item = (&i32, &Arc<Partition>)> {
        let indexes = self.replicas.partitions_on(broker_id);
        indexes.filter_map(|index| self.partitions.get_key_value(&index))
    }
}

/// Replicas, ISR, ELR and leader of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// The first replica is the preferred leader.
    pub replicas: Vec<i32>,
    /// The log directory of each replica, in the order of `replicas`.
    pub directories: Vec<Uuid>,

    pub isr: Vec<i32>,
    /// Replicas that the current reassignment removes. They are still in `replicas`.
    pub removing: Vec<i32>,
    /// Replicas that the current reassignment adds. They are already in `replicas`.
    pub adding: Vec<i32>,
    /// Replicas outside the ISR that have all committed records (KIP-966).
    pub elr: Vec<i32>,
    /// Despite its name, the last known leader, as the only element. It is the fallback for an
    /// election if the ISR and the ELR are empty.
    pub last_known_elr: Vec<i32>,

    /// Broker id, or [`NO_LEADER`].
    pub leader: i32,
    /// [`RECOVERED`] or [`RECOVERING`].
    pub leader_recovery: i8,
    pub leader_epoch: i32,
    /// Increases with every change of this state.
    pub partition_epoch: i32,
}

impl Topics {
    /// Returns the number of brokers that have replicas.
    pub(super) fn broker_count(&self) -> usize {
        self.replica_counts.broker_count()
    }

    pub fn by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_id.get(self.ids.get(name)?)
    }

    /// Returns the existing topic, if any, whose name differs from `name` only in `.` and `_`.
    pub fn colliding(&self, name: &str) -> Option<&str> {
        // Start the search at the name without `_`, which is sorted first among all topic names
        // with the same metric name.
        let first = MetricName(name.replace('_', ".").into());
        let next = self.metric_names.range(first.clone()..).next()?;

        let collides = next.unified().eq(first.unified());
        collides.then_some(&*next.0)
    }

    /// Returns all topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.ids.iter().filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Returns the topics from this name on, sorted by name.
    pub fn from(&self, name: &str) -> impl Iterator<Item = &Arc<Topic>> {
        let range = (Bound::Included(name), Bound::Unbounded);
        self.ids
            .range::<_, str>(range)
            .filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Returns the topics with a partition that has no leader, has an empty ISR, or is being
    /// reassigned, sorted by name. The cost does not depend on the number of other topics.
    pub fn offline_or_reassigning(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.offline_or_reassigning
            .keys()
            .filter_map(|name| self.by_name(name))
    }

    /// Like [`Topic::partitions_on`], for all topics and in no particular order.
    pub fn partitions_on(&self, broker_id: i32) -> impl Iterator<Item = &Arc<Partition>> {
        self.by_id
            .values()
            .flat_map(move |topic| topic.partitions_on(broker_id))
            .map(|(_, partition)| partition)
    }

    /// Returns the number of replicas on a broker.
    pub fn replica_count(&self, broker_id: i32) -> usize {
        self.replica_counts.get(broker_id)
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn create(
        &mut self,
        record: &TopicRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        let has_name = self.ids.contains_key(record.name.as_str());
        if has_name || self.by_id.contains_key(&record.topic_id) {
            return Err(ImageError::DuplicateTopic(record.name.clone()));
        }

        let name: Arc<str> = record.name.as_str().into();
        let topic = Topic {
            name: Arc::clone(&name),
            id: record.topic_id,
            partitions: OrdMap::new(),
            replicas: ReplicaIndex::default(),
        };

        if name.contains(['.', '_']) {
            self.metric_names.insert(MetricName(Arc::clone(&name)));
        }
        self.ids.insert(name, record.topic_id);
        self.by_id.insert(record.topic_id, Arc::new(topic));
        debug_assert_eq!(self.ids.len(), self.by_id.len());

        delta.topic_created(record.topic_id);
        Ok(())
    }

    /// Removes the topic and returns its name.
    pub(super) fn remove(
        &mut self,
        record: &RemoveTopicRecord,
        delta: &mut Delta,
    ) -> Result<Arc<str>, ImageError> {
        let Some(topic) = self.by_id.remove(&record.topic_id) else {
            return Err(ImageError::UnknownTopic {
                record: "RemoveTopicRecord",
                topic_id: record.topic_id,
            });
        };

        let name = Arc::clone(&topic.name);
        self.ids.remove(&name);
        self.replica_counts.remove_topic(&topic.replicas);
        self.offline_or_reassigning.remove(&name);
        self.metric_names.remove(&MetricName(Arc::clone(&name)));
        debug_assert_eq!(self.ids.len(), self.by_id.len());

        delta.topic_deleted(topic);
        Ok(name)
    }

    /// Adds a partition, or replaces its whole state.
    pub(super) fn put_partition(
        &mut self,
        record: &PartitionRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        let topic = topic_mut(&mut self.by_id, record.topic_id, "PartitionRecord")?;
        let name = Arc::clone(&topic.name);
        let partition = Arc::new(Partition::from(record));
        let is_counted = partition.is_offline_or_reassigning();

        topic
            .replicas
            .update(record.partition_id, &partition, &mut self.replica_counts);
        let replaced = topic.partitions.insert(record.partition_id, partition);
        let was_counted = replaced.is_some_and(|replaced| replaced.is_offline_or_reassigning());

        self.count_offline_or_reassigning(&name, was_counted, is_counted);
        delta.partition_changed(record.topic_id, record.partition_id);
        Ok(())
    }

    pub(super) fn change_partition(
        &mut self,
        record: &PartitionChangeRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        let topic = topic_mut(&mut self.by_id, record.topic_id, "PartitionChangeRecord")?;
        let name = Arc::clone(&topic.name);
        let partition = topic
            .partitions
            .get_mut(&record.partition_id)
            .ok_or_else(|| ImageError::UnknownPartition {
                record: "PartitionChangeRecord",
                topic: name.to_string(),
                partition: record.partition_id,
            })?;

        let was_counted = partition.is_offline_or_reassigning();
        Arc::make_mut(partition).change(record);
        topic
            .replicas
            .update(record.partition_id, partition, &mut self.replica_counts);
        let is_counted = partition.is_offline_or_reassigning();

        self.count_offline_or_reassigning(&name, was_counted, is_counted);
        delta.partition_changed(record.topic_id, record.partition_id);
        Ok(())
    }

    /// Updates the count of a topic after one of its partitions has changed.
    fn count_offline_or_reassigning(
        &mut self,
        topic: &Arc<str>,
        was_counted: bool,
        is_counted: bool,
    ) {
        if was_counted == is_counted {
            return;
        }

        let count = self
            .offline_or_reassigning
            .entry(Arc::clone(topic))
            .or_default();
        if is_counted {
            *count += 1;
        } else {
            debug_assert!(*count > 0, "the partition must have been counted");
            *count -= 1;
        }
        if *count == 0 {
            self.offline_or_reassigning.remove(topic);
        }
    }

    /// Clears the ELRs and last known leaders of one topic, or of all if the record names none.
    pub(super) fn clear_elr(
        &mut self,
        record: &ClearElrRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        if record.topic_name.is_empty() {
            let ids: Vec<Uuid> = self.by_id.keys().copied().collect();
            for id in ids {
                self.clear_elr_of(id, delta)?;
            }
            return Ok(());
        }

        match self.ids.get(record.topic_name.as_str()) {
            Some(id) => self.clear_elr_of(*id, delta),
            // The topic may already be deleted, because ClearElrRecord and RemoveTopicRecord can be
            // in either order.
            None => Ok(()),
        }
    }

    fn clear_elr_of(&mut self, id: Uuid, delta: &mut Delta) -> Result<(), ImageError> {
        let topic = topic_mut(&mut self.by_id, id, "ClearElrRecord")?;
        let with_elr: Vec<i32> = topic
            .partitions
            .iter()
            .filter(|(_, state)| !state.elr.is_empty() || !state.last_known_elr.is_empty())
            .map(|(index, _)| *index)
            .collect();

        // Apply it as a regular change: Apache Kafka also increases the partition epoch here.
        let change = PartitionChangeRecord {
            eligible_leader_replicas: Some(Vec::new()),
            last_known_elr: Some(Vec::new()),
            ..PartitionChangeRecord::default()
        };
        for index in with_elr {
            if let Some(partition) = topic.partitions.get_mut(&index) {
                Arc::make_mut(partition).change(&change);
                topic
                    .replicas
                    .update(index, partition, &mut self.replica_counts);
                delta.partition_changed(id, index);
            }
        }
        Ok(())
    }
}

/// Returns a topic for modification, and copies it first if another image shares it. `record` is
/// the name of the record type, for the error.
fn topic_mut<'a>(
    topics: &'a mut OrdMap<Uuid, Arc<Topic>>,
    topic_id: Uuid,
    record: &'static str,
) -> Result<&'a mut Topic, ImageError> {
    let topic = topics.get_mut(&topic_id).map(Arc::make_mut);
    topic.ok_or(ImageError::UnknownTopic { record, topic_id })
}

impl Partition {
    pub fn has_leader(&self) -> bool {
        self.leader != NO_LEADER
    }

    /// Returns whether the ISR and the ELR are empty, so that no replica is known to have all
    /// committed records.
    pub fn lacks_eligible_replicas(&self) -> bool {
        self.isr.is_empty() && self.elr.is_empty()
    }

    pub fn preferred_leader(&self) -> i32 {
        self.replicas.first().copied().unwrap_or(NO_LEADER)
    }

    pub fn is_reassigning(&self) -> bool {
        !self.removing.is_empty() || !self.adding.is_empty()
    }

    fn is_offline_or_reassigning(&self) -> bool {
        !self.has_leader() || self.isr.is_empty() || self.is_reassigning()
    }

    /// Returns the log directory of the broker's replica.
    pub fn directory_of(&self, broker_id: i32) -> Option<Uuid> {
        let position = self.replicas.iter().position(|id| *id == broker_id)?;
        self.directories.get(position).copied()
    }

    /// Applies a change. Every change starts a new partition epoch; a change with a leader also
    /// starts a new leader epoch.
    pub fn change(&mut self, record: &PartitionChangeRecord) {
        let update = |field: &mut Vec<i32>, value: &Option<Vec<i32>>| {
            if let Some(value) = value {
                field.clone_from(value);
            }
        };
        update(&mut self.isr, &record.isr);
        update(&mut self.replicas, &record.replicas);
        update(&mut self.removing, &record.removing_replicas);
        update(&mut self.adding, &record.adding_replicas);
        update(&mut self.elr, &record.eligible_leader_replicas);
        update(&mut self.last_known_elr, &record.last_known_elr);

        // Version 0 of the record has no directories, but each replica needs an entry.
        if let Some(directories) = &record.directories {
            self.directories.clone_from(directories);
        }
        self.directories
            .resize(self.replicas.len(), DIRECTORY_MIGRATING);

        if record.leader_recovery_state != NO_RECOVERY_CHANGE {
            self.leader_recovery = record.leader_recovery_state;
        }
        if record.leader != NO_LEADER_CHANGE {
            self.leader = record.leader;
            self.leader_epoch = self.leader_epoch.saturating_add(1);
        }
        self.partition_epoch = self.partition_epoch.saturating_add(1);
    }

    pub fn to_record(
        &self,
        topic_id: Uuid,
        partition_id: i32,
        version: MetadataVersion,
    ) -> PartitionRecord {
        // An empty list is written as null, which omits the tagged field.
        let elr = |ids: &[i32]| (version.has_elr() && !ids.is_empty()).then(|| ids.to_vec());

        PartitionRecord {
            partition_id,
            topic_id,
            replicas: self.replicas.clone(),
            isr: self.isr.clone(),
            removing_replicas: self.removing.clone(),
            adding_replicas: self.adding.clone(),
            leader: self.leader,
            leader_recovery_state: self.leader_recovery,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            directories: self.directories.clone(),
            eligible_leader_replicas: elr(&self.elr),
            last_known_elr: elr(&self.last_known_elr),
        }
    }
}

impl From<&PartitionRecord> for Partition {
    fn from(record: &PartitionRecord) -> Self {
        // Version 0 of the record has no directories, but each replica needs an entry.
        let mut directories = record.directories.clone();
        directories.resize(record.replicas.len(), DIRECTORY_MIGRATING);

        Self {
            replicas: record.replicas.clone(),
            directories,
            isr: record.isr.clone(),
            removing: record.removing_replicas.clone(),
            adding: record.adding_replicas.clone(),
            elr: record.eligible_leader_replicas.clone().unwrap_or_default(),
            last_known_elr: record.last_known_elr.clone().unwrap_or_default(),
            leader: record.leader,
            leader_recovery: record.leader_recovery_state,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ottla_base::Uuid;

    use crate::records::{
        ClearElrRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
    };
    use crate::replay::Replay;
    use crate::{Delta, Image, Record};

    thread_local! {
        /// Number of comparisons between metric names.
        pub(super) static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn colliding_names_are_found_without_a_scan() {
        let mut image = Image::empty();
        let id = |number: usize| Uuid::from_u128(number as u128 + 1);
        let names = (0..10_000).map(|number| format!("a.{number}_b.{}", number % 7));
        let names: Vec<String> = names.chain(["plain".to_owned()]).collect();
        for (number, name) in names.iter().enumerate() {
            let name = name.clone();
            let topic_id = id(number);
            let record = TopicRecord { name, topic_id }.into();
            image.apply(&record, 1, &mut Delta::default()).unwrap();
        }

        COMPARISONS.set(0);
        assert_eq!(image.topics.colliding("a_9999.b_3"), Some("a.9999_b.3"));
        assert_eq!(image.topics.colliding("a_9999.b_4"), None);
        assert_eq!(image.topics.colliding("z.z"), None);
        let comparisons = COMPARISONS.get();
        assert!((1..200).contains(&comparisons), "{comparisons}");

        let removal = RemoveTopicRecord { topic_id: id(9999) }.into();
        image.apply(&removal, 1, &mut Delta::default()).unwrap();
        assert_eq!(image.topics.colliding("a_9999.b_3"), None);
    }

    #[test]
    fn a_topic_is_listed_while_any_partition_is_offline_or_reassigning() {
        let mut image = Image::empty();
        let put = |partition_id, leader| {
            PartitionRecord {
                partition_id,
                leader,
                isr: vec![1],
                ..PartitionRecord::default()
            }
            .into()
        };
        let change = |partition_id, isr: &[i32], adding: &[i32]| {
            PartitionChangeRecord {
                partition_id,
                isr: Some(isr.to_vec()),
                adding_replicas: Some(adding.to_vec()),
                ..PartitionChangeRecord::default()
            }
            .into()
        };

        // Each step has a record, and the number of listed topics after it.
        let steps: [(Record, usize); 10] = [
            (TopicRecord::default().into(), 0),
            (put(0, 1), 0),
            // Partition 1 has no leader.
            (put(1, super::NO_LEADER), 1),
            // Partition 0 starts a reassignment, which remains when partition 1 gets a leader.
            (change(0, &[1], &[2]), 1),
            (put(1, 1), 1),
            // The reassignment ends with an empty ISR, which then recovers.
            (change(0, &[], &[]), 1),
            (change(0, &[1], &[]), 0),
            // The topic is deleted with an empty ISR. A new one does not inherit its count.
            (change(1, &[], &[]), 1),
            (RemoveTopicRecord::default().into(), 0),
            (TopicRecord::default().into(), 0),
        ];

        for (record, listed) in steps {
            image.apply(&record, 1, &mut Delta::default()).unwrap();
            assert_eq!(
                image.topics.offline_or_reassigning().count(),
                listed,
                "{record:?}"
            );
        }
    }

    #[test]
    fn cleared_elrs_are_a_change_of_the_partition() {
        let mut replay = Replay::new(Image::default());
        let partition = |partition_id, elr: &[i32]| PartitionRecord {
            partition_id,
            replicas: vec![1, 2],
            isr: vec![1],
            leader: 1,
            eligible_leader_replicas: Some(elr.to_vec()),
            partition_epoch: 5,
            ..PartitionRecord::default()
        };
        let topic = TopicRecord {
            name: "t".into(),
            ..TopicRecord::default()
        };
        let clear = ClearElrRecord {
            topic_name: "t".into(),
        };
        let records: [Record; 4] = [
            topic.into(),
            partition(0, &[2]).into(),
            partition(1, &[]).into(),
            clear.into(),
        ];

        for (offset, record) in (0..).zip(&records) {
            replay.apply(record, offset, 1).unwrap();
        }

        let epoch_of = |partition| {
            replay
                .image()
                .partition("t", partition)
                .unwrap()
                .partition_epoch
        };
        assert_eq!((epoch_of(0), epoch_of(1)), (6, 5));
        assert!(replay.image().partition("t", 0).unwrap().elr.is_empty());
    }
}
