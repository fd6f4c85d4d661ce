//! Replica fetchers of a node: `num.replica.fetchers` for each leader that it follows.
//!
//! The *balancer* evens out the load of the brokers by reassigning partitions; such a reassignment
//! is a *move*. The replicas that it adds have separate fetchers until they are in the ISR. They
//! copy old records, which the leader must read from its disk. A fetcher has one request in flight,
//! so in-sync replicas on the same fetcher would wait for these reads, however low the rate of the
//! move.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use ottla_base::TopicIdPartition;
use ottla_storage::dirs::LogDirs;
use ottla_tasks::critical;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::fetcher::Fetcher;
use super::{Connect, FetchSettings};
use crate::Partition;
use crate::manager::cluster_view::Cluster;

/// Assigns partitions to fetchers. A fetcher starts with its first partition, and ends when it has
/// none left.
pub(crate) struct Fetchers {
    cluster: Arc<Cluster>,
    dirs: Arc<LogDirs>,
    connect: Connect,
    settings: FetchSettings,
    runtime: Handle,

    /// Number of fetchers per leader.
    count: AtomicI32,
    /// Running fetchers. `None` after the shutdown.
    running: Mutex<Option<HashMap<Key, Running>>>,
}

/// Identifies a fetcher.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    leader: i32,
    /// Index among the fetchers of this leader.
    number: u128,
    /// Whether the fetcher serves the replicas that the balancer adds.
    is_for_moves: bool,
}

struct Running {
    fetcher: Arc<Fetcher>,
    task: AbortHandle,
}

impl Fetchers {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        dirs: Arc<LogDirs>,
        connect: Connect,
        settings: FetchSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            dirs,
            connect,
            count: AtomicI32::new(settings.fetchers),
            settings,
            runtime: Handle::current(),
            running: Mutex::new(Some(HashMap::new())),
        })
    }

    /// Starts fetching a partition from `leader`.
    pub fn follow(self: &Arc<Self>, partition: Arc<Partition>, leader: i32) {
        let mut running = self.running.lock();
        let Some(running) = &mut *running else {
            return;
        };

        let key = Key {
            leader,
            number: self.number_of(&partition.id()),
            is_for_moves: partition.moving.is_destination(),
        };
        let entry = running.entry(key).or_insert_with(|| self.start(key));
        entry.fetcher.add(partition);
    }

    /// Passes a partition to another fetcher after a move to this node has started or ended.
    pub fn reassign(self: &Arc<Self>, partition: &Arc<Partition>) {
        let mut leaders = Vec::new();
        if let Some(running) = &*self.running.lock() {
            for (key, entry) in running {
                if entry.fetcher.remove(partition.id()) {
                    leaders.push(key.leader);
                }
            }
        }

        for leader in leaders {
            self.follow(partition.clone(), leader);
        }
    }

    /// Redistributes the partitions if the number of fetchers changes. The previous fetcher of a
    /// partition may still process a response; data that is fetched twice is written only once.
    pub fn spread(self: &Arc<Self>, count: i32) {
        if self.count.swap(count, Ordering::AcqRel) == count {
            return;
        }

        let mut taken = Vec::new();
        if let Some(running) = &*self.running.lock() {
            for (key, entry) in running {
                taken.push((key.leader, entry.fetcher.take()));
            }
        }

        for (leader, partitions) in taken {
            for partition in partitions {
                self.follow(partition, leader);
            }
        }
    }

    /// Aborts all fetchers. Later calls of [`Self::follow`] have no effect.
    pub(super) fn stop(&self) {
        if let Some(running) = self.running.lock().take() {
            for entry in running.into_values() {
                entry.task.abort();
            }
        }
    }

    /// Returns which of a leader's fetchers is responsible for a partition. Consecutive partitions
    /// of a topic go to consecutive fetchers.
    fn number_of(&self, id: &TopicIdPartition) -> u128 {
        let count = self.count.load(Ordering::Acquire).max(1).unsigned_abs();
        let hash = id
            .topic_id
            .as_u128()
            .wrapping_add(id.partition.unsigned_abs().into());
        hash % u128::from(count)
    }

    fn start(self: &Arc<Self>, key: Key) -> Running {
        let fetcher = Fetcher::new(
            key.leader,
            self.cluster.clone(),
            self.dirs.clone(),
            self.connect.clone(),
            self.settings.clone(),
        );

        let fetchers = self.clone();
        let task_fetcher = fetcher.clone();
        let task = self.runtime.spawn(critical("replica fetcher", async move {
            // A partition may be added after the fetcher has become idle and before it is removed.
            loop {
                task_fetcher.run().await;
                if fetchers.remove_if_idle(key) {
                    return;
                }
            }
        }));

        Running {
            fetcher,
            task: task.abort_handle(),
        }
    }

    /// Removes an idle fetcher. Returns false if it has partitions again.
    fn remove_if_idle(&self, key: Key) -> bool {
        let mut running = self.running.lock();
        let Some(running) = &mut *running else {
            return true;
        };

        let is_idle = running
            .get(&key)
            .is_none_or(|entry| entry.fetcher.is_idle());
        if is_idle {
            running.remove(&key);
        }
        is_idle
    }
}

#[cfg(test)]
impl Fetchers {
    pub fn is_idle(&self) -> bool {
        self.running.lock().as_ref().is_none_or(HashMap::is_empty)
    }
}
