//! Tracks the epochs and assignments of a group's members, so that a benchmark knows when the group
//! is stable.

use std::cell::{Cell, RefCell};

use tokio::sync::Notify;

/// Last known state of a member: its generation or member epoch, and its number of partitions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MemberState {
    pub epoch: i32,
    pub partitions: usize,
}

/// State of all members of a group. The group is stable when all current members have the newest
/// epoch and together own every partition.
pub struct Board {
    /// Number of partitions of the topic.
    partitions: usize,
    /// State by member index; `None` while a member is not in the group.
    members: RefCell<Vec<Option<MemberState>>>,

    /// The newest epoch that any member has reported.
    newest_epoch: Cell<i32>,
    /// Running totals over the members with that epoch, so that a report needs no pass over all
    /// members.
    members_at_newest: Cell<usize>,
    partitions_at_newest: Cell<usize>,

    changed: Notify,
}

impl Board {
    pub fn new(members: usize, partitions: usize) -> Self {
        Self {
            partitions,
            members: RefCell::new(vec![None; members]),
            newest_epoch: Cell::new(-1),
            members_at_newest: Cell::new(0),
            partitions_at_newest: Cell::new(0),
            changed: Notify::new(),
        }
    }

    pub fn newest_epoch(&self) -> i32 {
        self.newest_epoch.get()
    }

    pub fn members_at_newest(&self) -> usize {
        self.members_at_newest.get()
    }

    /// Returns whether a member has the newest epoch.
    pub fn is_current(&self, member_index: usize) -> bool {
        let members = self.members.borrow();
        let state = members.get(member_index).copied().flatten();
        state.is_some_and(|state| state.epoch == self.newest_epoch())
    }

    /// Records the state of a member, which is `None` after it has left the group.
    pub fn report(&self, member_index: usize, state: Option<MemberState>) {
        let mut members = self.members.borrow_mut();
        let Some(slot) = members.get_mut(member_index) else {
            return;
        };
        let previous = std::mem::replace(slot, state);
        drop(members);
        if previous == state {
            return;
        }

        if let Some(previous) = previous {
            self.remove_from_totals(previous);
        }
        if let Some(state) = state {
            self.add_to_totals(state);
        }
        self.changed.notify_one();
    }

    fn remove_from_totals(&self, state: MemberState) {
        if state.epoch == self.newest_epoch() {
            self.members_at_newest.update(|count| count - 1);
            self.partitions_at_newest
                .update(|count| count - state.partitions);
        }
    }

    fn add_to_totals(&self, state: MemberState) {
        if state.epoch > self.newest_epoch() {
            self.newest_epoch.set(state.epoch);
            self.members_at_newest.set(0);
            self.partitions_at_newest.set(0);
        }

        if state.epoch == self.newest_epoch() {
            self.members_at_newest.update(|count| count + 1);
            self.partitions_at_newest
                .update(|count| count + state.partitions);
        }
    }

    /// Waits until `members` members are stable in an epoch later than `epoch`. Supports one waiter
    /// at a time.
    pub async fn wait_until_stable(&self, members: usize, epoch: i32) {
        while !self.is_stable(members, epoch) {
            self.changed.notified().await;
        }
    }

    fn is_stable(&self, members: usize, epoch: i32) -> bool {
        self.newest_epoch() > epoch
            && self.members_at_newest.get() == members
            && self.partitions_at_newest.get() == self.partitions
    }
}
