//! Shared implementation of the five APIs that initialize, read, summarize, write and delete
//! share-partition state: the progress of a share group in one partition.
//!
//! Each request contains partitions of one group. The state of each belongs to one partition of
//! `__share_group_state`, and the *shard* of the local share coordinator for that partition handles
//! it.

use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::ApiKey;
use ottla_base::key_hash::java_hash_code;
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::records::share_state::ShareStateKey;
use ottla_coordinator::request::Request;
use ottla_coordinator::share_state::command::{Response, StateOperation};

use crate::Ctx;
use crate::authorizer::Operation;

/// A value for each partition, by topic and in request order.
pub type ByPartition<T> = Vec<(Uuid, Vec<(i32, T)>)>;

/// Defines `handle` for the API with the messages in module `$api`. `$operation` converts a
/// partition of the request, and `$result` builds a partition of the response. By default, that
/// contains only the error.
macro_rules! handler {
    ($api:ident, $operation:expr) => {
        states::handler!($api, $operation, |(partition, response)| {
            let (error_code, error_message) = states::error(&response);
            $api::PartitionResult {
                partition,
                error_code,
                error_message,
            }
        });
    };
    ($api:ident, $operation:expr, $result:expr) => {
        pub fn handle(
            ctx: &$crate::Ctx,
            request: $api::Request,
        ) -> $crate::MaybeReady<$api::Response> {
            let topics = request.topics.into_iter().map(|topic| {
                let partitions = topic.partitions.into_iter().map($operation);
                (topic.topic_id, partitions.collect())
            });
            let responses = states::submit_commands(ctx, request.group_id, topics.collect());

            $crate::MaybeReady::later(async move {
                let topics = responses.await.into_iter();
                let results = topics.map(|(topic_id, partitions)| $api::TopicResult {
                    topic_id,
                    partitions: partitions.into_iter().map($result).collect(),
                });
                $api::Response {
                    results: results.collect(),
                }
            })
        }
    };
}
pub(super) use handler;

/// Sends the command of each partition to its shard before it returns. The future collects the
/// responses.
///
/// If the client lacks CLUSTER_ACTION, nothing is sent and each partition gets an error. Otherwise,
/// as in Kafka, a request with an empty group id or with a topic without partitions gets an empty
/// response.
pub fn submit_commands<Q: Request<StateOperation, Response>>(
    ctx: &Ctx,
    group_id: String,
    topics: ByPartition<Q>,
) -> impl Future<Output = ByPartition<Result<Q::Response, ErrorCode>>> + Send + use<Q> {
    let is_allowed = ctx.authorize_cluster(Operation::ClusterAction);
    let is_ignored = is_allowed && is_incomplete(ctx, &group_id, &topics);
    let topics = if is_ignored { Vec::new() } else { topics };

    let submitter = Submitter {
        ctx,
        is_allowed,
        group_hash: java_hash_code(&group_id),
        group_id: group_id.into(),
    };

    let mut topic_responses = Vec::with_capacity(topics.len());
    for (topic_id, partitions) in topics {
        let mut responses = Vec::with_capacity(partitions.len());
        for (partition, request) in partitions {
            responses.push(submitter.submit(topic_id, partition, request));
        }

        let responses = join_all(responses);
        topic_responses.push(async move { (topic_id, responses.await) });
    }
    join_all(topic_responses)
}

/// Sends the commands of one request to the local share coordinator.
struct Submitter<'a> {
    ctx: &'a Ctx,
    /// Whether the client has CLUSTER_ACTION.
    is_allowed: bool,
    group_id: Arc<str>,
    /// Part of the hash of each key, which selects the shard. It is computed once for all
    /// partitions.
    group_hash: i32,
}

impl Submitter<'_> {
    /// Sends the command of one partition before it returns. The future has the index of the
    /// partition and its result.
    fn submit<Q: Request<StateOperation, Response>>(
        &self,
        topic_id: Uuid,
        partition: i32,
        request: Q,
    ) -> impl Future<Output = (i32, Result<Q::Response, ErrorCode>)> + Send + use<Q> {
        let response = if self.is_allowed {
            let key = ShareStateKey {
                group_id: self.group_id.clone(),
                topic_id,
                partition,
            };
            let coordinator = &self.ctx.node.share_persister.local;
            Some(coordinator.submit(key, self.group_hash, request.into_command()))
        } else {
            None
        };

        async move {
            match response {
                Some(response) => (partition, Q::response(response.await)),
                None => (partition, Err(ErrorCode::ClusterAuthorizationFailed)),
            }
        }
    }
}

/// Returns whether the request lacks the group id or the partitions of a topic.
fn is_incomplete<Q>(ctx: &Ctx, group_id: &str, topics: &[(Uuid, Vec<(i32, Q)>)]) -> bool {
    if group_id.is_empty() {
        return true;
    }

    // InitializeShareGroupState alone accepts topics without partitions.
    let needs_partitions = ctx.api_key != ApiKey::InitializeShareGroupState as i16;
    needs_partitions && topics.iter().any(|(_, partitions)| partitions.is_empty())
}

/// Returns the error code and the error message of a result; 0 and `None` on success.
pub fn error<T>(result: &Result<T, ErrorCode>) -> (i16, Option<String>) {
    match result {
        Ok(_) => (ErrorCode::None.code(), None),
        Err(error) => (error.code(), Some(error.message().to_owned())),
    }
}
