//! Topology of a Kafka Streams application, as its members send it when they join.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::HeartbeatError;
use crate::records::{InternalTopic, StreamsGroupTopologyValue, Subtopology};

#[derive(Clone, Debug, PartialEq)]
pub struct Topology {
    pub epoch: i32,
    /// By subtopology id.
    pub subtopologies: BTreeMap<String, Subtopology>,
}

impl Topology {
    pub fn from_record(value: StreamsGroupTopologyValue) -> Self {
        let subtopologies = value.subtopologies.into_iter();
        Self {
            epoch: value.epoch,
            subtopologies: subtopologies
                .map(|one| (one.subtopology_id.clone(), one))
                .collect(),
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

    pub fn repartition_topics(&self) -> impl Iterator<Item = &InternalTopic> {
        self.subtopologies
            .values()
            .flat_map(|subtopology| &subtopology.repartition_source_topics)
    }
}

/// Returns the input topics of a subtopology: source topics and repartition topics.
pub fn input_topics(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let repartitioned = subtopology.repartition_source_topics.iter();
    subtopology
        .source_topics
        .iter()
        .map(String::as_str)
        .chain(repartitioned.map(|topic| topic.name.as_str()))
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
            return Err(HeartbeatError::topology(format!(
                "Subtopology {id} appears twice."
            )));
        }
        let is_known = |positions: &[i16], count: usize| {
            positions
                .iter()
                .all(|position| usize::try_from(*position).is_ok_and(|position| position < count))
        };
        let are_known = subtopology.copartition_groups.iter().all(|group| {
            is_known(&group.source_topics, subtopology.source_topics.len())
                && is_known(
                    &group.repartition_source_topics,
                    subtopology.repartition_source_topics.len(),
                )
        });
        if !are_known {
            let message = format!("Subtopology {id} has a copartition group with unknown topics.");
            return Err(HeartbeatError::topology(message));
        }
        if let Some(topic) = subtopology
            .state_changelog_topics
            .iter()
            .find(|topic| topic.partitions != 0)
        {
            let message = format!(
                "The number of partitions of a changelog topic cannot be set, but {} has {}.",
                topic.name, topic.partitions
            );
            return Err(HeartbeatError::topology(message));
        }
        let mut repartitioned = subtopology.repartition_source_topics.iter();
        if let Some(topic) = repartitioned.find(|topic| topic.partitions < 0) {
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
