//! Applies a topology to the existing topics: the number of tasks of each subtopology, the
//! partition counts of the internal topics, and the missing topics.
//!
//! Members, tools and other coordinators expect the same numbers as in Kafka, so they are derived
//! in the same way. A repartition topic has the partition count that the application sets, or that
//! of the largest input of the subtopologies that write it. Copartitioned topics have equal
//! partition counts. A changelog topic has one partition per task.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::topology::{Topology, input_topics};
use crate::command::{HeartbeatError, StreamsStatus, StreamsStatusCode};
use crate::modern_group::topics::Topics;
use crate::records::{InternalTopic, Subtopology};

/// Maximum number of topic names in a status message; the others are only counted.
const NAMES_SHOWN_MAX: usize = 3;

/// Maximum number of tasks of a group. Their assignment must fit into one batch of
/// `__consumer_offsets`, which is limited to 1 MB by default: 12 bytes per task, and 4 to 8 more
/// per standby replica. Even a small topology can have many tasks, because each subtopology may
/// read the same topic with thousands of partitions.
const TASKS_MAX: i64 = 50_000;
/// Maximum length of the subtopology ids of all tasks together, because each lookup of a task
/// hashes the id. Kafka Streams uses numbers as ids.
const TASK_ID_BYTES_MAX: i64 = 100 * TASKS_MAX;

#[derive(Debug, Default, PartialEq)]
pub struct Configured {
    /// Hash of the topic metadata from which this configuration was derived.
    pub metadata_hash: i64,
    /// Number of tasks by subtopology; empty if the existing topics allow no tasks.
    pub tasks: BTreeMap<String, i32>,
    /// Partition counts of the internal topics, including missing ones.
    pub partitions: BTreeMap<String, i32>,
    /// Reason why no tasks can be assigned yet.
    pub problem: Option<StreamsStatus>,
    /// Internal topics to create, with their partition counts.
    pub missing: Vec<InternalTopic>,
}

impl Configured {
    pub fn is_ready(&self) -> bool {
        self.problem.is_none()
    }

    /// Returns the topic with its partition count, which the application may have left unset.
    pub fn sized(&self, topic: &InternalTopic) -> InternalTopic {
        let decided = self.partitions.get(&topic.name).copied();
        InternalTopic {
            partitions: match topic.partitions {
                0 => decided.unwrap_or(0),
                fixed => fixed,
            },
            ..topic.clone()
        }
    }
}

/// Reason why a topology has no tasks.
enum TopologyError {
    /// Caused by the topics that currently exist. Creating or changing topics can resolve it.
    Topics(StreamsStatus),
    /// Caused by the topology itself.
    Topology(HeartbeatError),
}

impl From<HeartbeatError> for TopologyError {
    fn from(refusal: HeartbeatError) -> Self {
        Self::Topology(refusal)
    }
}

/// Configures a topology. Fails if the topology itself is invalid, regardless of the existing
/// topics.
pub fn configure(topology: &Topology, topics: &Topics) -> Result<Configured, HeartbeatError> {
    let counting = Counting {
        topology,
        topics,
        decided: BTreeMap::new(),
    };
    match counting.configured() {
        Ok(configured) => Ok(configured),
        Err(TopologyError::Topology(refusal)) => Err(refusal),
        Err(TopologyError::Topics(problem)) => Ok(Configured {
            problem: Some(problem),
            ..Configured::default()
        }),
    }
}

struct Counting<'a> {
    topology: &'a Topology,
    topics: &'a Topics,
    /// Computed partition counts of the internal topics.
    decided: BTreeMap<String, i32>,
}

impl Counting<'_> {
    fn configured(mut self) -> Result<Configured, TopologyError> {
        self.require_sources()?;
        self.decided = self.count_repartition_topics()?;
        let mut repartitioned = Repartitioned::new(self.topology);
        for subtopology in self.topology.subtopologies.values() {
            for group in copartition_groups(subtopology) {
                let partitions = self.common_partitions(&group, &mut repartitioned)?;
                self.decided.extend(partitions);
            }
        }
        let mut tasks = BTreeMap::new();
        for (id, subtopology) in &self.topology.subtopologies {
            let widest = input_topics(subtopology)
                .filter_map(|topic| self.count(topic))
                .max();
            let widest = widest.ok_or_else(|| {
                HeartbeatError::topology(format!("Subtopology {id} has no source topics."))
            })?;
            tasks.insert(id.clone(), widest);
            let changelogs = subtopology.state_changelog_topics.iter();
            self.decided
                .extend(changelogs.map(|topic| (topic.name.clone(), widest)));
        }
        check_task_count(&tasks)?;
        let mut configured = Configured {
            tasks,
            partitions: self.decided,
            ..Configured::default()
        };
        configured.missing = missing_topics(self.topology, self.topics, &configured)?;
        if !configured.missing.is_empty() {
            let names = configured.missing.iter().map(|topic| topic.name.as_str());
            let message = format!("Internal topics are missing: {}", some_of(names.collect()));
            configured.problem = Some(StreamsStatusCode::MissingInternalTopics.with(message));
        }
        Ok(configured)
    }

    fn require_sources(&self) -> Result<(), TopologyError> {
        let sources = self
            .topology
            .subtopologies
            .values()
            .flat_map(|one| &one.source_topics);
        let missing: BTreeSet<&str> = sources
            .map(String::as_str)
            .filter(|topic| self.topics.by_name(topic).is_none())
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        let message = format!("Source topics {} are missing.", some_of(missing));
        Err(TopologyError::Topics(
            StreamsStatusCode::MissingSourceTopics.with(message),
        ))
    }

    /// Returns the partition count of a topic. For existing topics, the actual count takes
    /// precedence over the computed one.
    fn count(&self, topic: &str) -> Option<i32> {
        let existing = self.topics.by_name(topic);
        let existing = existing.map(|topic| self.topics.partition_count(topic.id));
        existing.or_else(|| self.decided.get(topic).copied())
    }

    /// Computes the partition counts of the repartition topics. The count is the one that the
    /// application sets, or that of the largest input of a subtopology that writes the topic. This
    /// input may be a repartition topic itself, so each computed count is propagated to the readers
    /// of the topic.
    ///
    /// Kafka iterates over all subtopologies in rounds and uses the largest input known at that
    /// time. To obtain the same result, each subtopology is processed at its round and position,
    /// but only if one of its inputs has changed: a topology can be as large as a request.
    fn count_repartition_topics(&self) -> Result<BTreeMap<String, i32>, HeartbeatError> {
        let subtopologies: Vec<&Subtopology> = self.topology.subtopologies.values().collect();
        let mut readers: HashMap<&str, Vec<usize>> = HashMap::new();
        let mut counts = BTreeMap::new();
        for (index, subtopology) in subtopologies.iter().enumerate() {
            for topic in &subtopology.repartition_source_topics {
                readers.entry(&topic.name).or_default().push(index);
                if topic.partitions != 0 {
                    counts.insert(topic.name.clone(), topic.partitions);
                }
            }
        }
        let mut queue: BTreeSet<(usize, usize)> =
            (0..subtopologies.len()).map(|index| (0, index)).collect();
        let mut open: BTreeSet<usize> = (0..subtopologies.len()).collect();
        while let Some((round, index)) = queue.pop_first() {
            let subtopology = subtopologies.get(index).filter(|_| open.contains(&index));
            let Some((subtopology, widest)) =
                subtopology.and_then(|one| Some((one, self.widest_input(one, &counts)?)))
            else {
                continue;
            };
            open.remove(&index);
            for sink in &subtopology.repartition_sink_topics {
                if counts.contains_key(sink) {
                    continue;
                }
                counts.insert(sink.clone(), widest);
                let readers = readers.get(sink.as_str()).into_iter().flatten();
                queue
                    .extend(readers.map(|reader| (round + usize::from(*reader <= index), *reader)));
            }
        }
        let mut sinks = subtopologies
            .iter()
            .flat_map(|one| &one.repartition_sink_topics);
        if sinks.any(|sink| !counts.contains_key(sink)) {
            let message = "The repartition topics depend only on each other.";
            return Err(HeartbeatError::topology(message));
        }
        match self
            .topology
            .repartition_topics()
            .find(|topic| !counts.contains_key(&topic.name))
        {
            None => Ok(counts),
            Some(topic) => Err(HeartbeatError::topology(format!(
                "No subtopology writes to the repartition topic {}.",
                topic.name
            ))),
        }
    }

    /// Returns the largest partition count of the inputs for which it is known.
    fn widest_input(
        &self,
        subtopology: &Subtopology,
        counts: &BTreeMap<String, i32>,
    ) -> Option<i32> {
        let sources = subtopology.source_topics.iter();
        let repartitioned = subtopology.repartition_source_topics.iter();
        repartitioned
            .filter_map(|topic| counts.get(&topic.name).copied())
            .chain(sources.filter_map(|topic| self.count(topic)))
            .max()
    }

    /// Copartitioned topics must have equal partition counts. Missing topics receive the count of
    /// the others.
    fn common_partitions(
        &self,
        group: &BTreeSet<&str>,
        repartitioned: &mut Repartitioned<'_>,
    ) -> Result<BTreeMap<String, i32>, TopologyError> {
        let with_count = |name: &str| (name.to_owned(), self.count(name).unwrap_or(0));
        let (internal, external): (BTreeSet<&str>, BTreeSet<&str>) = group
            .iter()
            .copied()
            .partition(|name| repartitioned.all.contains(name));
        let common = if group.is_empty() {
            None
        } else if external.is_empty() {
            match repartitioned.common(with_count)? {
                None => internal.iter().filter_map(|name| self.count(name)).max(),
                common => common,
            }
        } else {
            Some(one_of(&external.into_iter().map(with_count).collect())?)
        };
        let Some(common) = common else {
            return Ok(BTreeMap::new());
        };
        let differs =
            |name: &&str| repartitioned.fixed.contains(name) && self.count(name) != Some(common);
        if let Some(name) = internal.iter().copied().find(differs) {
            let message = format!(
                "Number of partitions [{}] of repartition topic [{name}] doesn't match number of \
                 partitions [{common}] of the source topic.",
                self.count(name).unwrap_or(0)
            );
            return Err(TopologyError::Topics(mispartitioned(message)));
        }
        Ok(internal
            .into_iter()
            .map(|name| (name.to_owned(), common))
            .collect())
    }
}

fn check_task_count(tasks: &BTreeMap<String, i32>) -> Result<(), HeartbeatError> {
    let count: i64 = tasks.values().map(|count| i64::from(*count)).sum();
    if count > TASKS_MAX {
        let message =
            format!("The application has {count} tasks; a group can have at most {TASKS_MAX}.");
        return Err(HeartbeatError::topology(message));
    }

    let id_bytes: i64 = tasks
        .iter()
        .map(|(id, count)| id.len() as i64 * i64::from(*count))
        .sum();
    if id_bytes > TASK_ID_BYTES_MAX {
        let message = format!("The subtopology ids are too long for {count} tasks.");
        return Err(HeartbeatError::topology(message));
    }
    Ok(())
}

/// The repartition topics of all subtopologies.
struct Repartitioned<'a> {
    all: BTreeSet<&'a str>,
    /// Topics whose partition count is set by the application.
    fixed: BTreeSet<&'a str>,
    /// The common partition count of all `fixed` topics; computed on first use.
    common: Option<i32>,
}

impl<'a> Repartitioned<'a> {
    fn new(topology: &'a Topology) -> Self {
        let topics = || topology.repartition_topics();
        let fixed = topics().filter(|topic| topic.partitions != 0);
        Self {
            all: topics().map(|topic| topic.name.as_str()).collect(),
            fixed: fixed.map(|topic| topic.name.as_str()).collect(),
            common: None,
        }
    }

    /// Returns the common partition count of all topics with a fixed count, or `None` if there are
    /// none. As in Kafka, this includes topics that are not copartitioned. Copartitioning does not
    /// change fixed counts, so they are compared only once.
    fn common(
        &mut self,
        with_count: impl Fn(&str) -> (String, i32),
    ) -> Result<Option<i32>, TopologyError> {
        if self.common.is_none() && !self.fixed.is_empty() {
            let fixed = self.fixed.iter().map(|name| with_count(name)).collect();
            self.common = Some(one_of(&fixed)?);
        }
        Ok(self.common)
    }
}

/// Returns the common partition count. Fails if the counts differ.
fn one_of(partitions: &BTreeMap<String, i32>) -> Result<i32, TopologyError> {
    let counts: BTreeSet<i32> = partitions.values().copied().collect();
    match (counts.first(), counts.len()) {
        (Some(count), 1) => Ok(*count),
        _ => {
            let all = partitions
                .iter()
                .map(|(name, count)| format!("{name}={count}"));
            let all = all.collect::<Vec<_>>().join(", ");
            Err(TopologyError::Topics(mispartitioned(format!(
                "Following topics do not have the same number of partitions: [{{{all}}}]"
            ))))
        }
    }
}

/// Returns the topic names of each copartition group.
fn copartition_groups(subtopology: &Subtopology) -> impl Iterator<Item = BTreeSet<&str>> {
    let at = |position: &i16| usize::try_from(*position).ok();
    subtopology.copartition_groups.iter().map(move |group| {
        let sources = group.source_topics.iter().filter_map(at);
        let sources = sources.filter_map(|at| subtopology.source_topics.get(at));
        let internal = group.repartition_source_topics.iter().filter_map(at);
        let internal = internal.filter_map(|at| subtopology.repartition_source_topics.get(at));
        let internal = internal.map(|topic| topic.name.as_str());
        sources.map(String::as_str).chain(internal).collect()
    })
}

/// Returns the missing internal topics. Fails if an existing one does not match its configuration.
fn missing_topics(
    topology: &Topology,
    topics: &Topics,
    configured: &Configured,
) -> Result<Vec<InternalTopic>, TopologyError> {
    let changelogs = topology
        .subtopologies
        .values()
        .flat_map(|one| &one.state_changelog_topics);
    let internal: BTreeMap<&str, &InternalTopic> = topology
        .repartition_topics()
        .chain(changelogs)
        .map(|topic| (topic.name.as_str(), topic))
        .collect();
    let mut missing = Vec::new();
    for (name, topic) in internal {
        let required = configured.sized(topic);
        let Some(existing) = topics.by_name(name) else {
            missing.push(required);
            continue;
        };
        let found = topics.partition_count(existing.id);
        if found != required.partitions {
            return Err(TopologyError::Topics(mispartitioned(format!(
                "Existing topic {name} has different number of partitions: expected {}, found \
                 {found}",
                required.partitions
            ))));
        }
    }
    Ok(missing)
}

fn mispartitioned(message: String) -> StreamsStatus {
    StreamsStatusCode::IncorrectlyPartitionedTopics.with(message)
}

fn some_of(names: BTreeSet<&str>) -> String {
    let shown: Vec<&str> = names.iter().copied().take(NAMES_SHOWN_MAX).collect();
    let shown = shown.join(", ");
    match names.len().saturating_sub(NAMES_SHOWN_MAX) {
        0 => shown,
        more => format!("{shown} and {more} additional topics"),
    }
}

#[cfg(test)]
mod tests {
    //! Tests with large topologies. Clients can send topologies of any size, so partition counts
    //! must be computed without repeated passes over all subtopologies.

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

    fn part(
        id: usize,
        sources: &[&str],
        repartitioned: Vec<InternalTopic>,
        sinks: Vec<String>,
    ) -> Subtopology {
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

    /// Each subtopology reads what the next one writes, so each pass over all of them determines
    /// only one more count.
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

    /// Reference implementation that computes the partition counts like Kafka: in passes over all
    /// subtopologies until nothing changes.
    fn counted_in_rounds(topology: &Topology, topics: &Topics) -> BTreeMap<String, i32> {
        let mut counts = BTreeMap::new();
        // Each pass that makes progress determines at least one topic.
        for _ in 0..=topology.subtopologies.len() {
            for part in topology.subtopologies.values() {
                for sink in &part.repartition_sink_topics {
                    let sources = part.source_topics.iter();
                    let sources = sources.filter_map(|name| topics.by_name(name));
                    let repartitioned = part.repartition_source_topics.iter();
                    let repartitioned =
                        repartitioned.filter_map(|topic| counts.get(&topic.name).copied());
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
}
