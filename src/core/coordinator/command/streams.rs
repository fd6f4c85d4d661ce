//! Commands and responses for Kafka Streams groups (KIP-1071).
//!
//! The coordinator assigns *tasks* to the members, in the role active, standby or warm-up. An
//! *endpoint* is the address at which a member serves interactive queries. Its information is
//! versioned by the *endpoint epoch*, so that a response only includes it after a change.

use std::collections::BTreeMap;

use super::{HeartbeatError, TIMEOUT_UNCHANGED, invalid_request};
use crate::modern_group::{JOIN_EPOCH, LEAVE_STATIC_EPOCH};
use crate::records::{
    InternalTopic, KeyValue, StreamsGroupTopologyValue, Subtopology, UserEndpoint,
};
use crate::streams::task_offsets::ReportedOffsets;
use crate::streams::tasks::{TaskId, TaskSets};

/// StreamsGroupHeartbeat request. Omitted fields have not changed since the last heartbeat.
#[derive(Clone, Debug)]
pub struct StreamsHeartbeat {
    pub group_id: String,
    pub member_id: String,
    /// 0 to join, -1 to leave, -2 for a static member to leave temporarily.
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    /// Epoch of the endpoint information that the member last received.
    pub endpoint_epoch: i32,

    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,

    /// -1 if unchanged.
    pub rebalance_timeout_ms: i32,
    /// Sent when the member joins.
    pub topology: Option<StreamsGroupTopologyValue>,
    /// The tasks that the member owns.
    pub owned: Option<TaskSets>,
    pub process_id: Option<String>,
    pub user_endpoint: Option<UserEndpoint>,
    pub client_tags: Option<BTreeMap<String, String>>,

    /// Sum of the changelog offsets of each task for which the member has local state.
    pub task_offsets: Option<Vec<(TaskId, i64)>>,
    /// Sum of the changelog end offsets of each task.
    pub task_end_offsets: Option<Vec<(TaskId, i64)>>,

    /// The member requests a shutdown of the whole application.
    pub shutdown_application: bool,
}

impl StreamsHeartbeat {
    /// Checks the parts of a heartbeat that do not depend on the group.
    pub fn validate(&self) -> Result<(), HeartbeatError> {
        HeartbeatError::check_ids(
            &self.member_id,
            &self.group_id,
            self.instance_id.as_deref(),
            self.rack_id.as_deref(),
        )?;

        match self.member_epoch {
            JOIN_EPOCH => self.validate_join(),
            epoch if epoch < LEAVE_STATIC_EPOCH => invalid_request(&format!(
                "MemberEpoch is {epoch}, but must be greater than or equal to -2."
            )),
            LEAVE_STATIC_EPOCH if self.instance_id.is_none() => {
                invalid_request("InstanceId can't be null.")
            }
            _ if self.topology.is_some() => {
                invalid_request("Topology can only be provided when (re-)joining.")
            }
            _ => Ok(()),
        }
    }

    /// Checks that a joining member sends its complete state and owns no tasks.
    fn validate_join(&self) -> Result<(), HeartbeatError> {
        if self.rebalance_timeout_ms == TIMEOUT_UNCHANGED {
            return invalid_request("RebalanceTimeoutMs must be provided in first request.");
        }

        let owns_nothing = self.owned.as_ref().is_some_and(TaskSets::is_empty);
        if !owns_nothing {
            // The message names the first list that is missing or not empty.
            let role = match &self.owned {
                Some(owned) if owned.active.is_empty() && owned.standby.is_empty() => "Warmup",
                Some(owned) if owned.active.is_empty() => "Standby",
                _ => "Active",
            };
            return invalid_request(&format!("{role}Tasks must be empty when (re-)joining."));
        }

        match &self.topology {
            Some(topology) => crate::streams::check_topology(topology),
            None => invalid_request("Topology must be non-null when (re-)joining."),
        }
    }
}

/// StreamsGroupHeartbeat response.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsHeartbeatResponse {
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    pub task_offset_interval_ms: i32,
    pub acceptable_recovery_lag: i64,
    pub status: Vec<StreamsStatus>,
    /// The member's new assignment; `None` if the response does not include one.
    pub tasks: Option<TaskSets>,
    pub endpoint_epoch: i32,
    pub endpoints: Option<Vec<EndpointPartitions>>,
    /// Internal topics that the group requires and that must be created.
    pub missing_topics: Vec<InternalTopic>,
}

/// Partitions that can be queried at an endpoint.
#[derive(Clone, Debug, PartialEq)]
pub struct EndpointPartitions {
    pub endpoint: UserEndpoint,
    pub active: BTreeMap<String, Vec<i32>>,
    pub standby: BTreeMap<String, Vec<i32>>,
}

/// Status of the group that is sent to its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsStatus {
    pub code: StreamsStatusCode,
    pub detail: String,
}

/// Kind of a [`StreamsStatus`]. The values are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum StreamsStatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

impl StreamsStatusCode {
    pub fn with(self, detail: impl Into<String>) -> StreamsStatus {
        StreamsStatus {
            code: self,
            detail: detail.into(),
        }
    }
}

/// A group in a StreamsGroupDescribe response.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedStreamsGroup {
    pub group_id: String,
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub topology: Option<DescribedTopology>,
    pub members: Vec<DescribedStreamsMember>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedTopology {
    pub epoch: i32,
    /// All names are sorted. Internal topics have partition counts once these are known.
    pub subtopologies: Vec<Subtopology>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedStreamsMember {
    pub member_id: String,
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topology_epoch: i32,
    pub process_id: String,
    pub user_endpoint: Option<UserEndpoint>,
    pub client_tags: Vec<KeyValue>,
    pub offsets: ReportedOffsets,
    pub assignment: TaskSets,
    pub target_assignment: TaskSets,
}
