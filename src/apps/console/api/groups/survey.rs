//! The groups that the user may describe, with their lag and their verdicts.
//!
//! A *verdict* classifies the progress of a group, such as stuck or late; a *diagnosis* is a
//! verdict with its figures. The *observations* are the brokers' recent samples of the groups. The
//! *lag in time* is the age of the first unread record. An *omission* tells the user which part of
//! a response is missing and why, so that one failure does not fail the whole request.

use std::time::Duration;

use ottla_api::activity::allowed_delays_ms;
use ottla_api::authorizer::Operation::{Describe, DescribeConfigs, Read};
use ottla_api::authorizer::Resource;
use ottla_base::ErrorCode;
use ottla_base::ids::CONSUMER_OFFSETS_TOPIC;
use ottla_client::{ApiError, Client};
use ottla_client_operations::clients::ClusterActivity;
use ottla_client_operations::groups::{
    self, Diagnosed, FailedBroker, FailedGroup, Filter, Observations, Overview, RESPONSE_TIMEOUT,
    RecordReader, Scope,
};

use crate::api::partition_figures::offline_coordinators;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Omission};

/// Time limit for reading the first unread records.
const READ_WAIT_MAX: Duration = Duration::from_secs(1);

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

        let observations = observations(call, activity);
        let permissions = Permissions::of(call);
        let survey =
            groups::Survey::new(client, overview, observations, &permissions.reader()).await;

        Ok(Self {
            groups: survey.groups,
            failed: survey.overview.failed_groups,
            observations: survey.observations,
            omissions,
        })
    }
}

/// Converts the reports of the brokers. The allowed delays also apply for a user who gets none.
pub(super) fn observations(call: &Call, activity: ClusterActivity) -> Observations {
    let mut observations = Observations::from(activity);
    observations.allowed_delays_ms = allowed_delays_ms(&call.ctx.image());
    observations
}

type Permission<'a> = Box<dyn Fn(&str) -> bool + Send + Sync + 'a>;

/// The permissions of a user that reading the first unread records needs.
pub(super) struct Permissions<'a> {
    call: &'a Call,
    read: Permission<'a>,
    describe_configs: Permission<'a>,
    describe_transaction: Permission<'a>,
}

impl<'a> Permissions<'a> {
    pub fn of(call: &'a Call) -> Self {
        let may = |operation, resource| -> Permission<'a> {
            Box::new(move |name| call.allows(operation, resource, name))
        };
        Self {
            call,
            read: may(Read, Resource::Topic),
            describe_configs: may(DescribeConfigs, Resource::Topic),
            describe_transaction: may(Describe, Resource::TransactionalId),
        }
    }

    pub fn reader(&self) -> RecordReader<'_> {
        RecordReader {
            limit: READ_WAIT_MAX,
            may_read: &self.read,
            may_describe_configs: &self.describe_configs,
            may_describe_transaction: &self.describe_transaction,
            cache: Some(&self.call.state.first_records),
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
        coordinator: None,
    };
    let overview = groups::overview_of(client, scope, RESPONSE_TIMEOUT).await?;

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
