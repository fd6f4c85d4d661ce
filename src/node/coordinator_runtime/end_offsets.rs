//! End offsets of partitions anywhere in the cluster, from which the lag of groups is calculated.
//!
//! Only leaders are used. The high watermark of a follower can be far behind, which would hide lag.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_metadata::Image;
use ottla_replica::{NO_EPOCH, ReplicaManager};

use crate::OtherBrokers;

/// Time limit for all leaders together, well below the default scrape timeout of Prometheus.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Client for the high watermarks of partitions.
pub struct EndOffsets {
    replicas: Arc<ReplicaManager>,
    /// `None` if no connections to other brokers are configured.
    others: Option<OtherBrokers>,
}

impl EndOffsets {
    pub fn new(replicas: Arc<ReplicaManager>, others: Option<OtherBrokers>) -> Self {
        Self { replicas, others }
    }

    /// Returns the high watermarks, with one concurrent request per leader. Omits the partitions
    /// whose leader is unknown, returns an error, or does not respond in time.
    pub async fn of(
        &self,
        image: &Image,
        partitions: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, i64> {
        self.read(image, partitions, false).await
    }

    /// Like [`Self::of`], for the last stable offsets.
    pub async fn stable(
        &self,
        image: &Image,
        partitions: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, i64> {
        self.read(image, partitions, true).await
    }

    /// Reads the last stable offsets if `is_stable` is set, otherwise the high watermarks.
    async fn read(
        &self,
        image: &Image,
        partitions: BTreeSet<TopicPartition>,
        is_stable: bool,
    ) -> BTreeMap<TopicPartition, i64> {
        let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
        for partition in partitions {
            if let Some(state) = image.partition(&partition.topic, partition.partition) {
                by_leader.entry(state.leader).or_default().push(partition);
            }
        }
        let led_here = by_leader
            .remove(&self.replicas.node_id())
            .unwrap_or_default();

        let requests: Vec<_> = by_leader
            .iter()
            .map(|(leader, partitions)| self.remote(image, *leader, partitions, is_stable))
            .collect();
        let responses = join_all(requests).await;

        let remote = responses.into_iter().flatten();
        let local = led_here
            .into_iter()
            .filter_map(|partition| self.local(partition, is_stable));
        remote.chain(local).collect()
    }

    /// Returns the end offset of a partition that this node leads.
    fn local(&self, partition: TopicPartition, is_stable: bool) -> Option<(TopicPartition, i64)> {
        let replica = self
            .replicas
            .by_name(&partition.topic, partition.partition)?;
        replica.check_leader(NO_EPOCH).ok()?;

        // Just after an election, the high watermark can be lower than that of the previous leader.
        // The partition is omitted until it has caught up.
        replica.check_offsets_available().ok()?;

        let log = replica.log();
        let end = if is_stable {
            log.last_stable_offset()
        } else {
            log.high_watermark()
        };
        Some((partition, end))
    }

    /// Requests end offsets from another leader. The result is empty after a failure.
    async fn remote(
        &self,
        image: &Image,
        leader_id: i32,
        partitions: &[TopicPartition],
        is_stable: bool,
    ) -> Vec<(TopicPartition, i64)> {
        let Some(leader) = self
            .others
            .as_ref()
            .and_then(|others| others.get(image, leader_id))
        else {
            return Vec::new();
        };

        let request = leader
            .peer
            .end_offsets(partitions, is_stable, RESPONSE_WAIT_MAX);
        match request.await {
            Ok(offsets) => offsets,
            Err(error) => {
                tracing::warn!(
                    leader = leader_id,
                    %error,
                    "failed to read end offsets; lag is unknown"
                );
                Vec::new()
            }
        }
    }
}
