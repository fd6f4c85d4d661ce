//! Lists and descriptions of groups of all types, with their lag.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{
    Client, ClientError, CommittedOffsets, Group, GroupKind, GroupMember, GroupState, OffsetAndEpoch,
};
use serde::Serialize;

use crate::OperationError;

#[derive(Debug, Serialize)]
pub struct ListedGroup {
    pub group: String,
    pub r#type: String,
    pub protocol: String,
    pub state: &'static str,
}

/// Description of a group, with the offsets, lag and assigned member of each partition.
#[derive(Debug, Serialize)]
pub struct GroupView {
    pub group: String,
    pub r#type: String,
    pub state: &'static str,
    pub coordinator: String,
    pub assignor: String,
    /// Sum over all partitions. `None` if a partition has no committed offset.
    pub lag: Option<i64>,
    pub members: Vec<MemberView>,
    pub partitions: Vec<PartitionView>,
}

#[derive(Debug, Serialize)]
pub struct MemberView {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub partitions: usize,
}

#[derive(Debug, Serialize)]
pub struct PartitionView {
    pub topic: String,
    pub partition: i32,
    /// Offset of the next record that the group reads.
    pub offset: Option<i64>,
    pub end: Option<i64>,
    pub lag: Option<i64>,
    /// Id of the member that is assigned the partition. `None` unless there is exactly one.
    pub member: Option<String>,
}

/// Lists the groups, optionally only those of a type or in a state.
pub async fn list(
    client: &Client,
    kind: Option<GroupKind>,
    state: Option<GroupState>,
) -> Result<Vec<ListedGroup>, ClientError> {
    let groups = client.list_groups().await?.into_iter().filter(|group| {
        // Brokers that do not report the type only have classic groups.
        let found = group.kind.unwrap_or(GroupKind::Classic);
        kind.is_none_or(|expected| found == expected) && state.is_none_or(|state| group.state == Some(state))
    });
    let groups = groups.map(|group| ListedGroup {
        group: group.id,
        r#type: kind_name(group.kind.unwrap_or(GroupKind::Classic)),
        protocol: group.protocol,
        state: group.state.map_or("Unknown", GroupState::name),
    });
    Ok(groups.collect())
}

fn kind_name(kind: GroupKind) -> String {
    kind.name().to_lowercase()
}

/// Finds a group of any type.
pub async fn find(client: &Client, id: &str) -> Result<Group, OperationError> {
    match client.describe_groups(&[id]).await?.remove(id) {
        Some(Ok(group)) if group.state != GroupState::Dead => return Ok(group),
        Some(Err(error)) if error.code != ErrorCode::GroupIdNotFound => return Err(error.into()),
        _ => {}
    }
    // Errors are ignored, because brokers without support for share groups or streams groups reject these requests.
    if let Ok(mut groups) = client.describe_share_groups(&[id]).await
        && let Some(Ok(group)) = groups.remove(id)
    {
        return Ok(group);
    }
    if let Ok(group) = client.describe_streams_group(id).await {
        return Ok(group.as_group());
    }
    Err(OperationError::UnknownGroup(id.to_owned()))
}

/// Fails if a group has members, because its offsets cannot be changed then.
pub fn check_empty(group: &Group) -> Result<(), OperationError> {
    match group.members.len() {
        0 => Ok(()),
        members => Err(OperationError::GroupHasMembers {
            id: group.id.clone(),
            members,
        }),
    }
}

/// Returns the committed offsets of a group, or the start offsets of a share group.
pub async fn offsets(client: &Client, group: &str, is_share: bool) -> Result<CommittedOffsets, ClientError> {
    if !is_share {
        return client.group_offsets(group).await;
    }
    let offsets = client.share_offsets(group).await?.into_iter();
    let offsets = offsets.filter_map(|(partition, offset)| {
        let offset = offset.ok()?;
        let committed = OffsetAndEpoch {
            offset: offset.start?,
            leader_epoch: offset.leader_epoch,
        };
        Some((partition, committed))
    });
    Ok(offsets.collect())
}

/// Committed offset and lag of each partition.
type Positions = BTreeMap<TopicPartition, (Option<i64>, Option<i64>)>;

/// Describes a group of any type with its members and its lag.
pub async fn describe(client: &Client, id: &str) -> Result<GroupView, OperationError> {
    let group = find(client, id).await?;
    let assigned = group
        .members
        .iter()
        .flat_map(|member| member.assignment.iter().cloned());
    let mut partitions: BTreeSet<TopicPartition> = assigned.collect();
    let positions: Positions = if group.kind == GroupKind::Share {
        let offsets = client.share_offsets(&group.id).await?.into_iter();
        let offsets = offsets.filter_map(|(partition, offset)| Some((partition, offset.ok()?)));
        offsets
            .map(|(partition, offset)| (partition, (offset.start, offset.lag)))
            .collect()
    } else {
        let committed = client.group_offsets(&group.id).await?.into_iter();
        committed
            .map(|(partition, committed)| (partition, (Some(committed.offset), None)))
            .collect()
    };
    partitions.extend(positions.keys().cloned());
    let ends = client.end_offsets(&partitions).await?;
    let member = |partition: &TopicPartition| {
        let members = group.members.iter();
        // Several members of a share group can read the same partition.
        let mut readers = members.filter(|member| member.assignment.contains(partition));
        let first = readers.next()?;
        readers.next().is_none().then(|| first.id.clone())
    };
    let partitions = partitions.iter().map(|partition| {
        let (offset, lag) = positions.get(partition).copied().unwrap_or_default();
        let end = ends.get(partition).copied();
        PartitionView {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            offset,
            end,
            lag: lag.or_else(|| Some(end? - offset?)),
            member: member(partition),
        }
    });
    let partitions: Vec<PartitionView> = partitions.collect();
    let address = &group.coordinator.address;
    Ok(GroupView {
        r#type: kind_name(group.kind),
        state: group.state.name(),
        coordinator: format!("{address} (broker {})", group.coordinator.id),
        assignor: group.assignor,
        lag: partitions
            .iter()
            .map(|partition| partition.lag)
            .sum::<Option<i64>>()
            .filter(|_| !partitions.is_empty()),
        members: group.members.into_iter().map(member_view).collect(),
        partitions,
        group: group.id,
    })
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
