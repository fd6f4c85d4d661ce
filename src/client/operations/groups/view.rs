//! Description of a group with its members, offsets and lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::groups::GroupOffsets;
use ottla_client::time::now_ms;
use ottla_client::{
    ApiError, Client, ClientError, Group, GroupKind, GroupMember, Topic, topic_names,
};
use serde::Serialize;
use tokio::time::sleep;

use super::leaders::{self, Ends, FailedBrokers};
use super::{Filter, RESPONSE_TIMEOUT, find, kind_name};
use crate::OperationError;

/// Number of retries while the leader of a partition changes, and the time between them.
const LEADER_RETRIES: usize = 10;
const LEADER_BACKOFF: Duration = Duration::from_millis(100);

/// Description of a group, with the offsets, lag and assigned member of each partition.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupView {
    pub group: String,
    pub r#type: String,
    /// Protocol type, such as `consumer` or `connect`. Empty if the group only stores offsets.
    pub protocol: String,
    pub state: &'static str,
    pub coordinator: String,
    pub coordinator_id: i32,
    pub assignor: String,
    /// Time of this description, in milliseconds since the epoch.
    pub time_ms: i64,
    /// Sum over all partitions. `None` if the lag of a partition is unknown; see
    /// [`Self::known_lag`].
    pub lag: Option<i64>,
    /// Largest lag in time of the partitions with a committed offset. `None` if one of them is
    /// unknown.
    pub time_lag_ms: Option<i64>,
    /// Shortest known time until retention may delete an unread record.
    pub expires_in_ms: Option<i64>,
    pub members: Vec<MemberView>,
    /// In order of topic and index.
    pub partitions: Vec<PartitionView>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct MemberView {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub partitions: usize,
}

/// Position of a group in a partition. [`RecordReader`](super::RecordReader) sets the fields from
/// `time_lag_ms` on for the partitions with lag.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct PartitionView {
    pub topic: String,
    pub partition: i32,
    pub leader: Option<i32>,
    /// Offset of the next record that the group reads.
    pub offset: Option<i64>,
    pub end: Option<i64>,
    /// Number of offsets from `offset` to `end`, or the unacknowledged records of a share group.
    pub lag: Option<i64>,
    /// Reason why `lag` is `None`.
    pub lag_error: Option<String>,
    /// Id of the member that is assigned the partition. `None` unless there is exactly one.
    pub member: Option<String>,
    /// Age of the first unread record according to its timestamp. 0 if the group has read
    /// everything.
    pub time_lag_ms: Option<i64>,
    /// Reason why `time_lag_ms` is `None` although the lag is known.
    pub time_lag_error: Option<String>,
    /// Offset of the first unread record. It is after `offset` if transaction markers or deleted
    /// records are in between.
    pub first_unread: Option<i64>,
    /// Number of unread offsets that are before the log start offset.
    pub deleted: Option<i64>,
    /// When retention may delete the first unread record.
    pub expiry: Option<Expiry>,
    /// Reason why `expiry` is `None` although the first unread record has a known age.
    pub expiry_error: Option<String>,
    /// Whether `retention.bytes` can delete the first unread record before its `expiry`.
    pub has_size_limit: bool,
    /// Whether the topic is known to be compacted, so that there may be far fewer unread records
    /// than `lag`.
    pub is_compacted: bool,
    /// Set if the group has read everything before this transaction, and nothing of it.
    pub open_transaction: Option<OpenTransaction>,
    /// Time with lag and without a new committed offset, as far as the coordinator has observed
    /// it. Set by [`diagnose`](super::diagnose).
    pub stalled_ms: Option<i64>,
}

/// Effect of `retention.ms` on a record. `retention.bytes` and compaction can delete the record
/// earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// Time until the record is older than `retention.ms`, or 0 if it already is. The broker
    /// deletes it once that is true for its whole segment.
    InMs(i64),
    NoTimeLimit,
}

/// The open transaction at the last stable offset of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct OpenTransaction {
    pub first_offset: i64,
    /// `None` if the user may not read the topic.
    pub producer_id: Option<i64>,
    /// `None` if the user may not describe the id, a broker does not respond, or no coordinator
    /// knows the producer.
    pub transactional_id: Option<String>,
    /// Whether a coordinator lists the transaction, and will therefore end it. `None` if a request
    /// has failed.
    pub is_ongoing: Option<bool>,
}

/// Describes a group of any type with its members and its lag in offsets. Reads no records.
///
/// A leader that does not respond within [`RESPONSE_TIMEOUT`] is not an error; the lag of its
/// partitions is unknown.
pub async fn describe(client: &Client, id: &str) -> Result<GroupView, OperationError> {
    describe_visible(client, id, &|_| true).await
}

/// Like [`describe`], for a client with more permissions than its user. Hides the topics that
/// `may_describe` rejects, as a broker would for that user.
pub async fn describe_visible(
    client: &Client,
    id: &str,
    may_describe: Filter<'_>,
) -> Result<GroupView, OperationError> {
    let mut group = find(client, id).await?;
    let mut offsets = match group.kind {
        GroupKind::Share => GroupOffsets::Share(client.share_offsets(id).await?),
        _ => GroupOffsets::Committed(client.group_offsets(id).await?),
    };
    hide_topics(&mut group, &mut offsets, may_describe)?;

    let partitions = partitions_of(&group, &offsets);
    let mut failed = FailedBrokers::new();
    let mut retries = 0;
    loop {
        let topics = topics_of(client, &partitions).await?;
        let ends = leaders::ends(
            client,
            &topics,
            partitions.clone(),
            RESPONSE_TIMEOUT,
            &mut failed,
        )
        .await;

        if retries == LEADER_RETRIES || !has_changing_leader(&ends) {
            return Ok(GroupView::new(group, &offsets, &ends, now_ms()));
        }

        retries += 1;
        sleep(LEADER_BACKOFF).await;
    }
}

/// Removes the topics that `may_describe` rejects. Like the describe APIs, fails if such a topic is
/// assigned to a member of a group that is not a classic group.
pub(super) fn hide_topics(
    group: &mut Group,
    offsets: &mut GroupOffsets,
    may_describe: Filter<'_>,
) -> Result<(), ApiError> {
    let partitions = partitions_of(group, offsets);
    let mut hidden: BTreeSet<&str> = partitions
        .iter()
        .map(|partition| &*partition.topic)
        .collect();
    hidden.retain(|topic| !may_describe(topic));

    let is_visible = |partition: &TopicPartition| !hidden.contains(&*partition.topic);
    for member in &mut group.members {
        if group.kind != GroupKind::Classic && !member.assignment.iter().all(is_visible) {
            return Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, None));
        }
        member.assignment.retain(is_visible);
    }

    match offsets {
        GroupOffsets::Committed(offsets) => offsets.retain(|partition, _| is_visible(partition)),
        GroupOffsets::Share(offsets) => offsets.retain(|partition, _| is_visible(partition)),
    }
    Ok(())
}

/// Returns the metadata of the topics of `partitions`. Omits the topics with errors.
pub(super) async fn topics_of(
    client: &Client,
    partitions: &BTreeSet<TopicPartition>,
) -> Result<Vec<Topic>, ClientError> {
    if partitions.is_empty() {
        return Ok(Vec::new());
    }

    let names = topic_names(partitions);
    let topics = client.retry(|| client.topics(&names)).await?;
    Ok(topics
        .into_iter()
        .filter_map(|(_, topic)| topic.ok())
        .collect())
}

/// Returns whether an end offset is missing because of a leader change, so that a retry can
/// succeed.
fn has_changing_leader(ends: &Ends) -> bool {
    ends.values()
        .filter_map(|end| end.offset.as_ref().err())
        .any(|error| {
            matches!(
                error.code,
                ErrorCode::NotLeaderOrFollower | ErrorCode::OffsetNotAvailable
            )
        })
}

/// Returns the partitions that are assigned to a member or have an offset.
pub(super) fn partitions_of(group: &Group, offsets: &GroupOffsets) -> BTreeSet<TopicPartition> {
    let assigned = group.members.iter().flat_map(|member| &member.assignment);
    match offsets {
        GroupOffsets::Committed(offsets) => assigned.chain(offsets.keys()).cloned().collect(),
        GroupOffsets::Share(offsets) => assigned.chain(offsets.keys()).cloned().collect(),
    }
}

/// Returns the id of the member that reads each assigned partition. It is `None` if several members
/// do, which is possible in a share group.
fn sole_readers(group: &Group) -> BTreeMap<&TopicPartition, Option<&String>> {
    let mut readers = BTreeMap::new();
    for member in &group.members {
        for partition in &member.assignment {
            readers
                .entry(partition)
                .and_modify(|id| *id = None)
                .or_insert(Some(&member.id));
        }
    }
    readers
}

impl GroupView {
    pub(super) fn new(group: Group, offsets: &GroupOffsets, ends: &Ends, time_ms: i64) -> Self {
        let readers = sole_readers(&group);
        let mut partitions = Vec::new();
        for partition in partitions_of(&group, offsets) {
            let member = readers.get(&partition).copied().flatten().cloned();
            partitions.push(PartitionView::new(&partition, offsets, ends, member));
        }

        let coordinator = &group.coordinator;
        let mut view = Self {
            group: group.id,
            r#type: kind_name(group.kind),
            protocol: group.protocol,
            state: group.state.name(),
            coordinator: format!("{} (broker {})", coordinator.address, coordinator.id),
            coordinator_id: coordinator.id,
            assignor: group.assignor,
            time_ms,
            members: group.members.into_iter().map(member_view).collect(),
            partitions,
            ..Self::default()
        };
        view.update_totals();
        view
    }

    /// Returns the topics that are assigned to a member or have an offset.
    pub fn topics(&self) -> BTreeSet<&str> {
        self.partitions
            .iter()
            .map(|partition| &*partition.topic)
            .collect()
    }

    /// Returns the sum over the partitions whose lag is known, or `None` if there are none.
    pub fn known_lag(&self) -> Option<i64> {
        let lags = self.partitions.iter().filter_map(|partition| partition.lag);
        lags.reduce(i64::saturating_add)
    }

    /// Returns the sum over the partitions with a committed offset, or `None` if the lag of one of
    /// them is unknown. The lag of the others depends on the consumers' `auto.offset.reset`.
    pub fn committed_lag(&self) -> Option<i64> {
        // A partition with an end offset but no lag only lacks a committed offset.
        let is_known =
            |partition: &PartitionView| partition.lag.is_some() || partition.end.is_some();
        if !self.partitions.iter().all(is_known) {
            return None;
        }
        self.known_lag()
    }

    /// Returns whether `retention.bytes` can delete an unread record before `expires_in_ms`.
    pub fn has_size_limit(&self) -> bool {
        self.partitions
            .iter()
            .any(|partition| partition.has_size_limit)
    }

    /// Returns whether the lag includes offsets that compaction may have removed.
    pub fn has_compacted_lag(&self) -> bool {
        self.partitions
            .iter()
            .any(|partition| partition.is_compacted && partition.has_lag())
    }

    /// Removes partitions and corrects the totals.
    pub fn retain_partitions(&mut self, keep: impl FnMut(&PartitionView) -> bool) {
        self.partitions.retain(keep);
        self.update_totals();
    }

    /// Derives `lag`, `time_lag_ms` and `expires_in_ms` from the partitions.
    pub(super) fn update_totals(&mut self) {
        let is_complete = self
            .partitions
            .iter()
            .all(|partition| partition.lag.is_some());
        self.lag = if is_complete { self.known_lag() } else { None };

        // The result is `None` if the lag in time of one of the partitions is unknown.
        let time_lags: Option<Vec<i64>> = self
            .partitions
            .iter()
            .filter(|partition| partition.offset.is_some())
            .map(|partition| partition.time_lag_ms)
            .collect();
        self.time_lag_ms = time_lags.and_then(|time_lags| time_lags.into_iter().max());

        let expiries = self
            .partitions
            .iter()
            .filter_map(|partition| match partition.expiry? {
                Expiry::InMs(time_ms) => Some(time_ms),
                Expiry::NoTimeLimit => None,
            });
        self.expires_in_ms = expiries.min();
    }
}

/// The position of a group in one partition, as its coordinator reports it.
#[derive(Default)]
struct ReportedPosition<'a> {
    /// The committed offset, or the start offset of a share group.
    offset: Option<i64>,
    /// Only the coordinator of a share group reports the lag itself.
    share_lag: Option<i64>,
    error: Option<&'a ApiError>,
}

impl<'a> ReportedPosition<'a> {
    fn of(name: &TopicPartition, offsets: &'a GroupOffsets) -> Self {
        match offsets {
            GroupOffsets::Committed(offsets) => Self {
                offset: offsets.get(name).map(|committed| committed.offset),
                ..Self::default()
            },
            GroupOffsets::Share(offsets) => match offsets.get(name) {
                Some(Ok(share)) => Self {
                    offset: share.start,
                    share_lag: share.lag,
                    error: None,
                },
                Some(Err(error)) => Self {
                    error: Some(error),
                    ..Self::default()
                },
                None => Self::default(),
            },
        }
    }
}

impl PartitionView {
    fn new(
        name: &TopicPartition,
        offsets: &GroupOffsets,
        ends: &Ends,
        member: Option<String>,
    ) -> Self {
        let position = ReportedPosition::of(name, offsets);
        let offset = position.offset;

        let log_end = ends.get(name);
        let end_result = log_end.map(|log_end| &log_end.offset);
        let end = end_result.and_then(|result| result.as_ref().ok()).copied();
        let end_error = end_result.and_then(|result| result.as_ref().err());

        // Clients can commit offsets after the end.
        let lag = position.share_lag.or_else(|| Some((end? - offset?).max(0)));
        let lag_error = match (lag, position.error.or(end_error)) {
            (Some(_), _) => None,
            (None, Some(error)) => Some(error.to_string()),
            (None, None) => Some("no committed offset".to_owned()),
        };

        Self {
            topic: name.topic.to_string(),
            partition: name.partition,
            leader: log_end.and_then(|log_end| log_end.leader),
            offset,
            end,
            lag,
            lag_error,
            member,
            time_lag_ms: (lag == Some(0)).then_some(0),
            ..Self::default()
        }
    }

    pub fn name(&self) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), self.partition)
    }

    pub fn has_lag(&self) -> bool {
        self.lag.is_some_and(|lag| lag > 0)
    }
}

fn member_view(member: GroupMember) -> MemberView {
    MemberView {
        partitions: member.assignment.len(),
        id: member.id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.host.trim_start_matches('/').to_owned(),
    }
}
