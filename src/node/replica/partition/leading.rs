//! Leader part of replication: handles fetches of followers and requests ISR changes from the
//! controller, which alone changes the ISR.
//!
//! The *balancer* is the built-in service that reassigns replicas to even out the load. Such a
//! reassignment is a *move*, and the replication throttle limits its rate.

use std::sync::Arc;

use ottla_base::ids::DIRECTORY_LOST;
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult};
use ottla_storage::LogPrefix;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Leadership, Partition, Role, check_epoch};
use crate::error::ReplicaError;
use crate::partition::isr::{FollowerFetch, IsrChangeResult};
use crate::partition::purgatory::Change;
use crate::replication::TOMBSTONES_RETAINED_MS;

impl Partition {
    /// Returns an error if this node is not the leader, or if the replica is not assigned to the
    /// partition.
    pub fn check_replica(&self, replica_id: i32) -> Result<(), ReplicaError> {
        let role = self.role.read_briefly();
        let isr = role.leadership()?.isr.lock();
        isr.check_replica(replica_id)
    }

    /// Returns whether the leader temporarily sends no records to a follower, because the follower
    /// is out of sync and the leader throttle is exceeded.
    pub fn is_follower_throttled(&self, replica_id: i32) -> bool {
        let is_in_sync =
            |leadership: &Leadership| leadership.isr.lock().members().contains(&replica_id);

        self.throttled.as_leader()
            && self.cluster.throttles.sent.closed_until().is_some()
            && !self.role.read_briefly().leadership().is_ok_and(is_in_sync)
    }

    /// Returns the time until which the leader sends no records to a follower, because a move of
    /// the balancer has exceeded its rate.
    pub fn move_paused_until(&self, replica_id: i32) -> Option<Instant> {
        if self.moving.is_source() && self.is_follower_throttled(replica_id) {
            self.cluster.throttles.sent.closed_until()
        } else {
            None
        }
    }

    /// Counts the bytes sent to a follower towards the throttle.
    pub fn record_sent(&self, bytes: usize) {
        if self.throttled.as_leader() {
            self.cluster.throttles.sent.record(bytes);
        }
    }

    /// Updates the state of a follower from its fetch: it has all records below the fetch offset.
    /// `leader_end` is the log end offset when the data was read, and `leader_epoch` the epoch at
    /// that time. In a later epoch the follower may have truncated its log.
    pub fn follower_fetched(
        self: &Arc<Self>,
        fetch: &FollowerFetch,
        leader_end: i64,
        leader_epoch: i32,
    ) -> Result<(), ReplicaError> {
        let role = self.role.read_briefly();
        check_epoch(&role, leader_epoch)?;
        let leadership = role.leadership()?;

        let cluster = self.cluster.now();
        let mut isr = leadership.isr.lock();
        let changed = isr.fetched(fetch, leader_end, &cluster)?;
        let high_watermark = self.log.load().high_watermark();

        let is_catching_up = changed.log_end
            && fetch.offset < high_watermark
            && !isr.members().contains(&fetch.replica_id);
        if is_catching_up {
            self.retain_tombstones();
        }

        let joins_isr = isr.propose_joining(fetch.replica_id, high_watermark, &cluster);
        drop(isr);

        let has_advanced = if changed.log_end {
            self.raise_high_watermark(leadership)
        } else {
            false
        };
        drop(role);

        if changed.log_start {
            // DeleteRecords requests wait for the log start offsets of the followers.
            self.waiters.wake();
        } else if has_advanced {
            self.waiters.wake_for(Change {
                is_append: false,
                batch: None,
                high_watermark: Some(self.log.load().high_watermark()),
            });
        }

        if joins_isr {
            self.cluster.isr_changes.submit(self.clone());
        }
        Ok(())
    }

    /// Keeps the cleaner from removing tombstones and abort markers for a while. A follower that is
    /// catching up may have copied a value, but not yet its tombstone or abort marker. If the
    /// cleaner removed these now, the follower would keep the value forever.
    fn retain_tombstones(&self) {
        let until_ms = self.cluster.wall_ms() + TOMBSTONES_RETAINED_MS;
        self.log.load().retain_tombstones_until(until_ms);
    }

    /// Undoes [`Self::retain_tombstones`], by setting a time that has always passed.
    pub(super) fn release_tombstones(&self) {
        self.log.load().retain_tombstones_until(i64::MIN);
        self.repair.catch_up_reads.clear();
    }

    /// Returns whether a follower is in the ISR, and its last fetch had this offset. Another fetch
    /// with that offset then changes only the time at which the follower was last caught up.
    pub fn is_in_sync_at(&self, replica_id: i32, fetch_offset: i64) -> bool {
        let role = self.role.read_briefly();
        role.leadership()
            .is_ok_and(|leadership| leadership.isr.lock().is_member_at(replica_id, fetch_offset))
    }

    /// Requests the removal of followers that have fallen behind from the ISR. If all are in sync,
    /// expired tombstones may be removed again.
    pub(crate) fn check_isr(self: &Arc<Self>) {
        let role = self.role.read_briefly();
        let Role::Leader(leadership) = &*role else {
            return;
        };

        let isr = leadership.isr.lock();
        if isr.is_complete() {
            // No follower is catching up.
            self.release_tombstones();
        }
        drop(isr);

        if leadership.is_only_replica {
            return;
        }
        let log_end = self.log.load().log_end_offset();
        let is_shrinking = leadership
            .isr
            .lock()
            .propose_leaving(log_end, &self.cluster.now());
        if is_shrinking {
            self.cluster.isr_changes.submit(self.clone());
        }
    }

    /// Returns the pending ISR change, if there still is one.
    pub(crate) fn isr_change(&self) -> Option<AlterPartition> {
        let role = self.role.read_briefly();
        let leadership = role.leadership().ok()?;
        leadership.isr.lock().request(self.id, &self.cluster.now())
    }

    /// Applies the controller's response to an ISR change.
    pub(crate) fn handle_isr_response(
        &self,
        request: &AlterPartition,
        response: &AlterPartitionResult,
    ) -> IsrChangeResult {
        let role = self.role.read_briefly();
        let Role::Leader(leadership) = &*role else {
            return IsrChangeResult::Settled;
        };

        let mut isr = leadership.isr.lock();
        let before = isr.members().to_vec();
        let result = isr.handle_response(request, response);
        self.cluster.isr_counts.note(&before, isr.members());
        drop(isr);

        match response {
            Ok(state) => tracing::info!(partition = %self.name, isr = ?state.isr, "ISR changed"),
            Err(_) => self.cluster.isr_counts.record_failure(),
        }

        // The high watermark may have waited for a follower that is no longer in the ISR.
        let has_advanced = self.raise_high_watermark(leadership);
        drop(role);
        if has_advanced {
            self.waiters.wake();
        }
        result
    }

    /// Deletes all records before `offset`; −1 means the high watermark. Returns the new log start
    /// offset.
    pub fn delete_records_before(&self, offset: i64) -> Result<i64, ReplicaError> {
        let role = self.role.read();
        role.leadership()?;

        let log = self.log.load();
        let config = log.config();
        if config.cleanup_compact && !config.cleanup_delete {
            return Err(ReplicaError::NotDeletable);
        }

        let start = log.delete_records_before(offset)?;
        drop(role);
        self.waiters.wake();
        Ok(start)
    }

    /// Restarts the empty log of a leader at the end of the segments that were restored in remote
    /// storage, so that new records follow them. `prefix` is the state of the log at that offset.
    /// Blocks.
    pub fn continue_after_remote(
        &self,
        log_start: i64,
        prefix: &LogPrefix,
    ) -> Result<(), ReplicaError> {
        // The write lock excludes appends.
        let role = self.role.write();
        let epoch = role.leadership()?.epoch;
        let log = self.log.load();

        let end = log.log_end_offset();
        // A restart would delete the local records, and must never move the log end backwards.
        if log.local_start_offset() < end || prefix.end_offset <= end {
            return Ok(());
        }

        log.restart_after(log_start, prefix)?;
        log.start_leader_epoch(epoch)?;

        // The skipped offsets must not count as produced records.
        self.traffic.resign(end);
        self.traffic.lead(prefix.end_offset);

        drop(role);

        self.waiters.wake();
        tracing::info!(
            partition = %self.name,
            log_start,
            log_end = prefix.end_offset,
            "log continues after restored segments"
        );
        Ok(())
    }

    /// Returns the lowest log start offset of all live replicas.
    pub fn low_watermark(&self) -> Result<i64, ReplicaError> {
        let role = self.role.read_briefly();
        let leadership = role.leadership()?;
        let log_start = self.log.load().log_start_offset();

        if leadership.is_only_replica {
            return Ok(log_start);
        }

        let image = self.cluster.now().image;
        let state = image.partition(&self.name.topic, self.name.partition);
        // A replica that cannot write, usually on a full disk, is assigned to the directory LOST
        // (KIP-858). It sends no Fetch requests, so its log start offset would never advance.
        let is_alive = |id: i32| {
            let is_unfenced = image.brokers.get(&id).is_some_and(|broker| !broker.fenced);
            is_unfenced && state.and_then(|state| state.directory_of(id)) != Some(DIRECTORY_LOST)
        };

        Ok(leadership.isr.lock().low_watermark(log_start, is_alive))
    }

    /// Waits until all live replicas have deleted the records before `offset`. Returns the low
    /// watermark.
    pub async fn wait_deleted(&self, offset: i64, deadline: Instant) -> Result<i64, ReplicaError> {
        let waiter = Arc::new(Notify::new());
        let _registration = self.register(&waiter);

        loop {
            // Also wait for metadata changes. A fenced follower no longer counts for the low
            // watermark, but if it is not in the ISR, its fencing does not wake the waiters of the
            // partition.
            let image_changed = self.cluster.image_changed.notified();
            let low_watermark = self.low_watermark()?;
            if low_watermark >= offset {
                return Ok(low_watermark);
            }

            tokio::select! {
                () = waiter.notified() => {}
                () = image_changed => {}
                () = tokio::time::sleep_until(deadline) => return Err(ReplicaError::TimedOut),
            }
        }
    }

    /// Returns the preferred read replica for a consumer in `rack`, or `None` if that is this one
    /// (KIP-392). The consumer can reach only brokers that have its `listener`.
    pub fn preferred_replica(&self, rack: &str, listener: &str, offset: i64) -> Option<i32> {
        let role = self.role.read_briefly();
        let leadership = role.leadership().ok()?;
        if leadership.is_only_replica {
            return None;
        }

        let image = self.cluster.now().image;
        let is_in_rack = |id: i32| {
            let broker = image.active_broker(id);
            broker.is_some_and(|broker| {
                broker.rack.as_deref() == Some(rack) && broker.endpoint(listener).is_some()
            })
        };

        if is_in_rack(self.cluster.node_id) {
            return None;
        }
        leadership.isr.lock().nearest(offset, is_in_rack)
    }
}
