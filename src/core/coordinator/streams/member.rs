//! Member of a streams group (KIP-1071): its specific properties, and its records.
//!
//! `modern_group::Member` holds what the members of consumer, share and streams groups have in
//! common. A member is one stream thread of a *process*, an instance of the application. Its
//! *active* tasks process input, and each has the member epoch in which it was assigned. Its
//! *passive* tasks, the standby and warm-up tasks, only keep a copy of a task's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::group::Streams;
use super::tasks::{self, OwnedTasks};
use crate::modern_group::{self, LEAVE_STATIC_EPOCH, MemberState, member_key};
use crate::records::{
    KeyValue, Record, StreamsGroupCurrentMemberAssignmentValue, StreamsGroupMemberMetadataValue,
    UserEndpoint,
};

/// Code of `MemberState::Stable` in streams group records. The codes of the other states are
/// derived from it.
const STABLE: i8 = 1;

pub type Member = modern_group::Member<Streams>;

/// Member properties that only streams groups have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsMemberDetails {
    /// Epoch of the topology with which the member has joined.
    pub topology_epoch: i32,
    /// Members of the same process share its state directory.
    pub process_id: Arc<str>,
    /// Address at which the process answers interactive queries (`application.server`).
    pub user_endpoint: Option<UserEndpoint>,
    pub client_tags: BTreeMap<String, String>,
}

impl Member {
    /// Returns the static member as it is stored during a temporary absence. Its active tasks have
    /// epoch 0, so the member that replaces it can commit their offsets with any epoch.
    pub fn after_static_leave(&self) -> Self {
        let mut member = self.clone();
        member.epoch = LEAVE_STATIC_EPOCH;
        member.pending_revocation = OwnedTasks::default();
        for assignment_epoch in member.assigned.active.values_mut() {
            *assignment_epoch = 0;
        }
        member
    }

    /// Returns whether the members differ in a property that an assignor may use.
    pub fn differs_for_assignor(&self, other: &Self) -> bool {
        self.rack_id != other.rack_id
            || self.details.topology_epoch != other.details.topology_epoch
            || self.details.process_id != other.details.process_id
            || self.details.client_tags != other.details.client_tags
    }

    pub fn metadata_record(&self, group: &str) -> Record {
        let value = StreamsGroupMemberMetadataValue {
            instance_id: self.instance_id.clone(),
            rack_id: self.rack_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            topology_epoch: self.details.topology_epoch,
            process_id: self.details.process_id.to_string(),
            user_endpoint: self.details.user_endpoint.clone(),
            client_tags: to_key_values(&self.details.client_tags),
        };
        Record::StreamsGroupMemberMetadata(member_key(group, &self.id), Some(value))
    }

    pub fn current_assignment_record(&self, group: &str) -> Record {
        let assigned = &self.assigned;
        let revoking = &self.pending_revocation;

        let value = StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(STABLE),
            active_tasks: tasks::active_to_record(&assigned.active),
            standby_tasks: tasks::passive_to_record(&assigned.standby),
            warmup_tasks: tasks::passive_to_record(&assigned.warmup),
            active_tasks_pending_revocation: tasks::active_to_record(&revoking.active),
            standby_tasks_pending_revocation: tasks::passive_to_record(&revoking.standby),
            warmup_tasks_pending_revocation: tasks::passive_to_record(&revoking.warmup),
        };
        Record::StreamsGroupCurrentMemberAssignment(member_key(group, &self.id), Some(value))
    }

    pub fn replay_metadata(&mut self, value: StreamsGroupMemberMetadataValue) {
        self.instance_id = value.instance_id;
        self.rack_id = value.rack_id;
        self.client_id = value.client_id;
        self.client_host = value.client_host;
        self.rebalance_timeout_ms = value.rebalance_timeout_ms;

        self.details.topology_epoch = value.topology_epoch;
        self.details.process_id = value.process_id.into();
        self.details.user_endpoint = value.user_endpoint;
        self.details.client_tags = from_key_values(value.client_tags);
    }

    pub fn replay_current_assignment(&mut self, value: StreamsGroupCurrentMemberAssignmentValue) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.state = MemberState::from_code(value.state, STABLE);

        self.assigned = OwnedTasks {
            active: tasks::active_from_record(value.active_tasks, value.member_epoch),
            standby: tasks::passive_from_record(value.standby_tasks),
            warmup: tasks::passive_from_record(value.warmup_tasks),
        };
        self.pending_revocation = OwnedTasks {
            active: tasks::active_from_record(
                value.active_tasks_pending_revocation,
                value.member_epoch,
            ),
            standby: tasks::passive_from_record(value.standby_tasks_pending_revocation),
            warmup: tasks::passive_from_record(value.warmup_tasks_pending_revocation),
        };
    }
}

/// Converts a map to the list in which records store it.
pub fn to_key_values(map: &BTreeMap<String, String>) -> Vec<KeyValue> {
    map.iter()
        .map(|(key, value)| KeyValue {
            key: key.clone(),
            value: value.clone(),
        })
        .collect()
}

pub fn from_key_values(pairs: Vec<KeyValue>) -> BTreeMap<String, String> {
    pairs
        .into_iter()
        .map(|pair| (pair.key, pair.value))
        .collect()
}
