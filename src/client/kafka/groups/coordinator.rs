//! Reads all groups of one coordinator with their members and offsets.
//!
//! The groups are listed, then described, and then their offsets are fetched. Each step sends one
//! request for all groups that use the same API, instead of one for each group.

use std::collections::BTreeMap;

use kafka_protocol::messages::ListGroupsRequest;
use ottla_base::ErrorCode;

use super::{
    CommittedOffsets, Group, GroupKind, GroupResults, ListedGroup, ShareOffset, listed_group,
};
use crate::cluster::Retries;
use crate::{ApiError, Client, ClientError, Node, PartitionResults, check};

/// Position of a group in its partitions.
#[derive(Clone, Debug)]
pub enum GroupOffsets {
    Committed(CommittedOffsets),
    Share(PartitionResults<ShareOffset>),
}

/// A group in the result of [`Client::groups_of_coordinator`].
#[derive(Clone, Debug)]
pub struct CoordinatedGroup {
    pub listed: ListedGroup,
    /// An error if the user may list the group but not describe it, or if the group has just been
    /// deleted.
    pub details: Result<(Group, GroupOffsets), ApiError>,
}

impl Client {
    /// Lists the groups of all types that a broker coordinates. Does not retry.
    pub async fn list_groups_on(&self, broker: i32) -> Result<Vec<ListedGroup>, ClientError> {
        let response = self.broker(broker, &ListGroupsRequest::default()).await?;
        check(response.error_code, None)?;
        Ok(response.groups.into_iter().map(listed_group).collect())
    }

    /// Returns the groups of all types that a broker coordinates and whose id `is_wanted`, with
    /// their members and offsets.
    ///
    /// Retries while the coordinator is loading, but not if the broker is unreachable.
    pub async fn groups_of_coordinator(
        &self,
        node: &Node,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<CoordinatedGroup>, ClientError> {
        let mut retries = Retries::new(self.settings().api_timeout);
        loop {
            match self.groups_of_coordinator_once(node, is_wanted).await {
                Ok(groups) => return Ok(groups),
                // An error without a code, such as a failed connection, is not retried.
                Err(error) if error.code().is_none() => return Err(error),
                Err(error) => self.prepare_retry(&mut retries, error).await?,
            }
        }
    }

    async fn groups_of_coordinator_once(
        &self,
        node: &Node,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<CoordinatedGroup>, ClientError> {
        let mut listed = self.list_groups_on(node.id).await?;
        listed.retain(|group| is_wanted(&group.id));
        let mut described = self.describe_listed_groups(node, &listed).await?;

        // Only groups that the user may describe are requested, because one denied group fails the
        // whole OffsetFetch call.
        let mut share_ids = Vec::new();
        let mut other_ids = Vec::new();
        for description in described.values() {
            let Ok(group) = description else {
                continue;
            };
            match group.kind {
                GroupKind::Share => share_ids.push(group.id.clone()),
                _ => other_ids.push(group.id.clone()),
            }
        }
        let (mut share, mut committed) = tokio::try_join!(
            self.share_offsets_on(node.id, &share_ids),
            self.committed_offsets_on(node.id, &other_ids),
        )?;

        let mut groups = Vec::with_capacity(listed.len());
        for listed in listed {
            let details = take_details(&listed.id, &mut described, &mut share, &mut committed);
            groups.push(CoordinatedGroup { listed, details });
        }
        Ok(groups)
    }

    /// Describes each group with the API for its type.
    async fn describe_listed_groups(
        &self,
        node: &Node,
        listed: &[ListedGroup],
    ) -> Result<GroupResults<Group>, ClientError> {
        let mut ids_by_kind: BTreeMap<GroupKind, Vec<String>> = BTreeMap::new();
        for group in listed {
            // Brokers that do not report the type only have classic groups.
            let kind = group.kind.unwrap_or(GroupKind::Classic);
            ids_by_kind.entry(kind).or_default().push(group.id.clone());
        }

        let mut described = GroupResults::new();
        for (kind, ids) in ids_by_kind {
            let groups = match kind {
                GroupKind::Classic => self.describe_classic_groups(node, &ids).await?,
                GroupKind::Consumer => self.describe_consumer_groups(node, &ids).await?,
                GroupKind::Share => self.describe_share_groups_on(node, &ids).await?,
                GroupKind::Streams => self.describe_streams_groups_on(node, &ids).await?,
            };
            described.extend(groups);
        }
        Ok(described)
    }
}

/// Removes the description and the offsets of one group from the results of the requests. Fails if
/// a response omits the group, or has an error for it.
fn take_details(
    id: &str,
    described: &mut GroupResults<Group>,
    share: &mut GroupResults<PartitionResults<ShareOffset>>,
    committed: &mut BTreeMap<String, CommittedOffsets>,
) -> Result<(Group, GroupOffsets), ApiError> {
    let missing = || ApiError::new(ErrorCode::GroupIdNotFound, None);

    let description = described.remove(id).ok_or_else(missing)?;
    let group = description?;

    let offsets = if group.kind == GroupKind::Share {
        let offsets = share.remove(id).ok_or_else(missing)?;
        GroupOffsets::Share(offsets?)
    } else {
        GroupOffsets::Committed(committed.remove(id).ok_or_else(missing)?)
    };
    Ok((group, offsets))
}
