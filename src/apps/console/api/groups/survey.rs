//! The groups that the user may describe, with their lag and their verdicts.
//!
//! Offsets and the brokers' observations take a fixed number of requests. The lag in time takes a
//! Fetch request for each partition with lag, so it is read only for the groups that need it.
//!
//! A *verdict* classifies the progress of a group, such as stuck or catching up; a *diagnosis* is a
//! verdict with its figures. The *observations* are the brokers' recent samples of the groups. The
//! *lag in time* is the age of the first unread record. An *omission* tells the user which part of
//! a response is missing and why, so that one failure does not fail the whole request.

use std::cmp::Reverse;
use std::time::Duration;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs, Read};
use ottla_api::authorizer::Resource;
use ottla_base::ErrorCode;
use ottla_base::ids::CONSUMER_OFFSETS_TOPIC;
use ottla_client::{ApiError, Client};
use ottla_client_operations::groups::{
    self, Diagnosis, FailedBroker, FailedGroup, Filter, GroupView, Observations, Overview,
    PartitionView, RESPONSE_TIMEOUT, Scope, Verdict,
};

use crate::api::partition_figures::offline_coordinators;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Omission};

/// Time limit for reading the first unread records.
const READ_WAIT_MAX: Duration = Duration::from_secs(1);
/// [`refine_diagnoses`] takes no further groups once it has this many partitions to read.
const READS_MAX: usize = 300;

/// A group with its verdict. `view.topics()` returns its topics.
pub struct Diagnosed {
    pub view: GroupView,
    pub diagnosis: Diagnosis,
}

/// The diagnosed groups of the cluster, as one user sees them.
pub struct Survey {
    /// In order of their ids. They lack the topics that the user may not describe.
    pub groups: Vec<Diagnosed>,
    /// Groups that their coordinator lists but does not describe.
    pub failed: Vec<FailedGroup>,
    pub observations: Observations,
    pub omissions: Vec<Omission>,
}

impl Survey {
    /// Returns the checks that a route must declare to use a survey.
    pub fn access<I: 'static>() -> Access<I> {
        Access::filtered_by(Describe, Resource::Group).and(figures_access())
    }

    /// Diagnoses the groups whose id passes `is_wanted`. If `topic_filter` is set, a group must
    /// also read a topic that passes it.
    pub async fn read(
        call: &Call,
        client: &Client,
        is_wanted: Filter<'_>,
        topic_filter: Option<Filter<'_>>,
    ) -> Result<Self, Error> {
        let query = Observations::query();
        let (overview, (activity, activity_omissions)) = tokio::join!(
            visible_groups(call, client, is_wanted, topic_filter),
            call.activity_or_omission(client, &query, "history")
        );
        let (overview, mut omissions) = overview?;
        omissions.extend(activity_omissions);

        let observations = Observations::from(activity);
        let mut groups = Vec::with_capacity(overview.groups.len());
        for mut view in overview.groups {
            let diagnosis = diagnose(&observations, &mut view);
            groups.push(Diagnosed { view, diagnosis });
        }

        // The offsets alone can make a healthy group look stuck: its lag may consist only of
        // transaction markers, or of an open transaction that it must not read yet. The first
        // unread records reveal both cases.
        let doubtful = doubtful_groups(&mut groups);
        refine_diagnoses(call, client, &observations, doubtful).await;

        Ok(Self {
            groups,
            failed: overview.failed_groups,
            observations,
            omissions,
        })
    }
}

/// Diagnoses a group. The console takes no samples of the offsets itself, so the diagnosis relies
/// on the samples of the coordinator.
pub(super) fn diagnose(observations: &Observations, view: &mut GroupView) -> Diagnosis {
    let own_samples = [];
    observations.diagnose(view, &own_samples)
}

/// Returns the groups whose verdict may change with their first unread records. Only a limited
/// number of partitions is read, so the most urgent groups come first.
fn doubtful_groups(groups: &mut [Diagnosed]) -> Vec<&mut Diagnosed> {
    let mut doubtful: Vec<&mut Diagnosed> = groups
        .iter_mut()
        .filter(|group| {
            !matches!(
                group.diagnosis.verdict,
                Verdict::Current | Verdict::NoMembers
            )
        })
        .collect();
    doubtful.sort_by_key(|Diagnosed { diagnosis, .. }| {
        (severity(&diagnosis.verdict), Reverse(diagnosis.known_lag))
    });
    doubtful
}

/// Adds the lag in time to the candidates that still lack it, and repeats their diagnosis. Earlier
/// candidates take precedence if there are more than [`READS_MAX`] partitions to read.
pub(super) async fn refine_diagnoses(
    call: &Call,
    client: &Client,
    observations: &Observations,
    candidates: Vec<&mut Diagnosed>,
) {
    let mut groups = select_for_reading(candidates);

    // `add_time_lag` needs the views in one slice, so they are moved out of their groups here, and
    // moved back below.
    let mut views: Vec<GroupView> = groups
        .iter_mut()
        .map(|group| std::mem::take(&mut group.view))
        .collect();
    add_time_lag(call, client, &mut views).await;
    for (group, mut view) in groups.into_iter().zip(views) {
        group.diagnosis = diagnose(observations, &mut view);
        group.view = view;
    }
}

/// Selects the groups that have partitions to read, in order, until they have [`READS_MAX`] of
/// them. The last group can exceed that limit, so even the largest group can be selected.
fn select_for_reading(candidates: Vec<&mut Diagnosed>) -> Vec<&mut Diagnosed> {
    let mut selected = Vec::new();
    let mut total_reads = 0;

    for group in candidates {
        let partitions = group.view.partitions.iter();
        let reads = partitions
            .filter(|partition| lacks_time_lag(partition))
            .count();
        if reads > 0 {
            selected.push(group);
            total_reads += reads;
        }
        if total_reads >= READS_MAX {
            break;
        }
    }
    selected
}

/// Returns whether a partition has lag, and its first unread record has not been requested yet.
fn lacks_time_lag(partition: &PartitionView) -> bool {
    partition.has_lag() && partition.time_lag_ms.is_none() && partition.time_lag_error.is_none()
}

/// Adds the lag in time, as far as the user's permissions allow.
pub(super) async fn add_time_lag(call: &Call, client: &Client, views: &mut [GroupView]) {
    let may = |operation| move |topic: &str| call.allows(operation, Resource::Topic, topic);
    groups::add_time_lag(
        client,
        views,
        READ_WAIT_MAX,
        may(Read),
        may(DescribeConfigs),
    )
    .await;

    // An open transaction is shown, but without a transactional id that the user may not describe.
    let partitions = views.iter_mut().flat_map(|view| &mut view.partitions);
    for transaction in partitions.filter_map(|partition| partition.open_transaction.as_mut()) {
        if let Some(id) = &transaction.transactional_id
            && !call.allows(Describe, Resource::TransactionalId, id)
        {
            transaction.transactional_id = None;
        }
    }
}

/// Returns the checks for the offsets, the first unread records and the history of groups.
pub(super) fn figures_access<I: 'static>() -> Access<I> {
    Access::filtered_by(Describe, Resource::Topic)
        .and(Access::filtered_by(Read, Resource::Topic))
        .and(Access::filtered_by(DescribeConfigs, Resource::Topic))
        .and(Access::filtered_by(Describe, Resource::TransactionalId))
        .and(Access::filtered_by(Describe, Resource::Cluster))
}

/// Returns 0 for the most urgent verdict.
pub(super) fn severity(verdict: &Verdict) -> usize {
    match verdict {
        Verdict::Stuck { .. } | Verdict::Blocked { .. } => 0,
        Verdict::FallingBehind
        | Verdict::NotCommitting { .. }
        | Verdict::Throttled { .. }
        | Verdict::Rebalancing {
            rebalances: Some(_),
        }
        | Verdict::Skewed { .. } => 1,
        Verdict::Behind
        | Verdict::CatchingUp
        | Verdict::Waiting { .. }
        | Verdict::Rebalancing { .. } => 2,
        Verdict::Current | Verdict::Reading { .. } => 3,
        Verdict::Unknown => 4,
        Verdict::NoMembers => 5,
    }
}

/// Returns the groups with their offsets but without verdicts. The route must declare Describe on
/// groups and on topics.
pub async fn visible_groups(
    call: &Call,
    client: &Client,
    is_wanted: Filter<'_>,
    topic_filter: Option<Filter<'_>>,
) -> Result<(Overview, Vec<Omission>), Error> {
    let scope = Scope {
        group: &|id| is_wanted(id) && call.allows(Describe, Resource::Group, id),
        reads: topic_filter,
        may_describe: &|topic| call.allows(Describe, Resource::Topic, topic),
    };
    let mut overview = groups::overview_of(client, scope, RESPONSE_TIMEOUT).await?;

    // These groups were deleted between two requests.
    overview
        .failed_groups
        .retain(|group| group.code != ErrorCode::GroupIdNotFound);

    let mut omissions = listing_omissions(call, &overview.failed_brokers);
    // A hidden topic is not a failure of the cluster.
    let mut failed = overview.failed_groups.iter();
    if let Some(group) = failed.find(|group| group.code != ErrorCode::TopicAuthorizationFailed) {
        let error = ApiError::new(group.code, Some(&group.reason));
        omissions.push(call.omission("groups", None, None, error.into()));
    }
    Ok((overview, omissions))
}

/// Returns the reasons why a list of groups may be incomplete.
pub fn listing_omissions(call: &Call, failed_brokers: &[FailedBroker]) -> Vec<Omission> {
    let mut omissions = Vec::new();
    for broker in failed_brokers {
        let error = Error::new(Code::Unavailable, sentence(&broker.reason));
        omissions.push(call.omission("groups", Some(broker.id), None, error));
    }

    let message = "Groups whose coordinator is offline are missing.";
    omissions.extend(offline_coordinators(
        call,
        CONSUMER_OFFSETS_TOPIC,
        "groups",
        message,
    ));
    omissions
}
