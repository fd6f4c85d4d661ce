//! The role of a replica in a *move*: a partition reassignment that the *balancer* has started to
//! even out the load of the brokers. The *source* is the leader, and a *destination* is a new
//! replica that is not in the ISR yet. Kafka's replication throttle limits the rate of the move.
//!
//! The metadata of a partition does not show what has started a reassignment. The balancer
//! therefore records each move as a *directive*: a cluster-wide default of the broker configuration
//! whose name contains the partition and the *target*, the list of replicas after the move. A
//! reassignment without a matching directive is not a move.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ottla_base::TopicIdPartition;
use ottla_base::ids::uuid_to_string;
use ottla_config::balancer::{Directive, PREFIX};
use ottla_metadata::Image;
use ottla_metadata::image::{self, ConfigResource};

/// The destination starts an fsync after this many bytes. Otherwise the kernel would write up to a
/// segment at once, long after the copy, and a lower rate would not shorten that stall.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// The role of this node's replica in the balancer's move of the partition, if there is one.
#[derive(Debug, Default)]
pub(crate) struct MoveState {
    is_source: AtomicBool,
    is_destination: AtomicBool,
    /// Bytes that the destination has fetched since it last started an fsync.
    unsynced_bytes: AtomicUsize,
}

impl MoveState {
    /// Applies the metadata of the partition. Returns whether [`Self::is_destination`] has changed.
    pub fn update(&self, image: &Image, id: TopicIdPartition, node_id: i32) -> bool {
        let topic = image.topics.by_id(id.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&id.partition));
        // A move matters here only while one of its new replicas is still copying the log.
        let moving = state.filter(|state| {
            let is_copying = state.adding.iter().any(|id| !state.isr.contains(id));
            is_copying && belongs_to_balancer(image, id, state)
        });

        let is_source = moving.is_some_and(|state| state.leader == node_id);
        self.is_source.store(is_source, Ordering::Relaxed);

        let is_destination = moving
            .is_some_and(|state| state.adding.contains(&node_id) && !state.isr.contains(&node_id));
        let was_destination = self.is_destination.swap(is_destination, Ordering::Relaxed);
        was_destination != is_destination
    }

    /// Returns whether this node is the leader, and a new replica is not in the ISR yet.
    pub fn is_source(&self) -> bool {
        self.is_source.load(Ordering::Relaxed)
    }

    /// Returns whether this node is a new replica that is not in the ISR yet.
    pub fn is_destination(&self) -> bool {
        self.is_destination.load(Ordering::Relaxed)
    }

    /// Counts bytes that this node has fetched as a follower. Returns whether the log must be
    /// synced.
    pub fn record_fetched(&self, bytes: usize) -> bool {
        if !self.is_destination() {
            return false;
        }

        let unsynced_bytes = self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let must_sync = unsynced_bytes >= UNSYNCED_BYTES_MAX;
        if must_sync {
            self.unsynced_bytes.store(0, Ordering::Relaxed);
        }
        must_sync
    }
}

/// Returns whether the balancer has recorded a move with the target of the ongoing reassignment.
fn belongs_to_balancer(image: &Image, id: TopicIdPartition, state: &image::Partition) -> bool {
    let prefix = format!(
        "{PREFIX}move.{}.{}.",
        uuid_to_string(id.topic_id),
        id.partition
    );
    let has_same_target = |name: &str| {
        let Some(Directive::Move(directive)) = Directive::parse(name) else {
            return false;
        };
        let target = state
            .replicas
            .iter()
            .filter(|id| !state.removing.contains(id));
        directive.target.iter().eq(target)
    };

    // The configs are sorted by name, so the directives for this partition are adjacent.
    let defaults = image.configs.get(&ConfigResource::cluster_default());
    defaults
        .range(prefix.clone()..)
        .take_while(|(name, _)| name.starts_with(&prefix))
        .any(|(name, _)| has_same_target(name))
}
