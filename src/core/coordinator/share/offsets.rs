//! The group coordinator's part in listing, altering and deleting the offsets of a share group.
//!
//! The share coordinator stores a *state* for each partition that a share group reads: the start
//! offset and the delivery states of the records after it. The group only records whether each
//! state is initializing, initialized or being deleted. A change takes three steps:
//!
//! 1. The group marks the states as initializing or deleting, and responds with their partitions.
//! 2. The caller sends the request for these partitions to the share coordinator.
//! 3. The caller reports the result, and the group records it.
//!
//! The mark is persisted before the request to the share coordinator is sent, so no state can
//! remain there that the group does not know about.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use super::group::ShareGroup;
use super::states::{self, States, all_partitions};
use crate::command::{
    AlterTopic, NewStates, NothingToDelete, Response, ShareStates, ShareStatesResponse,
    ShareStatesStep,
};
use crate::machine::{Outcome, Token};
use crate::modern_group::GroupOutcome;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::records::Record;
use crate::shard::GroupShard;

/// The records of a step, and the response to send after they are written.
type RecordsAndResponse = (Vec<Record>, ShareStatesResponse);

impl GroupShard {
    /// Executes one step in the lifecycle of a group's share partition states.
    pub(crate) fn share_states(&mut self, request: ShareStates, token: Token) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();

        let (records, response) = match self.share_states_step(&id, request.step) {
            Ok((records, response)) => (records, Response::ShareStates(response)),
            Err(error) => (Vec::new(), Response::Failed(error)),
        };

        let outcome = GroupOutcome {
            response: Some((token, response)),
            ..GroupOutcome::records(records)
        };
        self.write_outcome(id, outcome)
    }

    fn share_states_step(
        &self,
        id: &Arc<str>,
        step: ShareStatesStep,
    ) -> Result<RecordsAndResponse, ErrorCode> {
        let topics = &*self.topics;
        let group = self.share.groups.get(id);

        match step {
            // Requests of administrators.
            ShareStatesStep::List => {
                let partitions = group
                    .map(ShareGroup::assignable_partitions)
                    .unwrap_or_default();
                Ok((Vec::new(), ShareStatesResponse::Partitions(partitions)))
            }
            ShareStatesStep::Alter(altered) => self.alter_start_offsets(id, altered),
            ShareStatesStep::BeginDeletion(names) => {
                let group = group.ok_or(ErrorCode::GroupIdNotFound)?;
                check_empty(group)?;
                Ok(start_deletion(group, names, topics))
            }
            ShareStatesStep::BeginGroupDeletion => {
                // DeleteGroups does not name the group type, so another type is not an error.
                let Some(group) = group else {
                    return Ok((Vec::new(), ShareStatesResponse::NotShare));
                };
                check_empty(group)?;
                Ok(start_group_deletion(group, topics))
            }

            // Results of requests to the share coordinator.
            ShareStatesStep::Initialized(partitions) => {
                let finish =
                    |states: &mut States| states.finish_initialization(&partitions, topics);
                Ok(change_states(group, topics, finish))
            }
            ShareStatesStep::NotInitialized(partitions) => {
                let cancel = |states: &mut States| states.cancel_initialization(&partitions);
                Ok(change_states(group, topics, cancel))
            }
            ShareStatesStep::Deleted(deleted) => {
                let finish = |states: &mut States| states.finish_deletion(&deleted);
                Ok(change_states(group, topics, finish))
            }
        }
    }

    /// Alters the start offsets of a group. Creates the group if it does not exist.
    fn alter_start_offsets(
        &self,
        id: &Arc<str>,
        altered: Vec<AlterTopic>,
    ) -> Result<RecordsAndResponse, ErrorCode> {
        let topics = &*self.topics;

        // `has_group` covers classic, consumer and streams groups, but not share groups.
        let has_other_type = self.has_group(id);
        if has_other_type {
            return Err(ErrorCode::GroupIdNotFound);
        }

        let new_group = ShareGroup::new(id.clone());
        let group = self.share.groups.get(id).unwrap_or(&new_group);
        check_empty(group)?;

        // As in Kafka, a negative partition fails the whole request, unlike an unknown one.
        let mut partitions = altered.iter().flat_map(|topic| &topic.partitions);
        if partitions.any(|(index, _)| *index < 0) {
            return Err(ErrorCode::InvalidRequest);
        }

        // One existing topic is enough to create the group, even if all its partitions are
        // rejected.
        let creates_group = group.details.states.is_none()
            && altered
                .iter()
                .any(|topic| topics.by_name(&topic.name).is_some());

        let mut new_states = NewStates {
            // A new epoch fences the writes of partition leaders that still have the old state
            // (KAFKA-20910).
            state_epoch: group.epoch.saturating_add(1),
            start_offsets: BTreeMap::new(),
        };
        let mut results = Vec::with_capacity(altered.len());
        for topic in altered {
            let errors = add_start_offsets(&mut new_states, &topic, topics);
            results.push((topic.name, errors));
        }

        let mut records = Vec::new();
        if !new_states.start_offsets.is_empty() || creates_group {
            let mut states = group.details.states.clone().unwrap_or_default();
            states.start_initialization(&new_states.partitions(), topics);
            records.push(group.epoch_record(new_states.state_epoch, group.metadata_hash));
            records.push(group.states_record(&states, topics));
        }

        Ok((records, ShareStatesResponse::Altering(results, new_states)))
    }

    /// Returns records that remove the deleted topics from the groups. The share coordinator
    /// deletes the states of these topics itself.
    pub(crate) fn remove_topics_from_share_groups(&self, deleted: &BTreeSet<Uuid>) -> Vec<Record> {
        let mut records = Vec::new();
        for group in self.share.groups.values() {
            let Some(mut states) = group.details.states.clone() else {
                continue;
            };

            let has_changed = states.remove_topics(deleted);
            if has_changed {
                records.push(group.states_record(&states, &self.topics));
            }
        }
        records
    }
}

/// Checks that the group has no members, which could be using the states that are to change.
fn check_empty(group: &ShareGroup) -> Result<(), ErrorCode> {
    if group.is_empty() {
        Ok(())
    } else {
        Err(ErrorCode::NonEmptyGroup)
    }
}

/// Adds the requested start offsets of a topic to `new_states`. Returns the error code of each
/// partition.
fn add_start_offsets(
    new_states: &mut NewStates,
    altered: &AlterTopic,
    topics: &Topics,
) -> Vec<(i32, ErrorCode)> {
    let topic_id = topics.by_name(&altered.name).map(|topic| topic.id);
    let partition_count = topic_id.map_or(0, |id| topics.partition_count(id));

    let mut errors = Vec::with_capacity(altered.partitions.len());
    for &(partition, offset) in &altered.partitions {
        if let Some(topic_id) = topic_id
            && (0..partition_count).contains(&partition)
        {
            let start_offsets = new_states.start_offsets.entry(topic_id).or_default();
            start_offsets.insert(partition, offset);
            errors.push((partition, ErrorCode::None));
        } else {
            errors.push((partition, ErrorCode::UnknownTopicOrPartition));
        }
    }
    errors
}

/// Changes the states of a group. The group may have been deleted in the meantime; no record is
/// necessary then.
fn change_states(
    group: Option<&ShareGroup>,
    topics: &Topics,
    change: impl FnOnce(&mut States),
) -> RecordsAndResponse {
    let Some(group) = group else {
        return (Vec::new(), ShareStatesResponse::Done);
    };

    let before = group.details.states.clone().unwrap_or_default();
    let mut states = before.clone();
    change(&mut states);

    let mut records = Vec::new();
    if states != before {
        records.push(group.states_record(&states, topics));
    }
    (records, ShareStatesResponse::Done)
}

/// Marks the states of the named topics as being deleted. The response contains the partitions
/// whose states the share coordinator must delete.
fn start_deletion(group: &ShareGroup, names: Vec<String>, topics: &Topics) -> RecordsAndResponse {
    let Some(mut states) = group.details.states.clone() else {
        return nothing_to_delete();
    };

    let mut skipped = Vec::new();
    let mut to_delete = Partitions::new();
    for name in names {
        let Some(topic) = topics.by_name(&name).map(|topic| topic.id) else {
            skipped.push(NothingToDelete {
                topic: name,
                is_unknown: true,
            });
            continue;
        };

        if let Some(initialized) = states.initialized.remove(&topic) {
            states.deleting.insert(topic);
            to_delete.insert(topic, initialized.partitions);
        } else if states.deleting.contains(&topic) {
            // An earlier deletion has not completed, so it is repeated. `deleting` stores no
            // partitions, so the repetition covers all partitions of the topic.
            to_delete
                .entry(topic)
                .or_insert_with(|| all_partitions(topic, topics));
        } else {
            skipped.push(NothingToDelete {
                topic: name,
                is_unknown: false,
            });
        }
    }

    let records = vec![group.states_record(&states, topics)];
    (records, ShareStatesResponse::Deleting(skipped, to_delete))
}

/// Marks all states of the group as being deleted, including those with a pending initialization or
/// deletion.
fn start_group_deletion(group: &ShareGroup, topics: &Topics) -> RecordsAndResponse {
    let Some(states) = &group.details.states else {
        return nothing_to_delete();
    };

    let mut to_delete = states::partitions(&states.initialized);
    for (topic, partitions) in states::partitions(&states.initializing) {
        to_delete.entry(topic).or_default().extend(partitions);
    }
    for &topic in &states.deleting {
        let partitions = all_partitions(topic, topics);
        to_delete.entry(topic).or_default().extend(partitions);
    }

    // If a topic is deleted while this partition of `__consumer_offsets` has no leader, the group
    // still lists the topic. The share coordinator has deleted the states with the topic, and a
    // request to delete them again would fail.
    to_delete.retain(|topic, _| topics.by_id(*topic).is_some());

    let all_deleting = States {
        deleting: to_delete.keys().copied().collect(),
        ..States::default()
    };
    let records = vec![group.states_record(&all_deleting, topics)];
    let response = ShareStatesResponse::Deleting(Vec::new(), to_delete);
    (records, response)
}

/// Returns the result of a deletion in a group that has never had a state.
fn nothing_to_delete() -> RecordsAndResponse {
    let response = ShareStatesResponse::Deleting(Vec::new(), Partitions::new());
    (Vec::new(), response)
}
