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
    partitions: usize,
    seats: RefCell<Vec<Option<MemberState>>>,
    newest: Cell<i32>,
    members_at_newest: Cell<usize>,
    partitions_at_newest: Cell<usize>,
    changed: Notify,
}

impl Board {
    pub fn new(members: usize, partitions: usize) -> Self {
        Self {
            partitions,
            seats: RefCell::new(vec![None; members]),
            newest: Cell::new(-1),
            members_at_newest: Cell::new(0),
            partitions_at_newest: Cell::new(0),
            changed: Notify::new(),
        }
    }

    pub fn newest(&self) -> i32 {
        self.newest.get()
    }

    pub fn members_at_newest(&self) -> usize {
        self.members_at_newest.get()
    }

    pub fn is_current(&self, seat: usize) -> bool {
        let seats = self.seats.borrow();
        let member_state = seats.get(seat).copied().flatten();
        member_state.is_some_and(|member_state| member_state.epoch == self.newest.get())
    }

    pub fn report(&self, seat: usize, member_state: Option<MemberState>) {
        let Some(before) = self
            .seats
            .borrow_mut()
            .get_mut(seat)
            .map(|place| std::mem::replace(place, member_state))
        else {
            return;
        };
        if before == member_state {
            return;
        }
        if let Some(before) = before.filter(|before| before.epoch == self.newest.get()) {
            self.members_at_newest.update(|count| count - 1);
            self.partitions_at_newest
                .update(|count| count - before.partitions);
        }
        if let Some(now) = member_state {
            if now.epoch > self.newest.get() {
                self.newest.set(now.epoch);
                self.members_at_newest.set(0);
                self.partitions_at_newest.set(0);
            }
            if now.epoch == self.newest.get() {
                self.members_at_newest.update(|count| count + 1);
                self.partitions_at_newest
                    .update(|count| count + now.partitions);
            }
        }
        self.changed.notify_one();
    }

    /// Waits until `members` members are stable in an epoch later than `epoch`. Supports one waiter
    /// at a time.
    pub async fn settled(&self, members: usize, epoch: i32) {
        while !self.is_settled(members, epoch) {
            self.changed.notified().await;
        }
    }

    fn is_settled(&self, members: usize, epoch: i32) -> bool {
        self.newest.get() > epoch
            && self.members_at_newest.get() == members
            && self.partitions_at_newest.get() == self.partitions
    }
}
