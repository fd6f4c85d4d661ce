//! Looks up the local partition for a request, or returns the error and the leader hint that
//! redirect the client.

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_metadata::Image;
use ottla_metadata::image::Topic;
use ottla_replica::Partition;
use ottla_wire::{ResponseWriter, TopicKey};

use crate::Ctx;
use crate::endpoints::{self, Endpoint};

/// Returns the partition by topic name. If it exists on another broker, the error makes the client
/// refresh its metadata.
pub fn by_name(
    ctx: &Ctx,
    image: &Image,
    topic: &str,
    partition: i32,
) -> Result<Arc<Partition>, ErrorCode> {
    let topic = image
        .topics
        .by_name(topic)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    of_topic(ctx, topic, partition)
}

/// Returns a partition of a topic that has already been looked up.
pub fn of_topic(ctx: &Ctx, topic: &Topic, partition: i32) -> Result<Arc<Partition>, ErrorCode> {
    if !topic.partitions.contains_key(&partition) {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }

    let id = TopicIdPartition {
        topic_id: topic.id,
        partition,
    };
    ctx.node.replicas.find(&id).map_err(|error| {
        if is_being_deleted(ctx, topic) {
            ErrorCode::UnknownTopicOrPartition
        } else {
            error.code()
        }
    })
}

/// Returns whether the replica manager has applied the deletion of a topic. It wakes the waiting
/// fetches before the image of the requests changes.
fn is_being_deleted(ctx: &Ctx, topic: &Topic) -> bool {
    let request_offset = ctx.image().offset;
    let image = ctx.node.replicas.image();

    // Until the broker has registered, the replica manager has an older image.
    image.offset >= request_offset && image.topics.by_id(topic.id).is_none()
}

/// The leader of a partition, and its endpoint on the listener of the request (KIP-951).
pub struct LeaderHint {
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub endpoint: Option<Endpoint>,
}

/// Returns the current leader according to the replica manager's metadata image. The request's
/// image can be older and still name this broker after it has resigned, which would make the client
/// retry here.
pub fn leader_hint(ctx: &Ctx, topic: &TopicKey, partition: i32) -> Option<LeaderHint> {
    let image = ctx.node.replicas.image();
    let topic = match topic {
        TopicKey::Name(name) => image.topics.by_name(name),
        TopicKey::Id(id) => image.topics.by_id(*id),
    }?;
    let state = topic.partitions.get(&partition)?;

    let endpoint = endpoints::broker(ctx, &image, state.leader);
    Some(LeaderHint {
        leader_id: state.leader,
        leader_epoch: state.leader_epoch,
        endpoint,
    })
}

/// Returns the leader hint if this error means that the client must use another broker.
pub fn hint_after(
    ctx: &Ctx,
    error: ErrorCode,
    topic: &TopicKey,
    partition: i32,
) -> Option<LeaderHint> {
    match error {
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch => {
            leader_hint(ctx, topic, partition)
        }
        _ => None,
    }
}

/// Adds an endpoint unless the response already contains it.
pub fn add_endpoint(endpoints: &mut Vec<Endpoint>, endpoint: Option<Endpoint>) {
    if let Some(endpoint) = endpoint
        && !endpoints.iter().any(|listed| listed.id == endpoint.id)
    {
        endpoints.push(endpoint);
    }
}

/// Writes leader id and leader epoch as a tagged field of a partition.
pub fn write_leader(out: &mut ResponseWriter, tag: u32, (leader_id, leader_epoch): (i32, i32)) {
    // The size covers both numbers and the empty tagged fields of the structure.
    out.tag(tag, 4 + 4 + 1);
    out.i32(leader_id);
    out.i32(leader_epoch);
    out.tags(0);
}

/// Writes the tagged fields at the end of a response: the endpoints of the leaders, if there are
/// any.
pub fn write_endpoints(out: &mut ResponseWriter, endpoints: &[Endpoint]) {
    if endpoints.is_empty() {
        return out.tags(0);
    }

    out.tags(1);
    // The node endpoints have tag 0 in both Produce and Fetch responses.
    out.tagged(0, |out| {
        out.length(endpoints.len());
        for endpoint in endpoints {
            write_endpoint(out, endpoint);
        }
    });
}

pub fn write_endpoint(out: &mut ResponseWriter, endpoint: &Endpoint) {
    out.i32(endpoint.id);
    out.text(Some(&endpoint.host));
    out.i32(endpoint.port);
    out.text(endpoint.rack.as_deref());
    out.tags(0);
}
