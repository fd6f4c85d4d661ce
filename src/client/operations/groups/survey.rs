//! Diagnoses many groups with a limited number of requests.
//!
//! The offsets and the brokers' observations take a fixed number of requests. The lag in time takes
//! a Fetch request for each partition with lag, so it is read only for the groups that need it.

use std::cmp::Reverse;

use ottla_client::{Client, ClientError};

use super::verdict::may_be_problem;
use super::{
    Diagnosis, GroupView, Observations, Overview, PartitionView, RecordReader, Scope, Verdict,
    overview_of,
};
use crate::clients::ClusterActivity;

/// [`refine`] takes no further groups once it has this many partitions to read.
const READS_MAX: usize = 300;

/// A group with its verdict.
#[derive(Debug)]
pub struct Diagnosed {
    pub view: GroupView,
    pub diagnosis: Diagnosis,
}

/// The diagnosed groups of a cluster.
#[derive(Debug)]
pub struct Survey {
    /// In order of their ids.
    pub groups: Vec<Diagnosed>,
    /// The failures that make the list incomplete. Its `groups` are empty.
    pub overview: Overview,
    pub observations: Observations,
}

impl Survey {
    /// Reads and diagnoses the groups of `scope`. A user without Describe on the cluster gets no
    /// observations, which is not an error.
    pub async fn read(
        client: &Client,
        scope: Scope<'_>,
        reader: &RecordReader<'_>,
    ) -> Result<Self, ClientError> {
        let overview = overview_of(client, scope, super::RESPONSE_TIMEOUT);
        let (overview, observations) = tokio::join!(overview, Observations::read(client));
        Ok(Self::new(client, overview?, observations, reader).await)
    }

    /// Diagnoses the groups of an overview. Reads records only where that can reveal or refute a
    /// problem: a lag may consist of transaction markers, or of an open transaction.
    pub async fn new(
        client: &Client,
        mut overview: Overview,
        observations: Observations,
        reader: &RecordReader<'_>,
    ) -> Self {
        let mut groups = Vec::new();
        for mut view in std::mem::take(&mut overview.groups) {
            let diagnosis = observations.diagnose(&mut view);
            groups.push(Diagnosed { view, diagnosis });
        }

        let mut doubtful = Vec::from_iter(&mut groups);
        doubtful.retain(|group| may_be_problem(&group.view, &observations.facts(&group.view)));
        doubtful.sort_by_key(|group| (group.diagnosis.rank(), Reverse(group.diagnosis.known_lag)));
        for group in refine(client, &observations, reader, doubtful).await {
            group.diagnosis.is_unchecked |= group.diagnosis.severity.is_none();
        }

        Self {
            groups,
            overview,
            observations,
        }
    }

    /// Also reads the records of the groups that are no problem, but may be current.
    pub async fn refine_all(&mut self, client: &Client, reader: &RecordReader<'_>) {
        let mut behind = Vec::from_iter(&mut self.groups);
        behind.retain(|group| group.diagnosis.verdict == Verdict::Behind);
        refine(client, &self.observations, reader, behind).await;
    }
}

impl Observations {
    /// Reads the observations of Ottla's brokers, which requires Describe on the cluster. If that
    /// fails, they are empty.
    pub async fn read(client: &Client) -> Self {
        let activity = ClusterActivity::read(client, &Self::query(), |_| {}).await;
        Self::from(activity.unwrap_or_default())
    }
}

/// Adds the lag in time to the candidates that still lack it, and repeats their diagnosis. Returns
/// the last candidates if there are more than `READS_MAX` partitions to read.
pub async fn refine<'g>(
    client: &Client,
    observations: &Observations,
    reader: &RecordReader<'_>,
    mut candidates: Vec<&'g mut Diagnosed>,
) -> Vec<&'g mut Diagnosed> {
    candidates.retain(|group| group.view.partitions.iter().any(lacks_time_lag));
    let omitted = candidates.split_off(count_within_limit(&candidates));

    // The reader needs the views in one slice, so they are moved out of their groups here, and
    // moved back below.
    let mut views: Vec<GroupView> = candidates
        .iter_mut()
        .map(|group| std::mem::take(&mut group.view))
        .collect();
    reader.add_time_lag(client, &mut views).await;

    for (group, mut view) in candidates.into_iter().zip(views) {
        group.diagnosis = observations.diagnose(&mut view);
        group.view = view;
    }
    omitted
}

/// Returns the number of groups that reach [`READS_MAX`]. The last one can exceed that limit, so
/// even the largest group can be read.
fn count_within_limit(groups: &[&mut Diagnosed]) -> usize {
    let mut reads = 0;
    let reaches_limit = |group: &&mut Diagnosed| {
        let partitions = group.view.partitions.iter();
        reads += partitions.filter(|view| lacks_time_lag(view)).count();
        reads >= READS_MAX
    };

    let last = groups.iter().position(reaches_limit);
    last.map_or(groups.len(), |index| index + 1)
}

/// Returns whether a partition has lag, and its first unread record has not been requested yet.
fn lacks_time_lag(partition: &PartitionView) -> bool {
    partition.has_lag() && partition.time_lag_ms.is_none() && partition.time_lag_error.is_none()
}
