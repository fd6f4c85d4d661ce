//! Faster failover for clients of a broker whose process has just ended.
//!
//! Clients that were connected to that broker at once ask another broker for the new leaders and
//! coordinators. If the response still names the ended broker, librdkafka asks again only up to a
//! second later. Ottla therefore deviates from Kafka in two ways:
//!
//! - Metadata and FindCoordinator wait until the controller has elected other leaders, usually some
//!   milliseconds.
//! - For producers, Metadata lists the ended broker although it is fenced. If a response omits a
//!   broker, librdkafka (since 2.10) discards that broker together with its partitions, and ignores
//!   the new leaders that the same response has for them.
//!
//! Consumers of librdkafka need the opposite. A consumer may have sent FindCoordinator to the ended
//! broker, and retries that request only after it has discarded the broker. For consumers, Metadata
//! therefore omits the broker. A broker that hangs is omitted for all clients, because they would
//! wait for its responses.
//!
//! This node learns in two ways that a broker has ended:
//!
//! - A *disconnected* broker has closed the connection over which this node replicates from it.
//!   Nodes that follow none of its partitions do not notice this.
//! - A *stopped* broker has completed a controlled shutdown. All nodes see this in the metadata
//!   log, and record it in `StoppedBrokers`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use ottla_metadata::{Delta, Image};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Ctx;

/// Responses stop waiting for the fencing this long after the broker has ended. Apache Kafka's
/// controllers fence it only when its session expires.
const FENCING_MAX_MS: i64 = 200;
/// Metadata responses list the broker for this long after it has ended.
const LISTED_MS: i64 = 2_000;

/// Brokers that have completed a controlled shutdown, with the monotonic time at which this node
/// applied their fencing.
#[derive(Default)]
pub struct StoppedBrokers {
    fenced_ms: Mutex<BTreeMap<i32, i64>>,
}

impl StoppedBrokers {
    /// Records the controlled shutdowns that end with this change from `before` to `image`.
    pub(super) fn record(&self, before: &Image, image: &Image, delta: &Delta, now_ms: i64) {
        for id in delta.brokers.iter().filter(|id| is_active(before, **id)) {
            let broker = image.brokers.get(id);
            if broker.is_some_and(|broker| broker.fenced && broker.in_controlled_shutdown) {
                self.fenced_ms.lock().insert(*id, now_ms);
            }
        }
    }

    /// Removes the brokers that stopped `limit_ms` or more ago, and returns the others.
    fn retain_recent(&self, limit_ms: i64, now_ms: i64) -> BTreeMap<i32, i64> {
        let mut brokers = self.fenced_ms.lock();
        brokers.retain(|_, stopped_ms| now_ms - *stopped_ms < limit_ms);
        brokers.clone()
    }
}

/// Returns the brokers that have closed their connection to this one within the last `limit_ms`,
/// with the monotonic time.
fn recently_disconnected(ctx: &Ctx, limit_ms: i64) -> BTreeMap<i32, i64> {
    let mut brokers = ctx.node.replicas.disconnected_leaders();
    let now_ms = ctx.monotonic_ms();
    brokers.retain(|_, disconnected_ms| now_ms - *disconnected_ms < limit_ms);
    brokers
}

/// Returns the brokers that the Metadata response lists even if they are fenced, with the monotonic
/// time of their end. Only producers get any, and the request must be recognized as a producer's.
///
/// By default, librdkafka's producers allow the creation of the topics that they name, and its
/// consumers do not. Admin clients allow it too, but name no topics. The connection does not
/// identify a producer, because it may be a new one.
pub(super) fn ended_brokers_to_list(ctx: &Ctx, request: &MetadataRequest) -> BTreeMap<i32, i64> {
    let names_topics = request
        .topics
        .as_ref()
        .is_some_and(|topics| !topics.is_empty());
    let is_producer = request.allow_auto_topic_creation && names_topics;
    if !is_producer {
        return BTreeMap::new();
    }

    let mut brokers = recently_disconnected(ctx, LISTED_MS);
    let stopped = ctx
        .node
        .stopped_brokers
        .retain_recent(LISTED_MS, ctx.monotonic_ms());
    brokers.extend(stopped);
    brokers
}

/// Returns a future that waits until the partitions of recently disconnected brokers have new
/// leaders; `None` if there are no such brokers. `is_relevant` selects the brokers that the
/// response depends on.
pub(super) fn pending_failover(
    ctx: &Ctx,
    is_relevant: &dyn Fn(&Image, i32) -> bool,
) -> Option<impl Future<Output = ()> + Send + use<>> {
    let image = ctx.image();
    let mut brokers = recently_disconnected(ctx, FENCING_MAX_MS);
    brokers.retain(|id, _| awaits_failover(&image, *id) && is_relevant(&image, *id));

    // The time limit counts from the most recent disconnection.
    let last_disconnected_ms = brokers.values().max()?;
    let deadline_ms = last_disconnected_ms + FENCING_MAX_MS;
    let remaining_ms = u64::try_from(deadline_ms - ctx.monotonic_ms()).unwrap_or(0);
    let limit = Duration::from_millis(remaining_ms);

    let published = ctx.node.controller.published();
    let failover = wait_for_failover(published, brokers.into_keys().collect());
    Some(async move {
        // After a timeout, the response is sent with the old leaders.
        let _ = timeout(limit, failover).await;
    })
}

/// Waits for an image in which none of `brokers` [awaits a failover](awaits_failover).
async fn wait_for_failover(mut published: watch::Receiver<Arc<Image>>, brokers: Vec<i32>) {
    let is_complete = |image: &Arc<Image>| !brokers.iter().any(|id| awaits_failover(image, *id));
    // An error means that the node stops.
    let _ = published.wait_for(is_complete).await;
}

/// Returns whether the broker is unfenced and leads a partition with another in-sync replica.
/// Without such a partition, there is no early failover to wait for.
fn awaits_failover(image: &Image, broker_id: i32) -> bool {
    let mut partitions = image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values());
    is_active(image, broker_id)
        && partitions.any(|partition| partition.leader == broker_id && partition.isr.len() > 1)
}

fn is_active(image: &Image, broker_id: i32) -> bool {
    image
        .brokers
        .get(&broker_id)
        .is_some_and(|broker| !broker.fenced)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ottla_metadata::Delta;
    use ottla_metadata::records::{PartitionRecord, Record, RegisterBrokerRecord, TopicRecord};

    use super::*;

    fn apply(image: &Image, record: impl Into<Record>) -> Arc<Image> {
        let mut next = image.clone();
        next.apply(&record.into(), image.offset + 1, &mut Delta::default())
            .unwrap();
        Arc::new(next)
    }

    #[test]
    fn responses_wait_until_the_replicated_partitions_have_other_leaders() {
        let registered = RegisterBrokerRecord {
            broker_id: 2,
            fenced: false,
            ..RegisterBrokerRecord::default()
        };
        let topic_id = ottla_base::Uuid::from_u128(1000);
        let partition = |partition_id, isr: &[i32]| PartitionRecord {
            partition_id,
            topic_id,
            replicas: isr.to_vec(),
            isr: isr.to_vec(),
            leader: isr[0],
            ..PartitionRecord::default()
        };
        let name = "t".to_owned();
        let active = apply(&Image::empty(), registered);
        let active = apply(&active, TopicRecord { name, topic_id });
        let active = apply(&active, partition(0, &[2]));
        let active = apply(&active, partition(1, &[2, 1]));

        let publisher = watch::Sender::new(active.clone());
        let mut waiting = Box::pin(wait_for_failover(publisher.subscribe(), vec![2]));
        assert_eq!((&mut waiting).now_or_never(), None);

        publisher.send_replace(apply(&active, partition(1, &[1])));
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
