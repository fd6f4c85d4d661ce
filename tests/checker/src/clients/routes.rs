//! Finds partition leaders and the coordinators of groups and transactional ids. As in other
//! clients, any node is queried and the result is cached until a request fails or is redirected.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::history::Partition;

use super::link::NONE;
use super::shared::Shared;

pub const METADATA_VERSION: i16 = 9;
pub const FIND_COORDINATOR_VERSION: i16 = 4;

/// Key types of FindCoordinator.
pub const KEY_TYPE_GROUP: i8 = 0;
pub const KEY_TYPE_TRANSACTION: i8 = 1;

/// The role of the node that must receive a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    AnyBroker,
    Leader(Partition),
    /// The coordinator of the history's only group.
    Group,
    /// The coordinator of a transactional id.
    Transactions(StrBytes),
}

/// The node that had the role of a [`Destination`] when it was looked up.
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
    let (name, _) = shared.topic_partition(partition);
    let topic = MetadataRequestTopic::default().with_name(Some(name));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

/// Returns the leader from the response to [`metadata_request`], if the partition has one.
pub fn leader(shared: &Shared, partition: Partition, response: &MetadataResponse) -> Option<Route> {
    let (_, partition_index) = shared.topic_partition(partition);
    let partitions = &response.topics.first()?.partitions;
    let metadata = partitions
        .iter()
        .find(|metadata| metadata.partition_index == partition_index)?;
    let broker = response
        .brokers
        .iter()
        .find(|broker| broker.node_id == metadata.leader_id)?;

    Some(Route {
        address: address(&broker.host, broker.port),
        leader_epoch: metadata.leader_epoch,
    })
}

/// Returns the request that finds the coordinator, or `None` for destinations without one.
pub fn find_coordinator_request(
    shared: &Shared,
    to: &Destination,
) -> Option<FindCoordinatorRequest> {
    let (key_type, key) = match to {
        Destination::Group => (KEY_TYPE_GROUP, shared.group().0),
        Destination::Transactions(id) => (KEY_TYPE_TRANSACTION, id.clone()),
        Destination::AnyBroker | Destination::Leader(_) => return None,
    };

    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_coordinator_keys(vec![key]);
    Some(request)
}

/// Returns the coordinator from the response to [`find_coordinator_request`], if there is one.
pub fn coordinator(response: &FindCoordinatorResponse) -> Option<Route> {
    let coordinator = response.coordinators.first()?;
    if coordinator.error_code != NONE {
        return None;
    }

    let address = address(&coordinator.host, coordinator.port);
    Some(Route::without_epoch(&address))
}

fn address(host: &str, port: i32) -> String {
    format!("{host}:{port}")
}
