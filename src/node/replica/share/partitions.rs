//! Share partitions of this node, by group. A *share partition* is the delivery state of one
//! partition for one share group (KIP-932), on the partition's leader. It is created by the first
//! fetch, and removed when the group has no members left on this node. To *retire* one means to end
//! it, so that its waiting requests fail.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ottla_base::log_limit::LogLimit;
use ottla_base::{Clock, ErrorCode, TopicIdPartition};
use parking_lot::Mutex;

use super::dead_letters::DeadLetterQueues;
use super::partition::SharePartition;
use super::settings::ShareSettings;
use super::states::{SharePartitionKey, ShareStates};
use crate::partition::Partition;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Registry of share partitions. Lock order: `groups` before the state of a share partition.
pub struct SharePartitions {
    pub(super) states: Arc<dyn ShareStates>,
    pub(super) dead_letters: Arc<dyn DeadLetterQueues>,
    pub(super) clock: Arc<dyn Clock>,
    groups: Mutex<HashMap<String, Group>>,
    failed_loads: FailedLoads,
}

/// Log of partitions whose state could not be loaded: one line per group and minute. A fetch may
/// name thousands of partitions of a group that does not exist.
#[derive(Default)]
pub(super) struct FailedLoads {
    /// Limits the lines of all groups together.
    limit: LogLimit,
    /// Start of the current interval, and the groups that were logged since then.
    logged: Mutex<Option<(Instant, HashSet<String>)>>,
}

/// The share partitions of one group.
type Group = HashMap<TopicIdPartition, Arc<SharePartition>>;

impl SharePartitions {
    pub fn new(
        states: Arc<dyn ShareStates>,
        dead_letters: Arc<dyn DeadLetterQueues>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            states,
            dead_letters,
            clock,
            groups: Mutex::default(),
            failed_loads: FailedLoads::default(),
        })
    }

    /// Returns the share partition of this group. Creates it if necessary; its state is then still
    /// being loaded.
    pub fn get_or_load(
        self: &Arc<Self>,
        group_id: &str,
        partition: &Arc<Partition>,
        settings: &ShareSettings,
    ) -> Result<Arc<SharePartition>, ErrorCode> {
        let leader_epoch = partition.leader_epoch();
        partition
            .check_leader(leader_epoch)
            .map_err(|error| error.code())?;

        let mut groups = self.groups.lock();
        // `entry` alone would allocate the key on every fetch.
        let group = match groups.get_mut(group_id) {
            Some(group) => group,
            None => groups.entry(group_id.to_owned()).or_default(),
        };
        if let Some(current) = group.get(&partition.id())
            && current.is_current()
        {
            return Ok(Arc::clone(current));
        }

        // Remove share partitions that have moved to another leader or were deleted, because no
        // request asks for them any more. This only runs when the number of partitions is a power
        // of two, so that a request for many partitions does not scan all of them each time.
        if group.len().is_power_of_two() {
            for (_, stale) in group.extract_if(|_, share| share.led_partition().is_err()) {
                stale.retire();
            }
        }

        let key = SharePartitionKey {
            group_id: group_id.to_owned(),
            partition: partition.id(),
        };
        let share = SharePartition::load(key, partition, leader_epoch, *settings, self);
        if let Some(replaced) = group.insert(partition.id(), Arc::clone(&share)) {
            replaced.retire();
        }
        Ok(share)
    }

    pub(super) fn log_failed_load(&self, key: &SharePartitionKey, error: ErrorCode) {
        let SharePartitionKey {
            group_id,
            partition,
        } = key;
        if let Some(suppressed) = self.failed_loads.admit(group_id, Instant::now()) {
            tracing::warn!(
                %group_id,
                ?partition,
                %error,
                suppressed,
                "could not load the share group's state of partitions"
            );
        }
    }

    /// Returns the share partition if the group has fetched from it in the current leader epoch.
    pub fn get(&self, group_id: &str, partition: &TopicIdPartition) -> Option<Arc<SharePartition>> {
        let groups = self.groups.lock();
        let share = groups.get(group_id)?.get(partition)?;
        share.is_current().then(|| Arc::clone(share))
    }

    /// Releases all records of a member that has left. Returns when other members can acquire them.
    pub fn release(&self, group_id: &str, member: &str) -> impl Future<Output = ()> + Send + use<> {
        let partitions: Vec<Arc<SharePartition>> = match self.groups.lock().get(group_id) {
            Some(group) => group.values().cloned().collect(),
            None => Vec::new(),
        };

        let released: Vec<_> = partitions
            .iter()
            .map(|share| share.release(member))
            .collect();
        async move {
            join_all(released).await;
        }
    }

    /// Ends the share partitions of a group that has no members left on this node.
    pub fn leave(&self, group_id: &str) {
        let mut groups = self.groups.lock();
        if let Some(group) = groups.get_mut(group_id) {
            // A share partition with a pending write stays, and removes itself after that write.
            group.retain(|_, share| !share.leave());
            if group.is_empty() {
                groups.remove(group_id);
            }
        }
    }

    /// Removes a share partition that has ended. The next request creates a new one.
    pub(super) fn remove(&self, share: &Arc<SharePartition>) {
        let mut groups = self.groups.lock();
        let key = share.key();
        let Some(group) = groups.get_mut(&key.group_id) else {
            return;
        };

        // A newer share partition may have replaced this one.
        if let Some(current) = group.get(&key.partition)
            && Arc::ptr_eq(current, share)
        {
            group.remove(&key.partition);
        }
        if group.is_empty() {
            groups.remove(&key.group_id);
        }
    }
}

impl FailedLoads {
    /// Returns `None` if the line must not be written, else the number of suppressed lines of other
    /// groups.
    fn admit(&self, group_id: &str, now: Instant) -> Option<u32> {
        let mut logged = self.logged.lock();
        logged.take_if(|(started_at, _)| now >= *started_at + LOG_INTERVAL);
        let (_, groups) = logged.get_or_insert_with(|| (now, HashSet::new()));
        if groups.contains(group_id) {
            return None;
        }

        let suppressed = self.limit.admit(now)?;
        groups.insert(group_id.to_owned());
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_cannot_be_loaded_is_logged_once_a_minute() {
        let failed = FailedLoads::default();
        let now = Instant::now();
        let lines = |group: &str, now| {
            (0..1000)
                .filter(|_| failed.admit(group, now).is_some())
                .count()
        };

        assert_eq!(
            (lines("a", now), lines("b", now), lines("a", now)),
            (1, 1, 0)
        );
        assert_eq!(lines("a", now + LOG_INTERVAL), 1);

        let many = (0..1000).filter(|group| failed.admit(&group.to_string(), now).is_some());
        assert!(many.count() < 100);
    }
}
