//! Leader elections: on request, and periodically for the preferred leaders.

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition, quote};

use super::{Controller, Election, Outcome, Problem, Rules, TopicRules, limited};
use crate::image::{Image, Partition, Topic};
use crate::records::Record;

/// Maximum number of leaders moved per run of the leader balancer.
const BALANCED_PER_PASS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionKind {
    Preferred,
    Unclean,
}

pub type ElectionResult = (TopicPartition, Result<(), Problem>);

impl Controller {
    /// Elects leaders for the given partitions, or for all if there is no list. In that case the
    /// response omits partitions that need no election.
    pub fn elect_leaders(
        &self,
        image: &Image,
        kind: ElectionKind,
        partitions: Option<&[TopicPartition]>,
    ) -> Outcome<Vec<ElectionResult>> {
        let rules = self.rules(image);
        let mut records = Vec::new();
        let mut response = Vec::new();
        match partitions {
            Some(partitions) => {
                for partition in partitions {
                    let result = elect(image, &rules, kind, partition, &mut records);
                    response.push((partition.clone(), result));
                }
            }
            None => {
                for partition in all_partitions(image) {
                    let result = elect(image, &rules, kind, &partition, &mut records);
                    if !matches!(&result, Err(problem) if problem.code == ErrorCode::ElectionNotNeeded)
                    {
                        response.push((partition, result));
                    }
                }
            }
        }
        limited(Outcome { records, response })
    }

    /// Elects the preferred replicas that can lead, except on brokers whose leaders return
    /// gradually after maintenance. The response is true if more partitions may remain. The next
    /// call then continues with them.
    pub fn balance_leaders(&mut self, image: &Image) -> Outcome<bool> {
        let first = self.next_balanced_topic.take().unwrap_or_default();
        let outcome = self.sweep(
            image,
            image.topics.from(&first),
            Election::Preferred,
            |_| true,
            |partition| {
                let preferred = partition.preferred_leader();
                partition.leader != preferred && !self.displaced.contains_key(&preferred)
            },
        );
        self.next_balanced_topic.clone_from(&outcome.response);
        outcome.map(|unfinished| unfinished.is_some())
    }

    /// Runs unclean elections for partitions without a leader whose topic allows them.
    pub fn elect_unclean_where_allowed(&self, image: &Image) -> Outcome<bool> {
        self.sweep(
            image,
            image.topics.offline_or_reassigning(),
            Election::Unclean,
            |rules| rules.allows_unclean_election,
            |partition| !partition.has_leader(),
        )
        .map(|unfinished| unfinished.is_some())
    }

    /// Runs a limited number of elections. The response is the topic in which the limit was
    /// reached.
    fn sweep<'a>(
        &self,
        image: &Image,
        topics: impl Iterator<Item = &'a Arc<Topic>>,
        election: Election,
        is_allowed: impl Fn(&TopicRules) -> bool,
        is_candidate: impl Fn(&Partition) -> bool,
    ) -> Outcome<Option<Arc<str>>> {
        let rules = self.rules(image);
        let mut records: Vec<Record> = Vec::new();
        for topic in topics {
            let mut candidates = topic
                .partitions
                .iter()
                .filter(|(_, p)| is_candidate(p))
                .peekable();
            let rules = match candidates.peek() {
                Some(_) => rules.of(image, topic),
                None => continue,
            };
            for (index, partition) in candidates.take_while(|_| is_allowed(&rules)) {
                let mut change = rules.change(image, topic, *index, partition);
                change.election = election;
                records.extend(change.build().map(Record::from));
                if records.len() >= BALANCED_PER_PASS_MAX {
                    return Outcome {
                        records,
                        response: Some(topic.name.clone()),
                    };
                }
            }
        }
        Outcome {
            records,
            response: None,
        }
    }
}

fn elect(
    image: &Image,
    rules: &Rules,
    kind: ElectionKind,
    id: &TopicPartition,
    records: &mut Vec<Record>,
) -> Result<(), Problem> {
    let unknown = |what: String| Problem::new(ErrorCode::UnknownTopicOrPartition, what);
    let topic = image
        .topics
        .by_name(&id.topic)
        .ok_or_else(|| unknown(format!("No such topic as {}", quote::name(&id.topic))))?;
    let partition = topic
        .partitions
        .get(&id.partition)
        .ok_or_else(|| unknown(format!("No such partition as {id}")))?;
    let (is_needed, election, unavailable) = match kind {
        ElectionKind::Preferred => (
            partition.leader != partition.preferred_leader(),
            Election::Preferred,
            ErrorCode::PreferredLeaderNotAvailable,
        ),
        ElectionKind::Unclean => (
            !partition.has_leader(),
            Election::Unclean,
            ErrorCode::EligibleLeadersNotAvailable,
        ),
    };
    if !is_needed {
        let message = "Leader election not needed for topic partition.";
        return Err(Problem::new(ErrorCode::ElectionNotNeeded, message));
    }
    let rules = rules.of(image, topic);
    let mut change = rules.change(image, topic, id.partition, partition);
    change.election = election;
    let record = change.build().filter(|record| record.leader >= 0);
    let record = record.ok_or_else(|| Problem::new(unavailable, unavailable_message(kind)))?;
    records.push(record.into());
    Ok(())
}

fn unavailable_message(kind: ElectionKind) -> &'static str {
    match kind {
        ElectionKind::Preferred => "The preferred leader was not available.",
        ElectionKind::Unclean => "Eligible topic partition leaders are not available.",
    }
}

fn all_partitions(image: &Image) -> impl Iterator<Item = TopicPartition> {
    image.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .keys()
            .map(|index| TopicPartition::new(topic.name.clone(), *index))
    })
}
