//! Replicas that cannot write although their log directory is online, usually because its disk is
//! full.
//!
//! Apache Kafka takes such a directory offline until the broker restarts, so that other replicas
//! take over. Here the directory stays online, and the broker assigns each affected replica to the
//! reserved directory LOST (KIP-858). The controller then removes it from the ISR and elects
//! another leader. When the replica can write again, the broker assigns it to its actual directory,
//! and it catches up as a follower. See decision 19.
//!
//! Two other cases use the directory LOST in the same way:
//!
//! - A broker that has run out of file descriptors assigns all its replicas to it (decision 25).
//! - A replica that lacks a segment is assigned to it while it restores the segment from another
//!   replica, and so is a leader that can replace its compacted log only as a follower. Unlike an
//!   unwritable replica, it continues to fetch (`docs/developing/repair.md`).

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_base::ids::DIRECTORY_LOST;
use ottla_base::{TopicIdPartition, Uuid};
use ottla_metadata::image;
use ottla_storage::{AppendError, Log};

use crate::{Partition, ReplicaError, ReplicaManager};

/// Size of the test write that must succeed before a replica is writable again: about the default
/// `max.message.bytes`.
pub(crate) const WRITABLE_BYTES: usize = 1 << 20;

/// The default of `flush.messages`, with which no append waits for a sync.
const FLUSH_MESSAGES_NEVER: i64 = i64::MAX;

/// Whether a write to the log of a replica has failed, and no later check has succeeded.
#[derive(Default)]
pub(crate) struct Unwritable(AtomicBool);

impl Partition {
    pub(crate) fn is_unwritable(&self) -> bool {
        self.unwritable.0.load(Ordering::Acquire)
    }

    /// Marks the replica as unwritable if the disk has caused the error of a write.
    #[cold]
    pub(crate) fn record_failed_write(&self, error: &ReplicaError) {
        let (ReplicaError::Storage(cause) | ReplicaError::Append(AppendError::Storage(cause))) =
            error
        else {
            return;
        };

        // Offline log directories are excluded, because heartbeats already report them.
        if self.is_offline() {
            return;
        }

        let was_unwritable = self.unwritable.0.swap(true, Ordering::AcqRel);
        if !was_unwritable {
            tracing::warn!(
                partition = %self.name(),
                %cause,
                "replica cannot write; leaving the ISR unless it is the last member"
            );
            self.cluster.writability_changed.notify_one();
        }
    }

    /// Marks the replica as writable again, after a test write to its `log` has succeeded.
    fn record_writable(&self, log: &Log) {
        tracing::info!(partition = %self.name(), "replica can write again");
        self.unwritable.0.store(false, Ordering::Release);

        // With `flush.messages`, records are committed only after a sync, and the last sync may
        // have failed. It is repeated here, because there may be no further append that requests
        // one: a coordinator can wait for that commit before it appends again.
        let commits_after_sync = log.config().flush_messages < FLUSH_MESSAGES_NEVER;
        if commits_after_sync {
            self.sync();
        }

        self.cluster.writability_changed.notify_one();
    }
}

impl ReplicaManager {
    /// Waits until a replica has become unwritable or writable. Returns at once if that has
    /// happened since the last call.
    pub async fn writability_changed(&self) {
        self.cluster.writability_changed.notified().await;
    }

    /// Marks all replicas as unwritable, because this process cannot open their files.
    pub fn set_all_unwritable(&self) {
        for partition in self.all() {
            let was_unwritable = partition.unwritable.0.swap(true, Ordering::AcqRel);
            if !was_unwritable {
                self.cluster.writability_changed.notify_one();
            }
        }
    }

    /// Records the directories of the unwritable replicas for [`Self::full_dirs`]. Returns whether
    /// there are replicas for [`Self::check_unwritable`].
    pub fn find_unwritable(&self) -> bool {
        let dirs: HashSet<Uuid> = self
            .all()
            .into_iter()
            .filter(|partition| partition.is_unwritable() && !partition.is_offline())
            .map(|partition| partition.log().dir_id())
            .collect();

        let has_unwritable = !dirs.is_empty();
        self.capacity.lock().unwritable_dirs = dirs;
        has_unwritable
    }

    /// Tests whether the unwritable replicas can write again. Blocks on disk I/O.
    pub fn check_unwritable(&self) {
        // If a directory has no space or file descriptors for one replica, its other replicas are
        // not tested.
        let mut exhausted_dirs = HashSet::new();

        for partition in &self.all() {
            if !partition.is_unwritable() {
                continue;
            }
            let log = partition.log();
            if exhausted_dirs.contains(&log.dir_id()) {
                continue;
            }

            let checked = log
                .check_writable(WRITABLE_BYTES)
                .and_then(|()| log.replace_missing_files());
            match checked {
                Ok(_) => partition.record_writable(&log),
                Err(error) if error.is_transient() => {
                    exhausted_dirs.insert(log.dir_id());
                }
                // The failure may concern only this log. It stays unwritable until a later check.
                Err(_) => {}
            }
        }
    }

    /// Returns the directory assignments of all replicas that the controller must change.
    pub fn pending_assignments(&self) -> Vec<(TopicIdPartition, Uuid)> {
        let ids = self.all().into_iter().map(|partition| partition.id());
        self.assignments(&self.image(), ids)
    }
}

/// Returns whether the partition keeps a leader without this broker. The last in-sync replica stays
/// the leader: it still serves reads, and no other replica has all records.
pub(crate) fn has_successor(broker_id: i32, state: &image::Partition) -> bool {
    state.leader >= 0 && state.isr.iter().any(|id| *id != broker_id)
}

/// Returns the directory that a broker must report for a replica that lacks records, or `None` if
/// the metadata is correct. Such a replica still fetches, so it needs LOST even outside the ISR.
pub(crate) fn assignment_if_incomplete(broker_id: i32, state: &image::Partition) -> Option<Uuid> {
    let assigned = state.directory_of(broker_id)?;

    let has_left_isr = assigned == DIRECTORY_LOST && !state.isr.contains(&broker_id);
    if has_left_isr {
        return None;
    }
    Some(DIRECTORY_LOST)
}

/// Returns the directory that a broker must report for its replica, or `None` if the metadata is
/// correct. `actual` is the directory of the log, if it could be opened.
pub(crate) fn assignment(
    broker_id: i32,
    state: &image::Partition,
    actual: Option<Uuid>,
    is_unwritable: bool,
) -> Option<Uuid> {
    let assigned = state.directory_of(broker_id)?;

    // An unwritable replica without a successor stays in the ISR. As LOST, it would leave the
    // partition without a leader.
    let belongs_outside_isr = is_unwritable && has_successor(broker_id, state);
    if belongs_outside_isr && state.isr.contains(&broker_id) {
        return Some(DIRECTORY_LOST);
    }
    if belongs_outside_isr && assigned == DIRECTORY_LOST {
        // The replica has left the ISR, and stays out until it can write.
        return None;
    }

    // In all other cases, the replica belongs in its actual directory.
    actual.filter(|actual| *actual != assigned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::partition;

    const DIR: Uuid = Uuid::from_u128(1001);

    /// Returns the assignment of broker 1, whose replica is in `DIR`.
    fn reported(leader: i32, isr: &[i32], assigned: Uuid, is_unwritable: bool) -> Option<Uuid> {
        let state = image::Partition {
            leader,
            directories: vec![assigned, Uuid::from_u128(1002)],
            ..(&partition(&[1, 2], isr)).into()
        };
        assignment(1, &state, Some(DIR), is_unwritable)
    }

    #[test]
    fn an_unwritable_replica_leaves_the_isr_until_it_can_write() {
        assert_eq!(reported(1, &[1, 2], DIR, false), None);
        assert_eq!(reported(1, &[1, 2], DIR, true), Some(DIRECTORY_LOST));
        assert_eq!(reported(2, &[1, 2], DIR, true), Some(DIRECTORY_LOST));
        assert_eq!(reported(2, &[2], DIRECTORY_LOST, true), None);

        // A leader of Apache Kafka may add the replica to the ISR again.
        assert_eq!(
            reported(2, &[1, 2], DIRECTORY_LOST, true),
            Some(DIRECTORY_LOST)
        );

        assert_eq!(reported(2, &[2], DIRECTORY_LOST, false), Some(DIR));
    }

    #[test]
    fn unwritable_replicas_never_leave_a_partition_without_a_leader() {
        assert_eq!(reported(1, &[1], DIR, true), None);

        // Both replicas have left the ISR at the same time, with and without eligible leader
        // replicas.
        for isr in [&[][..], &[1], &[2]] {
            assert_eq!(reported(-1, isr, DIRECTORY_LOST, true), Some(DIR));
        }
    }
}
