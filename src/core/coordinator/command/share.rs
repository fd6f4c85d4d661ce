//! Commands and responses for share groups (KIP-932).
//!
//! A *state* is the delivery progress of a group in one partition. The share coordinator stores the
//! states; the group coordinator only tracks which partitions have one. Creating or deleting states
//! therefore takes three steps: the group coordinator returns the affected partitions, the caller
//! sends them to the share coordinator, and the caller reports the result with a `ShareStatesStep`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, Uuid};

use super::{DescribedTopic, HeartbeatError, invalid_request};
pub use crate::modern_group::assignment::Partitions;
use crate::modern_group::{JOIN_EPOCH, LEAVE_EPOCH};

/// ShareGroupHeartbeat request. Omitted fields have not changed since the last heartbeat.
#[derive(Clone, Debug)]
pub struct ShareHeartbeat {
    pub group_id: String,
    pub member_id: String,
    /// 0 to join, -1 to leave.
    pub member_epoch: i32,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topic_names: Option<Vec<String>>,
}

impl ShareHeartbeat {
    /// Checks the parts of a heartbeat that do not depend on the group.
    pub fn validate(&self) -> Result<(), HeartbeatError> {
        HeartbeatError::check_ids(
            &self.member_id,
            &self.group_id,
            None,
            self.rack_id.as_deref(),
        )?;

        if self.member_epoch < LEAVE_EPOCH {
            return invalid_request("MemberEpoch is invalid.");
        }

        let has_no_topics = self.topic_names.as_ref().is_none_or(Vec::is_empty);
        if self.member_epoch == JOIN_EPOCH && has_no_topics {
            return invalid_request("SubscribedTopicNames must be set in first request.");
        }

        Ok(())
    }
}

/// ShareGroupHeartbeat response.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareHeartbeatResponse {
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// The member's new assignment; `None` if the response does not include one.
    pub assignment: Option<Partitions>,
    /// States that the caller must initialize in the share coordinator. It reports the result with
    /// `ShareStatesStep::Initialized` or `ShareStatesStep::NotInitialized`.
    pub new_states: Option<NewStates>,
}

/// Share partition states to initialize.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewStates {
    /// Derived from the group epoch. Fences partition leaders that still write an older state.
    pub state_epoch: i32,
    /// Start offsets by topic and partition; with -1, the partition leader determines the start
    /// offset.
    pub start_offsets: BTreeMap<Uuid, BTreeMap<i32, i64>>,
}

impl NewStates {
    /// Returns the partitions without their start offsets.
    pub fn partitions(&self) -> Partitions {
        self.start_offsets
            .iter()
            .map(|(topic, offsets)| (*topic, offsets.keys().copied().collect()))
            .collect()
    }
}

/// A change to the set of partitions for which a share group has a state. The share coordinator
/// stores the states themselves.
#[derive(Clone, Debug)]
pub struct ShareStates {
    pub group_id: String,
    pub step: ShareStatesStep,
}

#[derive(Clone, Debug)]
pub enum ShareStatesStep {
    /// Changes nothing; returns the partitions that have a state.
    List,
    /// The states are initialized, so the partitions can be assigned to members.
    Initialized(Partitions),
    /// Initialization failed. The next heartbeat of a member requests it again.
    NotInitialized(Partitions),
    /// Changes the start offsets of the group.
    Alter(Vec<AlterTopic>),
    /// Starts the deletion of the group's state for these topics.
    BeginDeletion(Vec<String>),
    /// Starts the deletion of the group.
    BeginGroupDeletion,
    /// The states of these topics have been deleted.
    Deleted(BTreeSet<Uuid>),
}

/// New start offsets for the partitions of a topic.
#[derive(Clone, Debug)]
pub struct AlterTopic {
    pub name: String,
    /// Partitions and offsets.
    pub partitions: Vec<(i32, i64)>,
}

/// Response to [`ShareStates`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareStatesResponse {
    Done,
    /// The share group does not exist. For a deletion, this means that the id may belong to a group
    /// of another type.
    NotShare,
    Partitions(Partitions),
    /// One error per partition of [`ShareStatesStep::Alter`], and the states to initialize.
    Altering(Vec<(String, Vec<(i32, ErrorCode)>)>, NewStates),
    /// Topics without state to delete, and the states to delete.
    Deleting(Vec<NothingToDelete>, Partitions),
}

/// A topic of a deletion for which the group has no state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NothingToDelete {
    pub topic: String,
    /// The topic does not exist.
    pub is_unknown: bool,
}

/// A group in a ShareGroupDescribe response.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedShareGroup {
    pub group_id: String,
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<DescribedShareMember>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedShareMember {
    pub member_id: String,
    pub rack_id: Option<String>,
    pub member_epoch: i32,
    pub client_id: String,
    pub client_host: String,
    pub topic_names: Vec<String>,
    pub assignment: Vec<DescribedTopic>,
}
