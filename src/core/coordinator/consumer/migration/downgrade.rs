//! Conversion of a consumer group into a classic group when no member of the consumer protocol is
//! left.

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
use crate::shard::GroupShard;

/// A classic group whose record is being written.
#[derive(Debug)]
pub(crate) struct Downgraded {
    group: ClassicGroup,
    /// Reason for a rebalance after the conversion, if one is necessary.
    rebalance: Option<&'static str>,
}

/// Returns whether all remaining members use the classic protocol and the group does not exceed the
/// maximum size of classic groups.
pub(in crate::consumer) fn only_classic_without(
    group: &ConsumerGroup,
    leaving: &[&Member],
    max_size: usize,
) -> bool {
    let classic = leaving
        .iter()
        .filter(|member| member.details.classic.is_some())
        .count();
    let staying = group.members().len().saturating_sub(leaving.len());
    let staying_classic = group.classic_members().saturating_sub(classic);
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
    let ids: BTreeSet<&str> = leaving.iter().map(|member| &*member.id).collect();
    let staying: Vec<&Member> = group
        .members()
        .filter(|member| !ids.contains(&*member.id))
        .collect();
    let rebalance = Some("last member of the consumer protocol left");
    step(group, &staying, None, rebalance, topics, now).ok()
}

/// Returns the step that converts the group into a classic one after a classic member has replaced
/// the last member of the consumer protocol. The records of the replacement come first.
pub(super) fn downgrade_with(
    group: &ConsumerGroup,
    old: &Member,
    new: &Member,
    has_stale_target: bool,
    topics: &Topics,
    now: Now,
) -> Result<GroupOutcome, SchemaError> {
    let others = group.members().filter(|member| member.id != old.id);
    let members: Vec<&Member> = others.chain([new]).collect();
    let is_unfinished = |member: &&Member| !member.is_reconciled_to(group.assignment_epoch);
    let must_rebalance = has_stale_target || members.iter().any(is_unfinished);
    let rebalance = must_rebalance
        .then_some("incomplete assignment after downgrade from the consumer protocol");
    step(
        group,
        &members,
        Some((&old.id, &new.id)),
        rebalance,
        topics,
        now,
    )
}

/// Returns the step for the conversion. The classic group takes over the current assignment instead
/// of the target assignment, because other members may still own partitions of the target. If some
/// members have not reached their target, all members must rejoin. The record then has no leader,
/// so that a coordinator that loads it also requests the rejoin.
fn step(
    group: &ConsumerGroup,
    members: &[&Member],
    replaced: Option<(&str, &str)>,
    rebalance: Option<&'static str>,
    topics: &Topics,
    now: Now,
) -> Result<GroupOutcome, SchemaError> {
    let converted = members.iter().copied().map(converted).collect();
    let mut classic =
        ClassicGroup::of_consumers(group.id.clone(), group.epoch, converted, now.wall_ms);
    let protocol = classic.protocol.clone().unwrap_or_default();
    for member in members {
        if let Some(classic) = classic.member_mut(&member.id) {
            let version = consumer_protocol::version(&classic.metadata(&protocol))?;
            let has = assignment::partitions(&[&member.assigned, &member.pending_revocation]);
            classic.assignment = Assignment::of(&has, topics).to_bytes(version)?;
        }
    }
    let mut records = group.tombstones(replaced);
    let leader = classic.leader.take_if(|_| rebalance.is_some());
    records.push(classic.metadata_record(|member| member.assignment.clone()));
    classic.leader = leader.or(classic.leader);
    Ok(GroupOutcome {
        records,
        becomes: Some(Downgraded {
            group: classic,
            rebalance,
        }),
        ..GroupOutcome::default()
    })
}

fn converted(member: &Member) -> ClassicMember {
    let classic = member.details.classic.clone().unwrap_or_default();
    let protocol = |protocol: crate::records::ClassicProtocol| Protocol {
        name: protocol.name,
        metadata: protocol.metadata,
    };
    ClassicMember {
        id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        session_timeout_ms: classic.session_timeout_ms,
        protocols: classic
            .supported_protocols
            .into_iter()
            .map(protocol)
            .collect(),
        assignment: Bytes::new(),
        ..ClassicMember::default()
    }
}

impl GroupShard {
    /// Installs the classic group after its records were written. The group is not restored from
    /// its record, because the record does not contain the complete state.
    pub(crate) fn install(
        &mut self,
        id: &Arc<str>,
        downgraded: Downgraded,
        now: Now,
    ) -> Outcome<Self> {
        self.groups.insert(id.clone(), downgraded.group);
        let outcome = self.with_group(id, now, |transition| {
            let members: Vec<Arc<str>> = transition
                .group
                .members()
                .map(|member| member.id.clone())
                .collect();
            members
                .iter()
                .for_each(|member| transition.reset_session(member));
            if let Some(reason) = downgraded.rebalance {
                transition.prepare_rebalance(reason);
            }
        });
        outcome.unwrap_or_default()
    }
}
