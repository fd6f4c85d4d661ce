//! Formats the state of streams groups as single lines: `0:1,2 copies 1:0` means the active tasks 1
//! and 2 of subtopology 0, and a standby of task 0 of subtopology 1.

use std::collections::BTreeMap;

use super::{hash, join, share, short_id};
use crate::GroupShard;
use crate::command::*;
use crate::records::*;
use crate::streams::member::Member;
use crate::streams::tasks::{self, OwnedTasks, TaskId, TaskSets, Tasks};

pub fn response(response: &Result<Box<StreamsHeartbeatResponse>, HeartbeatError>) -> String {
    let response = match response {
        Ok(response) => response,
        Err(refusal) => return format!("{} {:?}", refusal.error, refusal.message),
    };

    let tasks = match &response.tasks {
        Some(tasks) => format!(" [{}]", sets(tasks)),
        None => String::new(),
    };
    let status: String = response
        .status
        .iter()
        .map(|status| format!(" {:?}: {}", status.code, status.detail))
        .collect();
    let missing: String = response
        .missing_topics
        .iter()
        .map(|topic| format!(" create {}:{}", topic.name, topic.partitions))
        .collect();
    let endpoints = match &response.endpoints {
        Some(endpoints) if !endpoints.is_empty() => format!(
            " endpoints {}: {}",
            response.endpoint_epoch,
            join(endpoints, endpoint)
        ),
        _ => String::new(),
    };

    format!(
        "epoch {}{tasks}{status}{missing}{endpoints}",
        response.member_epoch
    )
}

fn endpoint(partitions: &EndpointPartitions) -> String {
    let active = by_topic(&partitions.active);
    let standby = by_topic(&partitions.standby);
    format!("{} {active}/{standby}", partitions.endpoint.port)
}

fn by_topic(topics: &BTreeMap<String, Vec<i32>>) -> String {
    let topics = topics
        .iter()
        .map(|(name, partitions)| format!("{name}{partitions:?}"));
    topics.collect::<Vec<_>>().join("+")
}

pub fn described((id, group): &(String, Result<DescribedStreamsGroup, String>)) -> String {
    let group = match group {
        Ok(group) => group,
        Err(message) => return format!("{id}: {message}"),
    };

    let topic = |topic: &InternalTopic| format!("{}:{}", topic.name, topic.partitions);
    let subtopology = |one: &Subtopology| {
        format!(
            "{} reads {} {} writes {} keeps {}",
            one.subtopology_id,
            one.source_topics.join("+"),
            join(&one.repartition_source_topics, topic),
            one.repartition_sink_topics.join("+"),
            join(&one.state_changelog_topics, topic),
        )
    };
    let member = |member: &DescribedStreamsMember| {
        format!(
            "{} at {} epoch {} has [{}] target [{}]{}{}",
            member.member_id,
            member.process_id,
            member.member_epoch,
            sets(&member.assignment),
            sets(&member.target_assignment),
            offsets("offsets", &member.offsets.offsets),
            offsets("ends", &member.offsets.end_offsets),
        )
    };
    let topology = match &group.topology {
        Some(topology) => format!(
            "{}: {}",
            topology.epoch,
            join(&topology.subtopologies, subtopology)
        ),
        None => String::new(),
    };

    format!(
        "{id} {} epoch {}/{} topology {topology}; {}",
        group.state,
        group.epoch,
        group.assignment_epoch,
        join(&group.members, member)
    )
}

fn offsets(label: &str, offsets: &BTreeMap<TaskId, i64>) -> String {
    let one = |(task, offset): (&TaskId, &i64)| {
        format!(" {}:{}@{offset}", task.subtopology, task.partition)
    };
    if offsets.is_empty() {
        String::new()
    } else {
        format!(" {label}{}", offsets.iter().map(one).collect::<String>())
    }
}

pub fn state(shard: &GroupShard, id: &str) -> String {
    let Some(group) = shard.streams.groups.get(id) else {
        return format!("{id}: no streams group");
    };

    let member = |member: &Member| {
        let state = format!("{:?}", member.state).replace("Partitions", "Tasks");
        let revoking = if member.pending_revocation.is_empty() {
            String::new()
        } else {
            format!(" revoking [{}]", owned(&member.pending_revocation))
        };
        format!(
            "{} {} {state} [{}]{revoking}",
            member.id,
            member.epoch,
            owned(&member.assigned)
        )
    };

    let members: Vec<String> = group.members().map(member).collect();
    let state = group.state().name();
    format!(
        "{id}: {state} epoch {}/{} {}",
        group.epoch,
        group.assignment_epoch,
        members.join("; ")
    )
}

pub fn record(record: &Record) -> String {
    match record {
        Record::StreamsGroupMetadata(key, Some(value)) => format!(
            "+ streams {} = {} hash {} validated {} with {}",
            key.group,
            value.epoch,
            hash(value.metadata_hash),
            value.validated_topology_epoch,
            join(
                value.last_assignment_configs.as_deref().unwrap_or_default(),
                |config| { format!("{}={}", config.key, config.value) }
            ),
        ),
        Record::StreamsGroupMemberMetadata(key, Some(value)) => format!(
            "+ streams-member {} {} at {} topology {} timeout {}",
            key.group,
            short_id(&key.member),
            value.process_id,
            value.topology_epoch,
            value.rebalance_timeout_ms,
        ),
        Record::StreamsGroupTopology(key, Some(value)) => {
            let id = |one: &Subtopology| one.subtopology_id.clone();
            let ids = join(&value.subtopologies, id);
            format!("+ topology {} = {} of {ids}", key.group, value.epoch)
        }
        Record::StreamsGroupTargetAssignmentMetadata(key, Some(value)) => format!(
            "+ streams-target-epoch {} = {} at {}",
            key.group, value.assignment_epoch, value.assignment_timestamp
        ),
        Record::StreamsGroupTargetAssignmentMember(key, Some(value)) => {
            let target = TaskSets {
                active: tasks::from_record(value.active_tasks.clone()),
                standby: tasks::from_record(value.standby_tasks.clone()),
                warmup: tasks::from_record(value.warmup_tasks.clone()),
            };
            format!(
                "+ streams-target {} {} = [{}]",
                key.group,
                key.member,
                sets(&target)
            )
        }
        Record::StreamsGroupCurrentMemberAssignment(key, Some(value)) => {
            let print = |active: &[AssignedTasks], standby: &[AssignedTasks]| {
                owned(&OwnedTasks {
                    active: tasks::active_from_record(active.to_vec(), value.member_epoch),
                    standby: tasks::passive_from_record(standby.to_vec()),
                    warmup: Tasks::new(),
                })
            };
            format!(
                "+ streams-current {} {} = {}<{} state {} [{}] revoking [{}]",
                key.group,
                key.member,
                value.previous_member_epoch,
                value.member_epoch,
                value.state,
                print(&value.active_tasks, &value.standby_tasks),
                print(
                    &value.active_tasks_pending_revocation,
                    &value.standby_tasks_pending_revocation
                ),
            )
        }
        tombstone => self::tombstone(tombstone),
    }
}

fn tombstone(record: &Record) -> String {
    match record {
        Record::StreamsGroupMetadata(key, _) => format!("- streams {}", key.group),
        Record::StreamsGroupTopology(key, _) => format!("- topology {}", key.group),
        Record::StreamsGroupTargetAssignmentMetadata(key, _) => {
            format!("- streams-target-epoch {}", key.group)
        }
        Record::StreamsGroupMemberMetadata(key, _) => {
            format!("- streams-member {} {}", key.group, key.member)
        }
        Record::StreamsGroupTargetAssignmentMember(key, _) => {
            format!("- streams-target {} {}", key.group, key.member)
        }
        Record::StreamsGroupCurrentMemberAssignment(key, _) => {
            format!("- streams-current {} {}", key.group, key.member)
        }
        other => share::record(other),
    }
}

fn sets(sets: &TaskSets) -> String {
    let copies = if sets.standby.is_empty() {
        String::new()
    } else {
        format!(" copies {}", grouped(&sets.standby))
    };
    format!("{}{copies}", grouped(&sets.active))
}

fn grouped(tasks: &Tasks) -> String {
    let ids = |ids: &TaskIds| {
        let partitions: Vec<String> = ids.partitions.iter().map(i32::to_string).collect();
        format!("{}:{}", ids.subtopology_id, partitions.join(","))
    };
    tasks::to_record(tasks)
        .iter()
        .map(ids)
        .collect::<Vec<_>>()
        .join(" ")
}

/// `0:1@3` means task 1 of subtopology 0, assigned in epoch 3.
fn owned(owned: &OwnedTasks) -> String {
    let one =
        |(task, epoch): (&TaskId, &i32)| format!("{}:{}@{epoch}", task.subtopology, task.partition);
    let active = owned.active.iter().map(one).collect::<Vec<_>>().join(" ");
    if owned.standby.is_empty() {
        active
    } else {
        format!("{active} copies {}", grouped(&owned.standby))
    }
}
