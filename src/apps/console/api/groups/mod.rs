//! Groups of all types: the list, one group, and changes of offsets.
//!
//! Coordinators on other brokers respond to the principal of this node, so these routes filter
//! groups, topics and transactional ids themselves.
//!
//! A *verdict* classifies the progress of a group, such as stuck or late; a *diagnosis* is a
//! verdict with its figures. The *observations* are the brokers' recent samples of the groups. The
//! *lag in time* is the age of the first unread record.

mod allowed_delay;
mod changes;
mod details;
mod survey;

use ottla_base::ErrorCode;
use ottla_client_operations::groups::{
    Diagnosed, Diagnosis, FailedGroup, Filter, GroupView, Observations, refine,
};
use serde::{Deserialize, Serialize};

pub use self::survey::{Survey, listing_omissions, visible_groups};
use super::paging::{Page, Paging, SortKey};
use crate::error::{Error, sentence};
use crate::router::{Call, Route};

const HIDDEN_TOPIC: &str = "The group reads a topic on which the permission Describe is missing.";

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::get(
            "groups",
            "List groups with their lag and status",
            Survey::access(),
            list,
        ),
        details::route(),
    ];
    routes.extend(changes::routes());
    routes.extend(Route::change::<allowed_delay::AllowDelay>());
    routes
}

#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "GroupSummary"))]
struct Summary {
    name: String,
    r#type: String,
    protocol: String,
    state: &'static str,
    members: Option<usize>,
    topics: Vec<String>,
    lag: Option<i64>,
    /// Whether `lag` includes offsets that compaction may have removed.
    has_compacted_lag: bool,
    time_lag_ms: Option<i64>,
    expires_in_ms: Option<i64>,
    /// Whether `retention.bytes` can delete unread records before `expires_in_ms`.
    has_size_limit: bool,
    /// Number of unread records that retention has deleted.
    deleted: Option<i64>,
    recent_lags: Vec<i64>,
    diagnosis: Option<Diagnosis>,
    /// Reason why the group has no diagnosis and no figures.
    error: Option<String>,
}

impl Summary {
    fn new(view: &GroupView, diagnosis: Diagnosis, observations: &Observations) -> Self {
        let deleted = view
            .partitions
            .iter()
            .filter_map(|partition| partition.deleted)
            .reduce(i64::saturating_add);

        Self {
            name: view.group.clone(),
            r#type: view.r#type.clone(),
            protocol: view.protocol.clone(),
            state: view.state,
            members: Some(view.members.len()),
            topics: view.topics().into_iter().map(str::to_owned).collect(),
            lag: view.committed_lag(),
            has_compacted_lag: view.has_compacted_lag(),
            time_lag_ms: view.time_lag_ms,
            expires_in_ms: view.expires_in_ms,
            has_size_limit: view.has_size_limit(),
            deleted,
            recent_lags: observations.recent_lags(&view.group),
            diagnosis: Some(diagnosis),
            error: None,
        }
    }

    /// Summarizes a group that its coordinator lists but does not describe.
    fn failed(group: FailedGroup) -> Self {
        let FailedGroup {
            listed,
            code,
            reason,
        } = group;
        let error = match code {
            ErrorCode::TopicAuthorizationFailed => HIDDEN_TOPIC.to_owned(),
            _ => sentence(&reason),
        };

        Self {
            name: listed.group,
            r#type: listed.r#type,
            protocol: listed.protocol,
            state: listed.state,
            error: Some(error),
            ..Self::default()
        }
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    /// Lists only the groups of this topic, with their lag in it.
    topic: Option<String>,
    r#type: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Name,
    Verdict,
    Members,
    Lag,
    Trend,
}

/// A group while the list is sorted. Only the rows of the requested page become a [`Summary`].
enum Row {
    Diagnosed(Box<Diagnosed>),
    Failed(FailedGroup),
}

async fn list(call: Call, query: ListQuery) -> Result<Page<Summary>, Error> {
    let client = call.client().await?;
    let is_wanted = |id: &str| query.paging.matches(id);
    let is_topic = |topic: &str| query.topic.as_deref() == Some(topic);
    let topic_filter: Option<Filter<'_>> = query.topic.is_some().then_some(&is_topic);
    let survey = Survey::read(&call, &client, &is_wanted, topic_filter).await?;

    let rows = query.select_rows(survey.groups, survey.failed);
    let mut page = query.paging.page(rows, |row| query.sort_key(row));

    // The lag in time is expensive, so it is added only to the groups on this page.
    let shown = page
        .items
        .iter_mut()
        .filter_map(|row| match row {
            Row::Diagnosed(group) => Some(&mut **group),
            Row::Failed(_) => None,
        })
        .collect();
    let permissions = survey::Permissions::of(&call);
    refine(&client, &survey.observations, &permissions.reader(), shown).await;

    let items = page.items.into_iter().map(|row| match row {
        Row::Diagnosed(mut group) => {
            query.restrict_to_topic(&mut group.view);
            Summary::new(&group.view, group.diagnosis, &survey.observations)
        }
        Row::Failed(group) => Summary::failed(group),
    });
    Ok(Page {
        items: items.collect(),
        total: page.total,
        offset: page.offset,
        omissions: survey.omissions,
    })
}

impl ListQuery {
    /// Returns a row for each group of the requested type.
    fn select_rows(&self, groups: Vec<Diagnosed>, failed: Vec<FailedGroup>) -> Vec<Row> {
        let mut rows = Vec::new();
        for group in groups {
            if self.matches_type(&group.view.r#type) {
                rows.push(Row::Diagnosed(Box::new(group)));
            }
        }

        // The topics of a failed group are unknown, so it cannot match a topic.
        if self.topic.is_none() {
            for group in failed {
                if self.matches_type(&group.listed.r#type) {
                    rows.push(Row::Failed(group));
                }
            }
        }
        rows
    }

    fn matches_type(&self, group_type: &str) -> bool {
        self.r#type
            .as_ref()
            .is_none_or(|wanted| wanted == group_type)
    }

    /// Removes the partitions of other topics. Call this only after the group has been diagnosed,
    /// because a diagnosis needs all partitions.
    fn restrict_to_topic(&self, view: &mut GroupView) {
        if let Some(topic) = &self.topic {
            view.retain_partitions(|partition| partition.topic == *topic);
        }
    }

    fn sort_key(&self, row: &Row) -> Option<SortKey> {
        match row {
            Row::Diagnosed(group) => self.diagnosed_sort_key(group),
            // A failed group has a name, but no figures.
            Row::Failed(group) => match self.paging.column() {
                Column::Name => Some(SortKey::Text(group.listed.group.to_lowercase())),
                Column::Verdict | Column::Members | Column::Lag | Column::Trend => None,
            },
        }
    }

    fn diagnosed_sort_key(&self, group: &Diagnosed) -> Option<SortKey> {
        let Diagnosed { view, diagnosis } = group;
        match self.paging.column() {
            Column::Name => Some(SortKey::Text(view.group.to_lowercase())),
            Column::Verdict => Some(SortKey::Count(diagnosis.rank())),
            Column::Members => Some(SortKey::Count(view.members.len())),
            Column::Lag => {
                let mut view = view.clone();
                self.restrict_to_topic(&mut view);
                view.committed_lag().map(SortKey::Long)
            }
            Column::Trend => Some(SortKey::rate(diagnosis.trend?.lag_change_per_second)),
        }
    }
}
