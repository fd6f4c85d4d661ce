//! Role of this node for a partition, its lock, and the check of leader epochs.

use ottla_storage::Log;
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard, RecursiveRwLockWriteGuard};

use super::NO_EPOCH;
use super::isr::Isr;
use crate::ReplicaError;

/// Role of this node for the partition.
pub(super) enum Role {
    /// No metadata received yet, or the partition has no leader.
    Idle {
        epoch: i32,
    },
    /// The replica was removed from this node, or its topic was deleted.
    Gone {
        is_topic_deleted: bool,
    },
    Follower {
        epoch: i32,
        leader: i32,
    },
    Leader(Leadership),
}

/// Reader-writer lock of a [`Role`], with two kinds of readers.
pub(super) struct RoleLock {
    /// Lets readers overtake a waiting writer.
    role: RecursiveRwLock<Role>,
    /// Held by a writer while it waits for `role`.
    turnstile: Mutex<()>,
}

pub(super) type RoleGuard<'a> = RecursiveRwLockReadGuard<'a, Role>;

impl RoleLock {
    pub fn new(role: Role) -> Self {
        Self {
            role: RecursiveRwLock::new(role),
            turnstile: Mutex::new(()),
        }
    }

    /// Takes the read lock after any waiting writer, so that appends cannot starve a role change.
    pub fn read(&self) -> RoleGuard<'_> {
        drop(self.turnstile.lock());
        self.role.read()
    }

    /// Takes the read lock for a short time. Does not queue behind a waiting writer, because the
    /// writer may be waiting for an append whose disk hangs, and the caller must not wait for a
    /// disk.
    pub fn read_briefly(&self) -> RoleGuard<'_> {
        self.role.read()
    }

    pub fn write(&self) -> RecursiveRwLockWriteGuard<'_, Role> {
        let _turnstile = self.turnstile.lock();
        self.role.write()
    }
}

/// State of this node as the leader in one leader epoch.
pub(super) struct Leadership {
    pub epoch: i32,
    /// First epoch of this node's uninterrupted leadership. All records appended since then are
    /// still in the log.
    pub since: i32,
    /// Like `since`, but reset when a metadata update skips a leader epoch, in which another node
    /// may have led the partition.
    pub consecutive_since: i32,
    /// Log end offset at the start of the leader epoch.
    pub epoch_start: i64,
    /// Whether there are no other replicas, so that `isr` need not be checked.
    pub is_only_replica: bool,
    /// This lock is held while the high watermark is raised, so that it never passes a replica that
    /// is joining the ISR.
    pub isr: Mutex<Isr>,
}

impl Role {
    /// Returns the leader epoch. A removed replica returns `i32::MAX`, so that all later metadata
    /// counts as outdated and cannot give it a role again.
    pub fn epoch(&self) -> i32 {
        match self {
            Self::Idle { epoch } | Self::Follower { epoch, .. } => *epoch,
            Self::Leader(leadership) => leadership.epoch,
            Self::Gone { .. } => i32::MAX,
        }
    }

    /// Returns the leader's state, or the error for a request that needs the leader.
    pub fn leadership(&self) -> Result<&Leadership, ReplicaError> {
        match self {
            Self::Leader(leadership) => Ok(leadership),
            Self::Gone {
                is_topic_deleted: true,
            } => Err(ReplicaError::UnknownPartition),
            _ => Err(ReplicaError::NotLeader),
        }
    }
}

impl Leadership {
    /// Returns an error if there are too few in-sync replicas for an append with `acks=all`.
    pub fn check_min_isr(&self, log: &Log) -> Result<(), ReplicaError> {
        if self.is_only_replica {
            return Ok(());
        }

        let isr = self.isr.lock();
        isr.check_min_isr(log.setting(|config| config.min_insync_replicas))
    }
}

/// Compares the leader epoch of a request with that of the role (KIP-320). A removed replica
/// rejects all requests.
pub(super) fn check_epoch(role: &Role, current_leader_epoch: i32) -> Result<(), ReplicaError> {
    if matches!(role, Role::Gone { .. }) {
        return role.leadership().map(drop);
    }
    if current_leader_epoch == NO_EPOCH {
        return Ok(());
    }

    match current_leader_epoch.cmp(&role.epoch()) {
        std::cmp::Ordering::Less => Err(ReplicaError::FencedLeaderEpoch),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(ReplicaError::UnknownLeaderEpoch),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn only_brief_readers_overtake_a_waiting_writer() {
        let lock = RoleLock::new(Role::Idle { epoch: 1 });

        thread::scope(|scope| {
            let hanging_append = lock.read();
            scope.spawn(|| *lock.write() = Role::Idle { epoch: 2 });
            while !lock.turnstile.is_locked() {
                thread::yield_now();
            }

            let next_append = scope.spawn(|| lock.read().epoch());
            let brief_read = scope.spawn(|| lock.read_briefly().epoch());
            assert_eq!(brief_read.join().unwrap(), 1);

            drop(hanging_append);
            assert_eq!(next_append.join().unwrap(), 2);
        });
    }
}
