//! Partitions for which a share group has a state, and those whose state is being initialized or
//! deleted.
//!
//! A *state* is the start offset of the group in one partition, and the delivery states of the
//! records after it (KIP-932). The share coordinator stores it. The group only tracks the progress
//! of the requests to that coordinator, so that it can repeat those that did not complete.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::Uuid;

use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::records::{ShareGroupStatePartitionMetadataValue, ShareTopic, ShareTopicPartitions};

/// Kafka's placeholder for the name of a topic that does not exist.
const UNKNOWN_TOPIC: &str = "<UNKNOWN>";

/// The group's view of its states in the share coordinator, as stored in the record
/// ShareGroupStatePartitionMetadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct States {
    pub initializing: NamedTopics,
    pub initialized: NamedTopics,
    pub deleting: BTreeSet<Uuid>,
    /// Time when the record was replayed. Initializations that have been pending for too long are
    /// retried.
    pub replayed_at_ms: i64,
}

/// Topics with the names that they had when the record was written.
pub type NamedTopics = BTreeMap<Uuid, TopicStates>;

/// The partitions of one topic in [`States`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicStates {
    pub name: String,
    pub partitions: BTreeSet<i32>,
}

impl States {
    pub fn from_record(value: ShareGroupStatePartitionMetadataValue, replayed_at_ms: i64) -> Self {
        Self {
            initializing: topics_from_record(value.initializing_topics),
            initialized: topics_from_record(value.initialized_topics),
            deleting: value
                .deleting_topics
                .iter()
                .map(|topic| topic.topic_id)
                .collect(),
            replayed_at_ms,
        }
    }

    pub fn to_record(&self, topics: &Topics) -> ShareGroupStatePartitionMetadataValue {
        let deleting = self.deleting.iter().map(|topic_id| ShareTopic {
            topic_id: *topic_id,
            topic_name: name_of(*topic_id, topics),
        });

        ShareGroupStatePartitionMetadataValue {
            initializing_topics: topics_to_record(&self.initializing),
            initialized_topics: topics_to_record(&self.initialized),
            deleting_topics: deleting.collect(),
        }
    }

    pub fn is_initialized(&self, topic: Uuid, partition: i32) -> bool {
        contains(&self.initialized, topic, partition)
    }

    pub fn is_initializing(&self, topic: Uuid, partition: i32) -> bool {
        contains(&self.initializing, topic, partition)
    }

    /// Marks partitions as initializing. This supersedes a pending deletion of their topics.
    pub fn start_initialization(&mut self, partitions: &Partitions, topics: &Topics) {
        add(&mut self.initializing, partitions, topics);
        self.deleting
            .retain(|topic| !partitions.contains_key(topic));
    }

    /// Marks partitions as initialized, so that they can be assigned.
    pub fn finish_initialization(&mut self, finished: &Partitions, topics: &Topics) {
        add(&mut self.initialized, finished, topics);
        self.cancel_initialization(finished);
    }

    /// Removes partitions from the pending initializations.
    pub fn cancel_initialization(&mut self, cancelled: &Partitions) {
        for (topic, partitions) in cancelled {
            if let Some(states) = self.initializing.get_mut(topic) {
                states
                    .partitions
                    .retain(|partition| !partitions.contains(partition));
            }
        }

        self.initializing
            .retain(|_, states| !states.partitions.is_empty());
    }

    /// Removes topics from the pending deletions.
    pub fn finish_deletion(&mut self, deleted: &BTreeSet<Uuid>) {
        self.deleting.retain(|topic| !deleted.contains(topic));
    }

    /// Removes topics. Returns whether any of them had a state.
    pub fn remove_topics(&mut self, topics: &BTreeSet<Uuid>) -> bool {
        let before = self.clone();

        self.initializing.retain(|topic, _| !topics.contains(topic));
        self.initialized.retain(|topic, _| !topics.contains(topic));
        self.deleting.retain(|topic| !topics.contains(topic));

        *self != before
    }
}

/// Returns the partitions without the topic names. Topics without partitions are omitted.
pub fn partitions(states: &NamedTopics) -> Partitions {
    states
        .iter()
        .filter(|(_, states)| !states.partitions.is_empty())
        .map(|(topic, states)| (*topic, states.partitions.clone()))
        .collect()
}

/// Returns all partitions of a topic.
pub fn all_partitions(topic: Uuid, topics: &Topics) -> BTreeSet<i32> {
    (0..topics.partition_count(topic)).collect()
}

fn topics_from_record(topics: Vec<ShareTopicPartitions>) -> NamedTopics {
    let mut named = NamedTopics::new();
    for topic in topics {
        let states = TopicStates {
            name: topic.topic_name,
            partitions: topic.partitions.into_iter().collect(),
        };
        named.insert(topic.topic_id, states);
    }
    named
}

fn topics_to_record(topics: &NamedTopics) -> Vec<ShareTopicPartitions> {
    topics
        .iter()
        .map(|(topic_id, states)| ShareTopicPartitions {
            topic_id: *topic_id,
            topic_name: states.name.clone(),
            partitions: states.partitions.iter().copied().collect(),
        })
        .collect()
}

fn contains(states: &NamedTopics, topic: Uuid, partition: i32) -> bool {
    states
        .get(&topic)
        .is_some_and(|states| states.partitions.contains(&partition))
}

fn add(states: &mut NamedTopics, added: &Partitions, topics: &Topics) {
    for (topic, partitions) in added {
        let states = states.entry(*topic).or_default();
        states.name = name_of(*topic, topics);
        states.partitions.extend(partitions);
    }
}

fn name_of(topic: Uuid, topics: &Topics) -> String {
    let name = topics.by_id(topic).map(|topic| &*topic.name);
    name.unwrap_or(UNKNOWN_TOPIC).to_owned()
}
