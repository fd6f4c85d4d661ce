//! Records of committed offsets and classic groups: types 0, 1 and 2.
//!
//! The type is the number at the start of a record key in `__consumer_offsets`. The fields follow
//! Kafka's schemas. `= x` declares a default, `versions` the versions that contain a field, and
//! `tag` a tagged field.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::{Uuid, record_schema};

record_schema! {
    /// Key of records that exist once per group.
    pub struct GroupKey: versions 0..=0 {
        group: String;
    }

    /// Key of the offset that a group has committed for one partition.
    pub struct OffsetCommitKey: versions 0..=0 {
        group: Arc<str>;
        topic: String;
        partition: i32;
    }

    /// Committed offset in the format of releases before 0.9.
    pub struct LegacyOffsetCommitValue: versions 0..=0 {
        offset: i64;
        metadata: String;
        commit_timestamp: i64;
    }

    /// Committed offset. The timestamps are in milliseconds since the Unix epoch.
    pub struct OffsetCommitValue: versions 0..=4, flexible 4.. {
        offset: i64;
        leader_epoch: i32 = -1, versions 3..;
        metadata: String;
        commit_timestamp: i64;
        /// -1 if the retention time of the group applies.
        expire_timestamp: i64 = -1, versions 1..=1;
        /// Zero for commits by topic name, for transactional commits, and for commits written by
        /// older releases.
        topic_id: Uuid, versions 4.., tag 0;
    }

    /// Complete state of a classic group, including its members and their assignments.
    pub struct GroupMetadataValue: versions 0..=4, flexible 4.. {
        /// Empty for a group that never had members.
        protocol_type: String;
        generation: i32;
        protocol: Option<String>;
        leader: Option<String>;
        current_state_timestamp: i64 = -1, versions 2..;
        members: Vec<MemberMetadata>;
    }

    /// Member of a classic group. The timeouts are in milliseconds.
    pub struct MemberMetadata {
        member_id: String;
        group_instance_id: Option<String>, versions 3..;
        client_id: String;
        client_host: String;
        /// -1 means the same value as the session timeout.
        rebalance_timeout: i32 = -1, versions 1..;
        session_timeout: i32;
        subscription: Bytes;
        assignment: Bytes;
    }
}

impl OffsetCommitValue {
    /// Returns the version to write:
    ///
    /// - 1 for a commit with an expiration time (not -1), because no other version has that field.
    /// - 4 for a commit with a topic id, which version 4 adds.
    /// - 3 otherwise. It is the last version before the topic id.
    pub(super) fn written_version(&self) -> i16 {
        if self.expire_timestamp != -1 {
            1
        } else if self.topic_id.is_nil() {
            3
        } else {
            4
        }
    }
}

impl From<LegacyOffsetCommitValue> for OffsetCommitValue {
    fn from(legacy: LegacyOffsetCommitValue) -> Self {
        Self {
            offset: legacy.offset,
            metadata: legacy.metadata,
            commit_timestamp: legacy.commit_timestamp,
            ..Self::default()
        }
    }
}
