//! Creates and deletes topics.
//!
//! Besides Kafka's checks, a new topic must fit the *replica limit* of each broker,
//! `ottla.broker.max.replicas`. A `Permit` charges the client's quota of partition changes
//! (KIP-599). A `Draft` collects records and applies them to a copy of the image, so that each
//! topic of a request sees the earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::ids::{METADATA_TOPIC, REMOTE_LOG_METADATA_TOPIC, is_internal_topic};
use ottla_base::limits::PARTITIONS_PER_REQUEST_MAX;
use ottla_base::{ErrorCode, Uuid, topic_name};
use ottla_config::alter::validate_topic;
use ottla_config::tiered::INITIAL_LEADER_EPOCH;
use ottla_config::{EffectiveConfig, Settings as _, keys};

use super::configs::MIN_ISR;
use super::replica_states::ReplicaStates;
use super::{Controller, Draft, Outcome, Permit, Problem, placement};
use crate::image::topics::NO_LEADER;
use crate::image::{ConfigKind, Image};
use crate::records::{
    ClearElrRecord, ConfigRecord, PartitionRecord, Record, RemoveTopicRecord, TopicRecord,
};

/// Upper limit of [`INITIAL_LEADER_EPOCH`], which prevents an overflow in later elections.
const INITIAL_LEADER_EPOCH_MAX: i32 = 1_000_000_000;

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreateTopic {
    pub name: String,
    /// -1 selects the cluster's default, and is required if there is an assignment.
    pub partitions: i32,
    /// -1 selects the cluster's default, and is required if there is an assignment.
    pub replication_factor: i16,
    /// The replicas of each partition. If empty, the controller chooses them.
    pub assignments: Vec<(i32, Vec<i32>)>,
    pub configs: Vec<(String, Option<String>)>,
}

/// A new topic, with the defaults of the cluster filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    pub id: Uuid,
    pub partitions: i32,
    pub replication_factor: i16,
}

pub type CreateTopicsResult = Vec<(String, Result<CreatedTopic, Problem>)>;

impl Controller {
    /// Creates topics. Each succeeds or fails independently, and the successful ones are written as
    /// one batch.
    pub fn create_topics(
        &mut self,
        image: &Image,
        topics: &[CreateTopic],
        validate_only: bool,
        permit: Permit<'_>,
    ) -> Outcome<CreateTopicsResult> {
        let defaults = self.effective(image);
        let total = topics
            .iter()
            .map(|topic| requested_partitions(topic, &defaults))
            .fold(0, usize::saturating_add);
        if total > PARTITIONS_PER_REQUEST_MAX {
            let refuse = |topic: &CreateTopic| (topic.name.clone(), Err(too_many_partitions()));
            return Outcome::nothing(topics.iter().map(refuse).collect());
        }

        let mut draft = Draft::new(image);
        let mut response = Vec::with_capacity(topics.len());
        for topic in topics {
            let result = self.create_topic(&mut draft, topic, &defaults, permit);
            response.push((topic.name.clone(), result));
        }

        if validate_only {
            return Outcome::nothing(response);
        }
        draft.into_outcome(response)
    }

    /// Deletes topics by their ids.
    pub fn delete_topics(
        &self,
        image: &Image,
        ids: &[Uuid],
        permit: Permit<'_>,
    ) -> Outcome<Vec<(Uuid, Result<(), Problem>)>> {
        let mut seen = BTreeSet::new();
        let mut records = Vec::new();
        let mut response = Vec::with_capacity(ids.len());
        for &id in ids {
            match delete_topic(image, id, &mut seen, permit) {
                Ok(record) => {
                    records.extend(record.map(Record::from));
                    response.push((id, Ok(())));
                }
                Err(problem) => response.push((id, Err(problem))),
            }
        }
        Outcome { records, response }
    }

    /// Adds the records of one topic to the draft. The draft is unchanged after an error.
    fn create_topic(
        &mut self,
        draft: &mut Draft,
        topic: &CreateTopic,
        defaults: &EffectiveConfig,
        permit: Permit<'_>,
    ) -> Result<CreatedTopic, Problem> {
        validate_topic_name(&topic.name)?;
        refuse_existing(&draft.image, &topic.name)?;
        let (topic, leader_epoch) = split_leader_epoch(topic)?;
        check_configs(&topic, defaults)?;

        let partitions = if topic.assignments.is_empty() {
            self.placed_partitions(&draft.image, &topic, defaults)?
        } else {
            assigned_partitions(&draft.image, &topic)?
        };

        // Internal topics are created on first use, for example when the first consumer group needs
        // a coordinator. They are exempt, so that a broker at its replica limit does not break the
        // applications of existing topics.
        let is_exempt = is_internal_topic(&topic.name) || topic.name == REMOTE_LOG_METADATA_TOPIC;
        if !is_exempt {
            self.check_replica_limits(&draft.image, &partitions)?;
        }
        permit(partitions.len())?;

        let topic_id = self.unused_topic_id(&draft.image);
        let replication_factor = partitions.first().map_or(0, Vec::len);
        let created = CreatedTopic {
            id: topic_id,
            partitions: i32::try_from(partitions.len()).unwrap_or(i32::MAX),
            replication_factor: replication_factor as i16,
        };

        let mut topic_draft =
            self.draft_topic(&draft.image, &topic, topic_id, leader_epoch, partitions)?;
        draft.records.append(&mut topic_draft.records);
        draft.image = topic_draft.image;
        Ok(created)
    }

    /// Builds the records of a topic in a separate draft, which is discarded if one of them is
    /// invalid.
    fn draft_topic(
        &self,
        image: &Image,
        topic: &CreateTopic,
        topic_id: Uuid,
        leader_epoch: i32,
        partitions: Vec<Vec<i32>>,
    ) -> Result<Draft, Problem> {
        let mut draft = Draft::new(image);
        draft.push(TopicRecord {
            name: topic.name.clone(),
            topic_id,
        })?;
        push_configs(&mut draft, topic)?;

        let states = self.replica_states();
        for (index, replicas) in (0i32..).zip(partitions) {
            draft.push(PartitionRecord {
                leader_epoch,
                ..new_partition(image, &states, topic_id, index, replicas)
            })?;
        }
        Ok(draft)
    }

    fn unused_topic_id(&mut self, image: &Image) -> Uuid {
        loop {
            let id = self.random.uuid();
            if image.topics.by_id(id).is_none() {
                return id;
            }
        }
    }

    /// Chooses the replicas of a topic without a manual assignment.
    fn placed_partitions(
        &mut self,
        image: &Image,
        topic: &CreateTopic,
        defaults: &EffectiveConfig,
    ) -> Result<Vec<Vec<i32>>, Problem> {
        if topic.replication_factor == 0 || topic.replication_factor < -1 {
            return Err(Problem::new(
                ErrorCode::InvalidReplicationFactor,
                "Replication factor must be larger than 0, or -1 to use the default value.",
            ));
        }
        if topic.partitions == 0 || topic.partitions < -1 {
            return Err(Problem::new(
                ErrorCode::InvalidPartitions,
                "Number of partitions was set to an invalid non-positive value.",
            ));
        }

        let replication_factor = match topic.replication_factor {
            -1 => defaults.get(keys::DEFAULT_REPLICATION_FACTOR),
            requested => requested.into(),
        };
        let count = requested_partitions(topic, defaults);
        if count > PARTITIONS_PER_REQUEST_MAX {
            return Err(too_many_partitions());
        }

        let factor = usize::try_from(replication_factor).unwrap_or(0);
        self.place(image, count, factor)
    }
}

/// Returns the record that deletes a topic, and adds its id to `seen`. A repeated id succeeds too,
/// but gets no second record.
fn delete_topic(
    image: &Image,
    id: Uuid,
    seen: &mut BTreeSet<Uuid>,
    permit: Permit<'_>,
) -> Result<Option<RemoveTopicRecord>, Problem> {
    let Some(topic) = image.topics.by_id(id) else {
        let message = "This server does not host this topic ID.";
        return Err(Problem::new(ErrorCode::UnknownTopicId, message));
    };
    super::remote_log_metadata::check_deletion(image, &topic.name)?;

    let is_first_occurrence = seen.insert(id);
    if !is_first_occurrence {
        return Ok(None);
    }

    permit(topic.partitions.len())?;
    Ok(Some(RemoveTopicRecord { topic_id: id }))
}

/// Returns the topic without the config `INITIAL_LEADER_EPOCH`, and that epoch, which is 0 by
/// default.
///
/// `ottla tier restore` passes this entry to choose the first leader epoch of a topic that it
/// restores from remote segments. It is not a real topic config, and is not stored.
fn split_leader_epoch(topic: &CreateTopic) -> Result<(CreateTopic, i32), Problem> {
    let mut topic = topic.clone();

    // If the entry is repeated, the last one counts.
    let last_entry = topic
        .configs
        .extract_if(.., |(name, _)| name == INITIAL_LEADER_EPOCH)
        .last();
    let Some((_, value)) = last_entry else {
        return Ok((topic, 0));
    };

    let epoch: Option<i32> = value.and_then(|value| value.parse().ok());
    let Some(epoch @ 0..=INITIAL_LEADER_EPOCH_MAX) = epoch else {
        let message = format!(
            "{INITIAL_LEADER_EPOCH} must be a number from 0 to {INITIAL_LEADER_EPOCH_MAX}."
        );
        return Err(Problem::new(ErrorCode::InvalidConfig, message));
    };
    Ok((topic, epoch))
}

fn check_configs(topic: &CreateTopic, defaults: &EffectiveConfig) -> Result<(), Problem> {
    let nulls: Vec<&str> = topic
        .configs
        .iter()
        .filter(|(_, value)| value.is_none())
        .map(|(name, _)| name.as_str())
        .collect();
    if !nulls.is_empty() {
        let message = format!(
            "Null value not supported for topic configs: {}",
            nulls.join(",")
        );
        return Err(Problem::new(ErrorCode::InvalidConfig, message));
    }

    let configs: BTreeMap<&str, &str> = topic
        .configs
        .iter()
        .filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)))
        .collect();
    validate_topic(&configs, &BTreeMap::new(), defaults)?;
    Ok(())
}

/// Validates a topic name. Topic names are also used as directory names.
pub fn validate_topic_name(name: &str) -> Result<(), Problem> {
    if name == METADATA_TOPIC {
        return Err(Problem::new(
            ErrorCode::InvalidRequest,
            format!("Creation of internal topic {METADATA_TOPIC} is prohibited."),
        ));
    }

    match topic_name::problem(name) {
        None => Ok(()),
        Some(why) => Err(Problem::new(ErrorCode::InvalidTopicException, why)),
    }
}

/// Rejects the name of an existing topic. Names that differ only in `.` and `_` collide, because
/// metric names contain `_` in place of `.`.
fn refuse_existing(image: &Image, name: &str) -> Result<(), Problem> {
    if image.topics.by_name(name).is_some() {
        return Err(Problem::new(
            ErrorCode::TopicAlreadyExists,
            format!("Topic '{name}' already exists."),
        ));
    }

    match image.topics.colliding(name) {
        None => Ok(()),
        Some(other) => Err(Problem::new(
            ErrorCode::InvalidTopicException,
            format!("Topic '{name}' collides with existing topic: {other}"),
        )),
    }
}

/// Validates the manual assignment of a topic, and returns the replicas in partition order.
fn assigned_partitions(image: &Image, topic: &CreateTopic) -> Result<Vec<Vec<i32>>, Problem> {
    let manual = "A manual partition assignment was specified, but";
    if topic.replication_factor != -1 {
        let message = format!("{manual} replication factor was not set to -1.");
        return Err(Problem::new(ErrorCode::InvalidRequest, message));
    }
    if topic.partitions != -1 {
        let message = format!("{manual} numPartitions was not set to -1.");
        return Err(Problem::new(ErrorCode::InvalidRequest, message));
    }

    let by_index: BTreeMap<i32, &Vec<i32>> = topic
        .assignments
        .iter()
        .map(|(index, replicas)| (*index, replicas))
        .collect();
    let expected_indexes = 0..topic.assignments.len() as i32;
    let is_sequence = by_index.keys().copied().eq(expected_indexes);
    if !is_sequence {
        return Err(Problem::new(
            ErrorCode::InvalidReplicaAssignment,
            "partitions should be a consecutive 0-based integer sequence",
        ));
    }

    // All partitions must have as many replicas as the first.
    let mut replication_factor = None;
    let mut partitions = Vec::with_capacity(by_index.len());
    for (index, replicas) in by_index {
        check_assignment(image, index, replicas, replication_factor)?;
        replication_factor = Some(replicas.len());
        partitions.push(replicas.clone());
    }
    Ok(partitions)
}

/// Validates a manual replica assignment.
pub(super) fn check_assignment(
    image: &Image,
    partition_id: i32,
    replicas: &[i32],
    replication_factor: Option<usize>,
) -> Result<(), Problem> {
    check_replicas(image, replicas, replication_factor)?;

    if !replicas.iter().any(|id| image.active_broker(*id).is_some()) {
        return refuse_assignment(format!(
            "All brokers specified in the manual partition assignment for partition \
             {partition_id} are fenced or in controlled shutdown."
        ));
    }
    Ok(())
}

/// Validates replicas without requiring live brokers, because a reassignment may contain brokers
/// that are down.
pub(super) fn check_replicas(
    image: &Image,
    replicas: &[i32],
    replication_factor: Option<usize>,
) -> Result<(), Problem> {
    if replicas.is_empty() {
        return refuse_assignment(
            "The manual partition assignment includes an empty replica list.".into(),
        );
    }

    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    let refuse = |problem: String| {
        refuse_assignment(format!(
            "The manual partition assignment includes {problem}."
        ))
    };
    let mut previous = None;
    for id in sorted {
        let Some(broker) = image.brokers.get(&id) else {
            return refuse(format!("broker {id}, but no such broker is registered"));
        };
        if broker.is_cordoned() {
            return refuse(format!(
                "broker {id}, but all its log directories are cordoned"
            ));
        }
        if previous == Some(id) {
            return refuse(format!("the broker {id} more than once"));
        }
        previous = Some(id);
    }

    match replication_factor {
        Some(factor) if factor != replicas.len() => refuse_assignment(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is \
             not consistent with previous partitions, which have {factor} replica(s).",
            replicas.len()
        )),
        _ => Ok(()),
    }
}

fn refuse_assignment(message: String) -> Result<(), Problem> {
    Err(Problem::new(ErrorCode::InvalidReplicaAssignment, message))
}

/// Returns the state of a new partition. All live replicas are in sync, because the log is empty.
pub(super) fn new_partition(
    image: &Image,
    states: &ReplicaStates,
    topic_id: Uuid,
    partition_id: i32,
    replicas: Vec<i32>,
) -> PartitionRecord {
    let isr: Vec<i32> = replicas
        .iter()
        .copied()
        .filter(|id| image.active_broker(*id).is_some())
        .collect();
    let directories = replicas
        .iter()
        .map(|id| placement::directory_for(image, *id))
        .collect();

    // The first replica leads, unless another is less impaired, for example by a full disk or an
    // announced stop of its broker.
    let leader = isr
        .iter()
        .copied()
        .min_by_key(|id| states.impairment(image, *id, None));

    PartitionRecord {
        partition_id,
        topic_id,
        leader: leader.unwrap_or(NO_LEADER),
        isr,
        leader_epoch: 0,
        partition_epoch: 0,
        directories,
        replicas,
        ..PartitionRecord::default()
    }
}

/// Adds the configs sorted by name, as Kafka writes them.
fn push_configs(draft: &mut Draft, topic: &CreateTopic) -> Result<(), Problem> {
    let configs: BTreeMap<&String, &Option<String>> = topic
        .configs
        .iter()
        .map(|(name, value)| (name, value))
        .collect();
    let sets_min_isr = configs.keys().any(|name| *name == MIN_ISR);

    for (name, value) in configs {
        draft.push(ConfigRecord {
            resource_type: ConfigKind::Topic.code(),
            resource_name: topic.name.clone(),
            name: name.clone(),
            value: value.clone(),
        })?;
    }

    // A record that sets `min.insync.replicas` is accompanied by a ClearElrRecord, as in a later
    // change of the config. The new topic has no eligible leader replicas yet, so this clears
    // nothing.
    if sets_min_isr && draft.image.features.is_elr_enabled() {
        let topic_name = topic.name.clone();
        draft.push(ClearElrRecord { topic_name })?;
    }
    Ok(())
}

/// Returns the number of partitions to create, for the limit per request. The minimum is 1, because
/// an invalid topic without partitions also takes time to process.
fn requested_partitions(topic: &CreateTopic, defaults: &EffectiveConfig) -> usize {
    let requested = match (topic.assignments.len(), topic.partitions) {
        (0, -1) => usize::try_from(defaults.get(keys::NUM_PARTITIONS)).unwrap_or(0),
        (0, partitions) => usize::try_from(partitions).unwrap_or(0),
        (assigned, _) => assigned,
    };
    requested.max(1)
}

fn too_many_partitions() -> Problem {
    Problem::new(
        ErrorCode::PolicyViolation,
        "Excessively large number of partitions per request.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{TestController, topic};
    use crate::controller::unlimited;
    use crate::records::RegisterBrokerRecord;

    #[test]
    fn topics_without_partitions_consume_the_limit() {
        let mut harness = TestController::started();
        let topics: Vec<CreateTopic> = (0..10_001)
            .map(|number| topic(&format!("c.{number}"), 0))
            .collect();

        let outcome =
            harness
                .controller
                .create_topics(&harness.image(), &topics, false, &mut unlimited);

        let refused = outcome
            .response
            .iter()
            .filter_map(|(_, result)| result.as_ref().err())
            .filter(|problem| problem.code == ErrorCode::PolicyViolation);
        assert_eq!(refused.count(), topics.len());
    }

    #[test]
    fn manual_assignments_need_a_log_directory_that_is_not_cordoned() {
        let mut harness = TestController::started();
        let dirs = [200, 201].map(Uuid::from_u128);
        let brokers =
            [(2, &dirs[..1]), (3, &dirs[..])].map(|(broker_id, cordoned)| RegisterBrokerRecord {
                broker_id,
                log_dirs: dirs.to_vec(),
                cordoned_log_dirs: Some(cordoned.to_vec()),
                ..RegisterBrokerRecord::default()
            });
        harness.write(brokers.map(Into::into).to_vec());

        assert_eq!(check_replicas(&harness.image(), &[2], None), Ok(()));
        let problem = check_replicas(&harness.image(), &[2, 3], None).unwrap_err();
        assert_eq!(problem.code, ErrorCode::InvalidReplicaAssignment);
        assert!(
            problem
                .message
                .ends_with("broker 3, but all its log directories are cordoned.")
        );
    }

    #[test]
    fn topic_ids_contain_no_dash() {
        let mut harness = TestController::started();
        for number in 0..50 {
            let created = harness.create(topic(&format!("t{number}"), 1)).unwrap();
            assert!(!ottla_base::ids::uuid_to_string(created.id).contains('-'));
        }
    }
}
