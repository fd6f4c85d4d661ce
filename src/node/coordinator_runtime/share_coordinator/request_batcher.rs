//! Batches requests to share coordinators on other nodes. For each node, group and kind of
//! operation, one request is in flight at a time. Operations that arrive meanwhile are sent
//! together in the next one.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_coordinator::share_state::command::{Response, StateOperation};
use ottla_tasks::critical;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of partitions in one request.
const PARTITIONS_MAX: usize = 1000;

/// The partitions of one request, each with its operation. All operations are of the same kind.
pub type BatchedPartitions = Vec<(TopicIdPartition, StateOperation)>;
pub type Responses = HashMap<TopicIdPartition, Response>;

/// Key of the operations that can be sent in the same request.
#[derive(Clone, PartialEq, Eq, Hash)]
struct BatchKey {
    node_id: i32,
    group_id: String,
    kind: Discriminant<StateOperation>,
}

struct BatchedOperation {
    partition: TopicIdPartition,
    operation: StateOperation,
    sender: oneshot::Sender<Response>,
}

/// Operations that wait for the request in flight. A key has an entry as long as a task sends its
/// requests.
#[derive(Default)]
pub struct RequestBatcher {
    pending: Mutex<HashMap<BatchKey, Vec<BatchedOperation>>>,
}

impl RequestBatcher {
    /// Queues an operation and returns its result. `send` sends one request. If no request with the
    /// same key is in flight, this call starts a task that uses its `send` for all queued
    /// operations until none are left.
    pub async fn submit<F>(
        self: &Arc<Self>,
        (node_id, group_id): (i32, String),
        (partition, operation): (TopicIdPartition, StateOperation),
        send: impl Fn(BatchedPartitions) -> F + Send + 'static,
    ) -> Response
    where
        F: Future<Output = Responses> + Send + 'static,
    {
        let key = BatchKey {
            node_id,
            group_id,
            kind: discriminant(&operation),
        };
        let (sender, response) = oneshot::channel();
        let batched = BatchedOperation {
            partition,
            operation,
            sender,
        };

        match self.pending.lock().entry(key.clone()) {
            Entry::Occupied(mut waiting) => waiting.get_mut().push(batched),
            Entry::Vacant(entry) => {
                entry.insert(vec![batched]);
                let task = self.clone().serve(key, send);
                tokio::spawn(critical("share state requests", task));
            }
        }

        // Operations are dropped only when the node is being stopped.
        response
            .await
            .unwrap_or(Response::Failed(ErrorCode::CoordinatorNotAvailable))
    }

    /// Sends the requests of one key, one after the other, until no operation waits.
    async fn serve<F>(
        self: Arc<Self>,
        key: BatchKey,
        send: impl Fn(BatchedPartitions) -> F + Send + 'static,
    ) where
        F: Future<Output = Responses> + Send,
    {
        while let Some(batch) = self.take_batch(&key) {
            let mut operations = Vec::with_capacity(batch.len());
            let mut senders = Vec::with_capacity(batch.len());
            for batched in batch {
                operations.push((batched.partition, batched.operation));
                senders.push((batched.partition, batched.sender));
            }

            let mut responses = send(operations).await;

            for (partition, sender) in senders {
                // A partition that the coordinator has omitted from its response counts as failed.
                let response = responses
                    .remove(&partition)
                    .unwrap_or(Response::Failed(ErrorCode::UnknownServerError));
                // The caller may have stopped waiting.
                let _ = sender.send(response);
            }
        }
    }

    /// Takes the operations for the next request. If there are none, removes the key, so that the
    /// next operation starts a new task.
    fn take_batch(&self, key: &BatchKey) -> Option<Vec<BatchedOperation>> {
        let mut pending = self.pending.lock();
        let waiting = pending.get_mut(key)?;
        if waiting.is_empty() {
            pending.remove(key);
            return None;
        }

        // A request includes each partition only once, because a response identifies an operation
        // only by its partition.
        let mut partitions = HashSet::new();
        let mut batch = Vec::new();
        for operation in std::mem::take(waiting) {
            if batch.len() == PARTITIONS_MAX {
                waiting.push(operation);
                continue;
            }

            let is_new_partition = partitions.insert(operation.partition);
            if is_new_partition {
                batch.push(operation);
            } else {
                waiting.push(operation);
            }
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use ottla_base::Uuid;

    use super::*;

    fn partition(partition: i32) -> TopicIdPartition {
        TopicIdPartition {
            topic_id: Uuid::from_u128(1),
            partition,
        }
    }

    /// Submits one operation per partition, and returns the partitions of each request.
    async fn requests(partitions: &[i32]) -> Vec<Vec<i32>> {
        let batcher = Arc::new(RequestBatcher::default());
        let sent = Arc::new(Mutex::new(Vec::new()));

        let responded = sent.clone();
        let send = move |operations: BatchedPartitions| {
            let sent = responded.clone();
            async move {
                // Other operations arrive while this request is in flight.
                tokio::time::sleep(Duration::from_secs(1)).await;
                let partitions: Vec<i32> = operations.iter().map(|(id, _)| id.partition).collect();
                sent.lock().push(partitions);
                // The response omits partition 4.
                let responded = operations.into_iter().filter(|(id, _)| id.partition != 4);
                responded.map(|(id, _)| (id, Response::Done)).collect()
            }
        };

        let calls = partitions.iter().map(|index| {
            let operation = (partition(*index), StateOperation::Delete);
            batcher.submit((1, "g".to_owned()), operation, send.clone())
        });
        for (index, response) in partitions.iter().zip(join_all(calls).await) {
            let expected = match index {
                4 => Response::Failed(ErrorCode::UnknownServerError),
                _ => Response::Done,
            };
            assert_eq!(response, expected, "partition {index}");
        }

        assert!(batcher.pending.lock().is_empty(), "a key is left behind");
        let sent = sent.lock();
        sent.clone()
    }

    #[tokio::test(start_paused = true)]
    async fn operations_during_a_request_are_batched() {
        // All operations are submitted before the first request is sent, so there is only one
        // request.
        assert_eq!(requests(&[0, 1, 2, 4]).await, [[0, 1, 2, 4]]);
        // A response identifies only the partition, so a request contains each partition once.
        assert_eq!(
            requests(&[0, 1, 0, 2, 0]).await,
            [vec![0, 1, 2], vec![0], vec![0]]
        );
    }
}
