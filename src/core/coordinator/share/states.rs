//! Partitions for which a share group has a state, and those whose state is being initialized or
//! deleted.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::Uuid;

use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::records::{ShareGroupStatePartitionMetadataValue, ShareTopic, ShareTopicPartitions};

/// Kafka's placeholder for the name of a topic that does not exist.
const UNKNOWN_TOPIC: &str = "<UNKNOWN>";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct States {
    pub initializing: NamedTopics,
    pub initialized: NamedTopics,
    pub deleting: BTreeSet<Uuid>,
    /// Time when the record was replayed. Initializations that have been pending for too long are
    /// retried.
    pub known_since_ms: i64,
}

/// Topics with the names that they had when the record was written.
pub type NamedTopics = BTreeMap<Uuid, TopicStates>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicStates {
    pub name: String,
    pub partitions: BTreeSet<i32>,
}

impl States {
    pub fn from_record(value: ShareGroupStatePartitionMetadataValue, known_since_ms: i64) -> Self {
        let topicwise = |topics: Vec<ShareTopicPartitions>| {
            let topics = topics.into_iter().map(|topic| {
                let states = TopicStates {
                    name: topic.topic_name,
                    partitions: topic.partitions.into_iter().collect(),
                };
                (topic.topic_id, states)
            });
            topics.collect()
        };
        Self {
            initializing: topicwise(value.initializing_topics),
            initialized: topicwise(value.initialized_topics),
            deleting: value
                .deleting_topics
                .iter()
                .map(|topic| topic.topic_id)
                .collect(),
            known_since_ms,
        }
    }

    pub fn to_record(&self, topics: &Topics) -> ShareGroupStatePartitionMetadataValue {
        let topicwise = |states: &NamedTopics| {
            let states = states
                .iter()
                .map(|(topic_id, states)| ShareTopicPartitions {
                    topic_id: *topic_id,
                    topic_name: states.name.clone(),
                    partitions: states.partitions.iter().copied().collect(),
                });
            states.collect()
        };
        let deleting = self.deleting.iter().map(|topic_id| ShareTopic {
            topic_id: *topic_id,
            topic_name: name_of(*topic_id, topics),
        });
        ShareGroupStatePartitionMetadataValue {
            initializing_topics: topicwise(&self.initializing),
            initialized_topics: topicwise(&self.initialized),
            deleting_topics: deleting.collect(),
        }
    }

    pub fn assignable(&self) -> Partitions {
        partitions(&self.initialized)
    }

    /// Returns whether the partition has a state. With `counts_initializing`, a pending
    /// initialization counts as well.
    pub fn has_state(&self, topic: Uuid, partition: i32, counts_initializing: bool) -> bool {
        let has = |states: &NamedTopics| {
            let of_topic = states.get(&topic);
            of_topic.is_some_and(|of_topic| of_topic.partitions.contains(&partition))
        };
        has(&self.initialized) || (counts_initializing && has(&self.initializing))
    }

    pub fn start_initialization(&mut self, partitions: &Partitions, topics: &Topics) {
        add(&mut self.initializing, partitions, topics);
        self.deleting
            .retain(|topic| !partitions.contains_key(topic));
    }

    pub fn finish(&mut self, finished: &Partitions, topics: &Topics) {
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

    /// Removes topics. Returns whether any of them had a state.
    pub fn remove_topics(&mut self, topics: &BTreeSet<Uuid>) -> bool {
        let before = self.clone();
        self.initializing.retain(|topic, _| !topics.contains(topic));
        self.initialized.retain(|topic, _| !topics.contains(topic));
        self.deleting.retain(|topic| !topics.contains(topic));
        *self != before
    }
}

pub fn partitions(states: &NamedTopics) -> Partitions {
    let states = states
        .iter()
        .filter(|(_, states)| !states.partitions.is_empty());
    states
        .map(|(topic, states)| (*topic, states.partitions.clone()))
        .collect()
}

/// Returns all partitions of a topic.
pub fn all_of(topic: Uuid, topics: &Topics) -> BTreeSet<i32> {
    (0..topics.partition_count(topic)).collect()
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
