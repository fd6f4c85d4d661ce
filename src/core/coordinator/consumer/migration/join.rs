//! JoinGroup in a consumer group: a member of the classic protocol sends its subscription and owned
//! partitions and receives its epoch. It fetches its assignment with SyncGroup.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::ids::uuid_to_string;

use super::{MigrationPolicy, downgrade};
use crate::classic::ClassicGroup;
use crate::command::{Command, JoinGroup, Joined, Protocol, Response};
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::{ConsumerMemberDetails, Member};
use crate::consumer::member_update::MemberUpdate;
use crate::consumer_protocol::{self, PROTOCOL_TYPE, Subscription};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, Wait};
use crate::records::{ClassicMemberMetadata, ClassicProtocol, Record};
use crate::shard::GroupShard;

impl GroupShard {
    pub(crate) fn join_consumer_group(
        &mut self,
        request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        if let Some(group) = self
            .consumer
            .groups
            .get(&id)
            .filter(|group| group.is_empty())
        {
            let tombstones = group.tombstones(None);
            return self.make_classic(id, tombstones, request, token, now);
        }
        let (step, joined) = match self.join_with_consumers(&id, &request, now) {
            Ok(joined) => joined,
            Err(error) => (GroupOutcome::default(), Joined::error("", error)),
        };
        let response = Some((token, Response::Joined(joined)));
        self.write_outcome(id, GroupOutcome { response, ..step })
    }

    /// Replaces a consumer group without members by a classic group, which the member then joins.
    pub(crate) fn make_classic(
        &mut self,
        id: Arc<str>,
        tombstones: Vec<Record>,
        request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let classic = ClassicGroup::new(id.clone(), now.wall_ms);
        if !request.member_id.is_empty() {
            let error = ErrorCode::UnknownMemberId;
            return Outcome::respond(
                token,
                Response::Joined(Joined::error(&request.member_id, error)),
            );
        }
        let mut records = tombstones;
        records.push(classic.creation_record());
        let step = GroupOutcome {
            records,
            next: Some((Command::Join(request), token)),
            ..GroupOutcome::default()
        };
        self.write_outcome(id, step)
    }

    fn join_with_consumers(
        &mut self,
        id: &Arc<str>,
        request: &JoinGroup,
        now: Now,
    ) -> Result<(GroupOutcome, Joined), ErrorCode> {
        let config = self.managed_config(id);
        let config = &config.consumer;
        let group = self
            .consumer
            .groups
            .get(id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        let member_id = member_id(request);
        self.admit_classic(group, request, &member_id, config.max_size)?;
        let needs_id = request.member_id.is_empty() && request.group_instance_id.is_none();
        if needs_id && request.requires_known_member_id {
            let joined = Joined::error(&member_id, ErrorCode::MemberIdRequired);
            return Ok((GroupOutcome::default(), joined));
        }
        let mut update = MemberUpdate {
            group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_oversized: self.is_oversized(id, now),
            records: Vec::new(),
        };
        let instance_id = request.group_instance_id.as_deref();
        let static_member = instance_id.and_then(|instance_id| group.static_member(instance_id));
        let before = classic_member(&mut update, request, static_member, member_id)?;
        let (name, subscription) = subscription(&request.protocols)?;
        let mut subscribed = update.subscribe(&before, updated(&before, request, &subscription))?;
        let owned = subscription.owned(update.topics);
        let downgrades =
            static_member.filter(|static_member| self.replaces_last_consumer(group, static_member));
        let mut step = GroupOutcome::default();
        if let Some(old) = downgrades {
            let has_stale_target = group.assignment_epoch < subscribed.epoch;
            if !has_stale_target {
                update.assign_as_is(&mut subscribed, Some(&owned))?;
            }
            let new = &subscribed.member;
            step = downgrade::downgrade_with(group, old, new, has_stale_target, update.topics, now)
                .map_err(|_| ErrorCode::UnknownServerError)?;
        } else {
            update.assign(&mut subscribed, Some(&owned))?;
        }
        let mut records = update.records;
        let member = subscribed.member;
        self.hash_checked(id, &records);
        self.member_timers.cancel(Wait::Join, id, &member.id);
        if step.becomes.is_none() {
            let timeout_ms = request.session_timeout_ms;
            self.member_timers
                .start(Wait::Session, id, &member.id, timeout_ms, now);
            let timeout_ms = member.rebalance_timeout_ms;
            self.member_timers
                .start(Wait::Sync, id, &member.id, timeout_ms, now);
        }
        records.append(&mut step.records);
        Ok((GroupOutcome { records, ..step }, joined(&member, name)))
    }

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
        if request.protocol_type == PROTOCOL_TYPE && group.supports_classic(&request.protocols) {
            Ok(())
        } else {
            Err(ErrorCode::InconsistentGroupProtocol)
        }
    }

    /// Returns whether the group becomes classic when a classic member replaces this member.
    fn replaces_last_consumer(&self, group: &ConsumerGroup, old: &Member) -> bool {
        old.details.classic.is_none()
            && group.classic_members() + 1 == group.members().len()
            && group.members().len() <= self.config.max_size
            && self.config.consumer_migration.allows_downgrade()
    }
}

/// Returns the member id. All members of consumer groups have ids of this form, regardless of their
/// protocol.
fn member_id(request: &JoinGroup) -> Arc<str> {
    if request.member_id.is_empty() {
        uuid_to_string(request.fresh_id).into()
    } else {
        request.member_id.as_str().into()
    }
}

/// Returns the subscription from the member's metadata. It is the same for all assignors except for
/// their custom data, so the first protocol is used, which is also returned to the member.
fn subscription(protocols: &[Protocol]) -> Result<(String, Subscription), ErrorCode> {
    let first = protocols
        .first()
        .ok_or(ErrorCode::InconsistentGroupProtocol)?;
    let decoded = consumer_protocol::decode::<Subscription>(&first.metadata);
    let (_, subscription) = decoded.map_err(|_| ErrorCode::InconsistentGroupProtocol)?;
    Ok((first.name.clone(), subscription))
}

/// Returns the member as it was before this join. A static member without a member id replaces its
/// previous instance.
fn classic_member(
    update: &mut MemberUpdate<'_>,
    request: &JoinGroup,
    static_member: Option<&Member>,
    member_id: Arc<str>,
) -> Result<Member, ErrorCode> {
    let is_new = request.group_instance_id.is_none() || request.member_id.is_empty();
    match static_member {
        Some(static_member) if request.member_id.is_empty() => {
            Ok(update.replace(static_member, member_id))
        }
        Some(static_member) if static_member.id != member_id => Err(ErrorCode::FencedInstanceId),
        Some(static_member) => Ok(static_member.clone()),
        None if is_new => {
            let member = update.group.member(&member_id).cloned();
            Ok(member.unwrap_or_else(|| Member::new(member_id)))
        }
        None => Err(ErrorCode::UnknownMemberId),
    }
}

fn updated(before: &Member, request: &JoinGroup, subscription: &Subscription) -> Member {
    let member = before.clone();
    Member {
        instance_id: request.group_instance_id.clone().or(member.instance_id),
        rack_id: subscription.rack_id().or(member.rack_id),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: subscription.topics.iter().cloned().collect(),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => member.rebalance_timeout_ms,
            timeout_ms => timeout_ms,
        },
        details: ConsumerMemberDetails {
            // Clients of the classic protocol resolve regular expressions themselves.
            regex: Some(String::new()),
            classic: Some(ClassicMemberMetadata {
                session_timeout_ms: request.session_timeout_ms,
                supported_protocols: request
                    .protocols
                    .iter()
                    .map(ClassicProtocol::from)
                    .collect(),
            }),
            ..member.details
        },
        ..member
    }
}

/// The response has no leader, because the coordinator computes the assignment.
fn joined(member: &Member, protocol: String) -> Joined {
    Joined {
        generation_id: member.epoch,
        protocol_type: Some(PROTOCOL_TYPE.to_owned()),
        protocol_name: Some(protocol),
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
