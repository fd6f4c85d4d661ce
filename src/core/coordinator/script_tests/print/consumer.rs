//! Formats the state of consumer groups as single lines. Topics are shown by their numeric id:
//! `1:0,1` means partitions 0 and 1 of topic 1.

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

    let topics = |topics: &[DescribedTopic]| {
        join(topics, |topic| {
            format!("{}:{}", topic.name, numbers(&topic.partitions))
        })
    };
    let member = |member: &DescribedConsumerMember| {
        format!(
            "{}{}{} epoch {} {} has [{}] target [{}]",
            short_id(&member.member_id),
            if member.is_classic { " (classic)" } else { "" },
            instance(&member.instance_id),
            member.member_epoch,
            subscription(&member.topic_names, &member.topic_regex),
            topics(&member.assignment),
            topics(&member.target_assignment),
        )
    };

    format!(
        "{} {} epoch {}/{} {} [{}]",
        group.group_id,
        group.state,
        group.epoch,
        group.assignment_epoch,
        group.assignor,
        join(&group.members, member)
    )
}

pub fn state(shard: &GroupShard, id: &str) -> String {
    let Some(group) = shard.consumer.groups.get(id) else {
        return format!("{id}: no consumer group");
    };

    let member = |member: &Member| {
        let classic = if member.details.classic.is_some() {
            " (classic)"
        } else {
            ""
        };
        let revoking = if member.pending_revocation.is_empty() {
            String::new()
        } else {
            format!(" revoking [{}]", owned(&member.pending_revocation))
        };
        format!(
            "{}{classic} {} {:?} [{}]{revoking}",
            short_id(&member.id),
            member.epoch,
            member.state,
            owned(&member.assigned)
        )
    };

    let members: Vec<String> = group.members().map(member).collect();
    format!(
        "{id}: {} epoch {}/{} {}",
        group.state().name(),
        group.epoch,
        group.assignment_epoch,
        members.join("; ")
    )
}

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
            let print = |topics: &[AssignedPartitions]| {
                owned(&assignment::owned_from_record(
                    topics.to_vec(),
                    value.member_epoch,
                ))
            };
            format!(
                "+ current {} {} = {}<{} state {} [{}] revoking [{}]",
                key.group,
                short_id(&key.member),
                value.previous_member_epoch,
                value.member_epoch,
                value.state,
                print(&value.assigned_partitions),
                print(&value.partitions_pending_revocation),
            )
        }
        Record::ConsumerGroupRegularExpression(key, Some(value)) => format!(
            "+ regex {} {} = {} version {}",
            key.group,
            key.regular_expression,
            value.topics.join(","),
            value.version
        ),
        tombstone => self::tombstone(tombstone),
    }
}

fn classic(member: &ClassicMemberMetadata) -> String {
    let names = join(&member.supported_protocols, |protocol| {
        protocol.name.clone()
    });
    format!(" classic {names} session {}", member.session_timeout_ms)
}

fn tombstone(record: &Record) -> String {
    match record {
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
