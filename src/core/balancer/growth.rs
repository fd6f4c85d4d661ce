//! Estimates the traffic of partitions from the growth of their logs, for leaders that do not
//! report it.

use std::collections::HashMap;

use ottla_base::TopicIdPartition;

use crate::{Cluster, Traffic};

/// Time after which a sample has lost most of its weight.
const MEMORY_MS: f64 = 15.0 * 60_000.0;

#[derive(Debug, Default)]
pub(crate) struct Growth(HashMap<TopicIdPartition, Samples>);

#[derive(Clone, Copy, Debug, Default)]
struct Samples {
    /// Leader, size of its log and time of the last sample.
    last: Option<(i32, u64, u64)>,
    /// Decaying sums over the intervals in which the log has not shrunk.
    grown_bytes: f64,
    elapsed_ms: f64,
}

impl Growth {
    pub fn observe(&mut self, cluster: &Cluster, now_ms: u64) {
        let earlier = std::mem::take(&mut self.0);
        for topic in &cluster.topics {
            for partition in topic
                .partitions
                .iter()
                .filter(|partition| partition.traffic.is_none())
            {
                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition: partition.index,
                };
                let mut samples = earlier.get(&id).copied().unwrap_or_default();
                let leader = partition
                    .replicas
                    .iter()
                    .find(|replica| Some(replica.broker) == partition.leader);
                if let Some((leader, log)) =
                    leader.and_then(|leader| Some((leader.broker, leader.log?)))
                {
                    samples.add(leader, log.size_bytes, now_ms);
                }
                self.0.insert(id, samples);
            }
        }
    }

    /// Assumes that each byte is consumed once.
    pub fn traffic(&self, partition: TopicIdPartition) -> Traffic {
        let samples = self
            .0
            .get(&partition)
            .filter(|samples| samples.elapsed_ms > 0.0);
        let rate = samples.map_or(0.0, |samples| {
            1000.0 * samples.grown_bytes / samples.elapsed_ms
        });
        Traffic {
            produced_bytes_per_s: rate as u64,
            consumed_bytes_per_s: rate as u64,
        }
    }
}

impl Samples {
    fn add(&mut self, leader: i32, size_bytes: u64, now_ms: u64) {
        let last = self.last.replace((leader, size_bytes, now_ms));
        if let Some((_, last_bytes, last_ms)) =
            last.filter(|last| last.0 == leader && last.1 <= size_bytes)
        {
            let elapsed_ms = now_ms.saturating_sub(last_ms) as f64;
            let decay = (-elapsed_ms / MEMORY_MS).exp();
            self.grown_bytes = self.grown_bytes * decay + (size_bytes - last_bytes) as f64;
            self.elapsed_ms = self.elapsed_ms * decay + elapsed_ms;
        }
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
        assert_eq!(
            (1000.0 * samples.grown_bytes / samples.elapsed_ms).round(),
            1000.0
        );
    }
}
