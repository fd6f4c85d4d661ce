//! Reconciliation: the next step of a member from its current to its target assignment.
//!
//! A partition must never have two owners, so it moves from member A to member B in stages:
//!
//! 1. A new target assignment gives the partition to B.
//! 2. A receives an assignment without the partition. A keeps its member epoch and is in the state
//!    `UnrevokedPartitions`.
//! 3. B advances to the target epoch but does not receive the partition yet. B is in the state
//!    `UnreleasedPartitions`.
//! 4. A reports owned partitions that no longer include the partition. This confirms the
//!    revocation, and A advances to the target epoch.
//! 5. B receives the partition with its next heartbeat and becomes `Stable`.
//!
//! The *target assignment* is the assignor's result for the group (KIP-848), and the *target epoch*
//! is the group epoch for which it was computed.

use std::collections::BTreeSet;

use ottla_base::Uuid;

use super::group::ConsumerGroup;
use super::member::Member;
use crate::modern_group::MemberState;
use crate::modern_group::assignment::{self, Owned, Partitions};

/// Inputs for the next step of one member, like Kafka's `CurrentAssignmentBuilder`.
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
    /// Updates the state, the epoch and the partitions of the member.
    pub fn apply(&self, member: &mut Member) -> Result<(), MustRejoin> {
        if !self.subscription_changed && member.is_reconciled_to(self.target_epoch) {
            return Ok(());
        }

        match member.state {
            MemberState::Stable if member.epoch != self.target_epoch => self.advance(member),
            MemberState::Stable => self.drop_unsubscribed(member),

            // The member receives nothing new until it has confirmed the revocation.
            MemberState::UnrevokedPartitions if self.may_own(&member.pending_revocation) => {
                self.drop_unsubscribed(member);
            }

            // The member has confirmed its revocation, or other members may have released
            // partitions.
            MemberState::UnrevokedPartitions | MemberState::UnreleasedPartitions => {
                self.advance(member);
            }

            // A newer release wrote a state that this one cannot interpret. The member is fenced,
            // gives up all partitions and rejoins. It then reports that it owns nothing, and starts
            // from the target epoch.
            MemberState::Unknown if self.owned.is_some_and(Partitions::is_empty) => {
                self.revoke_or_assign(member, self.target_epoch);
            }
            MemberState::Unknown => return Err(MustRejoin),
        }

        Ok(())
    }

    /// Returns whether the member may still own revoked partitions. This is assumed if the request
    /// does not contain the owned partitions.
    fn may_own(&self, revoked: &Owned) -> bool {
        let Some(reported) = self.owned else {
            return true;
        };
        assignment::pairs(reported)
            .any(|(topic, partition)| assignment::contains(revoked, topic, partition))
    }

    /// Immediately revokes topics that the member no longer subscribes to, before a new target
    /// assignment exists.
    fn drop_unsubscribed(&self, member: &mut Member) {
        // With the same subscription as before, the member has no unsubscribed topic to drop.
        if !self.subscription_changed {
            return;
        }

        let (retained, unsubscribed): (Owned, Owned) = member
            .assigned
            .clone()
            .into_iter()
            .partition(|(topic, _)| self.subscribed.contains(topic));
        if unsubscribed.is_empty() {
            return;
        }

        // There is no new target, so the member keeps its epoch. The previous epoch is always the
        // one before the last change of the assignment.
        member.assigned = retained;
        member.previous_epoch = member.epoch;

        // The unsubscribed partitions join any revocation in progress. There is nothing to wait for
        // if the request shows that the member has already released all of them.
        let mut revoked = member.pending_revocation.clone();
        assignment::merge(&mut revoked, &unsubscribed);
        if self.may_own(&revoked) {
            member.state = MemberState::UnrevokedPartitions;
            member.pending_revocation = revoked;
        }
    }

    /// Splits the member's partitions into those that it retains and those that it must revoke.
    fn split_by_target(&self, member: &Member) -> (Owned, Owned) {
        let mut retained = Owned::new();
        let mut revoked = Owned::new();
        for (topic, partition, assigned_epoch) in assignment::iter(&member.assigned) {
            if self.is_in_target(topic, partition) {
                assignment::insert(&mut retained, topic, partition, assigned_epoch);
            } else {
                assignment::insert(&mut revoked, topic, partition, assigned_epoch);
            }
        }
        (retained, revoked)
    }

    /// Moves the member towards its target. It keeps its epoch while it has partitions to revoke.
    fn advance(&self, member: &mut Member) {
        let revocation_epoch = member.epoch;
        self.revoke_or_assign(member, revocation_epoch);
    }

    /// Starts a revocation in `revocation_epoch` if the member has partitions outside its target.
    /// Otherwise, moves the member to the target epoch and assigns the partitions that are free.
    fn revoke_or_assign(&self, member: &mut Member, revocation_epoch: i32) {
        let (mut retained, revoked) = self.split_by_target(member);

        // A member that has already released these partitions can skip the revocation.
        if !revoked.is_empty() && self.may_own(&revoked) {
            return member.start_revocation(revocation_epoch, retained, revoked);
        }

        let is_complete = self.add_free_partitions(member, &mut retained);
        debug_assert!(
            assignment::iter(&retained)
                .all(|(topic, partition, _)| self.is_in_target(topic, partition)),
            "a member must reach the target epoch only with partitions of its target"
        );
        member.assign(self.target_epoch, retained, is_complete);
    }

    /// Returns whether the partition is in the target assignment and its topic is still subscribed.
    fn is_in_target(&self, topic: Uuid, partition: i32) -> bool {
        let partitions = self.target.get(&topic);
        self.subscribed.contains(&topic)
            && partitions.is_some_and(|partitions| partitions.contains(&partition))
    }

    /// Adds the target partitions that no other member owns. Returns whether the target is
    /// complete.
    fn add_free_partitions(&self, member: &Member, assigned: &mut Owned) -> bool {
        let mut is_complete = true;
        for (&topic, partitions) in self.target {
            if !self.subscribed.contains(&topic) {
                continue;
            }

            for &partition in partitions {
                if assignment::contains(assigned, topic, partition) {
                    continue;
                }

                if self.is_free_for(member, topic, partition) {
                    assignment::insert(assigned, topic, partition, self.target_epoch);
                } else {
                    is_complete = false;
                }
            }
        }

        is_complete
    }

    /// Returns whether no other member owns the partition.
    ///
    /// The target may return a partition that this member has just revoked. The group lists the
    /// partition as owned until this step is committed, but the owner is the member itself.
    fn is_free_for(&self, member: &Member, topic: Uuid, partition: i32) -> bool {
        assignment::contains(&member.pending_revocation, topic, partition)
            || !self.group.is_owned(topic, partition)
    }
}
