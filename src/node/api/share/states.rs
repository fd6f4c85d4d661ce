//! Shared implementation of the five share-partition state APIs. Each request contains partitions of one group, and the
//! local share coordinator shard of each partition handles it.

use futures::future::join_all;
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::records::share_state::ShareStateKey;
use ottla_coordinator::request::Request;
use ottla_coordinator::share_state::command::{Response, StateOperation};

use crate::authorizer::Operation;
use crate::{Ctx, MaybeReady};

/// A value for each partition, by topic and in request order.
pub type ByPartition<T> = Vec<(Uuid, Vec<(i32, T)>)>;

/// Sends the commands to the shards and builds the response of an API. `topic` builds the entry of a topic, `response`
/// the whole response.
pub fn respond<Q: Request<StateOperation, Response>, T: Send + 'static, R: Send + 'static>(
    ctx: &Ctx,
    group_id: String,
    topics: ByPartition<Q>,
    topic: impl Fn(Uuid, Vec<(i32, Result<Q::Response, ErrorCode>)>) -> T + Send + 'static,
    response: impl FnOnce(Vec<T>) -> R + Send + 'static,
) -> MaybeReady<R> {
    let responses = submit_commands(ctx, group_id, topics);
    MaybeReady::later(async move {
        let topics = responses.await.into_iter();
        response(topics.map(|(id, partitions)| topic(id, partitions)).collect())
    })
}

/// Sends the commands to their shards before it returns. As in Kafka, a request without group or partitions gets an
/// empty response.
fn submit_commands<Q: Request<StateOperation, Response>>(
    ctx: &Ctx,
    group_id: String,
    topics: ByPartition<Q>,
) -> impl Future<Output = ByPartition<Result<Q::Response, ErrorCode>>> + Send + use<Q> {
    let is_allowed = ctx.authorize_cluster(Operation::ClusterAction);
    let is_whole = !group_id.is_empty() && topics.iter().all(|(_, partitions)| !partitions.is_empty());
    let requested = topics.into_iter().filter(|_| is_whole || !is_allowed);
    let requested = requested.map(|(topic_id, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, request)| {
            let key = ShareStateKey {
                group_id: group_id.clone(),
                topic_id,
                partition,
            };
            let response =
                is_allowed.then(|| ctx.node.share_persister.local.submit(key, request.into_command()));
            async move {
                match response {
                    Some(response) => (partition, Q::response(response.await)),
                    None => (partition, Err(ErrorCode::ClusterAuthorizationFailed)),
                }
            }
        });
        let partitions = join_all(partitions.collect::<Vec<_>>());
        async move { (topic_id, partitions.await) }
    });
    join_all(requested.collect::<Vec<_>>())
}

/// Returns the error code and the error message of a result; 0 and `None` on success.
pub fn error<T>(result: &Result<T, ErrorCode>) -> (i16, Option<String>) {
    match result {
        Ok(_) => (ErrorCode::None.code(), None),
        Err(error) => (error.code(), Some(error.message().to_owned())),
    }
}
