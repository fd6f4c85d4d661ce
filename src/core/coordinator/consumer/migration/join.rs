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
use crate::consumer::member_update::MemberUpdate;
use crate::consumer_protocol::{self, PROTOCOL_TYPE, Subscription};
use crate::machine::{Now, Outcome, Token};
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

        let join = self.compute_classic_join(group, request, member_id, config, now)?;
        Ok(self.accept_classic_join(id, join, request.session_timeout_ms, now))
    }

    /// Updates the timers of a member that has joined. Returns the step to write and the response.
    fn accept_classic_join(
        &mut self,
        id: &Arc<str>,
        join: ClassicJoin,
        session_timeout_ms: i32,
        now: Now,
    ) -> (GroupOutcome, Joined) {
        let ClassicJoin {
            member,
            protocol_name,
            mut records,
            downgrade_step,
        } = join;
        let joined = join_response(&member, protocol_name);

        // The join has compared the subscribed topics with the current topic metadata, so later
        // requests need not repeat that.
        self.mark_hash_checked(id, &records);

        // If the member was asked to rejoin, it has now done so in time.
        let timers = &mut self.member_timers;
        timers.cancel(Wait::Join, id, &member.id);

        // The records of a downgrade follow those of the member. The classic group starts its own
        // timers.
        if let Some(step) = downgrade_step {
            records.extend(step.records);
            return (GroupOutcome { records, ..step }, joined);
        }

        // The member must send SyncGroup next.
        timers.start(Wait::Session, id, &member.id, session_timeout_ms, now);
        timers.start(Wait::Sync, id, &member.id, member.rebalance_timeout_ms, now);
        (GroupOutcome::records(records), joined)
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
        let mut draft = update.subscribe(&old, updated)?;

        let owned = subscription.owned(&self.topics);
        let replaced = static_member.filter(|member| self.replaces_last_consumer(group, member));
        let Some(last_consumer) = replaced else {
            // The usual case: the group remains a consumer group.
            update.assign(&mut draft, Some(&owned))?;
            return Ok(ClassicJoin {
                member: draft.member,
                protocol_name,
                records: update.records,
                downgrade_step: None,
            });
        };

        // The group becomes a classic group, so no new target is computed. If the existing one is
        // stale, the classic group rebalances.
        let has_stale_target = group.assignment_epoch < draft.epoch;
        if !has_stale_target {
            update.assign_existing_target(&mut draft, Some(&owned))?;
        }
        let downgrade_step = downgrade::downgrade_after_replacement(
            group,
            last_consumer,
            &draft.member,
            has_stale_target,
            &self.topics,
            now,
        )
        .map_err(|_| ErrorCode::UnknownServerError)?;

        Ok(ClassicJoin {
            member: draft.member,
            protocol_name,
            records: update.records,
            downgrade_step: Some(downgrade_step),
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
        let member_count = group.members().len();
        let is_last_consumer =
            old.details.classic.is_none() && group.classic_members() + 1 == member_count;
        let fits_classic_group = member_count <= self.config.max_size;

        is_last_consumer && fits_classic_group && self.config.consumer_migration.allows_downgrade()
    }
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
        error: ErrorCode::None,
        member_id: member.id.to_string(),
        generation_id: member.epoch,
        protocol_type: Some(PROTOCOL_TYPE.to_owned()),
        protocol_name: Some(protocol),
        leader: String::new(),
        skip_assignment: false,
        members: Vec::new(),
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
