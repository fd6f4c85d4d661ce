//! Client of the coordinator of a share partition: the shard of this node, or the broker that leads
//! the partition of `__share_group_state`. Partition leaders store their share state through it,
//! and group coordinators initialize and delete it.
//!
//! A *share partition* is a topic partition as one share group consumes it (KIP-932). A *shard* is
//! the coordinator's state machine for one partition of `__share_group_state`.
//!
//! Requests are retried while there is no coordinator or the topic does not exist yet; the topic is
//! created when it is first needed.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ottla_base::key_hash::java_hash_code;
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_config::BrokerConfig;
use ottla_coordinator::records::share_state::ShareStateKey;
use ottla_coordinator::request::{ReadState, Request, SummarizeState};
use ottla_coordinator::share_state::command::{
    Response, StateChange, StateOperation, StateSummary,
};
use ottla_kraft::ControllerLink;
use ottla_replica::share::states::{SharePartitionKey, ShareState, ShareStateChange, ShareStates};
use tokio::time::timeout;

use super::request_batcher::{BatchedPartitions, RequestBatcher, Responses};
use super::{ShareCoordinator, remote_coordinator};
use crate::OtherBrokers;
use crate::group_coordinator::internal_topics::{InternalTopic, SHARE_GROUP_STATE};

/// First delay between two attempts; each delay is twice as long as the previous one.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The retries end when the next delay would exceed this. All delays add up to about 25 seconds,
/// which should be enough to load a partition.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Maximum time that a read-only query waits for a response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum total size of the group ids in the concurrent operations of one call. Each record
/// repeats the group id, so a long id allows fewer operations at a time.
const GROUP_ID_BYTES_MAX: usize = 1 << 20;

/// Sends operations on share state to the responsible coordinator, and retries them.
pub struct SharePersister {
    pub local: Arc<ShareCoordinator>,
    /// `None` if no connections to other brokers are configured; such a node is the only broker.
    pub others: Option<Arc<OtherBrokers>>,
    pub batcher: Arc<RequestBatcher>,
    pub config: Arc<BrokerConfig>,
    pub controller: ControllerLink,
}

impl SharePersister {
    /// Runs operations on several partitions of one group concurrently. The results are in the
    /// order of `operations`.
    pub async fn submit_all<R: Request<StateOperation, Response>>(
        &self,
        group_id: &str,
        operations: Vec<(TopicIdPartition, R)>,
    ) -> Vec<(TopicIdPartition, Result<R::Response, ErrorCode>)> {
        if operations.is_empty() {
            return Vec::new();
        }

        let group_id = &Arc::<str>::from(group_id);
        let submit = |(partition, operation): (TopicIdPartition, R)| async move {
            let key = state_key(Arc::clone(group_id), partition);
            (partition, self.submit(key, operation).await)
        };

        // The operations run in rounds of this size. The inner `max` prevents a division by zero,
        // and the outer one ensures progress with an id that exceeds the limit by itself.
        let concurrent = (GROUP_ID_BYTES_MAX / group_id.len().max(1)).max(1);
        let mut results = Vec::with_capacity(operations.len());
        let mut operations = operations.into_iter();
        while operations.len() > 0 {
            let started = Vec::from_iter(operations.by_ref().take(concurrent).map(submit));
            results.extend(join_all(started).await);
        }
        results
    }

    /// Returns the progress of a group for read-only queries. Requests are not retried, and
    /// partitions whose coordinator does not respond soon are omitted.
    pub async fn summaries(
        &self,
        group_id: &str,
        partitions: impl IntoIterator<Item = TopicIdPartition>,
    ) -> Vec<(TopicIdPartition, StateSummary)> {
        let group_id = &Arc::<str>::from(group_id);
        let summarize = |partition: TopicIdPartition| async move {
            let key = state_key(Arc::clone(group_id), partition);
            Some((partition, self.summary(&key).await?))
        };

        let summaries = join_all(partitions.into_iter().map(summarize)).await;
        summaries.into_iter().flatten().collect()
    }

    async fn summary(&self, key: &ShareStateKey) -> Option<StateSummary> {
        // Skip partitions without a coordinator: a read-only query must not create the topic
        // `__share_group_state`.
        self.local.broker_for(key)?;

        let request = self.try_submit(key, &StateOperation::Summarize);
        let Ok(Ok(response)) = timeout(QUERY_TIMEOUT, request).await else {
            return None;
        };
        SummarizeState::response(response).ok()
    }

    /// Runs one operation, and retries it with a backoff after temporary errors.
    async fn submit<R: Request<StateOperation, Response>>(
        &self,
        key: ShareStateKey,
        request: R,
    ) -> Result<R::Response, ErrorCode> {
        let operation = request.into_command();
        let mut pause = PAUSE_MIN;

        loop {
            let response = match self.try_submit(&key, &operation).await {
                Ok(response) => response,
                Err(error) => Response::Failed(error),
            };
            if !is_retriable(&response) || pause > PAUSE_MAX {
                return R::response(response);
            }

            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    }

    /// Makes one attempt to run an operation.
    async fn try_submit(
        &self,
        key: &ShareStateKey,
        operation: &StateOperation,
    ) -> Result<Response, ErrorCode> {
        let coordinator = match self.local.broker_for(key) {
            Some(coordinator) => coordinator,
            None => self.find_coordinator(key).await?,
        };

        let response = match &self.others {
            Some(others) if others.node_id != coordinator => {
                self.submit_remote(others, coordinator, key, operation)
                    .await
            }
            // This node is the coordinator, or the only broker.
            _ => {
                let group_hash = java_hash_code(&key.group_id);
                self.local
                    .submit(key.clone(), group_hash, operation.clone())
                    .await
            }
        };
        Ok(response)
    }

    /// Adds an operation to the next request to the coordinator on another node.
    async fn submit_remote(
        &self,
        others: &Arc<OtherBrokers>,
        coordinator: i32,
        key: &ShareStateKey,
        operation: &StateOperation,
    ) -> Response {
        let local = self.local.clone();
        let others = others.clone();
        let group_id = key.group_id.to_string();
        let send_request = move |operations| {
            send(
                local.clone(),
                others.clone(),
                coordinator,
                group_id.clone(),
                operations,
            )
        };

        let destination = (coordinator, key.group_id.to_string());
        let partition = TopicIdPartition {
            topic_id: key.topic_id,
            partition: key.partition,
        };
        self.batcher
            .submit(destination, (partition, operation.clone()), send_request)
            .await
    }

    /// Returns the coordinator of a share partition, and creates the topic `__share_group_state` if
    /// it does not exist.
    async fn find_coordinator(&self, key: &ShareStateKey) -> Result<i32, ErrorCode> {
        let exists = self
            .local
            .image
            .load()
            .topics
            .by_name(SHARE_GROUP_STATE)
            .is_some();
        if !exists {
            InternalTopic::ShareGroupState
                .ensure(&*self.config, &self.controller)
                .await?;
        }

        self.local
            .broker_for(key)
            .ok_or(ErrorCode::CoordinatorNotAvailable)
    }
}

/// Sends one request to another node. If the node cannot be reached, all operations of the request
/// fail.
async fn send(
    local: Arc<ShareCoordinator>,
    others: Arc<OtherBrokers>,
    coordinator: i32,
    group_id: String,
    operations: BatchedPartitions,
) -> Responses {
    let partitions: Vec<TopicIdPartition> =
        operations.iter().map(|(partition, _)| *partition).collect();

    let coordinator = others.get(&local.image.load_full(), coordinator);
    if let Some(coordinator) = coordinator {
        let request = remote_coordinator::send_operations(
            &coordinator.peer,
            group_id,
            operations,
            coordinator.limit,
        );
        if let Ok(responses) = coordinator.unless_fenced(request).await {
            return responses;
        }
    }

    let unavailable = || Response::Failed(ErrorCode::CoordinatorNotAvailable);
    partitions
        .into_iter()
        .map(|partition| (partition, unavailable()))
        .collect()
}

/// Returns whether the error is temporary.
fn is_retriable(response: &Response) -> bool {
    matches!(
        response,
        Response::Failed(
            ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::NotCoordinator
                | ErrorCode::NotController
                | ErrorCode::UnknownTopicOrPartition
        )
    )
}

impl ShareStates for SharePersister {
    fn read(
        self: Arc<Self>,
        key: SharePartitionKey,
        leader_epoch: i32,
    ) -> BoxFuture<'static, Result<ShareState, ErrorCode>> {
        async move {
            let key = state_key(key.group_id.into(), key.partition);
            let state = self.submit(key, ReadState { leader_epoch }).await?;
            Ok(ShareState {
                state_epoch: state.state_epoch,
                start_offset: state.start_offset,
                batches: state.batches,
            })
        }
        .boxed()
    }

    fn write(
        self: Arc<Self>,
        key: SharePartitionKey,
        change: ShareStateChange,
    ) -> BoxFuture<'static, Result<(), ErrorCode>> {
        let change = StateChange {
            state_epoch: change.state_epoch,
            leader_epoch: change.leader_epoch,
            start_offset: change.start_offset,
            delivery_complete_count: change.delivery_complete_count,
            batches: change.batches,
        };

        async move {
            let key = state_key(key.group_id.into(), key.partition);
            self.submit(key, change).await
        }
        .boxed()
    }
}

fn state_key(group_id: Arc<str>, partition: TopicIdPartition) -> ShareStateKey {
    ShareStateKey {
        group_id,
        topic_id: partition.topic_id,
        partition: partition.partition,
    }
}
