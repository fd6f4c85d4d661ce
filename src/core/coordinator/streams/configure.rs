//! Applies a topology to the existing topics: the number of tasks of each subtopology, the
//! partition counts of the internal topics, and the missing topics.
//!
//! A *subtopology* is a part of a Kafka Streams application with one task per partition of its
//! largest input. Its inputs are *source* topics, which the user creates, and *repartition* topics,
//! which other subtopologies write as their *sinks*. *Changelog* topics store the state of tasks.
//! Repartition and changelog topics are the *internal* topics. The inputs of a join form a
//! *copartition group*.
//!
//! Members, tools and other coordinators expect the same numbers as in Kafka, so they are derived
//! in the same way. A repartition topic has the partition count that the application sets, or that
//! of the largest input of the subtopologies that write it. Copartitioned topics have equal
//! partition counts. A changelog topic has one partition per task.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::tasks::TaskId;
use super::topology::{Topology, input_topics};
use crate::command::{HeartbeatError, StreamsStatus, StreamsStatusCode};
use crate::modern_group::topics::Topics;
use crate::records::{CopartitionGroup, InternalTopic, Subtopology};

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

/// Partition count of an internal topic for which the application sets none.
const UNSET_PARTITIONS: i32 = 0;

/// Partition counts by topic name.
type PartitionCounts = BTreeMap<String, i32>;

/// A topology applied to the existing topics, like Kafka's `ConfiguredTopology`.
#[derive(Debug, Default, PartialEq)]
pub struct Configured {
    /// Hash of the topic metadata from which this configuration was derived.
    pub metadata_hash: i64,
    /// Number of tasks by subtopology; empty if the existing topics allow no tasks.
    pub task_counts: BTreeMap<String, i32>,
    /// Partition counts of the internal topics, including missing ones.
    pub partition_counts: PartitionCounts,
    /// Reason why no tasks can be assigned yet.
    pub problem: Option<StreamsStatus>,
    /// Internal topics to create, with their partition counts.
    pub missing_topics: Vec<InternalTopic>,
}

impl Configured {
    /// Returns whether all required topics exist with the right partition counts.
    pub fn is_ready(&self) -> bool {
        self.problem.is_none()
    }

    /// Returns the topic with its partition count, which the application may have left unset.
    pub fn with_partition_count(&self, topic: &InternalTopic) -> InternalTopic {
        let mut topic = topic.clone();
        if topic.partitions == UNSET_PARTITIONS
            && let Some(computed) = self.partition_counts.get(&topic.name)
        {
            topic.partitions = *computed;
        }
        topic
    }

    /// Returns the number of tasks that the assignor distributes for a subtopology. There are none
    /// until the group is ready.
    pub fn assignable_task_count(&self, subtopology_id: &str) -> i32 {
        match self.task_counts.get(subtopology_id) {
            Some(count) if self.is_ready() => *count,
            _ => 0,
        }
    }

    pub fn has_task(&self, task: &TaskId) -> bool {
        let count = self.task_counts.get(&*task.subtopology);
        count.is_some_and(|count| (0..*count).contains(&task.partition))
    }
}

/// Reason why a topology has no tasks.
enum TopologyError {
    /// Caused by the topics that currently exist. Creating or changing topics can resolve it.
    Topics(StreamsStatus),
    /// Caused by the topology itself.
    Topology(HeartbeatError),
}

impl TopologyError {
    fn incorrectly_partitioned(message: String) -> Self {
        Self::Topics(StreamsStatusCode::IncorrectlyPartitionedTopics.with(message))
    }
}

impl From<HeartbeatError> for TopologyError {
    fn from(error: HeartbeatError) -> Self {
        Self::Topology(error)
    }
}

/// Configures a topology. Fails if the topology itself is invalid, regardless of the existing
/// topics.
pub fn configure(topology: &Topology, topics: &Topics) -> Result<Configured, HeartbeatError> {
    match Configurator::new(topology, topics).run() {
        Ok(configured) => Ok(configured),
        Err(TopologyError::Topology(error)) => Err(error),
        Err(TopologyError::Topics(problem)) => Ok(Configured {
            problem: Some(problem),
            ..Configured::default()
        }),
    }
}

/// The inputs of [`configure`], and its intermediate result.
struct Configurator<'a> {
    topology: &'a Topology,
    topics: &'a Topics,
    /// Partition counts of the internal topics that have been computed so far.
    computed: PartitionCounts,
}

impl<'a> Configurator<'a> {
    fn new(topology: &'a Topology, topics: &'a Topics) -> Self {
        Self {
            topology,
            topics,
            computed: PartitionCounts::new(),
        }
    }

    fn run(mut self) -> Result<Configured, TopologyError> {
        self.check_source_topics()?;

        // Each step uses the partition counts of the previous ones.
        self.computed = self.count_repartition_topics()?;
        self.enforce_copartitioning()?;
        let task_counts = self.count_tasks_and_changelog_partitions()?;
        check_task_count(&task_counts)?;

        let mut configured = Configured {
            task_counts,
            partition_counts: self.computed,
            ..Configured::default()
        };

        let missing = missing_topics(self.topology, self.topics, &configured)?;
        if !missing.is_empty() {
            let names = missing.iter().map(|topic| topic.name.as_str()).collect();
            let message = format!("Internal topics are missing: {}", summarize(names));
            configured.problem = Some(StreamsStatusCode::MissingInternalTopics.with(message));
        }
        configured.missing_topics = missing;

        Ok(configured)
    }

    /// Checks that all source topics exist.
    fn check_source_topics(&self) -> Result<(), TopologyError> {
        let missing: BTreeSet<&str> = self
            .topology
            .subtopologies
            .values()
            .flat_map(|subtopology| &subtopology.source_topics)
            .map(String::as_str)
            .filter(|topic| self.topics.by_name(topic).is_none())
            .collect();
        if missing.is_empty() {
            return Ok(());
        }

        let message = format!("Source topics {} are missing.", summarize(missing));
        let status = StreamsStatusCode::MissingSourceTopics.with(message);
        Err(TopologyError::Topics(status))
    }

    /// Returns the partition count of a topic. For existing topics, the actual count takes
    /// precedence over the computed one.
    fn partition_count(&self, topic: &str) -> Option<i32> {
        match self.topics.by_name(topic) {
            Some(existing) => Some(self.topics.partition_count(existing.id)),
            None => self.computed.get(topic).copied(),
        }
    }

    /// Computes the partition counts of the repartition topics.
    ///
    /// A topic has the count that the application sets, or else that of the largest input of the
    /// subtopology that writes it. That input may be a repartition topic too, so the counts
    /// propagate from writers to readers, in the order that [`VisitQueue`] defines.
    fn count_repartition_topics(&self) -> Result<PartitionCounts, HeartbeatError> {
        let mut counts = PartitionCounts::new();
        for topic in self.topology.repartition_topics() {
            if topic.partitions != UNSET_PARTITIONS {
                counts.insert(topic.name.clone(), topic.partitions);
            }
        }

        let mut queue = VisitQueue::new(self.topology);
        while let Some((visit, subtopology)) = queue.pop() {
            // If no input has a count yet, the subtopology is queued again when one receives it.
            let Some(largest) = self.largest_input(subtopology, &counts) else {
                continue;
            };
            queue.mark_resolved(visit);

            for sink in &subtopology.repartition_sink_topics {
                // A count from the application or from an earlier writer of the topic is final.
                if !counts.contains_key(sink) {
                    counts.insert(sink.clone(), largest);
                    queue.push_readers(sink, visit);
                }
            }
        }

        check_all_counted(self.topology, &counts)?;
        Ok(counts)
    }

    /// Returns the largest partition count of the inputs for which it is known.
    fn largest_input(&self, subtopology: &Subtopology, counts: &PartitionCounts) -> Option<i32> {
        let repartition_counts = subtopology
            .repartition_source_topics
            .iter()
            .filter_map(|topic| counts.get(&topic.name).copied());
        let source_counts = subtopology
            .source_topics
            .iter()
            .filter_map(|topic| self.partition_count(topic));

        repartition_counts.chain(source_counts).max()
    }

    /// Gives the repartition topics of each copartition group the partition count of that group.
    fn enforce_copartitioning(&mut self) -> Result<(), TopologyError> {
        let mut repartition = RepartitionTopics::new(self.topology);

        for subtopology in self.topology.subtopologies.values() {
            for group in &subtopology.copartition_groups {
                let names = copartitioned_topics(subtopology, group);
                self.copartition(&names, &mut repartition)?;
            }
        }
        Ok(())
    }

    /// Gives the repartition topics among the copartitioned topics `names` a common partition
    /// count. The first rule that applies determines the count:
    ///
    /// 1. If `names` contains source topics, their count is used.
    /// 2. If the application has fixed the count of any repartition topic of the topology, that
    ///    count is used. As in Kafka, the topic does not have to be in `names`.
    /// 3. The largest count of the repartition topics in `names` is used.
    fn copartition(
        &mut self,
        names: &BTreeSet<&str>,
        repartition: &mut RepartitionTopics<'_>,
    ) -> Result<(), TopologyError> {
        if names.is_empty() {
            return Ok(());
        }
        let (internal, sources): (BTreeSet<&str>, BTreeSet<&str>) = names
            .iter()
            .copied()
            .partition(|name| repartition.all.contains(name));

        let common = if !sources.is_empty() {
            self.common_count(&sources)?
        } else if !repartition.fixed.is_empty() {
            self.common_fixed_count(repartition)?
        } else if let Some(largest) = self.largest_count(&internal) {
            largest
        } else {
            return Ok(());
        };

        for name in internal.intersection(&repartition.fixed) {
            self.check_fixed_count(name, common)?;
        }
        for name in internal {
            self.computed.insert(name.to_owned(), common);
        }
        Ok(())
    }

    /// Returns the common partition count of all fixed topics, and caches it in `repartition`.
    /// Copartitioning does not change fixed counts, so they are compared only once.
    fn common_fixed_count(
        &self,
        repartition: &mut RepartitionTopics<'_>,
    ) -> Result<i32, TopologyError> {
        if let Some(count) = repartition.common_fixed_count {
            return Ok(count);
        }

        let count = self.common_count(&repartition.fixed)?;
        repartition.common_fixed_count = Some(count);
        Ok(count)
    }

    fn largest_count(&self, names: &BTreeSet<&str>) -> Option<i32> {
        names
            .iter()
            .filter_map(|name| self.partition_count(name))
            .max()
    }

    /// Checks that a topic already has the common count of its copartition group. A count that the
    /// application has set cannot be adjusted.
    fn check_fixed_count(&self, name: &str, common: i32) -> Result<(), TopologyError> {
        let count = self.partition_count(name);
        if count == Some(common) {
            return Ok(());
        }

        let message = format!(
            "Number of partitions [{}] of repartition topic [{name}] doesn't match number \
             of partitions [{common}] of the source topic.",
            count.unwrap_or(0)
        );
        Err(TopologyError::incorrectly_partitioned(message))
    }

    /// Returns the common partition count of the topics. Fails if the counts differ.
    fn common_count(&self, names: &BTreeSet<&str>) -> Result<i32, TopologyError> {
        let count_of = |name: &str| self.partition_count(name).unwrap_or(0);

        let distinct: BTreeSet<i32> = names.iter().map(|name| count_of(name)).collect();
        if distinct.len() == 1
            && let Some(count) = distinct.first()
        {
            return Ok(*count);
        }

        let all: Vec<String> = names
            .iter()
            .map(|name| format!("{name}={count}", count = count_of(name)))
            .collect();
        let all = all.join(", ");
        let message =
            format!("Following topics do not have the same number of partitions: [{{{all}}}]");
        Err(TopologyError::incorrectly_partitioned(message))
    }

    /// Returns the number of tasks of each subtopology, which is the partition count of its largest
    /// input. Its changelog topics receive the same count.
    fn count_tasks_and_changelog_partitions(
        &mut self,
    ) -> Result<BTreeMap<String, i32>, HeartbeatError> {
        let mut task_counts = BTreeMap::new();
        for (id, subtopology) in &self.topology.subtopologies {
            let largest = input_topics(subtopology)
                .filter_map(|topic| self.partition_count(topic))
                .max();
            let Some(task_count) = largest else {
                let message = format!("Subtopology {id} has no source topics.");
                return Err(HeartbeatError::topology(message));
            };

            task_counts.insert(id.clone(), task_count);
            for changelog in &subtopology.state_changelog_topics {
                self.computed.insert(changelog.name.clone(), task_count);
            }
        }
        Ok(task_counts)
    }
}

/// One visit of a subtopology. The field order defines the order of the visits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Visit {
    round: usize,
    /// Position of the subtopology in the topology.
    position: usize,
}

/// The visits that [`Configurator::count_repartition_topics`] has yet to make, in Kafka's order.
///
/// Kafka visits all subtopologies in repeated rounds. The order affects the result: a subtopology
/// passes a count to its sinks as soon as any input has one, even if a larger input follows later.
///
/// Full rounds take quadratic time, and a topology can be as large as a request. After the first
/// round, the queue therefore contains only the subtopologies whose input has received a count.
struct VisitQueue<'a> {
    visits: BTreeSet<Visit>,
    /// The subtopologies that have not passed a count to their sinks yet, by position.
    unresolved: BTreeMap<usize, &'a Subtopology>,
    /// Positions of the subtopologies that read each repartition topic.
    readers: HashMap<&'a str, Vec<usize>>,
}

impl<'a> VisitQueue<'a> {
    /// Queues the first round, which visits all subtopologies.
    fn new(topology: &'a Topology) -> Self {
        let unresolved: BTreeMap<usize, &Subtopology> =
            topology.subtopologies.values().enumerate().collect();
        let visits = (0..unresolved.len())
            .map(|position| Visit { round: 0, position })
            .collect();

        let mut readers: HashMap<&str, Vec<usize>> = HashMap::new();
        for (&position, &subtopology) in &unresolved {
            for topic in &subtopology.repartition_source_topics {
                readers.entry(&topic.name).or_default().push(position);
            }
        }

        Self {
            visits,
            unresolved,
            readers,
        }
    }

    /// Removes and returns the next visit of an unresolved subtopology.
    fn pop(&mut self) -> Option<(Visit, &'a Subtopology)> {
        while let Some(visit) = self.visits.pop_first() {
            if let Some(&subtopology) = self.unresolved.get(&visit.position) {
                return Some((visit, subtopology));
            }
        }
        None
    }

    /// Cancels all further visits of a subtopology. It can be queued once for each input, but only
    /// its first visit with a count matters.
    fn mark_resolved(&mut self, visit: Visit) {
        self.unresolved.remove(&visit.position);
    }

    /// Queues the readers of a topic that has received its count during the visit `writer`. A
    /// reader at a later position sees the count in the same round, the others in the next one.
    fn push_readers(&mut self, topic: &str, writer: Visit) {
        for &position in self.readers.get(topic).into_iter().flatten() {
            let round = if position > writer.position {
                writer.round
            } else {
                writer.round + 1
            };
            self.visits.insert(Visit { round, position });
        }
    }
}

/// The repartition topics of all subtopologies.
struct RepartitionTopics<'a> {
    all: BTreeSet<&'a str>,
    /// Topics whose partition count is set by the application.
    fixed: BTreeSet<&'a str>,
    /// The common partition count of all `fixed` topics; computed on first use.
    common_fixed_count: Option<i32>,
}

impl<'a> RepartitionTopics<'a> {
    fn new(topology: &'a Topology) -> Self {
        let mut all = BTreeSet::new();
        let mut fixed = BTreeSet::new();
        for topic in topology.repartition_topics() {
            all.insert(topic.name.as_str());
            if topic.partitions != UNSET_PARTITIONS {
                fixed.insert(topic.name.as_str());
            }
        }

        Self {
            all,
            fixed,
            common_fixed_count: None,
        }
    }
}

/// Checks that each repartition topic has received a partition count.
fn check_all_counted(topology: &Topology, counts: &PartitionCounts) -> Result<(), HeartbeatError> {
    // A sink only lacks a count if no input of its writer has received one, as in a cycle.
    for subtopology in topology.subtopologies.values() {
        let sinks = &subtopology.repartition_sink_topics;
        if sinks.iter().any(|sink| !counts.contains_key(sink)) {
            let message = "The repartition topics depend only on each other.";
            return Err(HeartbeatError::topology(message));
        }
    }

    for topic in topology.repartition_topics() {
        if !counts.contains_key(&topic.name) {
            let message = format!(
                "No subtopology writes to the repartition topic {}.",
                topic.name
            );
            return Err(HeartbeatError::topology(message));
        }
    }

    Ok(())
}

/// Checks the tasks against [`TASKS_MAX`] and [`TASK_ID_BYTES_MAX`].
fn check_task_count(task_counts: &BTreeMap<String, i32>) -> Result<(), HeartbeatError> {
    let count: i64 = task_counts.values().map(|count| i64::from(*count)).sum();
    if count > TASKS_MAX {
        let message =
            format!("The application has {count} tasks; a group can have at most {TASKS_MAX}.");
        return Err(HeartbeatError::topology(message));
    }

    let id_bytes: i64 = task_counts
        .iter()
        .map(|(id, count)| id.len() as i64 * i64::from(*count))
        .sum();
    if id_bytes > TASK_ID_BYTES_MAX {
        let message = format!("The subtopology ids are too long for {count} tasks.");
        return Err(HeartbeatError::topology(message));
    }

    Ok(())
}

/// Returns the names of the topics in a copartition group, which refers to them by index.
fn copartitioned_topics<'a>(
    subtopology: &'a Subtopology,
    group: &CopartitionGroup,
) -> BTreeSet<&'a str> {
    let sources = select(&subtopology.source_topics, &group.source_topics).map(String::as_str);
    let repartition = select(
        &subtopology.repartition_source_topics,
        &group.repartition_source_topics,
    )
    .map(|topic| topic.name.as_str());

    sources.chain(repartition).collect()
}

/// Returns the items at the given indexes. Invalid indexes are skipped.
fn select<'a, T>(items: &'a [T], indexes: &[i16]) -> impl Iterator<Item = &'a T> {
    indexes
        .iter()
        .filter_map(|index| items.get(usize::try_from(*index).ok()?))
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
        .flat_map(|subtopology| &subtopology.state_changelog_topics);
    let internal: BTreeMap<&str, &InternalTopic> = topology
        .repartition_topics()
        .chain(changelogs)
        .map(|topic| (topic.name.as_str(), topic))
        .collect();

    let mut missing = Vec::new();
    for (name, topic) in internal {
        let required = configured.with_partition_count(topic);
        let Some(existing) = topics.by_name(name) else {
            missing.push(required);
            continue;
        };

        let found = topics.partition_count(existing.id);
        if found != required.partitions {
            let message = format!(
                "Existing topic {name} has different number of partitions: expected {}, found \
                 {found}",
                required.partitions
            );
            return Err(TopologyError::incorrectly_partitioned(message));
        }
    }
    Ok(missing)
}

/// Lists the first few topic names for a status message, and counts the others.
fn summarize(names: BTreeSet<&str>) -> String {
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
    use crate::records::StreamsGroupTopologyValue;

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
        assert_eq!(configured.partition_counts.get("r2"), Some(&2));
        assert_eq!(configured.missing_topics.len(), LENGTH - 1);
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
        assert_eq!(configured.missing_topics.len(), TOPICS);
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
                    let source_counts = part
                        .source_topics
                        .iter()
                        .filter_map(|name| topics.by_name(name))
                        .map(|topic| topics.partition_count(topic.id));
                    let repartition_counts = part
                        .repartition_source_topics
                        .iter()
                        .filter_map(|topic| counts.get(&topic.name).copied());

                    if let Some(largest) = repartition_counts.chain(source_counts).max() {
                        counts.entry(sink.clone()).or_insert(largest);
                    }
                }
            }
        }
        counts
    }

    /// Generates topologies whose subtopologies read and write up to two of six repartition topics.
    fn topologies() -> impl Strategy<Value = Topology> {
        const SOURCES: [&[&str]; 4] = [&[], &[], &["narrow"], &["wide"]];
        let topic_ids = || prop::collection::vec(0_usize..6, 0..3);
        let shape = (0..SOURCES.len(), topic_ids(), topic_ids());

        prop::collection::vec(shape, 1..7).prop_map(|shapes| {
            let mut parts = Vec::new();
            for (id, (sources, reads, writes)) in shapes.into_iter().enumerate() {
                let reads = reads.iter().map(|id| internal(*id, 0)).collect();
                let writes = writes.iter().map(|id| format!("r{id}")).collect();
                parts.push(part(id, SOURCES[sources], reads, writes));
            }
            topology(parts)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn repartition_topics_have_as_many_partitions_as_in_kafka(topology in topologies()) {
            let topics = topics(&[("narrow", 2), ("wide", 5)]);
            let expected = counted_in_rounds(&topology, &topics);

            match Configurator::new(&topology, &topics).count_repartition_topics() {
                Ok(counts) => prop_assert_eq!(counts, expected),
                Err(_) => {
                    let parts = topology.subtopologies.values();
                    let written = parts.flat_map(|part| &part.repartition_sink_topics);
                    let read = topology.repartition_topics().map(|topic| &topic.name);
                    prop_assert!(written.chain(read).any(|name| !expected.contains_key(name)));
                }
            }
        }
    }
}
