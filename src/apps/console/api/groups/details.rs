//! One group: its partitions, members and rebalances.
//!
//! A *verdict* classifies the progress of a group, such as stuck or late; a *diagnosis* is a
//! verdict with its figures. The *observations* are the brokers' recent samples of the groups. The
//! *lag in time* is the age of the first unread record. A topic is *hidden* if the user may not
//! describe it. An *omission* tells the user which part of a response is missing and why, so that
//! one failure does not fail the whole request.

use std::collections::BTreeMap;
use std::slice;

use ottla_api::authorizer::Operation::{Delete, Describe, DescribeConfigs, Read};
use ottla_api::authorizer::Resource;
use ottla_api::configs::dynamic_configs;
use ottla_base::ErrorCode;
use ottla_client::Client;
use ottla_client_operations::OperationError;
use ottla_client_operations::clients::{ClusterActivity, Query, Rebalance};
use ottla_client_operations::groups::{self, GroupView, MemberView, Observations, PartitionView};
use ottla_metadata::image::{ConfigKind, ConfigResource};
use serde::{Deserialize, Serialize};

use super::{HIDDEN_TOPIC, Summary, survey};
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Omission, Route};

/// The group config that names the dead-letter queue of a share group.
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

pub(super) fn route() -> Route {
    let access = Access::<GroupQuery>::requires(Describe, Resource::Group, |query| &query.group)
        .and(Access::filtered_by(DescribeConfigs, Resource::Group))
        .and(survey::figures_access());
    Route::get("group", "Describe a group with its status", access, get)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct GroupQuery {
    group: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "GroupDetails"))]
struct Details {
    group: Summary,
    coordinator: i32,
    assignor: String,
    members: Vec<MemberView>,
    partitions: Vec<PartitionView>,
    rebalances: Vec<Rebalance>,
    /// `None` unless it is a streams group.
    tasks: Option<Vec<Tasks>>,
    /// `None` unless it is a share group.
    dead_letters: Option<DeadLetters>,
    operations: Vec<&'static str>,
    omissions: Vec<Omission>,
}

/// The tasks that a member has in one subtopology.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Tasks {
    member: String,
    role: &'static str,
    subtopology: String,
    partitions: Vec<i32>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct DeadLetters {
    /// Empty if the group has no dead-letter queue.
    topic: Option<String>,
    /// Since the start of the brokers.
    records: Option<i64>,
}

async fn get(call: Call, query: GroupQuery) -> Result<Details, Error> {
    let id = query.group.as_str();
    let client = call.client().await?;

    let activity_query = Query {
        group: Some(id.to_owned()),
        ..Observations::query()
    };
    let (described, activity) = tokio::join!(
        describe_with_tasks(&call, &client, id),
        call.activity_or_omission(&client, &activity_query, "history")
    );
    let (mut view, tasks) = described?;
    let (activity, mut omissions) = activity;
    omissions.extend(offset_omissions(&call, &view));

    let dead_letters = (view.r#type == "share").then(|| dead_letters(&call, &activity, id));
    let observations = survey::observations(&call, activity);
    let diagnosis = observations.diagnose(&mut view);
    let operations = [(Read, "read"), (Delete, "delete")]
        .into_iter()
        .filter(|(operation, _)| call.allows(*operation, Resource::Group, id))
        .map(|(_, name)| name)
        .collect();

    Ok(Details {
        group: Summary::new(&view, diagnosis, &observations),
        coordinator: view.coordinator_id,
        assignor: view.assignor,
        members: view.members,
        partitions: view.partitions,
        rebalances: observations.rebalances(id).to_vec(),
        tasks,
        dead_letters,
        operations,
        omissions,
    })
}

/// Describes a group with its lag in time. Only a streams group has tasks.
async fn describe_with_tasks(
    call: &Call,
    client: &Client,
    id: &str,
) -> Result<(GroupView, Option<Vec<Tasks>>), Error> {
    let mut view = describe(call, client, id).await?;
    let permissions = survey::Permissions::of(call);
    let reader = permissions.reader();
    reader
        .add_time_lag(client, slice::from_mut(&mut view))
        .await;

    let tasks = match view.r#type.as_str() {
        "streams" => Some(streams_tasks(call, client, id).await?),
        _ => None,
    };
    Ok((view, tasks))
}

/// Describes a group without the topics that the user may not describe.
pub(super) async fn describe(call: &Call, client: &Client, id: &str) -> Result<GroupView, Error> {
    let may_describe = |topic: &str| call.allows(Describe, Resource::Topic, topic);
    let described = groups::describe_visible(client, id, &may_describe).await;
    described.map_err(|error| match error {
        OperationError::Client(error)
            if error.code() == Some(ErrorCode::TopicAuthorizationFailed) =>
        {
            Error::new(Code::Forbidden, HIDDEN_TOPIC)
        }
        error => error.into(),
    })
}

/// Returns an omission for each reason why end offsets are unknown.
fn offset_omissions(call: &Call, view: &GroupView) -> Vec<Omission> {
    let mut partitions_by_reason: BTreeMap<&String, usize> = BTreeMap::new();
    for partition in &view.partitions {
        if partition.end.is_none()
            && let Some(reason) = &partition.lag_error
        {
            *partitions_by_reason.entry(reason).or_default() += 1;
        }
    }

    let mut omissions = Vec::new();
    for (reason, count) in partitions_by_reason {
        let message = format!(
            "The lag is unknown in {count} of {} partitions. {}",
            view.partitions.len(),
            sentence(reason)
        );
        let error = Error::new(Code::Unavailable, message);
        omissions.push(call.omission("offsets", None, Some(count), error));
    }
    omissions
}

/// Returns the tasks of a streams group. Like StreamsGroupDescribe, fails unless the user may
/// describe all topics of the topology.
async fn streams_tasks(call: &Call, client: &Client, id: &str) -> Result<Vec<Tasks>, Error> {
    let group = client.describe_streams_group(id).await?;

    let sinks = group
        .subtopologies()
        .iter()
        .flat_map(|subtopology| &subtopology.repartition_sink_topics);
    let mut topics = group
        .source_topics()
        .into_iter()
        .chain(group.internal_topics())
        .chain(sinks.map(String::as_str));
    if !topics.all(|topic| call.allows(Describe, Resource::Topic, topic)) {
        return Err(Error::new(Code::Forbidden, HIDDEN_TOPIC));
    }

    let mut all_tasks = Vec::new();
    for member in &group.description.members {
        let assignment = &member.assignment;
        for (role, subtopologies) in [
            ("active", &assignment.active_tasks),
            ("standby", &assignment.standby_tasks),
            ("warmup", &assignment.warmup_tasks),
        ] {
            all_tasks.extend(subtopologies.iter().map(|assigned| Tasks {
                member: member.member_id.clone(),
                role,
                subtopology: assigned.subtopology_id.clone(),
                partitions: assigned.partitions.clone(),
            }));
        }
    }
    Ok(all_tasks)
}

/// Returns the dead-letter queue of a share group, as far as the user may see it.
fn dead_letters(call: &Call, activity: &ClusterActivity, id: &str) -> DeadLetters {
    let image = call.ctx.image();
    let settings = dynamic_configs(&image, &ConfigResource::new(ConfigKind::Group, id));
    let topic = settings.get(DEAD_LETTER_TOPIC).copied().unwrap_or_default();
    let is_visible = call.allows(DescribeConfigs, Resource::Group, id)
        && (topic.is_empty() || call.allows(Describe, Resource::Topic, topic));

    // Each broker counts its own records, so the sum needs all of them.
    let is_complete = activity.missing.is_empty() && !activity.brokers.is_empty();
    let records = if is_complete {
        let count = activity.dead_letters.get(id).copied().unwrap_or(0);
        i64::try_from(count).ok()
    } else {
        None
    };

    DeadLetters {
        topic: is_visible.then(|| topic.to_owned()),
        records,
    }
}
