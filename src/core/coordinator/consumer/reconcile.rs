//! Next step of a member from its current to its target assignment: it first revokes partitions,
//! then takes partitions that no other member owns.

use std::collections::BTreeSet;

use ottla_base::Uuid;

use super::group::ConsumerGroup;
use super::member::Member;
use crate::modern_group::MemberState;
use crate::modern_group::assignment::{self, Owned, Partitions};

pub struct Reconciliation<'a> {
    pub group: &'a ConsumerGroup,
    pub target_epoch: i32,
    pub target: &'a Partitions,
    /// Topics that the member currently subscribes to. The target assignment may be older.
    pub subscribed: &'a BTreeSet<Uuid>,
    pub subscription_changed: bool,
    /// Partitions that the member reports as owned; `None` if the request does not contain them.
    pub owned: Option<&'a Partitions>,
}

/// The member's state is unknown to this release, so the member must rejoin.
#[derive(Debug, PartialEq, Eq)]
pub struct MustRejoin;

impl Reconciliation<'_> {
    pub fn apply(&self, member: &mut Member) -> Result<(), MustRejoin> {
        if !self.subscription_changed && member.is_reconciled_to(self.target_epoch) {
            return Ok(());
        }
        match member.state {
            MemberState::Stable if member.epoch != self.target_epoch => {
                self.advance(member, member.epoch)
            }
            MemberState::Stable => self.drop_unsubscribed(member),
            MemberState::UnrevokedPartitions if self.may_own(&member.pending_revocation) => {
                self.drop_unsubscribed(member);
            }
            MemberState::UnrevokedPartitions | MemberState::UnreleasedPartitions => {
                self.advance(member, member.epoch);
            }
            MemberState::Unknown if self.owned.is_some_and(Partitions::is_empty) => {
                self.advance(member, self.target_epoch);
            }
            MemberState::Unknown => return Err(MustRejoin),
        }
        Ok(())
    }

    /// Returns whether the member may still own revoked partitions. This is assumed if the request
    /// does not contain the owned partitions.
    fn may_own(&self, revoked: &Owned) -> bool {
        let Some(owned) = self.owned else { return true };
        owned.iter().any(|(topic, partitions)| {
            partitions
                .iter()
                .any(|partition| assignment::contains(revoked, *topic, *partition))
        })
    }

    /// Immediately revokes topics that the member no longer subscribes to, before a new target
    /// assignment exists.
    fn drop_unsubscribed(&self, member: &mut Member) {
        if !self.subscription_changed {
            return;
        }
        let (retained, dropped): (Owned, Owned) = member
            .assigned
            .clone()
            .into_iter()
            .partition(|(topic, _)| self.subscribed.contains(topic));
        if dropped.is_empty() {
            return;
        }
        let mut revoked = member.pending_revocation.clone();
        assignment::merge(&mut revoked, &dropped);
        member.assigned = retained;
        member.advance_to(member.epoch);
        if self.may_own(&revoked) {
            member.state = MemberState::UnrevokedPartitions;
            member.pending_revocation = revoked;
        }
    }

    /// Moves the member towards its target. It stays in `epoch` while it has partitions to revoke,
    /// and otherwise advances to the target epoch.
    fn advance(&self, member: &mut Member, epoch: i32) {
        let is_target = |topic: Uuid, partition: i32| {
            let partitions = self.target.get(&topic);
            self.subscribed.contains(&topic)
                && partitions.is_some_and(|partitions| partitions.contains(&partition))
        };
        let (mut retained, mut revoked) = (Owned::new(), Owned::new());
        for (topic, partition, assigned_in) in assignment::iter(&member.assigned) {
            let part = if is_target(topic, partition) {
                &mut retained
            } else {
                &mut revoked
            };
            assignment::insert(part, topic, partition, assigned_in);
        }
        if !revoked.is_empty() && self.may_own(&revoked) {
            return member.start_revocation(epoch, retained, revoked);
        }
        let is_complete = self.add_free_partitions(member, &mut retained);
        member.assign(self.target_epoch, retained, is_complete);
    }

    /// Adds the target partitions that no other member owns. Returns whether the target is
    /// complete.
    fn add_free_partitions(&self, member: &Member, retained: &mut Owned) -> bool {
        let mut is_complete = true;
        let subscribed = self
            .target
            .iter()
            .filter(|(topic, _)| self.subscribed.contains(topic));
        for (topic, partitions) in subscribed {
            for partition in partitions {
                if assignment::contains(retained, *topic, *partition) {
                    continue;
                }
                let is_own = assignment::contains(&member.pending_revocation, *topic, *partition);
                if is_own || !self.group.is_owned(*topic, *partition) {
                    assignment::insert(retained, *topic, *partition, self.target_epoch);
                } else {
                    is_complete = false;
                }
            }
        }
        is_complete
    }
}
