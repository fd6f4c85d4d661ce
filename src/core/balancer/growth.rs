//! Estimates the traffic of partitions from the growth of their logs, for leaders that do not
//! report it.

use std::collections::HashMap;

use ottla_base::TopicIdPartition;

use crate::{Cluster, Partition, Traffic};

/// Time after which a sample has lost most of its weight.
const MEMORY_MS: f64 = 15.0 * 60_000.0;

/// The growth of each partition whose leader reports no traffic.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    by_partition: HashMap<TopicIdPartition, Samples>,
}

/// Exponentially weighted growth of one log.
#[derive(Clone, Copy, Debug, Default)]
struct Samples {
    last: Option<Sample>,
    /// Decaying sums over the intervals in which the log has not shrunk.
    grown_bytes: f64,
    elapsed_ms: f64,
}

/// The size of the leader's log at one time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    leader: i32,
    size_bytes: u64,
    at_ms: u64,
}

impl Growth {
    /// Takes a sample of each partition, and forgets those that no longer need an estimate.
    pub fn observe(&mut self, cluster: &Cluster, now_ms: u64) {
        let previous = std::mem::take(&mut self.by_partition);

        for topic in &cluster.topics {
            for partition in &topic.partitions {
                if partition.traffic.is_some() {
                    continue;
                }

                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition: partition.index,
                };
                let mut samples = previous.get(&id).copied().unwrap_or_default();
                if let Some((leader, size_bytes)) = leader_and_log_size(partition) {
                    samples.add(leader, size_bytes, now_ms);
                }
                self.by_partition.insert(id, samples);
            }
        }
    }

    /// Returns the estimated traffic of a partition. It assumes that each byte is consumed once.
    pub fn traffic(&self, partition: TopicIdPartition) -> Traffic {
        let bytes_per_s = match self.by_partition.get(&partition) {
            Some(samples) if samples.elapsed_ms > 0.0 => {
                1000.0 * samples.grown_bytes / samples.elapsed_ms
            }
            _ => 0.0,
        };

        Traffic {
            produced_bytes_per_s: bytes_per_s as u64,
            consumed_bytes_per_s: bytes_per_s as u64,
        }
    }
}

fn leader_and_log_size(partition: &Partition) -> Option<(i32, u64)> {
    let leader = partition.leader?;
    let replica = partition
        .replicas
        .iter()
        .find(|replica| replica.broker == leader)?;
    Some((leader, replica.log?.size_bytes))
}

impl Samples {
    fn add(&mut self, leader: i32, size_bytes: u64, now_ms: u64) {
        let sample = Sample {
            leader,
            size_bytes,
            at_ms: now_ms,
        };
        let Some(previous) = self.last.replace(sample) else {
            return;
        };

        // After a leader change or a deletion of segments, the difference of the sizes says nothing
        // about the writes.
        if previous.leader != leader || size_bytes < previous.size_bytes {
            return;
        }

        let grown_bytes = (size_bytes - previous.size_bytes) as f64;
        let elapsed_ms = now_ms.saturating_sub(previous.at_ms) as f64;
        let decay = (-elapsed_ms / MEMORY_MS).exp();
        self.grown_bytes = self.grown_bytes * decay + grown_bytes;
        self.elapsed_ms = self.elapsed_ms * decay + elapsed_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_and_leader_changes_do_not_count() {
        let mut samples = Samples::default();
        let sizes = [
            (1, 5000),
            (1, 6000),
            (1, 100),
            (1, 1100),
            (2, 900_000),
            (2, 901_000),
        ];

        for (second, (leader, size_bytes)) in (0..).zip(sizes) {
            samples.add(leader, size_bytes, second * 1000);
        }

        let bytes_per_s = 1000.0 * samples.grown_bytes / samples.elapsed_ms;
        assert_eq!(bytes_per_s.round(), 1000.0);
    }
}
