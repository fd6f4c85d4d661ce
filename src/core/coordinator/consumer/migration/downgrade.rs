//! Conversion of a consumer group into a classic group when no member of the consumer protocol is
//! left.
//!
//! The conversion is a *step* (`GroupOutcome`): one batch with the tombstones of the consumer group
//! and the record of the classic group. `complete_downgrade` installs the classic group once the
//! batch is committed. The *target* is the assignment towards which the members of the consumer
//! group were moving (KIP-848).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::schema::SchemaError;

use crate::classic::{ClassicGroup, ClassicMember};
use crate::command::Protocol;
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::Member;
use crate::consumer_protocol::{self, Assignment};
use crate::machine::{Now, Outcome};
use crate::modern_group::GroupOutcome;
use crate::modern_group::assignment;
use crate::modern_group::topics::Topics;
use crate::records::{ClassicProtocol, Record};
use crate::shard::GroupShard;

/// A classic group whose record is being written.
#[derive(Debug)]
pub(crate) struct Downgraded {
    group: ClassicGroup,
    /// Reason for a rebalance after the conversion, if one is necessary.
    rebalance_reason: Option<&'static str>,
}

/// Returns whether the group can become a classic group once the `leaving` members are removed: at
/// least one and at most `max_size` members stay, and all of them use the classic protocol.
pub(in crate::consumer) fn can_downgrade_without(
    group: &ConsumerGroup,
    leaving: &[&Member],
    max_size: usize,
) -> bool {
    let leaving_classic = leaving
        .iter()
        .filter(|member| member.details.classic.is_some())
        .count();
    let staying = group.members().len().saturating_sub(leaving.len());
    let staying_classic = group.classic_members().saturating_sub(leaving_classic);

    staying > 0 && staying_classic == staying && staying <= max_size
}

/// Returns the step that converts the group into a classic one without the given members. Returns
/// `None` if the metadata that the remaining members sent when they joined cannot be parsed.
pub(in crate::consumer) fn downgrade(
    group: &ConsumerGroup,
    leaving: &[&Member],
    topics: &Topics,
    now: Now,
) -> Option<GroupOutcome> {
    let leaving_ids: BTreeSet<&str> = leaving.iter().map(|member| &*member.id).collect();
    let staying: Vec<&Member> = group
        .members()
        .filter(|member| !leaving_ids.contains(&*member.id))
        .collect();

    let rebalance_reason = Some("last member of the consumer protocol left");
    let classic = to_classic_group(group, &staying, topics, now).ok()?;
    let tombstones = group.tombstones(None);
    Some(conversion_step(tombstones, classic, rebalance_reason))
}

/// Returns the step that converts the group into a classic one after the classic member `new` has
/// replaced `old`, the last member of the consumer protocol.
///
/// `has_stale_target` means that the group epoch has advanced since the target was computed.
///
/// The caller writes one batch with two parts. Its own records come first, and replace `old` by
/// `new` in the consumer group. The returned records then convert that group.
pub(super) fn downgrade_after_replacement(
    group: &ConsumerGroup,
    old: &Member,
    new: &Member,
    has_stale_target: bool,
    topics: &Topics,
    now: Now,
) -> Result<GroupOutcome, SchemaError> {
    let others = group.members().filter(|member| member.id != old.id);
    let members: Vec<&Member> = others.chain([new]).collect();

    // A classic group cannot move members towards a target. It can only skip the rebalance if all
    // members have reached an up-to-date one.
    let all_reconciled = members
        .iter()
        .all(|member| member.is_reconciled_to(group.assignment_epoch));
    let rebalance_reason = if has_stale_target || !all_reconciled {
        Some("incomplete assignment after downgrade from the consumer protocol")
    } else {
        None
    };

    let classic = to_classic_group(group, &members, topics, now)?;
    let tombstones = group.tombstones(Some((&*old.id, &*new.id)));
    Ok(conversion_step(tombstones, classic, rebalance_reason))
}

/// Returns the step that writes the tombstones of the consumer group, and then the classic group.
fn conversion_step(
    tombstones: Vec<Record>,
    classic: ClassicGroup,
    rebalance_reason: Option<&'static str>,
) -> GroupOutcome {
    let mut classic_record = classic.metadata_record(|member| member.assignment.clone());
    if rebalance_reason.is_some() {
        mark_for_rebalance(&mut classic_record);
    }

    let mut records = tombstones;
    records.push(classic_record);

    let downgraded = Downgraded {
        group: classic,
        rebalance_reason,
    };
    GroupOutcome {
        records,
        downgraded: Some(downgraded),
        ..GroupOutcome::default()
    }
}

/// Removes the leader from the record of a classic group, so that a coordinator that loads the
/// record starts a rebalance (`ClassicGroup::from_record`).
///
/// The coordinator may fail over before the members have rejoined. Without this mark, the next
/// coordinator would load a stable group and never finish the assignment.
fn mark_for_rebalance(classic_record: &mut Record) {
    if let Record::GroupMetadata(_, Some(value)) = classic_record {
        value.leader = None;
    }
}

/// Converts the group. The members keep their current assignment instead of the target assignment,
/// because other members may still own partitions of the target.
fn to_classic_group(
    group: &ConsumerGroup,
    members: &[&Member],
    topics: &Topics,
    now: Now,
) -> Result<ClassicGroup, SchemaError> {
    let classic_members = members.iter().copied().map(to_classic_member).collect();
    let mut classic = ClassicGroup::from_consumer_group(
        group.id.clone(),
        group.epoch,
        classic_members,
        now.wall_ms,
    );

    // Each assignment is encoded in the version of the member's subscription for the selected
    // protocol.
    let protocol = classic.protocol.clone().unwrap_or_default();
    for member in members {
        if let Some(classic_member) = classic.member_mut(&member.id) {
            let version = consumer_protocol::version(&classic_member.metadata(&protocol))?;
            // A member owns the partitions that it is revoking until it has confirmed the
            // revocation.
            let owned = assignment::partitions(&[&member.assigned, &member.pending_revocation]);
            classic_member.assignment = Assignment::of(&owned, topics).to_bytes(version)?;
        }
    }

    Ok(classic)
}

/// Converts a member, without its assignment.
fn to_classic_member(member: &Member) -> ClassicMember {
    let classic = member.details.classic.clone().unwrap_or_default();
    let to_protocol = |protocol: ClassicProtocol| Protocol {
        name: protocol.name,
        metadata: protocol.metadata,
    };
    let protocols = classic.supported_protocols.into_iter().map(to_protocol);

    ClassicMember {
        id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        session_timeout_ms: classic.session_timeout_ms,
        protocols: protocols.collect(),
        assignment: Bytes::new(),
        ..ClassicMember::default()
    }
}

impl GroupShard {
    /// Installs the classic group after its records were written.
    ///
    /// This overwrites the group that the replay has just restored from the record. The record has
    /// only the selected protocol of each member, and may have no leader.
    pub(crate) fn complete_downgrade(
        &mut self,
        id: &Arc<str>,
        downgraded: Downgraded,
        now: Now,
    ) -> Outcome<Self> {
        self.groups.insert(id.clone(), downgraded.group);

        let outcome = self.with_group(id, now, |transition| {
            transition.reset_all_sessions();
            if let Some(reason) = downgraded.rebalance_reason {
                transition.prepare_rebalance(reason);
            }
        });
        outcome.unwrap_or_default()
    }
}
