//! Requests from partition leaders and group coordinators to a share coordinator on another node.

use std::collections::HashMap;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
pub use ottla_wire::messages::share_group_state::{
    StateCall, delete, initialize, read, summary, write,
};

use super::error::decode_error;
use super::{Peer, PeerError};

/// Sends a request about the partitions of one share group. Partitions that are missing from the
/// response are also missing from the result.
pub async fn send_request<C: StateCall>(
    peer: &Peer,
    group_id: String,
    partitions: Vec<(Uuid, C::RequestPartition)>,
    limit: Duration,
) -> Result<HashMap<TopicIdPartition, Result<C::ResponsePartition, ErrorCode>>, PeerError> {
    let request = C::about(group_id, partitions);
    let response = peer.call(&request, limit).await?;

    let results: HashMap<_, _> = C::results(response)
        .into_iter()
        .map(|(partition, code, result)| match decode_error(code) {
            ErrorCode::None => (partition, Ok(result)),
            error => (partition, Err(error)),
        })
        .collect();

    let codes = results.values().map(|result| match result {
        Ok(_) => ErrorCode::None,
        Err(error) => *error,
    });
    peer.check_errors(codes);

    Ok(results)
}
