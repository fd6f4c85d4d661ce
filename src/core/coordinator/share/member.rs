//! Member of a share group: updates, and the conversion to and from records.

use super::group::Share;
use crate::command::ShareHeartbeat;
use crate::modern_group::{self, assignment, member_key};
use crate::records::{
    Record, ShareGroupCurrentMemberAssignmentValue, ShareGroupMemberMetadataValue,
};

/// Code of the stable member state in share group records. The codes of the other states are
/// derived from it. A share member is always stable, because it never has to revoke partitions.
const STABLE: i8 = 0;

pub type Member = modern_group::Member<Share>;

impl Member {
    /// Applies a heartbeat request to a member. Omitted fields remain unchanged.
    pub fn apply(&mut self, request: &ShareHeartbeat) {
        if request.rack_id.is_some() {
            self.rack_id.clone_from(&request.rack_id);
        }
        if let Some(topics) = &request.topic_names {
            self.topics = topics.iter().cloned().collect();
        }

        self.client_id.clone_from(&request.client_id);
        self.client_host.clone_from(&request.client_host);
    }

    pub fn metadata_record(&self, group: &str) -> Record {
        let value = ShareGroupMemberMetadataValue {
            rack_id: self.rack_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            subscribed_topic_names: self.topics.iter().cloned().collect(),
        };
        Record::ShareGroupMemberMetadata(member_key(group, &self.id), Some(value))
    }

    pub fn current_assignment_record(&self, group: &str) -> Record {
        let value = ShareGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(STABLE),
            assigned_partitions: assignment::to_record(&self.assigned),
        };
        Record::ShareGroupCurrentMemberAssignment(member_key(group, &self.id), Some(value))
    }

    pub fn replay_metadata(&mut self, value: ShareGroupMemberMetadataValue) {
        self.rack_id = value.rack_id;
        self.client_id = value.client_id;
        self.client_host = value.client_host;
        self.topics = value.subscribed_topic_names.into_iter().collect();
    }

    pub fn replay_current_assignment(&mut self, value: ShareGroupCurrentMemberAssignmentValue) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.assigned = assignment::from_record(value.assigned_partitions);
    }
}
