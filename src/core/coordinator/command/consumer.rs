//! Commands and responses for groups of the consumer protocol.

use ottla_base::{ErrorCode, Uuid};

use super::{HeartbeatError, TIMEOUT_UNCHANGED, VisibleTopics, invalid_request};
use crate::consumer::Assignor;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::{JOIN_EPOCH, LEAVE_STATIC_EPOCH};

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
        self.rebalance_timeout_ms != TIMEOUT_UNCHANGED
            && (self.topic_names.is_some() || self.topic_regex.is_some())
            && self.owned.is_some()
    }

    /// Checks the parts of a heartbeat that do not depend on the group.
    pub fn validate(&self, assignors: &[Assignor]) -> Result<(), HeartbeatError> {
        HeartbeatError::check_ids(
            &self.member_id,
            &self.group_id,
            self.instance_id.as_deref(),
            self.rack_id.as_deref(),
        )?;

        match self.member_epoch {
            JOIN_EPOCH => self.validate_join()?,
            LEAVE_STATIC_EPOCH if self.instance_id.is_none() => {
                return invalid_request("InstanceId can't be null.");
            }
            epoch if epoch < LEAVE_STATIC_EPOCH => {
                return invalid_request("MemberEpoch is invalid.");
            }
            _ => {}
        }

        self.validate_assignor(assignors)
    }

    /// Checks that a joining member sends its complete state and owns no partitions.
    fn validate_join(&self) -> Result<(), HeartbeatError> {
        if self.rebalance_timeout_ms == TIMEOUT_UNCHANGED {
            return invalid_request("RebalanceTimeoutMs must be provided in first request.");
        }

        let owns_nothing = self.owned.as_ref().is_some_and(Partitions::is_empty);
        if !owns_nothing {
            return invalid_request("TopicPartitions must be empty when (re-)joining.");
        }

        if self.topic_names.is_none() && self.topic_regex.is_none() {
            return invalid_request(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
                 (re-)joining.",
            );
        }

        Ok(())
    }

    /// Checks that the requested assignor, if any, is one of `group.consumer.assignors`.
    fn validate_assignor(&self, assignors: &[Assignor]) -> Result<(), HeartbeatError> {
        let Some(name) = self.server_assignor.as_deref() else {
            return Ok(());
        };
        if assignors.iter().any(|assignor| assignor.name() == name) {
            return Ok(());
        }

        let supported: Vec<&str> = assignors.iter().map(|assignor| assignor.name()).collect();
        let names = supported.join(", ");
        let message =
            format!("ServerAssignor {name} is not supported. Supported assignors: {names}.");
        Err(HeartbeatError::new(ErrorCode::UnsupportedAssignor, message))
    }
}

/// ConsumerGroupHeartbeat response.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerHeartbeatResponse {
    pub member_id: String,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// The member's new assignment; `None` if the response does not include one.
    pub assignment: Option<Partitions>,
}

/// A group in a ConsumerGroupDescribe response.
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
    /// The member uses the classic protocol.
    pub is_classic: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DescribedTopic {
    pub topic_id: Uuid,
    pub name: String,
    pub partitions: Vec<i32>,
}
