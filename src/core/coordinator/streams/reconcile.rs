//! Moves a streams group member from its current to its target tasks: the member first revokes
//! tasks, then receives tasks that no other member owns.
//!
//! The state of a task is stored on disk in a directory that belongs to one process. A process is
//! therefore not assigned a task while another member in the same process still owns it, as an
//! active or a standby task.
//!
//! A task that only changes its role within a member is not revoked first, because the member would
//! have to close and reopen its state. An active task becomes a standby in the response that
//! revokes it. A standby stays assigned until the member receives the active task.
//!
//! A *replica* in this file is a standby or warm-up task: a copy of the task's state that follows
//! the changelog topics, but processes no input.
//!
//! A *process* is one instance of the application, and each of its stream threads is a member
//! (KIP-1071). The member states are shared with consumer groups, so "partitions" in their names
//! stands for tasks.

use super::group::StreamsGroup;
use super::member::Member;
use super::tasks::{OwnedTasks, TaskId, TaskSets};
use crate::modern_group::MemberState;

/// The inputs for one step of a member towards its target, like Kafka's `CurrentAssignmentBuilder`.
pub struct Reconciliation<'a> {
    pub group: &'a StreamsGroup,
    pub target_epoch: i32,
    pub target: &'a TaskSets,
    /// Tasks that the member reports as owned; `None` if the request does not contain them.
    pub owned: Option<&'a TaskSets>,
}

/// The member has a state that this release does not know, so the member must rejoin.
#[derive(Debug, PartialEq, Eq)]
pub struct MustRejoin;

/// Difference between the current and the target tasks.
#[derive(Default)]
struct Difference {
    retained: OwnedTasks,
    revoked: OwnedTasks,
    added: OwnedTasks,
    /// Some target tasks are still owned by other members.
    is_incomplete: bool,
}

impl Difference {
    /// Returns the tasks that the member has after the step: the retained and the added ones.
    fn into_assigned(self) -> OwnedTasks {
        let added = self.added;
        let mut assigned = self.retained;

        // A standby or warm-up task ends when the member receives the active task.
        let stays_replica = |task: &TaskId| !added.active.contains_key(task);
        assigned.standby.retain(stays_replica);
        assigned.warmup.retain(stays_replica);

        assigned.active.extend(added.active);
        assigned.standby.extend(added.standby);
        assigned.warmup.extend(added.warmup);
        assigned
    }
}

impl Reconciliation<'_> {
    /// Takes the next step, if the member can take one.
    pub fn apply(&self, member: &mut Member) -> Result<(), MustRejoin> {
        match member.state {
            // The member has reached its target.
            MemberState::Stable if member.epoch == self.target_epoch => {}

            // The target is new, or other members may have released tasks in the meantime.
            MemberState::Stable | MemberState::UnreleasedPartitions => {
                let revocation_epoch = member.epoch;
                self.advance(member, revocation_epoch);
            }

            // The member has not confirmed the revocation yet.
            MemberState::UnrevokedPartitions if self.may_own(&member.pending_revocation) => {}

            // The member has confirmed the revocation. If a newer target requires another one, that
            // revocation takes place in the next member epoch, as in Kafka.
            MemberState::UnrevokedPartitions => {
                let revocation_epoch = member.epoch.saturating_add(1);
                self.advance(member, revocation_epoch);
            }

            // A member in an unknown state can only continue if it owns no tasks.
            MemberState::Unknown if self.owned.is_some_and(TaskSets::is_empty) => {
                self.advance(member, self.target_epoch);
            }
            MemberState::Unknown => return Err(MustRejoin),
        }
        Ok(())
    }

    /// Returns whether the member may still own revoked tasks. This is assumed if the request does
    /// not contain the owned tasks.
    fn may_own(&self, revoked: &OwnedTasks) -> bool {
        self.owned.is_none_or(|owned| owned.has_any(revoked))
    }

    /// Moves the member towards its target. A member with tasks to revoke gets `revocation_epoch`
    /// as its member epoch. Any other member advances to the target epoch.
    fn advance(&self, member: &mut Member, revocation_epoch: i32) {
        let difference = self.difference(member);
        // If the request shows that the member owns none of the revoked tasks, there is no
        // confirmation to wait for, and the member advances at once.
        if !difference.revoked.is_empty() && self.may_own(&difference.revoked) {
            member.start_revocation(revocation_epoch, difference.retained, difference.revoked);
            return;
        }

        let is_complete = !difference.is_incomplete;
        let assigned = difference.into_assigned();

        debug_assert!(
            assigned
                .active
                .keys()
                .all(|task| self.target.active.contains(task)),
            "a member must reach the target epoch only with active tasks of its target"
        );
        debug_assert!(
            !is_complete || assigned.active.len() == self.target.active.len(),
            "a stable member must have all active tasks of its target"
        );
        member.assign(self.target_epoch, assigned, is_complete);
    }

    fn difference(&self, member: &Member) -> Difference {
        let mut difference = Difference::default();
        self.split_current_tasks(member, &mut difference);
        self.add_active_tasks(member, &mut difference);
        self.add_standby_tasks(member, &mut difference);
        self.add_warmup_tasks(member, &mut difference);
        difference
    }

    /// Divides the current tasks into retained and revoked ones. A standby or warm-up task that is
    /// to become active is retained. One that changes between these two roles counts as revoked
    /// until a later step finds that the member can take the new role.
    fn split_current_tasks(&self, member: &Member, difference: &mut Difference) {
        let current = &member.assigned;
        let target = self.target;
        let Difference {
            retained, revoked, ..
        } = difference;

        (retained.active, revoked.active) = current
            .active
            .clone()
            .into_iter()
            .partition(|(task, _)| target.active.contains(task));
        (retained.standby, revoked.standby) = current
            .standby
            .iter()
            .cloned()
            .partition(|task| target.standby.contains(task) || target.active.contains(task));
        (retained.warmup, revoked.warmup) = current
            .warmup
            .iter()
            .cloned()
            .partition(|task| target.warmup.contains(task) || target.active.contains(task));
    }

    /// Adds the new active tasks of the target that their previous owners have released.
    fn add_active_tasks(&self, member: &Member, difference: &mut Difference) {
        for task in &self.target.active {
            if member.assigned.active.contains_key(task) {
                continue;
            }

            let is_unreleased = self.group.is_active_anywhere(task)
                || self.is_replica_of_other_member(member, task);
            if is_unreleased {
                difference.is_incomplete = true;
            } else {
                difference
                    .added
                    .active
                    .insert(task.clone(), self.target_epoch);
            }
        }
    }

    /// Adds the new standby tasks of the target that no other member of the process has.
    fn add_standby_tasks(&self, member: &Member, difference: &mut Difference) {
        let current = &member.assigned;
        let process = &*member.details.process_id;

        for task in self.target.standby.difference(&current.standby) {
            // The member's own active task does not block the standby, because it only changes its
            // role.
            let is_demoted = current.active.contains_key(task);
            let is_active_in_other_member = self.group.is_active_at(task, process) && !is_demoted;
            if is_active_in_other_member || self.is_replica_of_other_member(member, task) {
                difference.is_incomplete = true;
                continue;
            }

            // A task that only changes its role counts as retained, so that the member keeps it
            // during a revocation.
            let was_warmup = difference.revoked.warmup.contains(task);
            if is_demoted {
                difference.retained.standby.insert(task.clone());
            } else if was_warmup {
                difference.revoked.warmup.remove(task);
                difference.retained.standby.insert(task.clone());
            } else {
                difference.added.standby.insert(task.clone());
            }
        }
    }

    /// Adds the new warm-up tasks of the target that are not active in the process, and that no
    /// other member of the process has.
    fn add_warmup_tasks(&self, member: &Member, difference: &mut Difference) {
        let process = &*member.details.process_id;

        for task in self.target.warmup.difference(&member.assigned.warmup) {
            if self.group.is_active_at(task, process)
                || self.is_replica_of_other_member(member, task)
            {
                difference.is_incomplete = true;
                continue;
            }

            // A standby that becomes a warm-up task only changes its role, so it is not revoked.
            let was_standby = difference.revoked.standby.contains(task);
            if was_standby {
                difference.revoked.standby.remove(task);
                difference.retained.warmup.insert(task.clone());
            } else {
                difference.added.warmup.insert(task.clone());
            }
        }
    }

    /// Returns whether the member's process has a standby or warm-up task that is not assigned to
    /// the member itself.
    fn is_replica_of_other_member(&self, member: &Member, task: &TaskId) -> bool {
        let process = &*member.details.process_id;
        let current = &member.assigned;

        (self.group.is_standby_at(task, process) && !current.standby.contains(task))
            || (self.group.is_warmup_at(task, process) && !current.warmup.contains(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns task 0 in one of the roles "active", "standby" and "warmup".
    fn in_role(role: &str) -> TaskSets {
        let task = TaskId {
            subtopology: "0".into(),
            partition: 0,
        };
        let tasks = |name| (role == name).then(|| task.clone()).into_iter().collect();
        TaskSets {
            active: tasks("active"),
            standby: tasks("standby"),
            warmup: tasks("warmup"),
        }
    }

    /// Returns a member in its own process, with task 0 in this role.
    fn member(id: &str, role: &str) -> Member {
        let tasks = in_role(role);
        let owned = OwnedTasks {
            active: tasks.active.into_iter().map(|task| (task, 1)).collect(),
            standby: tasks.standby,
            warmup: tasks.warmup,
        };

        let mut member = Member::new(id.into());
        member.details.process_id = id.into();
        member.assign(1, owned, true);
        member
    }

    /// Reconciles the first member with a target that contains task 0 in this role.
    fn step(members: &[Member], role: &str) -> (MemberState, TaskSets) {
        let mut group = StreamsGroup::new("g".into());
        for member in members {
            group.insert(member.clone());
        }

        let mut member = members[0].clone();
        let reconciliation = Reconciliation {
            group: &group,
            target_epoch: 2,
            target: &in_role(role),
            owned: None,
        };
        reconciliation.apply(&mut member).unwrap();
        (member.state, member.assigned.sets())
    }

    #[test]
    fn a_replica_stays_assigned_until_the_active_task_is_released() {
        for role in ["standby", "warmup"] {
            let members = [member("a", role), member("b", "active")];
            assert_eq!(
                step(&members, "active"),
                (MemberState::UnreleasedPartitions, in_role(role))
            );
            assert_eq!(
                step(&members[..1], "active"),
                (MemberState::Stable, in_role("active"))
            );
        }
    }

    #[test]
    fn standby_and_warmup_tasks_change_their_role_in_one_step() {
        for (from, to) in [("standby", "warmup"), ("warmup", "standby")] {
            assert_eq!(
                step(&[member("a", from)], to),
                (MemberState::Stable, in_role(to))
            );
        }
    }
}
