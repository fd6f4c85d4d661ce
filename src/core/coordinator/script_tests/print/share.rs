//! Formats the state of share groups as single lines. Topics are shown by their numeric id.
//!
//! The share coordinator stores a *state* for each partition of a group. The output describes its
//! life cycle with these words:
//!
//! - `make`: the response asks the caller to initialize the state.
//! - `making` and `made`: the state is being initialized, or is initialized.
//! - `nothing of t`: the topic `t` has no state to delete.
//!
//! `epoch 3/2` shows the group epoch and the assignment epoch. `2<3` shows the previous and the
//! current epoch of a member.

use super::consumer::{numbers, partitions};
use super::{hash, join};
use crate::command::*;
use crate::modern_group::assignment;
use crate::records::*;

pub fn response(response: &ShareHeartbeatResponse) -> String {
    let assignment = match &response.assignment {
        Some(assignment) => format!(" [{}]", partitions(assignment)),
        None => String::new(),
    };
    let states = response
        .new_states
        .as_ref()
        .map_or_else(String::new, new_states);
    format!("epoch {}{assignment}{states}", response.member_epoch)
}

fn new_states(states: &NewStates) -> String {
    let starts: String = states
        .start_offsets
        .iter()
        .map(|(topic, partitions)| format!(" {}:{partitions:?}", topic.as_u128()))
        .collect();
    format!(" make{starts} in epoch {}", states.state_epoch)
}

pub fn states(response: &ShareStatesResponse) -> String {
    match response {
        ShareStatesResponse::Done => "done".to_owned(),
        ShareStatesResponse::NotShare => "no share group".to_owned(),
        ShareStatesResponse::Partitions(states) => format!("[{}]", partitions(states)),
        ShareStatesResponse::Altering(topics, states) => {
            let topic = |(name, errors): &(String, Vec<_>)| format!("{name} {errors:?}");
            format!("{}{}", join(topics, topic), new_states(states))
        }
        ShareStatesResponse::Deleting(topics_without_state, states) => {
            let skipped = join(topics_without_state, |topic| {
                format!("nothing of {} ", topic.topic)
            });
            format!("{skipped}delete [{}]", partitions(states))
        }
    }
}

pub fn described((id, group): &(String, Result<DescribedShareGroup, String>)) -> String {
    let group = match group {
        Ok(group) => group,
        Err(message) => return format!("{id}: {message}"),
    };

    let topic = |topic: &DescribedTopic| format!("{}:{}", topic.name, numbers(&topic.partitions));
    let member = |member: &DescribedShareMember| {
        format!(
            "{} epoch {} {} has [{}]",
            member.member_id,
            member.member_epoch,
            member.topic_names.join(","),
            join(&member.assignment, topic)
        )
    };

    format!(
        "{id} {} epoch {}/{} {} [{}]",
        group.state,
        group.epoch,
        group.assignment_epoch,
        group.assignor,
        join(&group.members, member)
    )
}

pub fn record(record: &Record) -> String {
    let topics = |topics: &[ShareTopicPartitions]| {
        join(topics, |topic| {
            format!("{}:{}", topic.topic_name, numbers(&topic.partitions))
        })
    };

    match record {
        Record::ShareGroupMetadata(key, Some(value)) => format!(
            "+ share {} = {} hash {}",
            key.group,
            value.epoch,
            hash(value.metadata_hash)
        ),
        Record::ShareGroupMemberMetadata(key, Some(value)) => format!(
            "+ share-member {} {} = {}",
            key.group,
            key.member,
            value.subscribed_topic_names.join(",")
        ),
        Record::ShareGroupTargetAssignmentMetadata(key, Some(value)) => format!(
            "+ share-target-epoch {} = {} at {}",
            key.group, value.assignment_epoch, value.assignment_timestamp
        ),
        Record::ShareGroupTargetAssignmentMember(key, Some(value)) => format!(
            "+ share-target {} {} = [{}]",
            key.group,
            key.member,
            partitions(&assignment::from_record(value.topic_partitions.clone()))
        ),
        Record::ShareGroupCurrentMemberAssignment(key, Some(value)) => format!(
            "+ share-current {} {} = {}<{} state {} [{}]",
            key.group,
            key.member,
            value.previous_member_epoch,
            value.member_epoch,
            value.state,
            partitions(&assignment::from_record(value.assigned_partitions.clone()))
        ),
        Record::ShareGroupStatePartitionMetadata(key, Some(value)) => format!(
            "+ share-states {} = making [{}] made [{}] deleting [{}]",
            key.group,
            topics(&value.initializing_topics),
            topics(&value.initialized_topics),
            join(&value.deleting_topics, |topic| topic.topic_name.clone()),
        ),
        Record::ShareGroupMemberMetadata(key, None)
        | Record::ShareGroupTargetAssignmentMember(key, None)
        | Record::ShareGroupCurrentMemberAssignment(key, None) => {
            format!("- {} {} {}", record.type_name(), key.group, key.member)
        }
        Record::ShareGroupMetadata(key, None)
        | Record::ShareGroupTargetAssignmentMetadata(key, None)
        | Record::ShareGroupStatePartitionMetadata(key, None) => {
            format!("- {} {}", record.type_name(), key.group)
        }
        other => format!("{other:?}"),
    }
}
