//! Requests from partition leaders and group coordinators to a share coordinator on another node.

use std::collections::HashMap;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
pub use ottla_wire::messages::share_group_state::{
    StateCall, delete, initialize, read, summary, write,
};

use super::fetch::error;
use super::{Peer, PeerError};

/// Sends a request about the partitions of one share group. Partitions that are missing from the
/// response are also missing from the result.
pub async fn ask<C: StateCall>(
    peer: &Peer,
    group_id: String,
    partitions: Vec<(Uuid, C::RequestPartition)>,
    limit: Duration,
) -> Result<HashMap<TopicIdPartition, Result<C::ResponsePartition, ErrorCode>>, PeerError> {
    let response = peer.call(&C::about(group_id, partitions), limit).await?;
    let results = C::results(response).into_iter();
    let results = results.map(|(partition, code, result)| match error(code) {
        ErrorCode::None => (partition, Ok(result)),
        error => (partition, Err(error)),
    });
    let results: HashMap<_, _> = results.collect();
    let codes = results
        .values()
        .map(|result| result.as_ref().err().copied());
    peer.check_errors(codes.map(|code| code.unwrap_or(ErrorCode::None)));
    Ok(results)
}
