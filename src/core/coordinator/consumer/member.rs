//! Member of a consumer group (KIP-848): its properties in addition to those that it shares with
//! members of share and streams groups (`modern_group`), and its records.

use super::group::Consumer;
use crate::modern_group::{self, MemberState, assignment, member_key};
use crate::records::{
    ClassicMemberMetadata, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataValue, Record,
};

/// Code of `MemberState::Stable` in the records of consumer groups. The codes of the other states
/// follow it. Streams groups start at 1, so the conversions take this as a parameter.
const STABLE: i8 = 0;

pub type Member = modern_group::Member<Consumer>;

/// Member properties that only consumer groups have.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerMemberDetails {
    /// Subscription by regular expression, as the client sent it; see [`Member::regex`].
    pub regex: Option<String>,
    /// Name of the assignor that the member prefers.
    pub assignor: Option<String>,
    /// Only set for members that use the classic protocol.
    pub classic: Option<ClassicMemberMetadata>,
}

impl Default for ConsumerMemberDetails {
    fn default() -> Self {
        Self {
            // The empty string is the protocol's value for "no regular expression".
            regex: Some(String::new()),
            assignor: None,
            classic: None,
        }
    }
}

impl Member {
    /// Returns the regular expression that the member subscribes to. Clients without one may send
    /// an empty string.
    pub fn regex(&self) -> Option<&str> {
        self.details
            .regex
            .as_deref()
            .filter(|regex| !regex.is_empty())
    }

    /// Returns the session timeout that a member of the classic protocol has requested. Other
    /// members use the timeout of the group.
    pub fn classic_session_timeout_ms(&self) -> Option<i32> {
        self.details
            .classic
            .as_ref()
            .map(|classic| classic.session_timeout_ms)
    }

    /// Returns the record of the member's subscription and other properties.
    pub fn metadata_record(&self, group: &str) -> Record {
        let value = ConsumerGroupMemberMetadataValue {
            instance_id: self.instance_id.clone(),
            rack_id: self.rack_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            subscribed_topic_names: self.topics.iter().cloned().collect(),
            subscribed_topic_regex: self.details.regex.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            server_assignor: self.details.assignor.clone(),
            classic_member_metadata: self.details.classic.clone(),
        };
        Record::ConsumerGroupMemberMetadata(member_key(group, &self.id), Some(value))
    }

    /// Returns the record of the member's epoch and the partitions that it owns.
    pub fn current_assignment_record(&self, group: &str) -> Record {
        let value = ConsumerGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(STABLE),
            assigned_partitions: assignment::owned_to_record(&self.assigned),
            partitions_pending_revocation: assignment::owned_to_record(&self.pending_revocation),
        };
        Record::ConsumerGroupCurrentMemberAssignment(member_key(group, &self.id), Some(value))
    }

    /// Applies the value of [`Member::metadata_record`].
    pub fn replay_metadata(&mut self, value: ConsumerGroupMemberMetadataValue) {
        self.instance_id = value.instance_id;
        self.rack_id = value.rack_id;
        self.client_id = value.client_id;
        self.client_host = value.client_host;
        self.topics = value.subscribed_topic_names.into_iter().collect();
        self.details.regex = value.subscribed_topic_regex;
        self.rebalance_timeout_ms = value.rebalance_timeout_ms;
        self.details.assignor = value.server_assignor;
        self.details.classic = value.classic_member_metadata;
    }

    /// Applies the value of [`Member::current_assignment_record`].
    pub fn replay_current_assignment(&mut self, value: ConsumerGroupCurrentMemberAssignmentValue) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.state = MemberState::from_code(value.state, STABLE);

        self.assigned =
            assignment::owned_from_record(value.assigned_partitions, value.member_epoch);
        self.pending_revocation =
            assignment::owned_from_record(value.partitions_pending_revocation, value.member_epoch);
    }
}
