//! Leader elections: on request, and periodically for the preferred leaders.

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition, quote};

use super::{Controller, Election, Outcome, Problem, Rules, TopicRules, limit_records};
use crate::image::{Image, Partition, Topic};
use crate::records::Record;

/// Maximum number of leaders that one call of `run_elections` moves.
const ELECTIONS_PER_PASS_MAX: usize = 1000;

/// Election type of an ElectLeaders request.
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
        let mut outcome = Outcome::nothing(Vec::new());

        if let Some(partitions) = partitions {
            for partition in partitions {
                let result = election_record(image, &rules, kind, partition);
                add_result(&mut outcome, partition.clone(), result);
            }
        } else {
            for partition in all_partitions(image) {
                match election_record(image, &rules, kind, &partition) {
                    Err(problem) if problem.code == ErrorCode::ElectionNotNeeded => {}
                    result => add_result(&mut outcome, partition, result),
                }
            }
        }

        limit_records(outcome)
    }

    /// Elects the preferred replicas that can lead. The response is true if more partitions may
    /// remain. The next call then continues with them.
    ///
    /// The brokers in `displaced` are skipped. Their leaders were moved away for a planned stop (a
    /// maintenance), and `run_maintenance` returns them gradually.
    pub fn balance_leaders(&mut self, image: &Image) -> Outcome<bool> {
        // The empty name sorts before all topics, so a new round starts with it.
        let first_topic = self.next_balanced_topic.take().unwrap_or_default();
        let topics = image.topics.from(&first_topic);
        let is_imbalanced = |partition: &Partition| {
            let preferred = partition.preferred_leader();
            partition.leader != preferred && !self.displaced.contains_key(&preferred)
        };

        let outcome =
            self.run_elections(image, topics, Election::Preferred, |_| true, is_imbalanced);
        self.next_balanced_topic.clone_from(&outcome.response);
        outcome.map(|unfinished| unfinished.is_some())
    }

    /// Runs unclean elections for partitions without a leader whose topic allows them. The response
    /// is true if more partitions may remain.
    pub fn elect_unclean_where_allowed(&self, image: &Image) -> Outcome<bool> {
        let outcome = self.run_elections(
            image,
            image.topics.offline_or_reassigning(),
            Election::Unclean,
            |rules| rules.allows_unclean_election,
            |partition| !partition.has_leader(),
        );
        outcome.map(|unfinished| unfinished.is_some())
    }

    /// Runs elections for the partitions that pass `is_candidate`, in the topics whose settings
    /// pass `is_allowed`. The response is the topic in which `ELECTIONS_PER_PASS_MAX` was reached,
    /// or `None` if all topics are done.
    fn run_elections<'a>(
        &self,
        image: &Image,
        topics: impl Iterator<Item = &'a Arc<Topic>>,
        election: Election,
        is_allowed: impl Fn(&TopicRules) -> bool,
        is_candidate: impl Fn(&Partition) -> bool,
    ) -> Outcome<Option<Arc<str>>> {
        let rules = self.rules(image);
        let mut records = Vec::new();

        for topic in topics {
            // Look up the configs of a topic only if it has a partition that needs an election.
            let mut candidates = topic
                .partitions
                .iter()
                .filter(|(_, partition)| is_candidate(partition))
                .peekable();
            if candidates.peek().is_none() {
                continue;
            }
            let rules = rules.for_topic(image, topic);
            if !is_allowed(&rules) {
                continue;
            }

            for (index, partition) in candidates {
                let mut change = rules.change(image, topic, *index, partition);
                change.election = election;
                records.extend(change.build().map(Record::from));

                if records.len() >= ELECTIONS_PER_PASS_MAX {
                    return Outcome::new(records, Some(topic.name.clone()));
                }
            }
        }

        Outcome::new(records, None)
    }
}

/// Adds the record of one election, if it has succeeded, and its entry in the response.
fn add_result(
    outcome: &mut Outcome<Vec<ElectionResult>>,
    partition: TopicPartition,
    result: Result<Record, Problem>,
) {
    match result {
        Ok(record) => {
            outcome.records.push(record);
            outcome.response.push((partition, Ok(())));
        }
        Err(problem) => outcome.response.push((partition, Err(problem))),
    }
}

/// Returns the record of a requested election for one partition.
fn election_record(
    image: &Image,
    rules: &Rules,
    kind: ElectionKind,
    id: &TopicPartition,
) -> Result<Record, Problem> {
    let Some(topic) = image.topics.by_name(&id.topic) else {
        let message = format!("No such topic as {}", quote::name(&id.topic));
        return Err(Problem::new(ErrorCode::UnknownTopicOrPartition, message));
    };
    let Some(partition) = topic.partitions.get(&id.partition) else {
        let message = format!("No such partition as {id}");
        return Err(Problem::new(ErrorCode::UnknownTopicOrPartition, message));
    };

    let is_needed = match kind {
        ElectionKind::Preferred => partition.leader != partition.preferred_leader(),
        ElectionKind::Unclean => !partition.has_leader(),
    };
    if !is_needed {
        let message = "Leader election not needed for topic partition.";
        return Err(Problem::new(ErrorCode::ElectionNotNeeded, message));
    }

    let rules = rules.for_topic(image, topic);
    let mut change = rules.change(image, topic, id.partition, partition);
    change.election = match kind {
        ElectionKind::Preferred => Election::Preferred,
        ElectionKind::Unclean => Election::Unclean,
    };

    // A negative leader means that the record keeps the leader or elects none.
    match change.build() {
        Some(record) if record.leader >= 0 => Ok(record.into()),
        _ => Err(leader_not_available(kind)),
    }
}

fn leader_not_available(kind: ElectionKind) -> Problem {
    match kind {
        ElectionKind::Preferred => Problem::new(
            ErrorCode::PreferredLeaderNotAvailable,
            "The preferred leader was not available.",
        ),
        ElectionKind::Unclean => Problem::new(
            ErrorCode::EligibleLeadersNotAvailable,
            "Eligible topic partition leaders are not available.",
        ),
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
