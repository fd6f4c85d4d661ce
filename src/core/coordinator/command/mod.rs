//! Commands and responses of the group coordinator, as plain types. The API layer converts requests
//! and responses.
//!
//! The coordinator of each `__consumer_offsets` partition is a state machine without I/O. The
//! *runtime* (`coordinator_runtime`) passes it commands: client requests, but also changes of
//! metadata and settings. This file has the types for classic groups and offsets; the submodules
//! have those for the other group types.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_activity::{Membership, Rebalance};
use ottla_base::{ErrorCode, Uuid};
use ottla_pattern::RE2_PROGRAM_BYTES_MAX;

use crate::config::ManagedConfig;
pub use crate::consumer::regex::VisibleTopics;
use crate::consumer::regex::{RegexResolution, ResolutionResult};
use crate::modern_group::topics::Topics;

mod consumer;
mod share;
mod streams;

pub use consumer::*;
pub use share::*;
pub use streams::*;

/// Rebalance timeout of a request that keeps the member's previous value.
pub(crate) const TIMEOUT_UNCHANGED: i32 = -1;

/// Group ids, each with its description or with the message of GROUP_ID_NOT_FOUND.
pub type Descriptions<T> = Vec<(String, Result<T, String>)>;

/// Input of the group coordinator: a request of a client, or an event in the broker.
#[derive(Clone, Debug)]
pub enum Command {
    Join(JoinGroup),
    Sync(SyncGroup),
    Heartbeat(Heartbeat),
    Leave(LeaveGroup),

    Describe(Vec<String>),
    /// In an `Arc`, because the command is sent to all coordinator partitions, and the filters can
    /// be as large as a request.
    List(Arc<ListGroups>),
    /// Counts the committed offsets of all groups, for metrics.
    CountOffsets,
    /// Returns the rebalances since the last such command, for monitoring.
    TakeRebalances,
    /// Returns the facts about the members of the group with this id, for monitoring.
    DescribeMembership(String),
    DeleteGroups(Vec<String>),

    CommitOffsets(CommitOffsets),
    FetchOffsets(FetchOffsets),
    DeleteOffsets(DeleteOffsets),
    /// Topics were deleted; their committed offsets are deleted as well.
    TopicsDeleted(Vec<(Uuid, String)>),
    /// Deletes offsets that have exceeded the retention time.
    ExpireOffsets,

    ConsumerHeartbeat(ConsumerHeartbeat),
    DescribeConsumerGroups(Vec<String>),
    StreamsHeartbeat(StreamsHeartbeat),
    DescribeStreamsGroups(Vec<String>),
    ShareHeartbeat(ShareHeartbeat),
    DescribeShareGroups(Vec<String>),
    /// Lists or changes the partitions for which the share coordinator stores a group's progress.
    ShareStates(ShareStates),

    /// Updates the topic metadata of the groups.
    SetTopics(Arc<Topics>),
    /// Updates the broker's settings for consumer, streams and share groups. They apply to groups
    /// without their own settings.
    SetManagedConfig(ManagedConfig),
    /// Updates the settings of a group. With `None`, the broker's settings apply.
    SetGroupConfig(String, Option<ManagedConfig>),

    /// Long poll of the runtime for *resolutions*: jobs that match a group's regular expressions
    /// against all topic names, which is too slow for the state machine. The response is
    /// `Response::ResolveRegexes`, as soon as there is such a job.
    NextResolutions,
    /// The result of a [`RegexResolution`].
    RegexesResolved(ResolutionResult),
}

impl Command {
    /// Returns the group id if the command reads or changes the membership of one group. While
    /// records of a consumer, streams or share group are being written, such a command waits, so
    /// that it sees their effect.
    pub(crate) fn member_group(&self) -> Option<&str> {
        match self {
            Self::Join(request) => Some(&request.group_id),
            Self::Sync(request) => Some(&request.group_id),
            Self::Heartbeat(request) => Some(&request.group_id),
            Self::Leave(request) => Some(&request.group_id),
            Self::ConsumerHeartbeat(request) => Some(&request.group_id),
            Self::StreamsHeartbeat(request) => Some(&request.group_id),
            Self::ShareHeartbeat(request) => Some(&request.group_id),
            Self::ShareStates(request) => Some(&request.group_id),
            Self::RegexesResolved(resolved) => Some(&resolved.group_id),
            _ => None,
        }
    }
}

/// Result of a [`Command`]. The tables in [`request`](crate::request) pair the variants.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Joined(Joined),
    Synced(Synced),
    Heartbeat(ErrorCode),
    Left(Vec<LeftMember>),

    Described(Vec<DescribedGroup>),
    Listed(Vec<ListedGroup>),
    OffsetCount(usize),
    Rebalances(Vec<Rebalance>),
    Membership(Option<Membership>),
    DeletedGroups(Vec<(String, ErrorCode)>),

    /// Response to offset commits and deletions: one error per partition.
    Offsets(Vec<TopicErrors>),
    FetchedOffsets(Vec<FetchedTopic>),

    ConsumerHeartbeat(Result<ConsumerHeartbeatResponse, HeartbeatError>),
    DescribedConsumerGroups(Descriptions<DescribedConsumerGroup>),
    StreamsHeartbeat(Result<Box<StreamsHeartbeatResponse>, HeartbeatError>),
    DescribedStreamsGroups(Descriptions<DescribedStreamsGroup>),
    ShareHeartbeat(Result<ShareHeartbeatResponse, HeartbeatError>),
    DescribedShareGroups(Descriptions<DescribedShareGroup>),
    ShareStates(ShareStatesResponse),

    /// Resolutions to run on a blocking thread. The result of each is returned with
    /// [`Command::RegexesResolved`].
    ResolveRegexes(Vec<RegexResolution>),

    /// Response to internal commands, which have no pending request.
    Done,
    /// The command failed as a whole, for example because its records could not be written.
    Failed(ErrorCode),
}

/// Error of a heartbeat, with a message for the client's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatError {
    pub error: ErrorCode,
    pub message: String,
}

impl HeartbeatError {
    pub fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            error,
            message: message.into(),
        }
    }

    pub fn topology(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::StreamsInvalidTopology, message)
    }

    /// Rejects a heartbeat in which one of these ids is blank.
    fn check_ids(
        member_id: &str,
        group_id: &str,
        instance_id: Option<&str>,
        rack_id: Option<&str>,
    ) -> Result<(), Self> {
        let ids = [
            ("MemberId", Some(member_id)),
            ("GroupId", Some(group_id)),
            ("InstanceId", instance_id),
            ("RackId", rack_id),
        ];

        // Kafka trims the ids with Java's `String.trim`, which removes all characters up to the
        // space.
        let is_blank = |id: &str| id.bytes().all(|byte| byte <= b' ');
        for (field, id) in ids {
            if id.is_some_and(is_blank) {
                let message = format!("{field} can't be empty.");
                return Err(Self::new(ErrorCode::InvalidRequest, message));
            }
        }

        Ok(())
    }

    /// Returns the error with which a consumer or share group rejects a member.
    pub(crate) fn of_member(error: ErrorCode, group_id: &str, member_id: &str) -> Self {
        let message = match error {
            ErrorCode::UnknownMemberId => {
                format!("Member {member_id} is not a member of group {group_id}.")
            }
            ErrorCode::FencedMemberEpoch => format!(
                "The epoch of member {member_id} is fenced. The member must abandon all its \
                 partitions and rejoin."
            ),
            ErrorCode::FencedInstanceId => {
                format!("The instance id is used by another member than {member_id}.")
            }
            ErrorCode::UnreleasedInstanceId => {
                "The instance id is still used by another member.".to_owned()
            }
            ErrorCode::GroupMaxSizeReached => {
                format!("Group {group_id} has reached its maximum size.")
            }
            ErrorCode::InvalidRegularExpression => format!(
                "The regular expression is invalid, or takes more than {} KiB when compiled.",
                RE2_PROGRAM_BYTES_MAX >> 10
            ),
            _ => error.message().to_owned(),
        };

        Self { error, message }
    }
}

/// Rejects a heartbeat with INVALID_REQUEST.
fn invalid_request(message: &str) -> Result<(), HeartbeatError> {
    Err(HeartbeatError::new(ErrorCode::InvalidRequest, message))
}

/// JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinGroup {
    pub group_id: String,
    /// Empty if the member has no id yet.
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,

    pub protocol_type: String,
    /// In the member's order of preference.
    pub protocols: Vec<Protocol>,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    pub reason: Option<String>,

    /// Set since version 4: the member must obtain an id before it joins (KIP-394).
    pub requires_known_member_id: bool,
    /// Set since version 9: the response can instruct a static leader to keep the current
    /// assignment (KIP-814).
    pub supports_skipping_assignment: bool,
    /// Makes a new member id unique. The coordinator is deterministic and generates no random
    /// values itself.
    pub fresh_id: Uuid,
}

/// Name of an assignor and the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    pub metadata: Bytes,
}

/// JoinGroup response.
#[derive(Clone, Debug, PartialEq)]
pub struct Joined {
    pub error: ErrorCode,
    pub member_id: String,
    pub generation_id: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: String,
    pub skip_assignment: bool,
    /// Only set for the leader.
    pub members: Vec<JoinedMember>,
}

/// A member and its metadata for the selected protocol, from which the leader computes the
/// assignment.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinedMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub metadata: Bytes,
}

impl Joined {
    pub fn error(member_id: &str, error: ErrorCode) -> Self {
        Self {
            error,
            member_id: member_id.to_owned(),
            generation_id: -1,
            protocol_type: None,
            protocol_name: None,
            leader: String::new(),
            skip_assignment: false,
            members: Vec::new(),
        }
    }
}

/// SyncGroup request.
#[derive(Clone, Debug)]
pub struct SyncGroup {
    pub group_id: String,
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub generation_id: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    /// Member ids and their assignments. Only the leader sends them.
    pub assignments: Vec<(String, Bytes)>,
}

/// SyncGroup response.
#[derive(Clone, Debug, PartialEq)]
pub struct Synced {
    pub error: ErrorCode,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub assignment: Bytes,
}

impl Synced {
    pub fn error(error: ErrorCode) -> Self {
        Self {
            error,
            protocol_type: None,
            protocol_name: None,
            assignment: Bytes::new(),
        }
    }
}

/// Heartbeat request of the classic protocol.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub group_id: String,
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub generation_id: i32,
}

/// LeaveGroup request.
#[derive(Clone, Debug)]
pub struct LeaveGroup {
    pub group_id: String,
    pub members: Vec<LeavingMember>,
}

#[derive(Clone, Debug)]
pub struct LeavingMember {
    /// Empty when an administrator removes a static member by its instance id.
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub reason: Option<String>,
}

/// Result of LeaveGroup for one member.
#[derive(Clone, Debug, PartialEq)]
pub struct LeftMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub error: ErrorCode,
}

/// A classic group in a DescribeGroups response.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedGroup {
    pub group_id: String,
    pub error: ErrorCode,
    /// Error message for a group that does not exist.
    pub message: Option<String>,
    pub state: &'static str,
    pub protocol_type: String,
    /// Name of the selected assignor; empty unless the group is stable.
    pub protocol_data: String,
    pub members: Vec<DescribedMember>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

/// Filters of ListGroups, in lower case. An empty filter matches all groups.
#[derive(Clone, Debug, Default)]
pub struct ListGroups {
    pub states: BTreeSet<String>,
    pub types: BTreeSet<String>,
}

impl ListGroups {
    pub fn new<'a>(
        states: impl IntoIterator<Item = &'a str>,
        types: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let lower_case = |text: &str| text.trim().to_ascii_lowercase();
        Self {
            states: states.into_iter().map(lower_case).collect(),
            types: types.into_iter().map(lower_case).collect(),
        }
    }
}

/// A group in a ListGroups response.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedGroup {
    pub group_id: String,
    pub protocol_type: String,
    pub state: &'static str,
    pub group_type: &'static str,
}

/// OffsetCommit or TxnOffsetCommit request.
#[derive(Clone, Debug)]
pub struct CommitOffsets {
    pub group_id: String,
    pub member_id: String,
    pub group_instance_id: Option<String>,
    /// Negative if the client does not use group management.
    pub generation_id: i32,
    /// Since OffsetCommit 9 and TxnOffsetCommit 6, clients get GROUP_ID_NOT_FOUND and
    /// STALE_MEMBER_EPOCH instead of ILLEGAL_GENERATION.
    pub supports_epoch_errors: bool,
    /// Versions 2 to 4 may set the retention time of the offsets; -1 uses the broker's setting.
    pub retention_ms: i64,
    /// The offsets are part of a transaction (TxnOffsetCommit) and take effect when it commits.
    pub is_transactional: bool,
    pub topics: Vec<CommitTopic>,
}

#[derive(Clone, Debug)]
pub struct CommitTopic {
    /// Zero for clients that identify topics by name.
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<CommitPartition>,
}

#[derive(Clone, Debug)]
pub struct CommitPartition {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: Option<String>,
}

/// Error code of each partition of a topic, after a commit or a deletion of offsets.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicErrors {
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<(i32, ErrorCode)>,
}

/// OffsetFetch request for one group.
#[derive(Clone, Debug)]
pub struct FetchOffsets {
    pub group_id: String,
    /// `None` fetches all topics of the group.
    pub topics: Option<Vec<FetchTopic>>,
    /// Return an error for offsets that an open transaction may still change.
    pub require_stable: bool,
    /// Members of consumer groups send their id and epoch. The epoch is negative for other clients.
    pub member_id: Option<String>,
    pub member_epoch: i32,
}

#[derive(Clone, Debug)]
pub struct FetchTopic {
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<i32>,
}

/// A topic in an OffsetFetch response.
#[derive(Clone, Debug, PartialEq)]
pub struct FetchedTopic {
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<FetchedOffset>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct FetchedOffset {
    pub partition: i32,
    /// -1 if no offset is committed.
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
    pub error: ErrorCode,
}

/// OffsetDelete request.
#[derive(Clone, Debug)]
pub struct DeleteOffsets {
    pub group_id: String,
    /// Topic names and their partitions.
    pub topics: Vec<(String, Vec<i32>)>,
}
