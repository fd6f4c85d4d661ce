//! Commands and responses for groups of the consumer protocol.

use ottla_base::{ErrorCode, Uuid};

use super::{HeartbeatError, VisibleTopics};
use crate::consumer::Assignor;
use crate::modern_group::assignment::Partitions;

/// ConsumerGroupHeartbeat request. Omitted fields have not changed since the last heartbeat.
#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    pub group_id: String,
    /// Never empty: members that join without an id have already been assigned one.
    pub member_id: String,
    /// 0 to join, -1 to leave, -2 for a static member that leaves temporarily.
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    /// -1 if unchanged.
    pub rebalance_timeout_ms: i32,
    pub topic_names: Option<Vec<String>>,
    /// Empty if the member has no regular expression.
    pub topic_regex: Option<String>,
    pub server_assignor: Option<String>,
    /// The partitions that the member owns.
    pub owned: Option<Partitions>,
    pub visible_topics: VisibleTopics,
}

impl ConsumerHeartbeat {
    /// Returns whether the request contains all fields. Members send such a request when they do
    /// not know which state the coordinator has received.
    pub fn is_full(&self) -> bool {
        self.rebalance_timeout_ms != -1
            && (self.topic_names.is_some() || self.topic_regex.is_some())
            && self.owned.is_some()
    }

    /// Checks the parts of a heartbeat that do not depend on the group.
    pub fn validate(&self, assignors: &[Assignor]) -> Result<(), HeartbeatError> {
        let invalid = |message: &str| Err(HeartbeatError::new(ErrorCode::InvalidRequest, message));
        HeartbeatError::check_ids(
            &self.member_id,
            &self.group_id,
            self.instance_id.as_deref(),
            self.rack_id.as_deref(),
        )?;
        let is_joining = self.member_epoch == 0;
        if self.member_epoch < -2 {
            return invalid("MemberEpoch is invalid.");
        }
        if is_joining && self.rebalance_timeout_ms == -1 {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        if is_joining && self.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        if is_joining && self.topic_names.is_none() && self.topic_regex.is_none() {
            return invalid(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
                 (re-)joining.",
            );
        }
        if self.member_epoch == -2 && self.instance_id.is_none() {
            return invalid("InstanceId can't be null.");
        }
        let supported = || assignors.iter().map(|assignor| assignor.name());
        match self.server_assignor.as_deref() {
            Some(name) if !supported().any(|known| known == name) => {
                let names = supported().collect::<Vec<_>>().join(", ");
                let message = format!(
                    "ServerAssignor {name} is not supported. Supported assignors: {names}."
                );
                Err(HeartbeatError::new(ErrorCode::UnsupportedAssignor, message))
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerHeartbeatResponse {
    pub member_id: String,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// The member's new assignment; `None` if the response does not include one.
    pub assignment: Option<Partitions>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedConsumerGroup {
    pub group_id: String,
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: String,
    pub members: Vec<DescribedConsumerMember>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedConsumerMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub member_epoch: i32,
    pub client_id: String,
    pub client_host: String,
    pub topic_names: Vec<String>,
    pub topic_regex: Option<String>,
    pub assignment: Vec<DescribedTopic>,
    pub target_assignment: Vec<DescribedTopic>,
    pub is_classic: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedTopic {
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<i32>,
}
