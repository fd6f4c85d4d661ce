//! The readiness that paces a rolling update: the next node can stop without leaving a partition below its minimum ISR.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::TopicIdPartition;
use ottla_console::Probes;
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Broker;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Broker {
    /// Makes `probes` report readiness once this broker has been in the ISR of each of its partitions. Must be called after
    /// [`Self::serve_clients`], by which a controller has also caught up with a leader.
    pub async fn report_readiness(&self, probes: &Probes) {
        let (node_id, mut lagging) = (self.node.config.node_id, None);
        loop {
            let (image, previous) = (Arc::clone(&self.node.image.load()), lagging.take());
            let current = spawn_blocking(move || lagging_partitions(&image, node_id, previous));
            let Ok(current) = current.await else { return };
            if current.is_empty() {
                return probes.set_ready();
            }
            // The probes need no authentication, so they name no topic.
            probes.set_not_ready(format!("replicas outside the ISR: {}", current.len()));
            lagging = Some(current);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns the partitions in whose ISR the broker is missing, among `previous` or else among all.
fn lagging_partitions(
    image: &Image,
    node_id: i32,
    previous: Option<Vec<TopicIdPartition>>,
) -> Vec<TopicIdPartition> {
    let mut ids = previous.unwrap_or_else(|| {
        let of_topics = image.topics.iter().flat_map(|topic| {
            let id = |partition: &i32| TopicIdPartition {
                topic_id: topic.id,
                partition: *partition,
            };
            topic.partitions.keys().map(id)
        });
        of_topics.collect()
    });
    ids.retain(|id| {
        let state = image
            .topics
            .by_id(id.topic_id)
            .and_then(|topic| topic.partitions.get(&id.partition));
        state.is_some_and(|state| is_lagging(state, node_id))
    });
    ids
}

/// A partition without a leader may need the restart of another broker, and a reassignment can take hours.
fn is_lagging(state: &Partition, node_id: i32) -> bool {
    state.has_leader()
        && state.replicas.contains(&node_id)
        && !state.isr.contains(&node_id)
        && !state.adding.contains(&node_id)
}
