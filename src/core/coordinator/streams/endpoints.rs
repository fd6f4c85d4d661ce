//! Partitions by process endpoint. The application uses them to route interactive queries for a
//! key.

use std::collections::BTreeMap;

use super::group::StreamsGroup;
use super::member::Member;
use super::tasks::TaskId;
use super::topology::{Topology, input_topics};
use crate::command::EndpointPartitions;
use crate::modern_group::topics::Topics;
use crate::records::Subtopology;

/// Returns the partitions of all members with an endpoint. `updated` replaces the stored version of
/// that member. Warm-up tasks count as standby tasks.
pub fn of_members(
    group: &StreamsGroup,
    updated: &Member,
    topology: &Topology,
    topics: &Topics,
) -> Vec<EndpointPartitions> {
    let others = group.other_members(updated);
    let inputs = inputs(topology, topics);
    let endpoint = |member: &Member| {
        Some(EndpointPartitions {
            endpoint: member.details.user_endpoint.clone()?,
            active: partitions(member.assigned.active.keys(), &inputs),
            standby: partitions(
                member.assigned.standby.union(&member.assigned.warmup),
                &inputs,
            ),
        })
    };
    others.chain([updated]).filter_map(endpoint).collect()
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
    let inputs = |(id, one): (&'a String, &'a Subtopology)| {
        let inputs = input_topics(one).filter_map(with_count).collect();
        (id.as_str(), inputs)
    };
    topology.subtopologies.iter().map(inputs).collect()
}

/// Returns the partitions of the given tasks. Task `n` reads partition `n` of each input topic that
/// has this partition.
fn partitions<'a>(
    tasks: impl IntoIterator<Item = &'a TaskId>,
    inputs: &Inputs<'_>,
) -> BTreeMap<String, Vec<i32>> {
    let mut partitions: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for task in tasks {
        let inputs = inputs.get(&*task.subtopology).into_iter().flatten();
        for (name, _) in inputs.filter(|(_, count)| task.partition < *count) {
            partitions.entry(name).or_default().push(task.partition);
        }
    }
    let owned = |(name, partitions): (&str, Vec<i32>)| (name.to_owned(), partitions);
    partitions.into_iter().map(owned).collect()
}
