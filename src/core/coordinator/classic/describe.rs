//! Description of a classic group for administrators.

use bytes::Bytes;
use ottla_base::ErrorCode;

use super::group::{ClassicGroup, State};
use super::member::Member;
use crate::command::{DescribedGroup, DescribedMember, ListedGroup};

/// Kafka's name for the group type, in listings and filters.
pub(crate) const GROUP_TYPE: &str = "classic";

impl ClassicGroup {
    /// Returns the group's entry in a DescribeGroups response.
    pub fn described(&self) -> DescribedGroup {
        // The protocol and the member metadata can change during a rebalance, so only a stable
        // group reports them.
        let protocol = match self.state() {
            State::Stable => self.protocol.as_deref(),
            _ => None,
        };

        let describe = |member: &Member| DescribedMember {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: protocol.map_or_else(Bytes::new, |protocol| member.metadata(protocol)),
            assignment: member.assignment.clone(),
        };

        DescribedGroup {
            group_id: self.id.to_string(),
            error: ErrorCode::None,
            message: None,
            state: self.state().name(),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.unwrap_or_default().to_owned(),
            members: self.members().map(describe).collect(),
        }
    }

    /// Returns the group's entry in a ListGroups response.
    pub fn listed(&self) -> ListedGroup {
        ListedGroup {
            group_id: self.id.to_string(),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            state: self.state().name(),
            group_type: GROUP_TYPE,
        }
    }
}
