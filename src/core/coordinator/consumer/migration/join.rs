//! JoinGroup in a consumer group: a member of the classic protocol sends its subscription and owned
//! partitions and receives its epoch. It fetches its assignment with SyncGroup.
//!
//! The request takes the same steps as a heartbeat of the consumer protocol (`MemberUpdate`). In
//! two cases, it turns the consumer group into a classic group:
//!
//! - The group has no members.
//! - The sender is a static member that takes over the instance id of the last member of the
//!   consumer protocol.
//!
//! That conversion is a *downgrade*. A `GroupOutcome`, named `step` here, holds the records and the
//! response of a request; the group only changes when the records are committed. The *target* is
//! the assignment that the coordinator has computed for the group (KIP-848). It is *stale* if the
//! group epoch has advanced since.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::ids::uuid_to_string;

use super::{MigrationPolicy, downgrade};
use crate::classic::ClassicGroup;
use crate::command::{Command, JoinGroup, Joined, Protocol, Response, TIMEOUT_UNCHANGED};
use crate::config::ConsumerGroupConfig;
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::{ConsumerMemberDetails, Member};
use crate::consumer::member_update::{MemberUpdate, Subscribed};
use crate::consumer_protocol::{self, PROTOCOL_TYPE, Subscription};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::assignment::Partitions;
use crate::modern_group::{GroupOutcome, Wait};
use crate::records::{ClassicMemberMetadata, ClassicProtocol, Record};
use crate::shard::GroupShard;

/// Effect of an accepted JoinGroup request on a consumer group.
struct ClassicJoin {
    /// The member as it is once the records are committed.
    member: Member,
    protocol_name: String,
    /// Records of the member, and of the group epoch and the target if these change.
    records: Vec<Record>,
    /// The step that converts the group, if the join causes a downgrade.
    downgrade_step: Option<GroupOutcome>,
}

impl GroupShard {
    /// Handles JoinGroup for a consumer group. An empty group becomes a classic group.
    pub(crate) fn join_consumer_group(
        &mut self,
        request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        if let Some(group) = self.consumer.groups.get(&id)
            && group.is_empty()
        {
            let tombstones = group.tombstones(None);
            return self.make_classic(id, tombstones, request, token, now);
        }

        let (mut step, joined) = match self.join_classic_member(&id, &request, now) {
            Ok((step, joined)) => (step, joined),
            Err(error) => (GroupOutcome::default(), Joined::error("", error)),
        };
        step.response = Some((token, Response::Joined(joined)));
        self.write_outcome(id, step)
    }

    /// Replaces a consumer or streams group without members by a classic group. The request is
    /// executed again after the records are written, and then joins that group.
    pub(crate) fn make_classic(
        &mut self,
        id: Arc<str>,
        tombstones: Vec<Record>,
        request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        // A request with a member id comes from a former member, because the group has no members.
        if !request.member_id.is_empty() {
            let joined = Joined::error(&request.member_id, ErrorCode::UnknownMemberId);
            return Outcome::respond(token, Response::Joined(joined));
        }

        let classic = ClassicGroup::new(id.clone(), now.wall_ms);
        let mut records = tombstones;
        records.push(classic.creation_record());

        let step = GroupOutcome {
            records,
            next: Some((Command::Join(request), token)),
            ..GroupOutcome::default()
        };
        self.write_outcome(id, step)
    }

    /// Adds or updates a classic member in a consumer group that has members.
    fn join_classic_member(
        &mut self,
        id: &Arc<str>,
        request: &JoinGroup,
        now: Now,
    ) -> Result<(GroupOutcome, Joined), ErrorCode> {
        let managed_config = self.managed_config(id);
        let config = &managed_config.consumer;
        let Some(group) = self.consumer.groups.get(id) else {
            return Err(ErrorCode::UnknownMemberId);
        };

        let member_id = member_id(request);
        self.admit_classic(group, request, &member_id, config.max_size)?;

        // A dynamic member first receives its id, and then joins again with it (KIP-394).
        let needs_id = request.member_id.is_empty() && request.group_instance_id.is_none();
        if needs_id && request.requires_known_member_id {
            let joined = Joined::error(&member_id, ErrorCode::MemberIdRequired);
            return Ok((GroupOutcome::default(), joined));
        }

        let mut join = self.compute_classic_join(group, request, member_id, config, now)?;
        // Unless the records start a new group epoch, the subscribed topics are unchanged, and
        // later requests can skip that check.
        self.mark_hash_checked(id, &join.records);
        self.member_timers.cancel(Wait::Join, id, &join.member.id);

        let step = match join.downgrade_step {
            None => {
                self.await_sync(id, &join.member, request.session_timeout_ms, now);
                GroupOutcome::records(join.records)
            }
            // The records of the member precede those of the downgrade. The classic group starts
            // its own timers.
            Some(mut step) => {
                join.records.append(&mut step.records);
                step.records = join.records;
                step
            }
        };
        Ok((step, join_response(&join.member, join.protocol_name)))
    }

    /// Starts the timers of a member that has joined and must send SyncGroup next.
    fn await_sync(&mut self, id: &Arc<str>, member: &Member, session_timeout_ms: i32, now: Now) {
        let timers = &mut self.member_timers;
        timers.start(Wait::Session, id, &member.id, session_timeout_ms, now);
        timers.start(Wait::Sync, id, &member.id, member.rebalance_timeout_ms, now);
    }

    /// Computes the effect of a join, in the same steps as for a heartbeat of the consumer
    /// protocol.
    fn compute_classic_join(
        &self,
        group: &ConsumerGroup,
        request: &JoinGroup,
        member_id: Arc<str>,
        config: &ConsumerGroupConfig,
        now: Now,
    ) -> Result<ClassicJoin, ErrorCode> {
        let mut update = MemberUpdate {
            group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_oversized: self.is_oversized(&group.id, now),
            records: Vec::new(),
        };

        let instance_id = request.group_instance_id.as_deref();
        let static_member = instance_id.and_then(|instance_id| group.static_member(instance_id));
        let old = member_before_join(&mut update, request, static_member, member_id)?;
        let (protocol_name, subscription) = parse_subscription(&request.protocols)?;
        let updated = updated_member(&old, request, &subscription);
        let mut subscribed = update.subscribe(&old, updated)?;

        let owned = subscription.owned(update.topics);
        let downgrade_step = match static_member {
            Some(replaced) if self.replaces_last_consumer(group, replaced) => {
                let step =
                    replace_and_downgrade(&mut update, replaced, &mut subscribed, &owned, now)?;
                Some(step)
            }
            _ => {
                update.assign(&mut subscribed, Some(&owned))?;
                None
            }
        };

        Ok(ClassicJoin {
            member: subscribed.member,
            protocol_name,
            records: update.records,
            downgrade_step,
        })
    }

    /// Checks that the migration policy, the size and the protocols of the group allow this member.
    fn admit_classic(
        &self,
        group: &ConsumerGroup,
        request: &JoinGroup,
        member_id: &str,
        max_size: usize,
    ) -> Result<(), ErrorCode> {
        if self.config.consumer_migration == MigrationPolicy::Disabled {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if group.is_full_for(member_id, request.group_instance_id.as_deref(), max_size) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if request.protocol_type != PROTOCOL_TYPE || !group.supports_classic(&request.protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }

        Ok(())
    }

    /// Returns whether `old` is the last member of the consumer protocol, and the group may become
    /// a classic group when a classic member replaces it.
    fn replaces_last_consumer(&self, group: &ConsumerGroup, old: &Member) -> bool {
        // `old` is not classic but all other members are, and they fit into `group.max.size`.
        old.details.classic.is_none()
            && group.classic_members() + 1 == group.members().len()
            && group.members().len() <= self.config.max_size
            && self.config.consumer_migration.allows_downgrade()
    }
}

/// Returns the step that converts the group after a classic member has replaced the last member of
/// the consumer protocol. No new target assignment is computed: if the existing one is stale, the
/// classic group rebalances.
fn replace_and_downgrade(
    update: &mut MemberUpdate<'_>,
    replaced: &Member,
    subscribed: &mut Subscribed,
    owned: &Partitions,
    now: Now,
) -> Result<GroupOutcome, ErrorCode> {
    let group = update.group;
    let has_stale_target = group.assignment_epoch < subscribed.epoch;
    if !has_stale_target {
        update.assign_existing_target(subscribed, Some(owned))?;
    }

    downgrade::downgrade_after_replacement(
        group,
        replaced,
        &subscribed.member,
        has_stale_target,
        update.topics,
        now,
    )
    .map_err(|_| ErrorCode::UnknownServerError)
}

/// Returns the member id of the request, or a new one. New ids in a consumer group are plain UUIDs,
/// whatever the protocol of the member.
fn member_id(request: &JoinGroup) -> Arc<str> {
    if request.member_id.is_empty() {
        uuid_to_string(request.fresh_id).into()
    } else {
        request.member_id.as_str().into()
    }
}

/// Returns the name of the member's first protocol and the subscription in its metadata. The
/// subscription is the same for all assignors except for their custom data.
fn parse_subscription(protocols: &[Protocol]) -> Result<(String, Subscription), ErrorCode> {
    let first = protocols
        .first()
        .ok_or(ErrorCode::InconsistentGroupProtocol)?;
    let (_version, subscription) = consumer_protocol::decode::<Subscription>(&first.metadata)
        .map_err(|_| ErrorCode::InconsistentGroupProtocol)?;

    Ok((first.name.clone(), subscription))
}

/// Returns the member as it was before this join. A static member without a member id replaces its
/// previous instance.
fn member_before_join(
    update: &mut MemberUpdate<'_>,
    request: &JoinGroup,
    static_member: Option<&Member>,
    member_id: Arc<str>,
) -> Result<Member, ErrorCode> {
    let has_member_id = !request.member_id.is_empty();

    if let Some(static_member) = static_member {
        if !has_member_id {
            return Ok(update.replace_static_member(static_member, member_id));
        }
        // A newer instance has taken over the instance id.
        if static_member.id != member_id {
            return Err(ErrorCode::FencedInstanceId);
        }
        return Ok(static_member.clone());
    }

    // A static member with a member id has joined before, so the group must know its instance id.
    if has_member_id && request.group_instance_id.is_some() {
        return Err(ErrorCode::UnknownMemberId);
    }

    let stored = update.group.member(&member_id).cloned();
    Ok(stored.unwrap_or_else(|| Member::new(member_id)))
}

/// Returns the member with the properties of the request and its subscription.
fn updated_member(old: &Member, request: &JoinGroup, subscription: &Subscription) -> Member {
    let member = old.clone();
    let rebalance_timeout_ms = match request.rebalance_timeout_ms {
        TIMEOUT_UNCHANGED => member.rebalance_timeout_ms,
        timeout_ms => timeout_ms,
    };
    let classic = ClassicMemberMetadata {
        session_timeout_ms: request.session_timeout_ms,
        supported_protocols: request
            .protocols
            .iter()
            .map(ClassicProtocol::from)
            .collect(),
    };

    Member {
        instance_id: request.group_instance_id.clone().or(member.instance_id),
        rack_id: subscription.rack_id().or(member.rack_id),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: subscription.topics.iter().cloned().collect(),
        rebalance_timeout_ms,
        details: ConsumerMemberDetails {
            // Clients of the classic protocol resolve regular expressions themselves.
            regex: Some(String::new()),
            classic: Some(classic),
            ..member.details
        },
        ..member
    }
}

/// Returns the JoinGroup response. It has no leader, because the coordinator computes the
/// assignment.
fn join_response(member: &Member, protocol: String) -> Joined {
    Joined {
        generation_id: member.epoch,
        protocol_type: Some(PROTOCOL_TYPE.to_owned()),
        protocol_name: Some(protocol),
        // A response without an error, a leader or members.
        ..Joined::error(&member.id, ErrorCode::None)
    }
}

impl From<&Protocol> for ClassicProtocol {
    fn from(protocol: &Protocol) -> Self {
        Self {
            name: protocol.name.clone(),
            metadata: protocol.metadata.clone(),
        }
    }
}
