//! StreamsGroupHeartbeat, versions 0-1: the protocol of Kafka Streams group members (KIP-1071).
//! Members send the topology when they join, and receive tasks and errors about the topics of the
//! group.
//!
//! Missing internal topics are created with the permissions and quota of the client. The response
//! waits briefly for the creation so that it can report errors. Later results appear in the next
//! heartbeat.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_base::topic_name;
use ottla_coordinator::command::{
    EndpointPartitions, StreamsHeartbeat, StreamsHeartbeatResponse, StreamsStatus,
    StreamsStatusCode,
};
use ottla_coordinator::records::{self, InternalTopic, StreamsGroupTopologyValue};
use ottla_coordinator::streams::tasks::{self, TaskId, TaskSets, Tasks};
use ottla_metadata::controller::CreateTopic;
use ottla_wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, KeyValue, Status, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse, Subtopology, TaskIds, TaskOffset, TopicInfo, TopicPartition,
    Topology,
};

use super::common::{
    authorize_describe_topics, client_host, is_streams_protocol_enabled, task_ids,
};
use crate::authorizer::{Operation, Resource};
use crate::conversions::shortened;
use crate::topics::auto_create::create_for_client;
use crate::{Ctx, MaybeReady};

/// Maximum time that a response waits for the creation of internal topics. Longer than a normal
/// creation, and much shorter than the session timeout of a member.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(2);

/// Error code and message of a request that does not reach the group.
type Rejection = (ErrorCode, Option<String>);

pub fn handle(
    ctx: &Ctx,
    request: StreamsGroupHeartbeatRequest,
) -> MaybeReady<StreamsGroupHeartbeatResponse> {
    if let Err((error, message)) = admit(ctx, &request) {
        return MaybeReady::Now(failed(error, message));
    }

    let heartbeat = command(ctx, request);
    if let Err(refusal) = heartbeat.validate() {
        return MaybeReady::Now(failed(refusal.error, Some(refusal.message)));
    }

    let group_id = heartbeat.group_id.clone();
    let member_id = heartbeat.member_id.clone();
    let result = ctx.node.groups.submit(&group_id, heartbeat);

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // The outer error means that the coordinator is unavailable, the inner one that the group
        // has rejected the heartbeat.
        let mut accepted = match result.await {
            Ok(Ok(accepted)) => accepted,
            Ok(Err(refusal)) => return failed(refusal.error, Some(refusal.message)),
            Err(error) => return failed(error, None),
        };

        let missing = std::mem::take(&mut accepted.missing_topics);
        if let Err(problem) = create_missing(&ctx, missing).await {
            explain_missing_topics(&mut accepted.status, &problem);
        }

        if ctx.api_version == 0 {
            // This status code was added in version 1.
            accepted
                .status
                .retain(|status| status.code != StreamsStatusCode::MissingClientTags);
        }
        response(member_id, *accepted)
    })
}

/// Rejects invalid requests before they reach the group.
fn admit(ctx: &Ctx, request: &StreamsGroupHeartbeatRequest) -> Result<(), Rejection> {
    if !is_streams_protocol_enabled(ctx) {
        return Err((ErrorCode::UnsupportedVersion, None));
    }
    if !ctx.authorize_member(&request.group_id) {
        return Err((ErrorCode::GroupAuthorizationFailed, None));
    }

    if let Some(topology) = &request.topology {
        admit_topics(ctx, topology)?;
        if has_regex(topology) {
            let message = "Regular expressions for source topics are not supported yet.";
            return Err((ErrorCode::InvalidRequest, Some(message.to_owned())));
        }
    }

    // Null lists mean that the member's tasks are unchanged. The three lists describe one
    // assignment, so a member cannot report only some of them.
    let task_lists = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let present = task_lists.iter().filter(|tasks| tasks.is_some()).count();
    if present != 0 && present != task_lists.len() {
        let message = "If one task-type is non-null, all must be non-null.";
        return Err((ErrorCode::InvalidRequest, Some(message.to_owned())));
    }

    let tags = request.client_tags.as_deref().unwrap_or_default();
    let tag_keys: BTreeSet<_> = tags.iter().map(|tag| &tag.key).collect();
    if tag_keys.len() < tags.len() {
        let message = "A client tag appears twice.";
        return Err((ErrorCode::InvalidRequest, Some(message.to_owned())));
    }

    Ok(())
}

fn has_regex(topology: &Topology) -> bool {
    topology
        .subtopologies
        .iter()
        .any(|subtopology| !subtopology.source_topic_regex.is_empty())
}

/// Checks that the topics of the topology have valid names and that the client may describe them.
fn admit_topics(ctx: &Ctx, topology: &Topology) -> Result<(), Rejection> {
    let topics: Vec<&str> = topology
        .subtopologies
        .iter()
        .flat_map(topic_names)
        .collect();

    // These are Kafka's own topics, such as `__consumer_offsets`, not the changelog and repartition
    // topics of the application.
    if let Some(topic) = topics.iter().find(|topic| is_internal_topic(topic)) {
        let message = format!("Internal topic {topic} cannot be part of a topology.");
        return Err((ErrorCode::StreamsInvalidTopology, Some(message)));
    }
    if let Some(problem) = topics.iter().find_map(|topic| topic_name::problem(topic)) {
        return Err((ErrorCode::StreamsInvalidTopology, Some(problem)));
    }

    if !authorize_describe_topics(ctx, topics.iter().copied()) {
        return Err((ErrorCode::TopicAuthorizationFailed, None));
    }

    Ok(())
}

fn topic_names(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let internal_topics = subtopology
        .state_changelog_topics
        .iter()
        .chain(&subtopology.repartition_source_topics);
    subtopology
        .source_topics
        .iter()
        .chain(&subtopology.repartition_sink_topics)
        .chain(internal_topics.map(|topic| &topic.name))
        .map(String::as_str)
}

fn command(ctx: &Ctx, request: StreamsGroupHeartbeatRequest) -> StreamsHeartbeat {
    // `admit` has checked that the request has either all three task lists or none.
    let reports_tasks = request.active_tasks.is_some();
    let tags = request.client_tags;

    StreamsHeartbeat {
        group_id: request.group_id,
        member_id: request.member_id,
        member_epoch: request.member_epoch,
        instance_id: request.instance_id,
        endpoint_epoch: request.endpoint_information_epoch,
        rack_id: request.rack_id,
        client_id: ctx.client_id().to_owned(),
        client_host: client_host(ctx),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topology: request.topology.map(topology),
        owned: reports_tasks.then(|| TaskSets {
            active: owned_tasks(request.active_tasks),
            standby: owned_tasks(request.standby_tasks),
            warmup: owned_tasks(request.warmup_tasks),
        }),
        process_id: request.process_id,
        user_endpoint: request.user_endpoint.map(|endpoint| records::UserEndpoint {
            host: endpoint.host,
            port: endpoint.port,
        }),
        client_tags: tags.map(|tags| tags.into_iter().map(|tag| (tag.key, tag.value)).collect()),
        task_offsets: request.task_offsets.map(task_offsets),
        task_end_offsets: request.task_end_offsets.map(task_offsets),
        shutdown_application: request.shutdown_application,
    }
}

fn task_offsets(offsets: Vec<TaskOffset>) -> Vec<(TaskId, i64)> {
    let pair = |reported: TaskOffset| {
        let task = TaskId {
            subtopology: reported.subtopology_id.into(),
            partition: reported.partition,
        };
        (task, reported.offset)
    };
    offsets.into_iter().map(pair).collect()
}

fn owned_tasks(tasks: Option<Vec<TaskIds>>) -> Tasks {
    let ids = |ids: TaskIds| records::TaskIds {
        subtopology_id: ids.subtopology_id,
        partitions: ids.partitions,
    };
    tasks::from_record(tasks.into_iter().flatten().map(ids).collect())
}

fn topology(topology: Topology) -> StreamsGroupTopologyValue {
    let subtopologies = topology.subtopologies.into_iter().map(subtopology);
    StreamsGroupTopologyValue {
        epoch: topology.epoch,
        subtopologies: subtopologies.collect(),
    }
}

fn subtopology(subtopology: Subtopology) -> records::Subtopology {
    let internal_topics = |topics: Vec<TopicInfo>| topics.into_iter().map(internal_topic).collect();
    let copartition_groups =
        subtopology
            .copartition_groups
            .into_iter()
            .map(|group| records::CopartitionGroup {
                source_topics: group.source_topics,
                source_topic_regex: group.source_topic_regex,
                repartition_source_topics: group.repartition_source_topics,
            });

    records::Subtopology {
        subtopology_id: subtopology.subtopology_id,
        source_topics: subtopology.source_topics,
        source_topic_regex: subtopology.source_topic_regex,
        state_changelog_topics: internal_topics(subtopology.state_changelog_topics),
        repartition_sink_topics: subtopology.repartition_sink_topics,
        repartition_source_topics: internal_topics(subtopology.repartition_source_topics),
        copartition_groups: copartition_groups.collect(),
    }
}

fn internal_topic(topic: TopicInfo) -> InternalTopic {
    let config = |pair: KeyValue| records::KeyValue {
        key: pair.key,
        value: pair.value,
    };
    InternalTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.into_iter().map(config).collect(),
    }
}

/// Creates the missing internal topics. The error is a message for the member.
async fn create_missing(ctx: &Ctx, topics: Vec<InternalTopic>) -> Result<(), String> {
    if topics.is_empty() {
        return Ok(());
    }
    authorize_creation(ctx, &topics)?;

    let creation = create_for_client(ctx, topics.into_iter().map(topic_to_create).collect());
    let results = match tokio::time::timeout(CREATION_WAIT_MAX, creation).await {
        Ok(Ok(results)) => results,
        Ok(Err(error)) => return Err(format!("Creation failed: {error}.")),
        // A timeout is not reported as an error, because the topics may still be created.
        Err(_) => return Ok(()),
    };

    // TOPIC_ALREADY_EXISTS is no failure: the heartbeat of another member may have created the
    // topic first.
    let mut problems = Vec::new();
    for (name, result) in results {
        if let Err(problem) = result
            && problem.code != ErrorCode::TopicAlreadyExists
        {
            problems.push(format!("{name} ({problem})"));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!("Creation failed: {}.", problems.join(", ")))
}

/// Checks that the client may create all of the topics. The error names the others.
fn authorize_creation(ctx: &Ctx, topics: &[InternalTopic]) -> Result<(), String> {
    if ctx.allows_on_cluster(Operation::Create) {
        return Ok(());
    }

    let unauthorized: Vec<&str> = topics
        .iter()
        .map(|topic| topic.name.as_str())
        .filter(|name| !ctx.audit(Operation::Create, Resource::Topic, name))
        .collect();
    if unauthorized.is_empty() {
        return Ok(());
    }

    let names = unauthorized.join(", ");
    Err(format!("Unauthorized to CREATE on topics {names}."))
}

fn topic_to_create(topic: InternalTopic) -> CreateTopic {
    // The default replication factor is 0 in a topology, and -1 in CreateTopics.
    let replication_factor = match topic.replication_factor {
        0 => -1,
        factor => factor,
    };
    let configs = topic
        .topic_configs
        .into_iter()
        .map(|config| (config.key, Some(config.value)));

    CreateTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor,
        configs: configs.collect(),
        ..CreateTopic::default()
    }
}

/// Appends the reason why the creation failed to the status MISSING_INTERNAL_TOPICS.
fn explain_missing_topics(statuses: &mut [StreamsStatus], problem: &str) {
    let missing = statuses
        .iter_mut()
        .find(|status| status.code == StreamsStatusCode::MissingInternalTopics);
    if let Some(status) = missing {
        status.detail = format!("{}; {problem}", status.detail);
    }
}

fn response(
    member_id: String,
    accepted: StreamsHeartbeatResponse,
) -> StreamsGroupHeartbeatResponse {
    let status = |status: StreamsStatus| Status {
        status_code: status.code as i8,
        status_detail: shortened(status.detail),
    };
    let tasks = accepted.tasks.as_ref();
    let endpoints = accepted.endpoints;

    StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: accepted.member_epoch,
        heartbeat_interval_ms: accepted.heartbeat_interval_ms,
        task_offset_interval_ms: accepted.task_offset_interval_ms,
        acceptable_recovery_lag: accepted.acceptable_recovery_lag,
        status: Some(accepted.status.into_iter().map(status).collect()),
        active_tasks: tasks.map(|tasks| task_ids(&tasks.active)),
        standby_tasks: tasks.map(|tasks| task_ids(&tasks.standby)),
        warmup_tasks: tasks.map(|tasks| task_ids(&tasks.warmup)),
        endpoint_information_epoch: accepted.endpoint_epoch,
        partitions_by_user_endpoint: endpoints.map(|all| all.into_iter().map(endpoint).collect()),
        ..StreamsGroupHeartbeatResponse::default()
    }
}

fn endpoint(endpoint: EndpointPartitions) -> EndpointToPartitions {
    let partitions = |(topic, partitions)| TopicPartition { topic, partitions };
    EndpointToPartitions {
        user_endpoint: Endpoint {
            host: endpoint.endpoint.host,
            port: endpoint.endpoint.port,
        },
        active_partitions: endpoint.active.into_iter().map(partitions).collect(),
        standby_partitions: endpoint.standby.into_iter().map(partitions).collect(),
    }
}

fn failed(error: ErrorCode, message: Option<String>) -> StreamsGroupHeartbeatResponse {
    StreamsGroupHeartbeatResponse {
        error_code: error.code(),
        error_message: message.map(shortened),
        ..StreamsGroupHeartbeatResponse::default()
    }
}
