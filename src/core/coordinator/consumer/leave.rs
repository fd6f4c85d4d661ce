//! Members that leave a consumer group (KIP-848), or whose session expires.
//!
//! A member leaves with a heartbeat of epoch -1. A static member that will restart sends -2
//! (`LEAVE_STATIC_EPOCH`) instead. The functions only compute records; the group changes when these
//! are committed.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::ErrorCode;

use super::group::ConsumerGroup;
use super::member::Member;
use super::regex::regex_tombstone;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse};
use crate::modern_group::topics::Topics;
use crate::modern_group::{LEAVE_STATIC_EPOCH, assignment, metadata_hash};
use crate::records::Record;

/// A member that leaves its group.
pub(super) enum Leaving<'a> {
    Permanently(&'a Member),
    /// A static member that keeps its assignment, because it will rejoin.
    Temporarily(&'a Member),
}

/// Returns the sender of a heartbeat with a negative epoch, and how it leaves.
pub(super) fn leaving<'a>(
    group: &'a ConsumerGroup,
    request: &ConsumerHeartbeat,
) -> Result<Leaving<'a>, ErrorCode> {
    let member = group.sender(&request.member_id, request.instance_id.as_deref())?;

    if request.member_epoch == LEAVE_STATIC_EPOCH && request.instance_id.is_some() {
        Ok(Leaving::Temporarily(member))
    } else {
        Ok(Leaving::Permanently(member))
    }
}

/// Returns the member as it is stored during a temporary absence.
///
/// The instance that replaces the member starts at epoch 0 and inherits the partitions. Their
/// assignment epochs are reset to 0, so that the check of offset commits treats them as owned by
/// the new instance from its start.
pub(super) fn after_static_leave(member: &Member) -> Member {
    Member {
        epoch: LEAVE_STATIC_EPOCH,
        pending_revocation: assignment::Owned::new(),
        assigned: assignment::reset_epochs(&member.assigned, 0),
        ..member.clone()
    }
}

/// Returns the response that confirms a leave by repeating the epoch of the request.
pub(super) fn response(request: &ConsumerHeartbeat) -> ConsumerHeartbeatResponse {
    ConsumerHeartbeatResponse {
        member_epoch: request.member_epoch,
        member_id: request.member_id.clone(),
        heartbeat_interval_ms: 0,
        assignment: None,
    }
}

/// Returns the records that remove members. They increment the group epoch, so the partitions are
/// assigned to other members.
pub(super) fn remove(group: &ConsumerGroup, leaving: &[&Member], topics: &Topics) -> Vec<Record> {
    let mut records: Vec<Record> = leaving
        .iter()
        .flat_map(|member| group.member_tombstones(&member.id))
        .collect();
    records.extend(unused_regex_tombstones(group, leaving));

    // Each group epoch is stored with a hash of the subscribed topics, from which heartbeats detect
    // changes. It must cover only the members that stay.
    let leaving_ids: BTreeSet<&str> = leaving.iter().map(|member| &*member.id).collect();
    let staying = group
        .members()
        .filter(|member| !leaving_ids.contains(&*member.id));
    let names = group.names_subscribed_by(staying);
    let hash = metadata_hash::of_topics(names, topics);

    let epoch = group.epoch.saturating_add(1);
    records.push(group.epoch_record(epoch, hash));
    // If no member stays, no heartbeat will compute an assignment for the new epoch, so an empty
    // one is recorded now.
    records.extend(group.empty_assignment_record(leaving_ids.len(), epoch));
    records
}

/// Returns the tombstones of the regular expressions to which only the leaving members subscribe.
fn unused_regex_tombstones(
    group: &ConsumerGroup,
    leaving: &[&Member],
) -> impl Iterator<Item = Record> {
    let mut leaving_subscribers: BTreeMap<&str, usize> = BTreeMap::new();
    for regex in leaving.iter().filter_map(|member| member.regex()) {
        *leaving_subscribers.entry(regex).or_default() += 1;
    }

    leaving_subscribers
        .into_iter()
        .filter(|(regex, count)| group.regex_subscriber_count(regex) == *count)
        .map(|(regex, _)| regex_tombstone(&group.id, regex))
}
