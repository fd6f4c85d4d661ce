//! Tests with large topologies. Clients can send topologies of any size, so partition counts must be computed without
//! repeated passes over all subtopologies.

use ottla_base::Uuid;
use proptest::prelude::*;

use super::*;
use crate::modern_group::topics::Topic;
use crate::records::{CopartitionGroup, StreamsGroupTopologyValue};

fn topics(all: &[(&str, usize)]) -> Topics {
    let topic = |(id, (name, partitions)): (u128, &(&str, usize))| Topic {
        id: Uuid::from_u128(id),
        name: (*name).into(),
        partition_racks: vec![Vec::new(); *partitions],
    };
    Topics::new(1, (1..).zip(all).map(topic))
}

fn topology(subtopologies: Vec<Subtopology>) -> Topology {
    Topology::from_record(StreamsGroupTopologyValue {
        epoch: 0,
        subtopologies,
    })
}

fn part(id: usize, sources: &[&str], repartitioned: Vec<InternalTopic>, sinks: Vec<String>) -> Subtopology {
    Subtopology {
        subtopology_id: format!("{id:05}"),
        source_topics: sources.iter().map(|name| (*name).to_owned()).collect(),
        repartition_source_topics: repartitioned,
        repartition_sink_topics: sinks,
        ..Subtopology::default()
    }
}

fn internal(id: usize, partitions: i32) -> InternalTopic {
    InternalTopic {
        name: format!("r{id}"),
        partitions,
        ..InternalTopic::default()
    }
}

/// Each subtopology reads what the next one writes, so each pass over all of them determines only one more count.
#[test]
fn long_chains_of_repartition_topics_are_resolved_once() {
    const LENGTH: usize = 20_000;
    let link = |id: usize| part(id, &[], vec![internal(id + 1, 0)], vec![format!("r{id}")]);
    let mut parts: Vec<Subtopology> = (1..LENGTH).map(link).collect();
    parts.push(part(LENGTH, &["t"], Vec::new(), vec![format!("r{LENGTH}")]));
    let configured = configure(&topology(parts), &topics(&[("t", 2)])).unwrap();
    assert_eq!(configured.partitions.get("r2"), Some(&2));
    assert_eq!(configured.missing.len(), LENGTH - 1);
}

#[test]
fn many_joins_of_many_topics_are_looked_at_once_each() {
    const TOPICS: usize = 5_000;
    let join = |position: usize| CopartitionGroup {
        repartition_source_topics: vec![i16::try_from(position).unwrap()],
        ..CopartitionGroup::default()
    };
    let fixed = (0..TOPICS).map(|id| internal(id, 2)).collect();
    let joined = Subtopology {
        copartition_groups: (0..TOPICS).map(join).collect(),
        ..part(0, &[], fixed, Vec::new())
    };
    let configured = configure(&topology(vec![joined]), &topics(&[])).unwrap();
    assert_eq!(configured.missing.len(), TOPICS);
}

#[test]
fn a_group_has_only_so_many_tasks() {
    let reads = |parts: usize| {
        topology(
            (0..parts)
                .map(|id| part(id, &["t"], Vec::new(), Vec::new()))
                .collect(),
        )
    };
    let topics = topics(&[("t", 1_000)]);
    assert!(configure(&reads(50), &topics).is_ok());
    assert!(configure(&reads(51), &topics).is_err());
}

/// Reference implementation that computes the partition counts like Kafka: in passes over all subtopologies until
/// nothing changes.
fn counted_in_rounds(topology: &Topology, topics: &Topics) -> BTreeMap<String, i32> {
    let mut counts = BTreeMap::new();
    // Each pass that makes progress determines at least one topic.
    for _ in 0..=topology.subtopologies.len() {
        for part in topology.subtopologies.values() {
            for sink in &part.repartition_sink_topics {
                let sources = part.source_topics.iter();
                let sources = sources.filter_map(|name| topics.by_name(name));
                let repartitioned = part.repartition_source_topics.iter();
                let repartitioned = repartitioned.filter_map(|topic| counts.get(&topic.name).copied());
                let widest = repartitioned
                    .chain(sources.map(|topic| topics.partition_count(topic.id)))
                    .max();
                if let Some(widest) = widest.filter(|_| !counts.contains_key(sink)) {
                    counts.insert(sink.clone(), widest);
                }
            }
        }
    }
    counts
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn repartition_topics_have_as_many_partitions_as_in_kafka(
        parts in prop::collection::vec((0_usize..4, prop::collection::vec(0_usize..6, 0..3), prop::collection::vec(0_usize..6, 0..3)), 1..7)
    ) {
        const SOURCES: [&[&str]; 4] = [&[], &[], &["narrow"], &["wide"]];
        let part = |(id, (sources, reads, writes)): (usize, &(usize, Vec<usize>, Vec<usize>))| {
            let reads = reads.iter().map(|id| internal(*id, 0)).collect();
            part(id, SOURCES[*sources], reads, writes.iter().map(|id| format!("r{id}")).collect())
        };
        let topology = topology(parts.iter().enumerate().map(part).collect());
        let topics = topics(&[("narrow", 2), ("wide", 5)]);
        let expected = counted_in_rounds(&topology, &topics);
        let counting = Counting { topology: &topology, topics: &topics, decided: BTreeMap::new() };
        match counting.count_repartition_topics() {
            Ok(counts) => prop_assert_eq!(counts, expected),
            Err(_) => {
                let sinks = topology.subtopologies.values().flat_map(|part| part.repartition_sink_topics.iter().cloned());
                let read = topology.repartition_topics().map(|topic| topic.name.clone());
                prop_assert!(sinks.chain(read).any(|name| !expected.contains_key(&name)));
            }
        }
    }
}
