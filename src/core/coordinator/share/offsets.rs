//! Lifecycle of share partition states from the group's view: initializing, initialized, altered,
//! deleted.
//!
//! Each step is persisted before the request to the share coordinator is sent, so no state can
//! remain there that the group does not know about.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::group::ShareGroup;
use super::states::{self, States, all_of};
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

type RecordsAndResponse = (Vec<Record>, ShareStatesResponse);

impl GroupShard {
    pub(crate) fn share_states(&mut self, request: ShareStates, token: Token) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let (records, response) = match self.share_states_step(&id, request.step) {
            Ok((records, response)) => (records, Response::ShareStates(response)),
            Err(error) => (Vec::new(), Response::Failed(error)),
        };
        let response = Some((token, response));
        let step = GroupOutcome {
            response,
            ..GroupOutcome::records(records)
        };
        self.write_outcome(id, step)
    }

    fn share_states_step(
        &self,
        id: &Arc<str>,
        step: ShareStatesStep,
    ) -> Result<RecordsAndResponse, ErrorCode> {
        let topics = &*self.topics;
        let group = self.share.groups.get(id);
        match step {
            ShareStatesStep::List => {
                let states = group.and_then(|group| group.details.states.as_ref());
                let partitions = states.map(States::assignable).unwrap_or_default();
                Ok((Vec::new(), ShareStatesResponse::Partitions(partitions)))
            }
            ShareStatesStep::Alter(altered) => self.alter(id, altered),
            ShareStatesStep::BeginDeletion(names) => {
                let group = group.ok_or(ErrorCode::GroupIdNotFound)?;
                check_empty(group)?;
                Ok(start_deletion(group, names, topics))
            }
            ShareStatesStep::BeginGroupDeletion => match group {
                None => Ok((Vec::new(), ShareStatesResponse::NotShare)),
                Some(group) => {
                    check_empty(group)?;
                    Ok(start_group_deletion(group, topics))
                }
            },
            ShareStatesStep::Initialized(partitions) => Ok(change(group, topics, |states| {
                states.finish(&partitions, topics)
            })),
            ShareStatesStep::NotInitialized(partitions) => Ok(change(group, topics, |states| {
                states.cancel_initialization(&partitions)
            })),
            ShareStatesStep::Deleted(deleted) => Ok(change(group, topics, |states| {
                states.deleting.retain(|topic| !deleted.contains(topic));
            })),
        }
    }

    /// Alters the start offsets of a group. Creates the group if it does not exist.
    fn alter(
        &self,
        id: &Arc<str>,
        altered: Vec<AlterTopic>,
    ) -> Result<RecordsAndResponse, ErrorCode> {
        let topics = &*self.topics;
        let new_group = if self.has_group(id) {
            return Err(ErrorCode::GroupIdNotFound);
        } else {
            ShareGroup::new(id.clone())
        };
        let group = self.share.groups.get(id).unwrap_or(&new_group);
        check_empty(group)?;
        let mut new_states = NewStates {
            // A new epoch fences the writes of partition leaders that still have the old state
            // (KAFKA-20910).
            state_epoch: group.epoch.saturating_add(1),
            start_offsets: BTreeMap::new(),
        };
        let creates_group = group.details.states.is_none()
            && altered
                .iter()
                .any(|topic| topics.by_name(&topic.name).is_some());
        let mut results = Vec::with_capacity(altered.len());
        for topic in altered {
            let topic_image = topics.by_name(&topic.name);
            let count = topic_image.map_or(0, |topic_image| topics.partition_count(topic_image.id));
            let mut errors = Vec::with_capacity(topic.partitions.len());
            for (partition, offset) in topic.partitions {
                let topic_image = topic_image.filter(|_| (0..count).contains(&partition));
                errors.push(match topic_image {
                    None => (partition, ErrorCode::UnknownTopicOrPartition),
                    Some(topic_image) => {
                        let of_topic = new_states.start_offsets.entry(topic_image.id).or_default();
                        of_topic.insert(partition, offset);
                        (partition, ErrorCode::None)
                    }
                });
            }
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
    pub(crate) fn without_share_states(&self, gone: &BTreeSet<ottla_base::Uuid>) -> Vec<Record> {
        let groups = self.share.groups.values();
        let changed = groups.filter_map(|group| {
            let mut states = group.details.states.clone()?;
            let has_changed = states.remove_topics(gone);
            has_changed.then(|| group.states_record(&states, &self.topics))
        });
        changed.collect()
    }
}

fn check_empty(group: &ShareGroup) -> Result<(), ErrorCode> {
    if group.is_empty() {
        Ok(())
    } else {
        Err(ErrorCode::NonEmptyGroup)
    }
}

/// Changes the states of a group. The group may have been deleted in the meantime; no record is
/// necessary then.
fn change(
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
    let record = (states != before).then(|| group.states_record(&states, topics));
    (record.into_iter().collect(), ShareStatesResponse::Done)
}

fn start_deletion(group: &ShareGroup, names: Vec<String>, topics: &Topics) -> RecordsAndResponse {
    let (mut nothing, mut deleted) = (Vec::new(), Partitions::new());
    let Some(mut states) = group.details.states.clone() else {
        return (Vec::new(), ShareStatesResponse::Deleting(nothing, deleted));
    };
    for name in names {
        let Some(topic) = topics.by_name(&name).map(|topic| topic.id) else {
            nothing.push(NothingToDelete {
                topic: name,
                is_unknown: true,
            });
            continue;
        };
        if let Some(initialized) = states.initialized.remove(&topic) {
            states.deleting.insert(topic);
            deleted.insert(topic, initialized.partitions);
        } else if states.deleting.contains(&topic) {
            // An earlier deletion has not completed, so it is repeated.
            deleted
                .entry(topic)
                .or_insert_with(|| all_of(topic, topics));
        } else {
            nothing.push(NothingToDelete {
                topic: name,
                is_unknown: false,
            });
        }
    }
    let record = group.states_record(&states, topics);
    (
        vec![record],
        ShareStatesResponse::Deleting(nothing, deleted),
    )
}

fn start_group_deletion(group: &ShareGroup, topics: &Topics) -> RecordsAndResponse {
    let Some(states) = &group.details.states else {
        return (
            Vec::new(),
            ShareStatesResponse::Deleting(Vec::new(), Partitions::new()),
        );
    };
    let mut deleted = states::partitions(&states.initialized);
    for (topic, partitions) in states::partitions(&states.initializing) {
        deleted.entry(topic).or_default().extend(partitions);
    }
    for topic in &states.deleting {
        deleted
            .entry(*topic)
            .or_default()
            .extend(all_of(*topic, topics));
    }
    // The group misses a topic deletion that happens while the coordinator partition has no leader.
    // The states were deleted with the topic, so deleting them again would fail.
    deleted.retain(|topic, _| topics.by_id(*topic).is_some());
    let going = States {
        deleting: deleted.keys().copied().collect(),
        ..States::default()
    };
    let record = group.states_record(&going, topics);
    (
        vec![record],
        ShareStatesResponse::Deleting(Vec::new(), deleted),
    )
}
