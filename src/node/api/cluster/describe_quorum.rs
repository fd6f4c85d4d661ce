//! DescribeQuorum (55), versions 0-2: the leader of the metadata log, its voters, and the log end
//! offset of each replica.
//!
//! - The request must contain exactly partition 0 of `__cluster_metadata`.
//! - Version 2 adds directory ids and the endpoints of the nodes. With `kraft.version` 0 the
//!   directory ids are unknown.
//! - Observers are all other nodes that have recently fetched the log: brokers, and controllers
//!   that are not voters. A combined broker and controller is listed as a voter only.
//! - Only the leader knows the offsets of the replicas. Other nodes return NOT_LEADER_OR_FOLLOWER
//!   for the partition.

use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{ErrorCode, Uuid};
use ottla_config::compound_values::Voter;
use ottla_kraft::metadata_log::followers::Progress;
use ottla_metadata::Image;
use ottla_metadata::raft::ReplicaKey;

use crate::authorizer::Operation;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

/// First version with node endpoints, directory ids of voters, and error messages.
const NODES_FROM: i16 = 2;

pub fn handle(ctx: &Ctx, request: DescribeQuorumRequest) -> MaybeReady<DescribeQuorumResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Describe) {
        let response = DescribeQuorumResponse::default().with_error_code(problem.code.code());
        return MaybeReady::Now(match ctx.api_version {
            NODES_FROM.. => response.with_error_message(message(&problem.message)),
            _ => response,
        });
    }

    let image = ctx.image();
    let is_valid = requests_only_metadata_log(&request);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            if is_valid {
                metadata_partition(ctx, &image)
            } else {
                unknown(partition.partition_index)
            }
        });
        TopicData::default()
            .with_partitions(partitions.collect())
            .with_topic_name(topic.topic_name)
    });

    let response = DescribeQuorumResponse::default().with_topics(topics.collect());
    MaybeReady::Now(match ctx.api_version {
        NODES_FROM.. if is_valid => response.with_nodes(nodes(ctx, &image)),
        _ => response,
    })
}

fn requests_only_metadata_log(request: &DescribeQuorumRequest) -> bool {
    let [topic] = request.topics.as_slice() else {
        return false;
    };

    let partitions = topic
        .partitions
        .iter()
        .map(|partition| partition.partition_index);
    topic.topic_name.as_str() == METADATA_TOPIC && partitions.eq([0])
}

/// Describes the metadata log. Only the leader of the quorum can.
fn metadata_partition(ctx: &Ctx, image: &Image) -> PartitionData {
    let quorum = ctx.node.controller.quorum();
    let controller = ctx.node.controller.local_handle().ok();
    let Some(log) = controller.and_then(|controller| controller.known_leader().led) else {
        return PartitionData::default()
            .with_error_code(ErrorCode::NotLeaderOrFollower.code())
            .with_error_message(None)
            .with_leader_id(BrokerId(quorum.leader_id))
            .with_leader_epoch(quorum.leader_epoch);
    };

    let now_ms = ctx.now_ms();
    let voters = voters(ctx, image);
    let followers = log.followers(now_ms);

    let current_voters = voters.iter().map(|voter| {
        // The leader does not fetch, and is always caught up.
        if voter.id == quorum.leader_id {
            replica(ctx, voter)
                .with_log_end_offset(quorum.log_end_offset)
                .with_last_fetch_timestamp(now_ms)
                .with_last_caught_up_timestamp(now_ms)
        } else {
            // Followers are tracked by directory id, so a static voter whose disk was replaced has
            // several entries.
            let entries = followers.iter().filter(|(key, _)| voter.matches(key));
            let follower = entries.max_by_key(|(_, progress)| progress.last_fetch_ms);
            follower_state(ctx, voter, follower.map(|(_, progress)| progress))
        }
    });

    let observers = followers
        .iter()
        .filter(|(key, _)| !voters.iter().any(|voter| voter.matches(key)))
        .map(|(key, progress)| follower_state(ctx, key, Some(progress)));

    PartitionData::default()
        .with_leader_id(BrokerId(quorum.leader_id))
        .with_leader_epoch(quorum.leader_epoch)
        .with_high_watermark(quorum.high_watermark)
        .with_current_voters(current_voters.collect())
        .with_observers(observers.collect())
}

/// `progress` is `None` if the leader knows of no fetch of this follower. Offset and times are then
/// -1, which means unknown.
fn follower_state(ctx: &Ctx, key: &ReplicaKey, progress: Option<&Progress>) -> ReplicaState {
    let state = replica(ctx, key);
    match progress {
        Some(progress) => state
            .with_log_end_offset(progress.log_end_offset)
            .with_last_fetch_timestamp(progress.last_fetch_ms)
            .with_last_caught_up_timestamp(progress.last_caught_up_ms),
        None => state
            .with_log_end_offset(-1)
            .with_last_fetch_timestamp(-1)
            .with_last_caught_up_timestamp(-1),
    }
}

fn replica(ctx: &Ctx, key: &ReplicaKey) -> ReplicaState {
    let directory_id = match ctx.api_version {
        NODES_FROM.. => key.directory_id,
        _ => Uuid::nil(),
    };
    ReplicaState::default()
        .with_replica_id(BrokerId(key.id))
        .with_replica_directory_id(directory_id)
}

/// Returns the voters from the metadata log or, with `kraft.version` 0, from the configuration.
pub(crate) fn voters(ctx: &Ctx, image: &Image) -> Vec<ReplicaKey> {
    if image.features.kraft_version > 0 {
        return image.voters.iter().map(ReplicaKey::of).collect();
    }

    let key = |voter: &Voter| ReplicaKey {
        id: voter.id,
        directory_id: Uuid::nil(),
    };
    ctx.node.config.voters.iter().map(key).collect()
}

/// Returns the voters with the endpoints at which the quorum connects to them.
fn nodes(ctx: &Ctx, image: &Image) -> Vec<Node> {
    if image.features.kraft_version > 0 {
        return image
            .voters
            .iter()
            .map(|voter| node(voter.id, &voter.endpoints))
            .collect();
    }

    // Static voters have no listener name. The quorum uses the first controller listener.
    let config = &ctx.node.config;
    let listener = config
        .listeners
        .controller_names
        .first()
        .cloned()
        .unwrap_or_default();
    let static_node = |voter: &Voter| {
        let endpoint = (listener.clone(), voter.host.clone(), voter.port);
        node(voter.id, &[endpoint])
    };
    config.voters.iter().map(static_node).collect()
}

fn node(id: i32, endpoints: &[(String, String, u16)]) -> Node {
    let listeners = endpoints.iter().map(|(name, host, port)| {
        Listener::default()
            .with_name(StrBytes::from_string(name.clone()))
            .with_host(StrBytes::from_string(host.clone()))
            .with_port(*port)
    });

    Node::default()
        .with_node_id(BrokerId(id))
        .with_listeners(listeners.collect())
}

fn unknown(index: i32) -> PartitionData {
    PartitionData::default()
        .with_partition_index(index)
        .with_error_code(ErrorCode::UnknownTopicOrPartition.code())
        .with_error_message(Some(StrBytes::from_static_str(
            "This server does not host this topic-partition.",
        )))
}
