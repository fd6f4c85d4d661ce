//! Members that leave or whose session expires.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::ErrorCode;

use super::group::ConsumerGroup;
use super::member::Member;
use super::regex::regex_key;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse};
use crate::modern_group::topics::Topics;
use crate::modern_group::{LEAVE_STATIC_EPOCH, assignment, metadata_hash};
use crate::records::Record;

pub(super) enum Leaving<'a> {
    ForGood(&'a Member),
    /// A static member that will rejoin.
    ForAWhile(&'a Member),
}

pub(super) fn leaving<'a>(
    group: &'a ConsumerGroup,
    request: &ConsumerHeartbeat,
) -> Result<Leaving<'a>, ErrorCode> {
    let member = group.sender(&request.member_id, request.instance_id.as_deref())?;
    match request.member_epoch {
        LEAVE_STATIC_EPOCH if request.instance_id.is_some() => Ok(Leaving::ForAWhile(member)),
        _ => Ok(Leaving::ForGood(member)),
    }
}

/// Returns the member as it is stored during a temporary absence. Its partitions have epoch 0, as
/// if they had always been assigned to it.
pub(super) fn after_static_leave(member: &Member) -> Member {
    Member {
        epoch: LEAVE_STATIC_EPOCH,
        pending_revocation: assignment::Owned::new(),
        assigned: assignment::with_epoch(&member.assigned, 0),
        ..member.clone()
    }
}

pub(super) fn response(request: &ConsumerHeartbeat) -> ConsumerHeartbeatResponse {
    ConsumerHeartbeatResponse {
        member_epoch: request.member_epoch,
        member_id: request.member_id.clone(),
        heartbeat_interval_ms: 0,
        assignment: None,
    }
}

/// Removes members. The group epoch is incremented, so the partitions are assigned to other
/// members.
pub(super) fn remove(group: &ConsumerGroup, leaving: &[&Member], topics: &Topics) -> Vec<Record> {
    let mut records: Vec<Record> = leaving
        .iter()
        .flat_map(|member| group.member_tombstones(&member.id))
        .collect();
    let mut regexes: BTreeMap<&str, usize> = BTreeMap::new();
    for regex in leaving.iter().filter_map(|member| member.regex()) {
        *regexes.entry(regex).or_default() += 1;
    }
    for (regex, count) in regexes {
        if group.count_regex(regex) == count {
            let key = regex_key(&group.id, regex);
            records.push(Record::ConsumerGroupRegularExpression(key, None));
        }
    }
    let leaving: BTreeSet<&str> = leaving.iter().map(|member| &*member.id).collect();
    let staying = group
        .members()
        .filter(|member| !leaving.contains(&*member.id));
    let names = group.names_subscribed_by(staying);
    let hash = metadata_hash::of_topics(names, topics);
    let epoch = group.epoch.saturating_add(1);
    records.push(group.epoch_record(epoch, hash));
    records.extend(group.empty_assignment_record(leaving.len(), epoch));
    records
}
