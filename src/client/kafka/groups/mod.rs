//! Lists, describes and deletes groups of all types, and removes their members.
//!
//! `offsets` reads and writes committed offsets, and `reset` computes new offsets for
//! `--reset-offsets`. `share` and [`streams`] contain the requests for share groups and streams
//! groups. `coordinator` reads all groups of a broker.

mod coordinator;
mod offsets;
mod reset;
mod share;
pub mod streams;

use std::collections::BTreeMap;

use futures::future::try_join_all;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DeleteGroupsRequest, DescribeGroupsRequest, GroupId,
    LeaveGroupRequest, ListGroupsRequest, list_groups_response,
};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_peers::PeerError;
use ottla_wire::PeerRequest;

use crate::cluster::Retries;
use crate::{ApiError, Client, ClientError, CoordinatorKind, Node, check, text};
pub use coordinator::{CoordinatedGroup, GroupOffsets};
pub use offsets::{CommittedOffsets, OffsetAndEpoch};
pub(crate) use offsets::{FetchOffsets, NO_LEADER_EPOCH, commit_request, fetched_offsets};
pub use reset::{Adjustment, GroupPosition, NewOffset, NewOffsets};
pub use share::ShareOffset;

/// Result for each group of a request.
pub type GroupResults<T> = BTreeMap<String, Result<T, ApiError>>;

/// Type of a group, which determines its rebalance protocol and the API that describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupKind {
    Classic,
    Consumer,
    Share,
    Streams,
}

/// State of a group. Each type of group uses only some of the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    Unknown,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
    /// The group does not exist, or is being removed.
    Dead,
    Empty,
    Assigning,
    Reconciling,
    /// A topic that a streams group needs is missing.
    NotReady,
}

/// A group in a ListGroups response.
#[derive(Clone, Debug)]
pub struct ListedGroup {
    pub id: String,
    /// `None` on brokers before Kafka 3.8.
    pub kind: Option<GroupKind>,
    /// Protocol type, such as `consumer` or `connect`. Empty if the group only stores offsets.
    pub protocol: String,
    /// `None` on brokers before Kafka 2.6.
    pub state: Option<GroupState>,
}

/// Description of a group of any type.
#[derive(Clone, Debug)]
pub struct Group {
    pub id: String,
    pub kind: GroupKind,
    pub protocol: String,
    pub state: GroupState,
    /// Name of the assignor; empty while a classic group has none.
    pub assignor: String,
    pub coordinator: Node,
    /// Epochs of the group and of its target assignment. Classic groups have none.
    pub epoch: Option<i32>,
    pub assignment_epoch: Option<i32>,
    pub members: Vec<GroupMember>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupMember {
    pub id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub epoch: Option<i32>,
    pub assignment: Vec<TopicPartition>,
    /// Partitions that the member will have after the rebalance. `None` for classic groups and
    /// share groups.
    pub target: Option<Vec<TopicPartition>>,
    /// Whether the member uses the consumer protocol, if the broker reports it.
    pub is_upgraded: Option<bool>,
}

impl GroupKind {
    pub const ALL: [Self; 4] = [Self::Classic, Self::Consumer, Self::Share, Self::Streams];

    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "Classic",
            Self::Consumer => "Consumer",
            Self::Share => "Share",
            Self::Streams => "Streams",
        }
    }

    /// Parses a type name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.name().eq_ignore_ascii_case(name))
    }
}

impl GroupState {
    const NAMES: [(Self, &str); 9] = [
        (Self::Unknown, "Unknown"),
        (Self::PreparingRebalance, "PreparingRebalance"),
        (Self::CompletingRebalance, "CompletingRebalance"),
        (Self::Stable, "Stable"),
        (Self::Dead, "Dead"),
        (Self::Empty, "Empty"),
        (Self::Assigning, "Assigning"),
        (Self::Reconciling, "Reconciling"),
        (Self::NotReady, "NotReady"),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES
            .iter()
            .find(|(state, _)| *state == self)
            .map_or("Unknown", |(_, name)| name)
    }

    /// Parses a state name, ignoring case. Unknown names become [`GroupState::Unknown`].
    pub fn parse(name: &str) -> Self {
        Self::NAMES
            .iter()
            .find(|(_, state_name)| state_name.eq_ignore_ascii_case(name))
            .map_or(Self::Unknown, |(state, _)| *state)
    }

    /// Returns whether the group has no members, so that its offsets can be changed.
    pub fn is_inactive(self) -> bool {
        matches!(self, Self::Empty | Self::Dead)
    }
}

impl Client {
    /// Returns the groups of all coordinators in order of their ids.
    pub async fn list_groups(&self) -> Result<Vec<ListedGroup>, ClientError> {
        self.retry(|| async {
            let cluster = self.refresh().await?;
            let request = ListGroupsRequest::default();
            let calls = cluster.nodes.keys().map(|id| self.broker(*id, &request));
            let responses = try_join_all(calls).await?;

            // Deduplicate by id: two brokers can list the same group if its coordinator has just
            // changed.
            let mut groups = BTreeMap::new();
            for response in responses {
                check(response.error_code, None)?;
                for listed in response.groups.into_iter().map(listed_group) {
                    groups.insert(listed.id.clone(), listed);
                }
            }
            Ok(groups.into_values().collect())
        })
        .await
    }

    /// Describes classic groups and consumer groups, or returns an error for each group that cannot
    /// be described.
    pub async fn describe_groups(&self, ids: &[&str]) -> Result<GroupResults<Group>, ClientError> {
        self.retry(|| async {
            let mut groups = BTreeMap::new();
            for (node, ids) in self.coordinators(ids).await? {
                groups.extend(self.describe_groups_on(&node, &ids).await?);
            }
            Ok(groups)
        })
        .await
    }

    /// Describes groups of one coordinator whose types are unknown: first as consumer groups, and
    /// the remaining ones as classic groups.
    async fn describe_groups_on(
        &self,
        node: &Node,
        ids: &[String],
    ) -> Result<GroupResults<Group>, ClientError> {
        let mut described = self.describe_consumer_groups(node, ids).await?;

        // A group has no entry if the broker lacks ConsumerGroupDescribe, and so has only classic
        // groups.
        let may_be_classic = |id: &&String| match described.get(*id) {
            Some(Ok(_)) => false,
            Some(Err(error)) => is_other_type(error),
            None => true,
        };
        let remaining: Vec<String> = ids.iter().filter(may_be_classic).cloned().collect();

        for (id, group) in self.describe_classic_groups(node, &remaining).await? {
            // If neither API finds the group, keep the error of ConsumerGroupDescribe,
            // which is more specific.
            let is_missing = group.as_ref().is_err_and(is_other_type);
            if is_missing && described.contains_key(&id) {
                continue;
            }
            described.insert(id, group);
        }
        Ok(described)
    }

    /// Sends ConsumerGroupDescribe to one coordinator. The result is empty if it lacks the API.
    async fn describe_consumer_groups(
        &self,
        node: &Node,
        ids: &[String],
    ) -> Result<GroupResults<Group>, ClientError> {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(group_ids(ids));
        let response = match self.broker(node.id, &request).await {
            Err(ClientError::Peer(PeerError::UnsupportedVersion { .. })) => {
                return Ok(BTreeMap::new());
            }
            response => response?,
        };

        let mut groups = BTreeMap::new();
        for group in response.groups {
            let result = keep_permanent(check(group.error_code, group.error_message.as_ref()))?;
            let id = group.group_id.to_string();
            groups.insert(id, result.map(|()| consumer::group(group, node)));
        }
        Ok(groups)
    }

    /// Sends DescribeGroups to one coordinator.
    async fn describe_classic_groups(
        &self,
        node: &Node,
        ids: &[String],
    ) -> Result<GroupResults<Group>, ClientError> {
        let mut groups = BTreeMap::new();
        if ids.is_empty() {
            return Ok(groups);
        }

        let request = DescribeGroupsRequest::default().with_groups(group_ids(ids));
        for group in self.broker(node.id, &request).await?.groups {
            let result = keep_permanent(check(group.error_code, group.error_message.as_ref()))?;
            let id = group.group_id.to_string();
            groups.insert(id, result.map(|()| classic::group(group, node)));
        }
        Ok(groups)
    }

    /// Deletes groups of any type with their offsets. Returns the result for each group.
    pub async fn delete_groups(&self, ids: &[&str]) -> Result<GroupResults<()>, ClientError> {
        let mut results = GroupResults::new();
        let mut retries = Retries::new(self.settings().api_timeout);
        loop {
            match self.delete_remaining_groups(ids, &mut results).await {
                Ok(()) => return Ok(results),
                Err(error) => self.prepare_retry(&mut retries, error).await?,
            }
        }
    }

    /// Deletes the groups that have no entry in `results`, and adds their final results. A second
    /// deletion of the other groups would fail with GROUP_ID_NOT_FOUND.
    ///
    /// A retriable error of a group fails the call only after all other results are recorded.
    async fn delete_remaining_groups(
        &self,
        ids: &[&str],
        results: &mut GroupResults<()>,
    ) -> Result<(), ClientError> {
        let mut remaining = ids.to_vec();
        remaining.retain(|id| !results.contains_key(*id));

        let mut retriable = None;
        for (node, ids) in self.coordinators(&remaining).await? {
            let request = DeleteGroupsRequest::default().with_groups_names(group_ids(&ids));
            for group in self.broker(node.id, &request).await?.results {
                match check(group.error_code, None) {
                    Err(error) if error.is_temporary() => retriable = Some(error),
                    result => {
                        results.insert(group.group_id.to_string(), result);
                    }
                }
            }
        }

        match retriable {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Removes members from a classic group or a consumer group.
    pub async fn remove_members(
        &self,
        group: &str,
        members: &[&GroupMember],
    ) -> Result<(), ClientError> {
        let members = members.iter().map(|member| {
            let identity = MemberIdentity::default();
            // Static members are identified by their instance id.
            match &member.instance_id {
                Some(instance_id) => identity.with_group_instance_id(Some(text(instance_id))),
                None => identity.with_member_id(text(&member.id)),
            }
        });
        let request = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_members(members.collect());

        self.retry(|| async {
            let response = self.group_coordinator(group, &request).await?;
            check(response.error_code, None)?;

            for member in response.members {
                match check(member.error_code, None) {
                    // The member has left in the meantime.
                    Err(error) if error.code == ErrorCode::UnknownMemberId => {}
                    result => result?,
                }
            }
            Ok(())
        })
        .await
    }

    /// Sends a request to the coordinator of a group.
    pub(crate) async fn group_coordinator<R: PeerRequest>(
        &self,
        group: &str,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let coordinator = self.coordinator(CoordinatorKind::Group, group).await?;
        self.broker(coordinator, request).await
    }

    /// Returns the coordinators of the groups, each with its groups.
    async fn coordinators(&self, ids: &[&str]) -> Result<Vec<(Node, Vec<String>)>, ClientError> {
        let lookups = ids
            .iter()
            .map(|id| self.coordinator(CoordinatorKind::Group, id));
        let coordinators = try_join_all(lookups).await?;

        let mut ids_by_coordinator: BTreeMap<i32, Vec<String>> = BTreeMap::new();
        for (coordinator, id) in coordinators.into_iter().zip(ids) {
            ids_by_coordinator
                .entry(coordinator)
                .or_default()
                .push((*id).to_owned());
        }

        let mut nodes = Vec::new();
        for (coordinator, ids) in ids_by_coordinator {
            let node = self.node(coordinator).await?;
            nodes.push((node, ids));
        }
        Ok(nodes)
    }
}

fn listed_group(group: list_groups_response::ListedGroup) -> ListedGroup {
    let state = match &*group.group_state {
        "" => None,
        name => Some(GroupState::parse(name)),
    };
    ListedGroup {
        id: group.group_id.to_string(),
        kind: GroupKind::parse(&group.group_type),
        protocol: group.protocol_type.to_string(),
        state,
    }
}

/// Returns whether the error means that the group is missing or has another type than the API
/// describes.
fn is_other_type(error: &ApiError) -> bool {
    matches!(
        error.code,
        ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion
    )
}

/// Separates the errors of one group: a retriable error becomes the outer error, so that the
/// request is retried. Any other error remains the result of the group.
fn keep_permanent<T>(result: Result<T, ApiError>) -> Result<Result<T, ApiError>, ClientError> {
    match result {
        Err(error) if error.is_temporary() => Err(error.into()),
        result => Ok(result),
    }
}

fn group_ids(ids: &[String]) -> Vec<GroupId> {
    ids.iter().map(|id| GroupId(text(id.as_str()))).collect()
}

/// Converts ConsumerGroupDescribe responses (KIP-848).
mod consumer {
    use kafka_protocol::messages::consumer_group_describe_response::{
        Assignment, DescribedGroup, Member,
    };

    use super::{Group, GroupKind, GroupMember, GroupState, Node, TopicPartition};
    use crate::non_negative;
    use crate::partitions::topic_partitions;

    /// `member_type` of members that use the consumer protocol. The field is -1 if the broker is
    /// too old to send it.
    const CONSUMER_MEMBER: i8 = 1;

    pub fn group(group: DescribedGroup, node: &Node) -> Group {
        Group {
            id: group.group_id.to_string(),
            kind: GroupKind::Consumer,
            protocol: "consumer".to_owned(),
            state: GroupState::parse(&group.group_state),
            assignor: group.assignor_name.to_string(),
            coordinator: node.clone(),
            epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.into_iter().map(member).collect(),
        }
    }

    fn member(member: Member) -> GroupMember {
        GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            epoch: Some(member.member_epoch),
            assignment: partitions(member.assignment),
            target: Some(partitions(member.target_assignment)),
            is_upgraded: non_negative(member.member_type).map(|kind| kind == CONSUMER_MEMBER),
        }
    }

    fn partitions(assignment: Assignment) -> Vec<TopicPartition> {
        assignment
            .topic_partitions
            .iter()
            .flat_map(|topic| topic_partitions(&topic.topic_name, &topic.partitions))
            .collect()
    }
}

/// Converts DescribeGroups responses. Assignments are opaque bytes to the coordinator, so the
/// client decodes them.
mod classic {
    use bytes::Bytes;
    use kafka_protocol::messages::describe_groups_response::{
        DescribedGroup, DescribedGroupMember,
    };
    use ottla_base::record_schema;
    use ottla_base::schema::{Reader, Schema, SchemaError};

    use super::{Group, GroupKind, GroupMember, GroupState, Node, TopicPartition};
    use crate::partitions::topic_partitions;

    record_schema! {
        struct Assignment: versions 0..=3 {
            assigned_partitions: Vec<AssignedTopic>;
            user_data: Option<Bytes>;
        }

        struct AssignedTopic {
            topic: String;
            partitions: Vec<i32>;
        }
    }

    pub fn group(group: DescribedGroup, node: &Node) -> Group {
        // Other protocol types, such as Kafka Connect's, use different assignment formats.
        let is_consumer = &*group.protocol_type == "consumer";
        let members = group
            .members
            .into_iter()
            .map(|described| member(described, is_consumer));

        Group {
            id: group.group_id.to_string(),
            kind: GroupKind::Classic,
            protocol: group.protocol_type.to_string(),
            state: GroupState::parse(&group.group_state),
            assignor: group.protocol_data.to_string(),
            coordinator: node.clone(),
            epoch: None,
            assignment_epoch: None,
            members: members.collect(),
        }
    }

    fn member(member: DescribedGroupMember, is_consumer: bool) -> GroupMember {
        let assignment = if is_consumer {
            // A member has no assignment before the first rebalance ends.
            partitions(&member.member_assignment).unwrap_or_default()
        } else {
            Vec::new()
        };

        GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.group_instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            assignment,
            ..GroupMember::default()
        }
    }

    fn partitions(bytes: &[u8]) -> Result<Vec<TopicPartition>, SchemaError> {
        let mut reader = Reader::new(bytes);
        // Newer versions only append fields, so they can be decoded as the latest known version.
        let version = reader.i16()?.min(Assignment::VERSION_MAX);
        let assignment = Assignment::decode(&mut reader, version)?;

        let partitions = assignment
            .assigned_partitions
            .iter()
            .flat_map(|topic| topic_partitions(&topic.topic, &topic.partitions));
        Ok(partitions.collect())
    }
}
