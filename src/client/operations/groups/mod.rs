//! Lists and descriptions of groups of all types, with their lag and a verdict.
//!
//! The *verdict* says whether a group keeps up with its topics, and if not, why. Besides the
//! offsets, it uses the *facts* that only Ottla's brokers report as [`Observations`].
//!
//! ```text
//! describe (one group) | overview (all groups) -> add_time_lag -> diagnose, with facts
//!          offsets and members                    reads records    sends no requests
//! ```
//!
//! A [`Survey`] takes these steps for all groups.

mod all;
mod explanation;
mod facts;
mod first_records;
mod leaders;
mod observations;
mod survey;
mod time_lag;
mod verdict;
mod view;
#[cfg(test)]
mod workload_tests;

use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_client::{
    Client, ClientError, CommittedOffsets, Group, GroupKind, GroupState, OffsetAndEpoch,
};
use serde::Serialize;

use crate::OperationError;
pub use all::{FailedBroker, FailedGroup, Overview, Scope, list_responding, overview, overview_of};
pub use explanation::duration_text;
pub use facts::{AllowedDelay, Facts, Throttle, Trend};
pub use first_records::FirstRecords;
pub use observations::Observations;
pub use survey::{Diagnosed, Survey, refine};
pub use time_lag::RecordReader;
pub use verdict::{Diagnosis, Verdict, diagnose};
pub use view::{
    Expiry, GroupView, MemberView, OpenTransaction, PartitionView, describe, describe_visible,
};

/// Default time for a broker to respond, after which its part of a result is reported as unknown.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects groups or topics by name.
pub type Filter<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// A group as ListGroups reports it.
#[derive(Debug, Serialize)]
pub struct ListedGroup {
    pub group: String,
    pub r#type: String,
    pub protocol: String,
    pub state: &'static str,
}

impl From<ottla_client::ListedGroup> for ListedGroup {
    fn from(group: ottla_client::ListedGroup) -> Self {
        Self {
            group: group.id,
            r#type: kind_name(group.kind.unwrap_or(GroupKind::Classic)),
            protocol: group.protocol,
            state: group.state.map_or("Unknown", GroupState::name),
        }
    }
}

/// Lists the groups, optionally only those of a type or in a state.
pub async fn list(
    client: &Client,
    kind: Option<GroupKind>,
    state: Option<GroupState>,
) -> Result<Vec<ListedGroup>, ClientError> {
    let is_selected = |group: &ottla_client::ListedGroup| {
        // Brokers that do not report the type only have classic groups.
        let actual_kind = group.kind.unwrap_or(GroupKind::Classic);
        kind.is_none_or(|kind| actual_kind == kind)
            && state.is_none_or(|state| group.state == Some(state))
    };

    let groups = client.list_groups().await?;
    Ok(groups
        .into_iter()
        .filter(is_selected)
        .map(ListedGroup::from)
        .collect())
}

fn kind_name(kind: GroupKind) -> String {
    kind.name().to_lowercase()
}

/// Finds a group of any type. Share groups and streams groups have their own describe requests,
/// which are tried in turn.
pub async fn find(client: &Client, id: &str) -> Result<Group, OperationError> {
    // Depending on its version, a broker reports a group of such a type as `Dead`
    // or with GROUP_ID_NOT_FOUND.
    match client.describe_groups(&[id]).await?.remove(id) {
        Some(Ok(group)) if group.state != GroupState::Dead => return Ok(group),
        Some(Err(error)) if error.code != ErrorCode::GroupIdNotFound => return Err(error.into()),
        _ => {}
    }

    // A denial shows that the group exists, but reads a topic that the user may not describe. Other
    // errors are ignored, because brokers without support for share groups or streams groups reject
    // these requests.
    let denied = ErrorCode::TopicAuthorizationFailed;
    let mut share_groups = client
        .describe_share_groups(&[id])
        .await
        .unwrap_or_default();
    match share_groups.remove(id) {
        Some(Ok(group)) => return Ok(group),
        Some(Err(error)) if error.code == denied => return Err(error.into()),
        _ => {}
    }

    match client.describe_streams_group(id).await {
        Ok(group) => Ok(group.as_group()),
        Err(error) if error.code() == Some(denied) => Err(error.into()),
        Err(_) => Err(OperationError::UnknownGroup(id.to_owned())),
    }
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
pub async fn offsets(
    client: &Client,
    group: &str,
    is_share: bool,
) -> Result<CommittedOffsets, ClientError> {
    if !is_share {
        return client.group_offsets(group).await;
    }

    let mut offsets = CommittedOffsets::new();
    for (partition, result) in client.share_offsets(group).await? {
        if let Ok(share_offset) = result
            && let Some(start) = share_offset.start
        {
            let committed = OffsetAndEpoch {
                offset: start,
                leader_epoch: share_offset.leader_epoch,
            };
            offsets.insert(partition, committed);
        }
    }
    Ok(offsets)
}
