//! Formats the state of streams groups as single lines: `0:1,2 copies 1:0` means the active tasks 1
//! and 2 of subtopology 0, and a standby of task 0 of subtopology 1.
//!
//! `epoch 3/2` shows the group epoch and the assignment epoch. `2<3` shows the previous and the
//! current epoch of a member.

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
        Some(tasks) => format!(" [{}]", task_sets(tasks)),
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

    let state = group.state;
    let epochs = format!("{}/{}", group.epoch, group.assignment_epoch);
    let topology = group.topology.as_ref().map(topology).unwrap_or_default();
    let members = join(&group.members, described_member);
    format!("{id} {state} epoch {epochs} topology {topology}; {members}")
}

fn topology(topology: &DescribedTopology) -> String {
    let subtopologies = join(&topology.subtopologies, subtopology);
    format!("{}: {subtopologies}", topology.epoch)
}

fn subtopology(subtopology: &Subtopology) -> String {
    let id = &subtopology.subtopology_id;
    let sources = subtopology.source_topics.join("+");
    let repartition_sources = join(&subtopology.repartition_source_topics, internal_topic);
    let sinks = subtopology.repartition_sink_topics.join("+");
    let changelogs = join(&subtopology.state_changelog_topics, internal_topic);

    format!("{id} reads {sources} {repartition_sources} writes {sinks} keeps {changelogs}")
}

fn internal_topic(topic: &InternalTopic) -> String {
    format!("{}:{}", topic.name, topic.partitions)
}

fn described_member(member: &DescribedStreamsMember) -> String {
    let id = &member.member_id;
    let process = &member.process_id;
    let epoch = member.member_epoch;
    let current = task_sets(&member.assignment);
    let target = task_sets(&member.target_assignment);
    let offsets = task_offsets("offsets", &member.offsets.offsets);
    let ends = task_offsets("ends", &member.offsets.end_offsets);

    format!("{id} at {process} epoch {epoch} has [{current}] target [{target}]{offsets}{ends}")
}

/// `0:1@5` means offset 5 of task 1 of subtopology 0. Without offsets, the label is omitted too.
fn task_offsets(label: &str, offsets: &BTreeMap<TaskId, i64>) -> String {
    if offsets.is_empty() {
        return String::new();
    }

    let mut text = format!(" {label}");
    for (task, offset) in offsets {
        text += &format!(" {}:{}@{offset}", task.subtopology, task.partition);
    }
    text
}

pub fn state(shard: &GroupShard, id: &str) -> String {
    let Some(group) = shard.streams.groups.get(id) else {
        return format!("{id}: no streams group");
    };

    let members: Vec<String> = group.members().map(member_state).collect();
    let state = group.state().name();
    format!(
        "{id}: {state} epoch {}/{} {}",
        group.epoch,
        group.assignment_epoch,
        members.join("; ")
    )
}

fn member_state(member: &Member) -> String {
    // The states are shared with consumer groups, so their names refer to partitions.
    let state = format!("{:?}", member.state).replace("Partitions", "Tasks");
    let assigned = owned_tasks(&member.assigned);

    let mut line = format!("{} {} {state} [{assigned}]", member.id, member.epoch);
    if !member.pending_revocation.is_empty() {
        line += &format!(" revoking [{}]", owned_tasks(&member.pending_revocation));
    }
    line
}

/// Formats a record of a streams group. The records of other group types go to `share::record`.
pub fn record(record: &Record) -> String {
    match record {
        Record::StreamsGroupMetadata(key, Some(value)) => group_record(key, value),
        Record::StreamsGroupMemberMetadata(key, Some(value)) => format!(
            "+ streams-member {} {} at {} topology {} timeout {}",
            key.group,
            short_id(&key.member),
            value.process_id,
            value.topology_epoch,
            value.rebalance_timeout_ms,
        ),
        Record::StreamsGroupTopology(key, Some(value)) => {
            let ids = join(&value.subtopologies, |subtopology| {
                subtopology.subtopology_id.clone()
            });
            format!("+ topology {} = {} of {ids}", key.group, value.epoch)
        }
        Record::StreamsGroupTargetAssignmentMetadata(key, Some(value)) => format!(
            "+ streams-target-epoch {} = {} at {}",
            key.group, value.assignment_epoch, value.assignment_timestamp
        ),
        Record::StreamsGroupTargetAssignmentMember(key, Some(value)) => target_record(key, value),
        Record::StreamsGroupCurrentMemberAssignment(key, Some(value)) => {
            current_assignment_record(key, value)
        }

        // Tombstones.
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

fn group_record(key: &GroupKey, value: &StreamsGroupMetadataValue) -> String {
    let configs = value.last_assignment_configs.as_deref().unwrap_or_default();
    let configs = join(configs, |config| format!("{}={}", config.key, config.value));

    format!(
        "+ streams {} = {} hash {} validated {} with {configs}",
        key.group,
        value.epoch,
        hash(value.metadata_hash),
        value.validated_topology_epoch,
    )
}

fn target_record(key: &MemberKey, value: &StreamsGroupTargetAssignmentMemberValue) -> String {
    let target = task_sets(&TaskSets {
        active: tasks::from_record(value.active_tasks.clone()),
        standby: tasks::from_record(value.standby_tasks.clone()),
        warmup: tasks::from_record(value.warmup_tasks.clone()),
    });
    format!("+ streams-target {} {} = [{target}]", key.group, key.member)
}

fn current_assignment_record(
    key: &MemberKey,
    value: &StreamsGroupCurrentMemberAssignmentValue,
) -> String {
    let epoch = value.member_epoch;
    let assigned = recorded_tasks(&value.active_tasks, &value.standby_tasks, epoch);
    let revoking = recorded_tasks(
        &value.active_tasks_pending_revocation,
        &value.standby_tasks_pending_revocation,
        epoch,
    );

    format!(
        "+ streams-current {} {} = {}<{epoch} state {} [{assigned}] revoking [{revoking}]",
        key.group, key.member, value.previous_member_epoch, value.state,
    )
}

/// Formats the active and standby tasks of a current assignment record.
fn recorded_tasks(active: &[AssignedTasks], standby: &[AssignedTasks], epoch: i32) -> String {
    owned_tasks(&OwnedTasks {
        active: tasks::active_from_record(active.to_vec(), epoch),
        standby: tasks::passive_from_record(standby.to_vec()),
        warmup: Tasks::new(),
    })
}

fn task_sets(sets: &TaskSets) -> String {
    let copies = if sets.standby.is_empty() {
        String::new()
    } else {
        format!(" copies {}", by_subtopology(&sets.standby))
    };
    format!("{}{copies}", by_subtopology(&sets.active))
}

/// `0:1,2 1:0` means tasks 1 and 2 of subtopology 0, and task 0 of subtopology 1.
fn by_subtopology(tasks: &Tasks) -> String {
    let mut items = Vec::new();
    for ids in tasks::to_record(tasks) {
        let partitions: Vec<String> = ids.partitions.iter().map(i32::to_string).collect();
        items.push(format!("{}:{}", ids.subtopology_id, partitions.join(",")));
    }
    items.join(" ")
}

/// `0:1@3` means task 1 of subtopology 0, assigned in epoch 3.
fn owned_tasks(owned: &OwnedTasks) -> String {
    let mut items = Vec::new();
    for (task, epoch) in &owned.active {
        items.push(format!("{}:{}@{epoch}", task.subtopology, task.partition));
    }

    let active = items.join(" ");
    if owned.standby.is_empty() {
        active
    } else {
        format!("{active} copies {}", by_subtopology(&owned.standby))
    }
}
