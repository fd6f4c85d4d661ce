//! Conversion of a classic group with members into a consumer group when a member of the consumer
//! protocol joins.
//!
//! The existing members keep using the classic protocol. Their current partitions become their
//! *target assignment*, the assignment towards which a consumer group moves its members (KIP-848),
//! so the conversion itself moves no partition. The *metadata hash* covers the subscribed topics; a
//! heartbeat that finds it changed starts a new group epoch.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::schema::SchemaError;

use super::MigrationPolicy;
use crate::classic::{ClassicGroup, ClassicMember};
use crate::command::{HeartbeatError, Response};
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::{ConsumerMemberDetails, Member};
use crate::consumer_protocol::{self, Assignment, Subscription};
use crate::machine::{Now, Token};
use crate::modern_group::Wait;
use crate::modern_group::assignment::{self, Partitions};
use crate::modern_group::metadata_hash;
use crate::modern_group::topics::Topics;
use crate::records::{ClassicMemberMetadata, ClassicProtocol, Record};
use crate::shard::GroupShard;

/// Assignors that are built into the clients.
///
/// The conversion discards the user data of an assignment, so Apache Kafka refuses to convert a
/// group that has any. Some built-in assignors write user data too, such as the sticky assignors of
/// librdkafka. That data only repeats which member has which partitions, so Ottla converts these
/// groups.
const WELL_KNOWN_ASSIGNORS: &[&str] = &["range", "roundrobin", "sticky", "cooperative-sticky"];

/// Returns the consumer group, with the last generation as its epoch and the current assignment of
/// its members.
pub(in crate::consumer) fn upgrade(
    classic: &ClassicGroup,
    policy: MigrationPolicy,
    max_size: usize,
    topics: &Topics,
) -> Result<ConsumerGroup, HeartbeatError> {
    check_upgrade(classic, policy, max_size)
        .and_then(|()| to_consumer_group(classic, topics))
        .map_err(|error| refuse_upgrade(classic, &error))
}

/// Logs why the group cannot be converted, and returns the error for the joining member. To that
/// member, the group is not a consumer group, which is reported as GROUP_ID_NOT_FOUND.
fn refuse_upgrade(classic: &ClassicGroup, error: &NotConvertible) -> HeartbeatError {
    let reason = error.to_string();
    tracing::info!(
        group = %classic.id,
        reason = reason.as_str(),
        "cannot upgrade classic group to the consumer protocol"
    );

    let message = format!(
        "Cannot upgrade classic group {} to consumer group because {reason}.",
        classic.id
    );
    HeartbeatError::new(ErrorCode::GroupIdNotFound, message)
}

/// Checks that the migration policy, the protocol type and the size of the group allow an upgrade.
fn check_upgrade(
    classic: &ClassicGroup,
    policy: MigrationPolicy,
    max_size: usize,
) -> Result<(), NotConvertible> {
    if !policy.allows_upgrade() {
        return Err(NotConvertible::Disabled);
    }
    if !classic.uses_consumer_protocol() {
        return Err(NotConvertible::OtherProtocolType);
    }
    if classic.members().len() > max_size {
        return Err(NotConvertible::TooLarge);
    }

    Ok(())
}

/// Converts the group and all its members.
fn to_consumer_group(
    classic: &ClassicGroup,
    topics: &Topics,
) -> Result<ConsumerGroup, NotConvertible> {
    // A group without a completed generation has not selected a protocol yet.
    let protocol = classic
        .protocol
        .clone()
        .or_else(|| classic.select_protocol())
        .ok_or(NotConvertible::NoCommonAssignor)?;

    let mut group = ConsumerGroup::new(classic.id.clone());
    group.epoch = classic.generation;
    group.assignment_epoch = classic.generation;

    // Members with an assignment come first, because assigned partitions take precedence over
    // partitions that a member only claims to own.
    let mut members: Vec<&ClassicMember> = classic.members().collect();
    members.sort_by_key(|member| member.assignment.is_empty());
    for member in members {
        let member = to_consumer_member(member, &protocol, &group, topics)?;
        let target = assignment::partitions(&[&member.assigned]);
        group.targets.insert(member.id.clone(), target);
        group.insert(member);
    }

    // A group that is converted during a rebalance may have partitions without an owner. Its
    // metadata hash is then left at 0. The next heartbeat finds that the hash differs, increments
    // the group epoch and computes a target assignment that includes these partitions.
    let names = group.names_subscribed_by(group.members());
    let subscribed_partitions: usize = topics
        .ids(names.iter().copied())
        .into_iter()
        .map(|topic| usize::try_from(topics.partition_count(topic)).unwrap_or(0))
        .sum();
    if group.owned_count() == subscribed_partitions {
        group.metadata_hash = metadata_hash::of_topics(names, topics);
    }

    Ok(group)
}

/// Reason why a group cannot be converted. The text completes the error message of the heartbeat.
#[derive(Debug, thiserror::Error)]
enum NotConvertible {
    #[error("online upgrade is disabled")]
    Disabled,
    #[error("the group does not use the consumer embedded protocol")]
    OtherProtocolType,
    #[error("the group size exceeds the consumer group maximum size")]
    TooLarge,
    #[error("the members have no common assignor")]
    NoCommonAssignor,
    #[error("the embedded consumer protocol is malformed")]
    Malformed(#[from] SchemaError),
    #[error(
        "an unsupported custom assignor is in use. Please refer to the documentation or switch to \
         a default assignor before re-attempting the upgrade"
    )]
    CustomAssignor,
    #[error("a partition is assigned to two members")]
    AssignedTwice,
}

/// Converts a member. `group` contains the members that have been converted so far.
fn to_consumer_member(
    classic: &ClassicMember,
    protocol: &str,
    group: &ConsumerGroup,
    topics: &Topics,
) -> Result<Member, NotConvertible> {
    let metadata = classic.metadata(protocol);
    let (_version, subscription) = consumer_protocol::decode::<Subscription>(&metadata)?;
    let assigned = if classic.assignment.is_empty() {
        claimed_partitions(&subscription, group, topics)
    } else {
        assigned_partitions(&classic.assignment, protocol, group, topics)?
    };

    let protocols = classic.protocols.iter().map(ClassicProtocol::from);
    let classic_metadata = ClassicMemberMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        supported_protocols: protocols.collect(),
    };

    Ok(Member {
        instance_id: classic.instance_id.clone(),
        rack_id: subscription.rack_id(),
        client_id: classic.client_id.clone(),
        client_host: classic.client_host.clone(),
        topics: subscription.topics.into_iter().collect(),
        rebalance_timeout_ms: classic.rebalance_timeout_ms,
        details: ConsumerMemberDetails {
            classic: Some(classic_metadata),
            ..ConsumerMemberDetails::default()
        },
        epoch: group.epoch,
        previous_epoch: group.epoch,
        assigned: assignment::to_owned_in_epoch(&assigned, group.epoch),
        ..Member::new(classic.id.clone())
    })
}

/// Decodes the assignment of a member. Fails if another member owns one of the partitions, because
/// such a consumer group could never be loaded again.
fn assigned_partitions(
    bytes: &[u8],
    protocol: &str,
    group: &ConsumerGroup,
    topics: &Topics,
) -> Result<Partitions, NotConvertible> {
    let (_version, decoded) = consumer_protocol::decode::<Assignment>(bytes)?;
    let partitions = decoded.partitions(topics);

    let has_user_data = decoded.user_data.is_some_and(|data| !data.is_empty());
    if has_user_data && !WELL_KNOWN_ASSIGNORS.contains(&protocol) {
        return Err(NotConvertible::CustomAssignor);
    }
    if assignment::pairs(&partitions).any(|(topic, partition)| group.is_owned(topic, partition)) {
        return Err(NotConvertible::AssignedTwice);
    }

    Ok(partitions)
}

/// Returns the partitions of a member that has no assignment because the classic group is upgraded
/// during a rebalance. With cooperative rebalancing, the member may still own the partitions in its
/// subscription, unless they have been assigned to another member since.
fn claimed_partitions(
    subscription: &Subscription,
    group: &ConsumerGroup,
    topics: &Topics,
) -> Partitions {
    let mut claimed = subscription.owned(topics);
    for (topic, partitions) in &mut claimed {
        partitions.retain(|partition| !group.is_owned(*topic, *partition));
    }

    claimed.retain(|_, partitions| !partitions.is_empty());
    claimed
}

impl ConsumerGroup {
    /// Returns all records of a new group.
    pub fn creation_records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for member in self.members() {
            records.push(member.metadata_record(&self.id));
        }
        records.push(self.epoch_record(self.epoch, self.metadata_hash));

        for member in self.members() {
            let target = self.target_assignment(&member.id);
            records.push(self.target_record(&member.id, &target));
        }
        records.push(self.target_metadata_record(self.assignment_epoch, self.assigned_at_ms));

        for member in self.members() {
            records.push(member.current_assignment_record(&self.id));
        }
        records
    }
}

impl GroupShard {
    /// Starts the sessions of the converted members, and returns error responses to the classic
    /// group's pending requests so that its members rejoin.
    ///
    /// The records of the upgrade are not written yet, so it is open which of the two groups will
    /// remain. Each member therefore has a session timer in both, and expires in either case.
    pub(in crate::consumer) fn begin_upgrade(
        &mut self,
        group: &ConsumerGroup,
        joining_id: &Arc<str>,
        now: Now,
    ) -> Vec<(Token, Response)> {
        // The caller has already started the session of the joining member.
        for member in group.members().filter(|member| member.id != *joining_id) {
            if let Some(timeout_ms) = member.classic_session_timeout_ms() {
                self.member_timers
                    .start(Wait::Session, &group.id, &member.id, timeout_ms, now);
            }
        }

        let outcome = self.with_group(&group.id, now, |transition| {
            transition.fail_all_requests(ErrorCode::RebalanceInProgress);
            transition.reset_all_sessions();
        });
        outcome.unwrap_or_default().responses
    }
}
