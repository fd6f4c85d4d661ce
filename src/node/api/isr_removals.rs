//! Counter of the removals of this broker's replicas from their ISRs.
//!
//! Only the leader counts an ISR shrink, and it does not record the follower. The report on a
//! canary needs the count of the follower, also if the leader is a broker of Apache Kafka.

use ottla_metadata::image::Partition;
use ottla_metadata::{Delta, Image};
use parking_lot::Mutex;

use super::elections::changed_partitions;

/// The removals since this node started to follow the metadata log.
#[derive(Debug, Default)]
pub struct IsrRemovals(Mutex<Removals>);

#[derive(Clone, Copy, Debug, Default)]
pub struct Removals {
    pub count: u64,
    /// When this node has applied the latest removal, in milliseconds since the epoch.
    pub last_ms: Option<i64>,
}

impl IsrRemovals {
    /// Counts the removals of `broker` between two metadata images.
    pub(super) fn record(
        &self,
        broker: i32,
        before: &Image,
        after: &Image,
        delta: &Delta,
        now_ms: i64,
    ) {
        let changes = changed_partitions(before, after, delta);
        let count = changes
            .filter(|(old, new)| is_removed(broker, old, new))
            .count();

        if count > 0 {
            let mut removals = self.0.lock();
            removals.count += count as u64;
            removals.last_ms = Some(now_ms);
        }
    }

    pub fn get(&self) -> Removals {
        *self.0.lock()
    }
}

/// Returns whether `broker` has left the ISR, but not because a reassignment has removed it.
fn is_removed(broker: i32, old: &Partition, new: &Partition) -> bool {
    old.isr.contains(&broker) && !new.isr.contains(&broker) && new.replicas.contains(&broker)
}
