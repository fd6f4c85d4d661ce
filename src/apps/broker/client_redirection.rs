//! Last phase of a controlled shutdown: the broker leads no partitions any more, but keeps
//! answering until its clients have moved to the new leaders.
//!
//! A producer of librdkafka is often connected only to the leader of its partitions. If that
//! connection closes before a response has named the new leader, the producer requests metadata
//! only at its next periodic check, up to two seconds later. See decision 20.

use std::time::Duration;

use ottla_api::Node;
use ottla_metadata::Image;
use tokio::time::{sleep, timeout};

/// Time without Produce and Fetch requests after which all clients are assumed to use the new
/// leaders. It exceeds the default `retry.backoff.ms`.
const QUIET: Duration = Duration::from_millis(250);
/// Maximum time to wait for clients to move. Some never do, for example the clients of a partition
/// with a single replica.
const REDIRECTION_MAX: Duration = Duration::from_secs(1);

/// Returns whether the broker has served clients, and leads a partition that another broker can
/// take over.
pub(super) fn is_needed(node: &Node) -> bool {
    node.meters.client_data_requests() > 0 && has_successor(&node.image.load(), node.config.node_id)
}

/// Returns whether the broker leads a partition that has another in-sync replica.
fn has_successor(image: &Image, broker_id: i32) -> bool {
    let mut partitions = image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values());
    partitions.any(|partition| partition.leader == broker_id && partition.isr.len() > 1)
}

/// Waits until `requests`, the number of requests so far, no longer grows.
pub(super) async fn wait_until_quiet(requests: impl Fn() -> u64) {
    let quiet = async {
        loop {
            let before = requests();
            sleep(QUIET).await;
            if requests() == before {
                return;
            }
        }
    };

    // Ignore a timeout: the remaining clients reconnect to another broker when their connections
    // close.
    let _ = timeout(REDIRECTION_MAX, quiet).await;
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_metadata::Delta;
    use ottla_metadata::records::{PartitionRecord, Record, TopicRecord};
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn only_leaders_with_another_in_sync_replica_wait() {
        let waits = |leader: i32, isr: &[i32]| {
            let name = "t".to_owned();
            let topic_id = Uuid::from_u128(1001);
            let partition = PartitionRecord {
                topic_id,
                leader,
                replicas: isr.to_vec(),
                isr: isr.to_vec(),
                ..PartitionRecord::default()
            };

            let mut image = Image::empty();
            for record in [
                Record::Topic(TopicRecord { name, topic_id }),
                Record::Partition(partition),
            ] {
                image
                    .apply(&record, image.offset + 1, &mut Delta::default())
                    .unwrap();
            }

            has_successor(&image, 1)
        };

        assert_eq!(
            [waits(1, &[1, 2]), waits(1, &[1]), waits(2, &[1, 2])],
            [true, false, false]
        );
    }

    /// Returns how long `wait_until_quiet` takes if clients send one request per millisecond until
    /// `busy` has elapsed.
    async fn waited(busy: Duration) -> Duration {
        let start = Instant::now();
        wait_until_quiet(|| u64::try_from(start.elapsed().min(busy).as_millis()).unwrap()).await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn the_broker_responds_until_its_clients_have_moved() {
        assert_eq!(waited(Duration::ZERO).await, QUIET);
        assert_eq!(waited(QUIET + QUIET / 2).await, 3 * QUIET);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_do_not_move_delay_the_stop_for_a_limited_time() {
        assert_eq!(waited(Duration::MAX).await, REDIRECTION_MAX);
    }
}
