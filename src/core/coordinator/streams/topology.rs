//! Topology of a Kafka Streams application, as its members send it when they join.
//!
//! A topology consists of *subtopologies* (KIP-1071). Each reads *source* topics, which the user
//! creates, and *repartition* topics, which other subtopologies write. It stores its state in
//! *changelog* topics. A *copartition group* lists inputs that need equal partition counts.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::HeartbeatError;
use crate::records::{InternalTopic, StreamsGroupTopologyValue, Subtopology};

/// The subtopologies of an application, with the topics that they read and write.
#[derive(Clone, Debug, PartialEq)]
pub struct Topology {
    /// Version of the topology, which the application sets.
    pub epoch: i32,
    /// By subtopology id.
    pub subtopologies: BTreeMap<String, Subtopology>,
}

impl Topology {
    pub fn from_record(value: StreamsGroupTopologyValue) -> Self {
        let subtopologies = value
            .subtopologies
            .into_iter()
            .map(|subtopology| (subtopology.subtopology_id.clone(), subtopology))
            .collect();

        Self {
            epoch: value.epoch,
            subtopologies,
        }
    }

    /// Returns all topics that tasks read from or store data in. Topics that the application only
    /// writes to are not included.
    pub fn required_topics(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.values().flat_map(|subtopology| {
            let changelogs = subtopology.state_changelog_topics.iter();
            input_topics(subtopology).chain(changelogs.map(|topic| topic.name.as_str()))
        })
    }

    /// Returns the first subtopology that reads each topic, by topic name.
    pub fn readers(&self) -> BTreeMap<&str, &Subtopology> {
        let mut readers = BTreeMap::new();
        for subtopology in self.subtopologies.values() {
            for topic in input_topics(subtopology) {
                readers.entry(topic).or_insert(subtopology);
            }
        }
        readers
    }

    /// Returns the repartition topics that subtopologies read, once for each reader.
    pub fn repartition_topics(&self) -> impl Iterator<Item = &InternalTopic> {
        self.subtopologies
            .values()
            .flat_map(|subtopology| &subtopology.repartition_source_topics)
    }
}

/// Returns the input topics of a subtopology: source topics and repartition topics.
pub fn input_topics(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let sources = subtopology.source_topics.iter().map(String::as_str);
    let repartition = subtopology
        .repartition_source_topics
        .iter()
        .map(|topic| topic.name.as_str());
    sources.chain(repartition)
}

/// Checks the requirements for a valid topology that do not depend on the existing topics.
pub fn check(value: &StreamsGroupTopologyValue) -> Result<(), HeartbeatError> {
    // Reject a negative epoch: Kafka cannot load a `__consumer_offsets` partition that contains
    // one, which makes all groups of the partition unavailable.
    if value.epoch < 0 {
        let message = format!("Invalid topology epoch {}.", value.epoch);
        return Err(HeartbeatError::topology(message));
    }

    let mut ids = BTreeSet::new();
    for subtopology in &value.subtopologies {
        let id = &subtopology.subtopology_id;
        if !ids.insert(id) {
            let message = format!("Subtopology {id} appears twice.");
            return Err(HeartbeatError::topology(message));
        }

        check_distinct(&subtopology.state_changelog_topics)?;
        check_distinct(&subtopology.repartition_source_topics)?;
        check_copartition_groups(subtopology)?;
        check_partition_counts(subtopology)?;
    }
    Ok(())
}

/// Rejects a repeated topic or topic config, with which Kafka cannot configure the topology.
fn check_distinct(topics: &[InternalTopic]) -> Result<(), HeartbeatError> {
    let mut names = BTreeSet::new();
    for topic in topics {
        let name = &topic.name;
        if !names.insert(name) {
            let message = format!("Topic {name} appears twice.");
            return Err(HeartbeatError::topology(message));
        }

        let keys: BTreeSet<_> = topic.topic_configs.iter().map(|pair| &pair.key).collect();
        if keys.len() < topic.topic_configs.len() {
            let message = format!("A config of topic {name} appears twice.");
            return Err(HeartbeatError::topology(message));
        }
    }
    Ok(())
}

/// Checks that the indexes in the copartition groups refer to topics of the subtopology.
fn check_copartition_groups(subtopology: &Subtopology) -> Result<(), HeartbeatError> {
    let id = &subtopology.subtopology_id;
    let source_count = subtopology.source_topics.len();
    let repartition_count = subtopology.repartition_source_topics.len();

    for group in &subtopology.copartition_groups {
        let is_valid = are_in_bounds(&group.source_topics, source_count)
            && are_in_bounds(&group.repartition_source_topics, repartition_count);
        if !is_valid {
            let message = format!("Subtopology {id} has a copartition group with unknown topics.");
            return Err(HeartbeatError::topology(message));
        }
    }
    Ok(())
}

fn are_in_bounds(indexes: &[i16], len: usize) -> bool {
    indexes
        .iter()
        .all(|index| usize::try_from(*index).is_ok_and(|index| index < len))
}

/// Checks the partition counts that the application sets for internal topics; 0 means unset.
fn check_partition_counts(subtopology: &Subtopology) -> Result<(), HeartbeatError> {
    // A changelog topic always has one partition per task, so the application cannot choose.
    for topic in &subtopology.state_changelog_topics {
        if topic.partitions != 0 {
            let message = format!(
                "The number of partitions of a changelog topic cannot be set, but {} has {}.",
                topic.name, topic.partitions
            );
            return Err(HeartbeatError::topology(message));
        }
    }

    for topic in &subtopology.repartition_source_topics {
        if topic.partitions < 0 {
            let message = format!(
                "{} cannot have {} partitions.",
                topic.name, topic.partitions
            );
            return Err(HeartbeatError::topology(message));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::InternalTopic;

    fn topology(epoch: i32, repartitioned: i32) -> StreamsGroupTopologyValue {
        let topic = InternalTopic {
            name: "r".to_owned(),
            partitions: repartitioned,
            ..InternalTopic::default()
        };
        StreamsGroupTopologyValue {
            epoch,
            subtopologies: vec![Subtopology {
                repartition_source_topics: vec![topic],
                ..Subtopology::default()
            }],
        }
    }

    #[test]
    fn topologies_that_kafka_rejects_are_rejected() {
        assert_eq!(check(&topology(0, 0)), Ok(()));
        assert!(check(&topology(-1, 0)).is_err());
        assert!(check(&topology(0, -1)).is_err());
    }
}
