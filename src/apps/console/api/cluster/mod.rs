//! Routes for brokers, controllers, reassignments and transactions.
//!
//! Data from different sources, such as the metadata image, the quorum and the brokers, has
//! separate routes. A slow source then delays only its own part of a page.

mod brokers;
mod health;
mod partitions;
mod reports;
mod settings;
mod transactions;

use ottla_api::authorizer::{Operation, Resource};
use ottla_base::ids::is_internal_topic;
use ottla_client::{Partition, Topic};
use ottla_metadata::{Image, image};
use ottla_security::acls::CLUSTER;

use crate::error::{Code, Error};
use crate::router::{Access, Call, Route};

pub fn routes() -> Vec<Route> {
    let modules = [
        brokers::routes(),
        health::routes(),
        partitions::routes(),
        reports::routes(),
        settings::routes(),
        transactions::routes(),
    ];
    modules.into_iter().flatten().collect()
}

/// Requires an operation on the cluster.
pub(super) fn on_cluster<I: 'static>(operation: Operation) -> Access<I> {
    Access::requires(operation, Resource::Cluster, |_| CLUSTER)
}

/// Returns the registration of a broker, or a `NotFound` error.
fn require_registered(image: &Image, id: i32) -> Result<&image::Broker, Error> {
    match image.brokers.get(&id) {
        Some(broker) => Ok(broker.as_ref()),
        None => Err(Error::new(
            Code::NotFound,
            format!("There is no broker {id}."),
        )),
    }
}

/// Returns the topics on which the user has both Describe and `operation`, ordered by name.
fn topics_with(call: &Call, image: &Image, operation: Operation) -> Vec<Topic> {
    let allowed = image.topics.iter().filter(|topic| {
        let allows = |operation| call.allows(operation, Resource::Topic, &topic.name);
        allows(Operation::Describe) && allows(operation)
    });

    let mut topics: Vec<Topic> = allowed.map(|topic| to_client_topic(topic)).collect();
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics
}

/// Converts a topic of the metadata image to the type that the operations of the client take.
fn to_client_topic(topic: &image::Topic) -> Topic {
    let partitions = topic
        .partitions
        .iter()
        .map(|(&index, partition)| Partition {
            index,
            leader: partition.has_leader().then_some(partition.leader),
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            isr: partition.isr.clone(),
            offline: Vec::new(),
            elr: None,
            last_known_elr: None,
        });

    Topic {
        name: topic.name.to_string(),
        id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        partitions: partitions.collect(),
        // In the Kafka protocol, this value means that the operations were not requested.
        authorized_operations: i32::MIN,
    }
}
