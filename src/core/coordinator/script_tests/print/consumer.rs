//! Formats the state of consumer groups as single lines. Topics are shown by their numeric id:
//! `1:0,1` means partitions 0 and 1 of topic 1.
//!
//! `epoch 3/2` shows the group epoch and the assignment epoch. `2<3` shows the previous and the
//! current epoch of a member.

use ottla_base::Uuid;

use super::{hash, instance, join, or_none, short_id, streams};
use crate::GroupShard;
use crate::command::*;
use crate::consumer::member::Member;
use crate::modern_group::assignment::{self, Owned, Partitions};
use crate::records::*;

pub fn response(response: &ConsumerHeartbeatResponse) -> String {
    let assignment = match &response.assignment {
        Some(assignment) => format!(" [{}]", partitions(assignment)),
        None => String::new(),
    };
    format!("epoch {}{assignment}", response.member_epoch)
}

pub fn described((id, group): &(String, Result<DescribedConsumerGroup, String>)) -> String {
    let group = match group {
        Ok(group) => group,
        Err(message) => return format!("{id}: {message}"),
    };

    format!(
        "{} {} epoch {}/{} {} [{}]",
        group.group_id,
        group.state,
        group.epoch,
        group.assignment_epoch,
        group.assignor,
        join(&group.members, described_member)
    )
}

fn described_member(member: &DescribedConsumerMember) -> String {
    let id = short_id(&member.member_id);
    let classic = if member.is_classic { " (classic)" } else { "" };
    let instance = instance(&member.instance_id);
    let epoch = member.member_epoch;
    let topics = subscription(&member.topic_names, &member.topic_regex);
    let current = join(&member.assignment, described_topic);
    let target = join(&member.target_assignment, described_topic);

    format!("{id}{classic}{instance} epoch {epoch} {topics} has [{current}] target [{target}]")
}

fn described_topic(topic: &DescribedTopic) -> String {
    format!("{}:{}", topic.name, numbers(&topic.partitions))
}

pub fn state(shard: &GroupShard, id: &str) -> String {
    let Some(group) = shard.consumer.groups.get(id) else {
        return format!("{id}: no consumer group");
    };

    let members: Vec<String> = group.members().map(member_state).collect();
    format!(
        "{id}: {} epoch {}/{} {}",
        group.state().name(),
        group.epoch,
        group.assignment_epoch,
        members.join("; ")
    )
}

fn member_state(member: &Member) -> String {
    let mut line = short_id(&member.id);
    if member.details.classic.is_some() {
        line += " (classic)";
    }

    let assigned = owned(&member.assigned);
    line += &format!(" {} {:?} [{assigned}]", member.epoch, member.state);
    if !member.pending_revocation.is_empty() {
        line += &format!(" revoking [{}]", owned(&member.pending_revocation));
    }
    line
}

/// Formats a record of a consumer group. The records of other group types go to `streams::record`.
pub fn record(record: &Record) -> String {
    match record {
        Record::ConsumerGroupMetadata(key, Some(value)) => format!(
            "+ epoch {} = {} hash {}",
            key.group,
            value.epoch,
            hash(value.metadata_hash)
        ),
        Record::ConsumerGroupMemberMetadata(key, Some(value)) => format!(
            "+ member {} {}{} = {} timeout {} assignor {}{}",
            key.group,
            short_id(&key.member),
            instance(&value.instance_id),
            subscription(&value.subscribed_topic_names, &value.subscribed_topic_regex),
            value.rebalance_timeout_ms,
            or_none(&value.server_assignor),
            value
                .classic_member_metadata
                .as_ref()
                .map_or_else(String::new, classic),
        ),
        Record::ConsumerGroupTargetAssignmentMetadata(key, Some(value)) => {
            format!(
                "+ target-epoch {} = {} at {}",
                key.group, value.assignment_epoch, value.assignment_timestamp
            )
        }
        Record::ConsumerGroupTargetAssignmentMember(key, Some(value)) => format!(
            "+ target {} {} = [{}]",
            key.group,
            short_id(&key.member),
            partitions(&assignment::from_record(value.topic_partitions.clone()))
        ),
        Record::ConsumerGroupCurrentMemberAssignment(key, Some(value)) => {
            current_assignment_record(key, value)
        }
        Record::ConsumerGroupRegularExpression(key, Some(value)) => format!(
            "+ regex {} {} = {} version {}",
            key.group,
            key.regular_expression,
            value.topics.join(","),
            value.version
        ),

        // Tombstones.
        Record::ConsumerGroupMetadata(key, _) => format!("- epoch {}", key.group),
        Record::ConsumerGroupPartitionMetadata(key, _) => {
            format!("- partition-metadata {}", key.group)
        }
        Record::ConsumerGroupMemberMetadata(key, _) => {
            format!("- member {} {}", key.group, short_id(&key.member))
        }
        Record::ConsumerGroupTargetAssignmentMetadata(key, _) => {
            format!("- target-epoch {}", key.group)
        }
        Record::ConsumerGroupTargetAssignmentMember(key, _) => {
            format!("- target {} {}", key.group, short_id(&key.member))
        }
        Record::ConsumerGroupCurrentMemberAssignment(key, _) => {
            format!("- current {} {}", key.group, short_id(&key.member))
        }
        Record::ConsumerGroupRegularExpression(key, _) => {
            format!("- regex {} {}", key.group, key.regular_expression)
        }
        other => streams::record(other),
    }
}

fn current_assignment_record(
    key: &MemberKey,
    value: &ConsumerGroupCurrentMemberAssignmentValue,
) -> String {
    let epoch = value.member_epoch;
    let assigned = assignment::owned_from_record(value.assigned_partitions.clone(), epoch);
    let revoking =
        assignment::owned_from_record(value.partitions_pending_revocation.clone(), epoch);

    format!(
        "+ current {} {} = {}<{epoch} state {} [{}] revoking [{}]",
        key.group,
        short_id(&key.member),
        value.previous_member_epoch,
        value.state,
        owned(&assigned),
        owned(&revoking),
    )
}

fn classic(member: &ClassicMemberMetadata) -> String {
    let names = join(&member.supported_protocols, |protocol| {
        protocol.name.clone()
    });
    format!(" classic {names} session {}", member.session_timeout_ms)
}

/// `t,u~a.*` means the topics `t` and `u`, and the regular expression `a.*`.
fn subscription(names: &[String], regex: &Option<String>) -> String {
    match regex.as_deref() {
        None | Some("") => names.join(","),
        Some(regex) => format!("{}~{regex}", names.join(",")),
    }
}

pub fn partitions(partitions: &Partitions) -> String {
    let topic = |(id, partitions): (&Uuid, &std::collections::BTreeSet<i32>)| {
        let all: Vec<i32> = partitions.iter().copied().collect();
        format!("{}:{}", id.as_u128(), numbers(&all))
    };
    partitions.iter().map(topic).collect::<Vec<_>>().join(" ")
}

/// `1:0@3` means partition 0 of topic 1, assigned in epoch 3.
fn owned(owned: &Owned) -> String {
    let one =
        |(id, partition, epoch): (Uuid, i32, i32)| format!("{}:{partition}@{epoch}", id.as_u128());
    assignment::iter(owned)
        .map(one)
        .collect::<Vec<_>>()
        .join(" ")
}

pub fn numbers(numbers: &[i32]) -> String {
    numbers
        .iter()
        .map(i32::to_string)
        .collect::<Vec<_>>()
        .join(",")
}
