//! Checks of the members of share groups (KIP-932) and streams groups (KIP-1071).
//!
//! Both protocols store each change of a group in `__consumer_offsets` before they announce it. The
//! checks therefore have two halves: each write is a legal step of the group, and each response
//! matches a replicated state of the group. The rules for tasks are in [`streams`].

mod group;
mod heartbeat;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use kafka_protocol::messages::ApiKey;
use ottla_base::ids::uuid_from_string;
use tracing::debug;

pub use self::group::{Assignment, Group, Member, Task, Tasks};
use self::heartbeat::Reply;
pub use self::heartbeat::{Heartbeat, JOIN, LEAVE, LEAVE_TEMPORARILY};
pub use self::timeouts::Sessions;
use super::coordinator_log::{CoordinatorLog, Version};
use super::{require, streams};
use crate::kernel::ProcessId;
use crate::observer::{Check, Exchange, LogChange, Request, World};

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![Box::new(Membership::default())]
}

#[derive(Default)]
struct Membership {
    log: CoordinatorLog<Group>,
    /// The heartbeats by the process that has received them, and by group.
    sessions: BTreeMap<(ProcessId, String), Sessions>,
}

impl Check for Membership {
    fn request_received(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        if let Some(heartbeat) = Heartbeat::decode(request)? {
            let key = (world.kernel.caller_id(), heartbeat.group_id.clone());
            let sessions = self.sessions.entry(key).or_default();
            sessions.received(world.now, request, heartbeat);
        }
        Ok(())
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let request = &exchange.request;
        if request.is(ApiKey::OffsetCommit) {
            return streams::check_commit(world, &self.log, exchange);
        }
        if request.is(ApiKey::OffsetFetch) {
            return streams::check_offset_fetch(world, &self.log, exchange);
        }
        let Some(heartbeat) = Heartbeat::decode(request)? else {
            return Ok(());
        };

        let reply = Reply::decode(exchange)?;
        debug!("{request}: {heartbeat:?} has {reply:?}");
        self.check_reply(world, exchange, &heartbeat, &reply)
            .with_context(|| format!("{request}, {heartbeat:?}, has {reply:?}"))
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        for (id, version) in self.log.follow(world, change)? {
            debug!("group {id} at {:?}: {:?}", version.position, version.state);
            let is_deleted = version.state.epoch == 0;
            if !is_deleted {
                let result = self.check_write(world, change.log.node, &id, &version);
                self.log
                    .judge_write(world, &change.log, result)
                    .with_context(|| format!("{} changes group {id}", change.log))?;
            }
        }
        Ok(())
    }
}

impl Membership {
    fn check_write(
        &mut self,
        world: &World<'_>,
        node: i32,
        id: &str,
        version: &Version<Group>,
    ) -> Result<()> {
        let before = version.before();
        let after = &version.state;
        check_epochs(before, after)?;
        if after.is_streams {
            streams::check_owners(after)?;
            streams::check_target(world, before, after)?;
        } else {
            check_share_partitions(world, before, after)?;
        }

        // The process may have crashed in the system call that wrote the batch.
        let Some(process) = world.process(node) else {
            return Ok(());
        };
        let sessions = self.sessions.entry((process, id.to_owned())).or_default();
        if after.is_streams {
            streams::check_revocations(sessions, before, after)?;
        }
        sessions.check_write(world, version)
    }

    fn check_reply(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
        heartbeat: &Heartbeat,
        reply: &Reply,
    ) -> Result<()> {
        let key = (exchange.server, heartbeat.group_id.clone());
        let sessions = self.sessions.entry(key).or_default();
        sessions.answered(exchange, heartbeat, reply);

        let Some(versions) = self.log.during(world, exchange, &heartbeat.group_id) else {
            return Ok(());
        };
        let is_valid = |version: &&Version<Group>| heartbeat.is_valid_in(&version.state);
        if reply.is_rejection() {
            require!(
                SHARE_STREAMS_FENCING,
                !versions.iter().all(is_valid),
                "a valid heartbeat is rejected"
            );
        }
        if !reply.is_success() {
            return Ok(());
        }

        require!(
            SHARE_STREAMS_FENCING,
            versions.iter().any(is_valid),
            "a stale heartbeat is accepted"
        );
        let is_source = |version: &&Version<Group>| {
            matches_reply(&version.state, heartbeat, reply)
                && self.log.is_replicated(world, version)
        };
        require!(
            SHARE_STREAMS_RESPONSE_IS_STORED,
            versions.iter().any(is_source),
            "no replicated state of the group matches the response"
        );

        // The group has written nothing, so it has nothing left to do for this member.
        if let [version] = versions[..]
            && let Some(member) = version.state.members.get(&heartbeat.member_id)
            && heartbeat.epoch >= JOIN
        {
            sessions.found_idle(world.now, &heartbeat.member_id, member);
            if !reply.is_assignment_delayed {
                check_progress(world, &version.state, heartbeat, member)?;
            }
        }
        Ok(())
    }
}

fn matches_reply(group: &Group, heartbeat: &Heartbeat, reply: &Reply) -> bool {
    let Some(member) = group.members.get(&heartbeat.member_id) else {
        return heartbeat.epoch == LEAVE;
    };

    // A member that joins knows no earlier assignment.
    let has_same_assignment = match &reply.assignment {
        Some(assignment) => *assignment == member.assigned,
        None => heartbeat.epoch != JOIN,
    };
    member.epoch == reply.epoch && has_same_assignment
}

fn check_epochs(before: &Group, after: &Group) -> Result<()> {
    require!(
        SHARE_STREAMS_EPOCHS_INCREASE,
        before.epoch <= after.epoch
            && (before.assignment_epoch..=after.epoch).contains(&after.assignment_epoch),
        "the group and assignment epochs change from {} and {} to {} and {}",
        before.epoch,
        before.assignment_epoch,
        after.epoch,
        after.assignment_epoch
    );

    for (id, member) in &after.members {
        let earlier_epoch = before.members.get(id).map_or(JOIN, |earlier| earlier.epoch);
        require!(
            SHARE_STREAMS_EPOCHS_INCREASE,
            (earlier_epoch..=after.epoch).contains(&member.epoch)
                || member.epoch == LEAVE_TEMPORARILY,
            "the epoch of member {id} changes from {earlier_epoch} to {} in group epoch {}",
            member.epoch,
            after.epoch
        );
    }

    // The successor of a static member is no new member.
    let identities = |group: &Group| -> BTreeSet<String> {
        let members = group.members.iter();
        members
            .map(|(id, member)| member.instance_id.as_ref().unwrap_or(id).clone())
            .collect()
    };
    require!(
        SHARE_STREAMS_GROUP_CONVERGES,
        before.epoch < after.epoch || identities(before) == identities(after),
        "the members change within group epoch {}, so no new assignment follows",
        after.epoch
    );
    Ok(())
}

/// Checks the partitions of a share group, all of whose members have the same subscription.
fn check_share_partitions(world: &World<'_>, before: &Group, after: &Group) -> Result<()> {
    let topics = &world.metadata.image().topics;
    for partition @ (topic_id, _) in &before.initialized {
        let is_deleted = uuid_from_string(topic_id).is_none_or(|id| topics.by_id(id).is_none());
        let is_kept =
            after.initialized.contains(partition) && !after.initializing.contains(partition);
        require!(
            SHARE_STATE_NEVER_REGRESSES,
            is_kept || is_deleted,
            "the state of {partition:?} is initialized again"
        );
    }

    if before.assignment_epoch < after.assignment_epoch {
        // A coordinator whose metadata lacks the topic assigns nothing.
        let targets = after.members.keys().map(|id| after.target(id).active);
        let targets: Vec<_> = targets.collect();
        let assigned: Tasks = targets.iter().flatten().cloned().collect();
        let is_complete = assigned == before.initialized && !targets.contains(&Tasks::new());
        require!(
            SHARE_STREAMS_TARGET_IS_COMPLETE,
            is_complete || assigned.is_empty(),
            "the partitions {:?} are assigned as {targets:?}",
            before.initialized
        );
    }
    Ok(())
}

/// Checks that a heartbeat without a write has left a member as close to its target as possible.
fn check_progress(
    world: &World<'_>,
    group: &Group,
    heartbeat: &Heartbeat,
    member: &Member,
) -> Result<()> {
    if group.assignment_epoch < group.epoch {
        // A share group does not tell its members that it waits for the assignment interval.
        let interval_ms = world.plan.setting("group.share.assignment.interval.ms");
        require!(
            SHARE_STREAMS_GROUP_CONVERGES,
            !group.is_streams && interval_ms.as_deref() != Some("0"),
            "group epoch {} has no assignment",
            group.epoch
        );
        return Ok(());
    }

    let target = group.target(&heartbeat.member_id);
    let is_blocked_or_done = if !member.revoking.is_empty() {
        let owned = heartbeat.owned.as_ref();
        owned.is_none_or(|owned| !owned.is_disjoint(&member.revoking))
    } else if group.is_streams {
        member.epoch == group.epoch && streams::has_all_free_tasks(group, &heartbeat.member_id)
    } else {
        member.epoch == group.epoch && member.assigned == target
    };
    require!(
        SHARE_STREAMS_GROUP_CONVERGES,
        is_blocked_or_done,
        "{member:?} does not advance to {target:?} of epoch {}",
        group.epoch
    );
    Ok(())
}
