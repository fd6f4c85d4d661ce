//! Finds partition leaders and the coordinators of groups and transactional ids. As in other
//! clients, any node is queried and the result is cached until a request fails or is redirected.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::history::Partition;

use super::shared::Shared;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum To {
    AnyBroker,
    Leader(Partition),
    /// The coordinator of the history's only group.
    Group,
    /// The coordinator of a transactional id.
    Transactions(StrBytes),
}

#[derive(Clone, Debug)]
pub struct Route {
    pub address: String,
    /// -1 for a coordinator, or if the leader was not looked up.
    pub leader_epoch: i32,
}

impl Route {
    pub fn without_epoch(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            leader_epoch: -1,
        }
    }
}

pub fn metadata_request(shared: &Shared, partition: Partition) -> MetadataRequest {
    let topic =
        MetadataRequestTopic::default().with_name(Some(shared.topic_partition(partition).0));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

pub fn leader(shared: &Shared, partition: Partition, response: &MetadataResponse) -> Option<Route> {
    let number = shared.topic_partition(partition).1;
    let partitions = &response.topics.first()?.partitions;
    let found = partitions.iter().find(|it| it.partition_index == number)?;
    let broker = response
        .brokers
        .iter()
        .find(|it| it.node_id == found.leader_id)?;
    Some(Route {
        address: address(broker),
        leader_epoch: found.leader_epoch,
    })
}

fn address(broker: &MetadataResponseBroker) -> String {
    format!("{}:{}", broker.host.as_str(), broker.port)
}

/// Returns the request that finds the coordinator, or `None` for targets without one.
pub fn find_coordinator_request(shared: &Shared, to: &To) -> Option<FindCoordinatorRequest> {
    let (kind, key) = match to {
        To::Group => (0, shared.group().0),
        To::Transactions(id) => (1, id.clone()),
        To::AnyBroker | To::Leader(_) => return None,
    };
    let request = FindCoordinatorRequest::default().with_key_type(kind);
    Some(request.with_coordinator_keys(vec![key]))
}

pub fn coordinator(response: &FindCoordinatorResponse) -> Option<Route> {
    let found = response
        .coordinators
        .first()
        .filter(|it| it.error_code == 0)?;
    Some(Route::without_epoch(&format!(
        "{}:{}",
        found.host.as_str(),
        found.port
    )))
}
