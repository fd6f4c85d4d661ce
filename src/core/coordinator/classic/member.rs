//! Member of a classic group.
//!
//! During the *join phase* of a rebalance, the group holds the JoinGroup requests until all members
//! have sent one. A `Token` represents such an unanswered request.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::Protocol;
use crate::machine::Token;

/// A member with the properties from its last JoinGroup request, and its pending requests.
///
/// The default has no id and is not a valid member. It only serves to fill in the remaining fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub id: Arc<str>,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,

    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// Supported assignors, in the member's order of preference.
    pub protocols: Vec<Protocol>,
    /// The member's part of the leader's assignment, in the format of the clients.
    pub assignment: Bytes,

    /// Pending JoinGroup request, answered at the end of the join phase. Only the group sets it,
    /// because the group counts these requests.
    pub(crate) awaiting_join: Option<Token>,
    /// Pending SyncGroup request, answered when the leader has sent the assignment.
    pub awaiting_sync: Option<Token>,
    /// The member has not been part of a completed join phase yet.
    pub is_new: bool,
}

impl Member {
    pub fn is_static(&self) -> bool {
        self.instance_id.is_some()
    }

    /// Total size of the member's ids and protocols.
    pub fn size_bytes(&self) -> usize {
        let instance_id_bytes = self.instance_id.as_ref().map_or(0, String::len);
        self.id.len() + instance_id_bytes + self.client_id.len() + protocols_bytes(&self.protocols)
    }

    pub fn is_awaiting_join(&self) -> bool {
        self.awaiting_join.is_some()
    }

    /// Returns whether the member stays in the group although its session timer has expired.
    ///
    /// A client sends no heartbeats while it waits for a JoinGroup or SyncGroup response, so a
    /// pending request counts as a sign of life. New members are the exception: their timer is the
    /// time limit for the first join, which removes members whose client has disconnected
    /// unnoticed.
    pub fn has_satisfied_heartbeat(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    /// Returns the member's metadata for an assignor, or empty bytes if the member does not support
    /// the assignor.
    pub fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|supported| supported.name == protocol)
            .map(|supported| supported.metadata.clone())
            .unwrap_or_default()
    }
}

/// Returns the total size of the names and the metadata.
pub(super) fn protocols_bytes(protocols: &[Protocol]) -> usize {
    let size_bytes = |protocol: &Protocol| protocol.name.len() + protocol.metadata.len();
    protocols.iter().map(size_bytes).sum()
}
