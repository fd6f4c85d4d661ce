//! Idle partitions of a follower's fetch session, which fetches skip.
//!
//! A follower fetches all its partitions of this leader with one request, and usually few of them
//! have new records. A partition is idle if the follower is in sync and has all its records and
//! offsets. It becomes active again when it changes, or when a request contains it. The cost of a
//! fetch therefore does not depend on the number of idle partitions.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_replica::purgatory::Registration;
use ottla_replica::{Partition, PartitionWatcher};
use ottla_wire::messages::FetchPartition;
use ottla_wire::{PartitionKey, TopicKey};

use super::fetch_read::PartitionResult;
use super::fetch_session::LastResponse;

/// A partition of a session, with its last response.
pub(super) type SessionPartition = (FetchPartition, LastResponse);

/// The idle partitions of one session. While a partition is idle, it reports its changes to
/// `watcher`.
#[derive(Debug, Default)]
pub(super) struct IdlePartitions {
    partitions: HashMap<TopicIdPartition, (SessionPartition, Registration)>,
    pub watcher: Arc<PartitionWatcher>,
    /// Monotonic time at which all partitions become active again, even without a change.
    ///
    /// The leader updates the time at which a follower was last caught up only when a fetch reads
    /// the partition. Without an expiry, this could happen:
    ///
    /// 1. A partition is idle for longer than `replica.lag.time.max.ms`.
    /// 2. A producer appends a batch, so the follower is behind until its next fetch.
    /// 3. The leader finds that the follower was last caught up long ago, and removes it from the
    ///    ISR.
    expiry_ms: i64,
}

/// The fetch of a follower whose response is complete.
#[derive(Clone, Copy)]
pub struct FollowerResponse<'a> {
    pub replica_id: i32,
    /// Replicas of the partitions whose fetch offsets the leader has recorded for this fetch. Only
    /// these can become idle.
    pub replicas: &'a [Result<Arc<Partition>, ErrorCode>],
    /// Result of each partition of the fetch.
    pub results: &'a [PartitionResult],
    /// Monotonic time until which partitions may be idle.
    pub expiry_ms: i64,
}

impl IdlePartitions {
    pub fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Adds the partition at `index` of the response if it can become idle: the follower has all
    /// its records, is in the ISR, and nothing has changed since the read. Returns whether it was
    /// added.
    pub fn add(
        &mut self,
        partition: SessionPartition,
        response: FollowerResponse<'_>,
        index: usize,
    ) -> bool {
        let (request, _) = &partition;
        let Some(id) = id_of(&request.key) else {
            return false;
        };
        let Some(Ok(replica)) = response.replicas.get(index) else {
            return false;
        };
        let Some(result) = response.results.get(index) else {
            return false;
        };

        let has_everything =
            result.is_accepted() && result.read.log_end_offset == request.fetch_offset;
        if !has_everything {
            return false;
        }

        let epoch = request.current_leader_epoch;
        let Some(registration) =
            replica.watch_for_follower(&self.watcher, response.replica_id, epoch, &result.read)
        else {
            return false;
        };

        // All partitions expire together. The first partition that becomes idle sets the time.
        if self.partitions.is_empty() {
            self.expiry_ms = response.expiry_ms;
        }
        self.partitions.insert(id, (partition, registration));
        true
    }

    /// Removes a partition if it is idle.
    pub fn take(&mut self, key: &PartitionKey) -> Option<SessionPartition> {
        let id = id_of(key)?;
        let (partition, _registration) = self.partitions.remove(&id)?;
        Some(partition)
    }

    /// Removes the partitions that have changed.
    pub fn take_changed(&mut self) -> Vec<SessionPartition> {
        let changed = self.watcher.take_changed();
        changed
            .iter()
            .filter_map(|id| self.partitions.remove(id))
            .map(|(partition, _)| partition)
            .collect()
    }

    /// Removes all partitions if they have been idle for too long.
    pub fn take_expired(&mut self, now_ms: i64) -> Vec<SessionPartition> {
        if now_ms < self.expiry_ms {
            return Vec::new();
        }

        self.partitions
            .drain()
            .map(|(_, (partition, _))| partition)
            .collect()
    }
}

/// Followers that identify topics by name have no idle partitions.
fn id_of(key: &PartitionKey) -> Option<TopicIdPartition> {
    let TopicKey::Id(topic_id) = key.topic else {
        return None;
    };
    Some(TopicIdPartition {
        topic_id,
        partition: key.index,
    })
}
