//! Partition queues of a topic that a producer writes to, kept up to date with the topic's
//! metadata.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_base::Uuid;
use parking_lot::RwLock;
use tokio::time::sleep;

use super::Core;
use super::queue::{Partition, Progress};
use crate::Topic;

/// Minimum time between two periodic Metadata requests.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum time until a failed Metadata request is repeated.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// A topic that the producer writes to, with one queue for each partition.
pub(super) struct Destination<T> {
    pub name: String,
    state: RwLock<State<T>>,
}

struct State<T> {
    topic_id: Uuid,
    /// Number of partitions of the topic.
    count: usize,
    /// Can be longer than `count` if the topic was recreated with fewer partitions. Queues are
    /// never removed, because they hold the sequence numbers of their partitions.
    queues: Vec<Arc<Partition<T>>>,
}

impl<T> Destination<T> {
    pub fn new(core: &Core<T>, topic: &Topic) -> Self {
        let destination = Self {
            name: topic.name.clone(),
            state: RwLock::new(State {
                topic_id: topic.id,
                count: 0,
                queues: Vec::new(),
            }),
        };
        destination.update(core, topic);
        destination
    }

    pub fn partition_count(&self) -> usize {
        self.state.read().count
    }

    /// Returns the queue of a partition, or `None` if the topic has no such partition.
    pub fn partition(&self, index: i32) -> Option<Arc<Partition<T>>> {
        let state = self.state.read();
        let index = usize::try_from(index).ok()?;
        if index >= state.count {
            return None;
        }
        state.queues.get(index).cloned()
    }

    /// Applies the leaders and the number of partitions in a Metadata response.
    pub fn update(&self, core: &Core<T>, topic: &Topic) {
        // A new queue starts at sequence number 0 with the current producer id and epoch.
        let progress = Progress::new(core.transactions.identity());
        let mut state = self.state.write();

        // Ignore a lower partition count for the same topic id: topics never shrink, so that
        // metadata is stale. A new id means that the topic was recreated, possibly with fewer
        // partitions. A count of zero is never applied, because it would leave no partition for the
        // records.
        let count = topic.partitions.len();
        let is_recreated = count > 0 && topic.id != state.topic_id;
        if count > state.count || is_recreated {
            state.topic_id = topic.id;
            state.count = count;
        }

        for index in state.queues.len()..count {
            let queue = Partition::new(index as i32, core.settings.batch_bytes, progress);
            state.queues.push(Arc::new(queue));
        }

        for partition in &topic.partitions {
            if let Some(queue) = state.queues.get(partition.index as usize) {
                queue.set_leader(partition.leader);
            }
        }
    }

    /// Requests the metadata of the topic, without creating it. Returns whether that succeeded.
    pub async fn refresh(&self, core: &Core<T>) -> bool {
        let topics = core.client.topics(&[&self.name]).await.unwrap_or_default();
        let Some((_, Ok(topic))) = topics.first() else {
            return false;
        };
        self.update(core, topic);
        true
    }
}

/// Refreshes the metadata every `age`, until the producer or the destination is dropped. A failed
/// refresh is repeated after `RETRY_BACKOFF` if that is sooner. `REFRESH_INTERVAL_MIN` keeps an
/// `age` of zero from causing a busy loop.
pub(super) async fn keep_current<T>(
    core: Weak<Core<T>>,
    destination: Weak<Destination<T>>,
    age: Duration,
) {
    let mut pause = age;
    loop {
        sleep(pause.max(REFRESH_INTERVAL_MIN)).await;
        let (Some(core), Some(destination)) = (core.upgrade(), destination.upgrade()) else {
            return;
        };

        let is_refreshed = destination.refresh(&core).await;
        pause = if is_refreshed {
            age
        } else {
            age.min(RETRY_BACKOFF)
        };
    }
}
