//! Partitions by process endpoint. The application uses them to route interactive queries for a
//! key.
//!
//! An *endpoint* is the address (`application.server`) at which a Kafka Streams process answers
//! queries of its state stores. It can answer for the input partitions of its active tasks, and
//! with possibly stale data for those of its standby and warm-up tasks.

use std::collections::BTreeMap;

use super::group::StreamsGroup;
use super::member::Member;
use super::tasks::TaskId;
use super::topology::{Topology, input_topics};
use crate::command::EndpointPartitions;
use crate::modern_group::topics::Topics;

/// Returns the partitions of all members with an endpoint. `updated` is the member whose heartbeat
/// is being handled. Its changes are not stored in the group yet, so it replaces its stored
/// version. Warm-up tasks count as standby tasks.
pub fn of_members(
    group: &StreamsGroup,
    updated: &Member,
    topology: &Topology,
    topics: &Topics,
) -> Vec<EndpointPartitions> {
    let inputs = inputs(topology, topics);

    let mut endpoints = Vec::new();
    for member in group.other_members(updated).chain([updated]) {
        let Some(endpoint) = &member.details.user_endpoint else {
            continue;
        };

        let tasks = &member.assigned;
        endpoints.push(EndpointPartitions {
            endpoint: endpoint.clone(),
            active: partitions(tasks.active.keys(), &inputs),
            standby: partitions(tasks.standby.union(&tasks.warmup), &inputs),
        });
    }
    endpoints
}

/// Input topics with their partition counts, by subtopology.
type Inputs<'a> = BTreeMap<&'a str, Vec<(&'a str, i32)>>;

/// Returns the inputs of all subtopologies. They are looked up once for all tasks, because all
/// members request this information whenever a task moves.
fn inputs<'a>(topology: &'a Topology, topics: &Topics) -> Inputs<'a> {
    let with_count = |name: &'a str| {
        let topic = topics.by_name(name)?;
        Some((name, topics.partition_count(topic.id)))
    };

    let mut inputs = Inputs::new();
    for (id, subtopology) in &topology.subtopologies {
        let existing = input_topics(subtopology).filter_map(with_count).collect();
        inputs.insert(id, existing);
    }
    inputs
}

/// Returns the partitions of the given tasks. Task `n` reads partition `n` of each input topic that
/// has this partition.
fn partitions<'a>(
    tasks: impl IntoIterator<Item = &'a TaskId>,
    inputs: &Inputs<'_>,
) -> BTreeMap<String, Vec<i32>> {
    let mut partitions: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for task in tasks {
        let Some(topics) = inputs.get(&*task.subtopology) else {
            continue;
        };
        for &(name, partition_count) in topics {
            if task.partition < partition_count {
                partitions.entry(name).or_default().push(task.partition);
            }
        }
    }

    partitions
        .into_iter()
        .map(|(name, partitions)| (name.to_owned(), partitions))
        .collect()
}
