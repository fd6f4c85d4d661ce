//! Partition state in Metadata and DescribeTopicPartitions responses: the leader, if clients can
//! reach it, and the offline replicas.

use ottla_base::ErrorCode;
use ottla_base::ids::{DIRECTORY_LOST, Uuid};
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_metadata::image::topics::NO_LEADER;

use crate::{Ctx, endpoints};

/// Directory ids below this value are reserved for special meanings (KIP-858).
const RESERVED_DIRECTORY_IDS: u128 = 100;

/// State of a partition as returned to clients, in addition to its replicas and ISR.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    pub error: ErrorCode,
    pub leader: i32,
    pub offline: Vec<i32>,
}

/// Returns the state of a partition for a client on the listener of the request.
pub fn view(ctx: &Ctx, image: &Image, partition: &Partition) -> PartitionView {
    let offline = offline_replicas(image, partition, &ctx.connection.listener.name);
    let (error, leader) = match endpoints::broker(ctx, image, partition.leader) {
        Some(broker) if !broker.fenced => (ErrorCode::None, partition.leader),
        Some(_) => (ErrorCode::LeaderNotAvailable, NO_LEADER),
        // The leader is running, but does not have the listener on which the client is connected.
        None if is_alive(image, partition.leader) => (ErrorCode::ListenerNotFound, NO_LEADER),
        None => (ErrorCode::LeaderNotAvailable, NO_LEADER),
    };

    PartitionView {
        error,
        leader,
        offline,
    }
}

fn is_alive(image: &Image, broker: i32) -> bool {
    image
        .brokers
        .get(&broker)
        .is_some_and(|broker| !broker.fenced)
}

/// Returns whether the broker is unfenced and has this listener.
pub fn is_reachable(image: &Image, broker: i32, listener: &str) -> bool {
    let Some(broker) = image.brokers.get(&broker) else {
        return false;
    };
    !broker.fenced
        && broker
            .endpoints
            .iter()
            .any(|endpoint| endpoint.name == listener)
}

/// Returns the replicas on inactive brokers, on brokers without this listener, or in offline log
/// directories.
fn offline_replicas(image: &Image, partition: &Partition, listener: &str) -> Vec<i32> {
    let mut offline = Vec::new();
    for (position, &broker) in partition.replicas.iter().enumerate() {
        let directory = partition.directories.get(position).copied();
        if !is_reachable(image, broker, listener) || is_directory_offline(image, broker, directory)
        {
            offline.push(broker);
        }
    }
    offline
}

/// Returns whether the replica's directory is missing from the online directories in the broker's
/// registration. A replica without a recorded directory counts as online.
fn is_directory_offline(image: &Image, broker: i32, directory: Option<Uuid>) -> bool {
    let (Some(directory), Some(broker)) = (directory, image.brokers.get(&broker)) else {
        return false;
    };

    // Reserved ids count as online, except for the one that marks a lost directory.
    let is_placeholder =
        directory.as_u128() < RESERVED_DIRECTORY_IDS && directory != DIRECTORY_LOST;
    !is_placeholder && !broker.directories.contains(&directory)
}
