//! Records of groups of the consumer protocol (KIP-848): types 3 to 8 and 16. Share and streams
//! groups use some of the values as well.
//!
//! The type is the number at the start of a record key in `__consumer_offsets`. The fields follow
//! Kafka's schemas. `= x` declares a default, and `tag` a tagged field. Timestamps are in
//! milliseconds since the Unix epoch. The `state` of a member is 0 if it is stable, 1 while it must
//! revoke partitions, and 2 while it waits for other members to release partitions.

use bytes::Bytes;
use ottla_base::{Uuid, record_schema};

record_schema! {
    /// Key of records that exist once per member.
    pub struct MemberKey: versions 0..=0 {
        group: String;
        member: String;
    }

    /// Key of a regular expression to which members of the group subscribe.
    pub struct RegularExpressionKey: versions 0..=0 {
        group: String;
        regular_expression: String;
    }

    /// Group epoch, and the hash of the subscribed topics' metadata at that epoch.
    pub struct ConsumerGroupMetadataValue: versions 0..=0, flexible 0.. {
        epoch: i32;
        metadata_hash: i64, tag 0;
    }

    /// Metadata of the subscribed topics. The metadata hash has replaced it in Kafka 4.1.
    pub struct ConsumerGroupPartitionMetadataValue: versions 0..=0, flexible 0.. {
        topics: Vec<TopicMetadata>;
    }

    pub struct TopicMetadata {
        topic_id: Uuid;
        topic_name: String;
        num_partitions: i32;
        partition_metadata: Vec<PartitionRacks>;
    }

    pub struct PartitionRacks {
        partition: i32;
        racks: Vec<String>;
    }

    /// Subscription and other properties that a member sends in its heartbeats.
    pub struct ConsumerGroupMemberMetadataValue: versions 0..=0, flexible 0.. {
        instance_id: Option<String>;
        rack_id: Option<String>;
        client_id: String;
        client_host: String;
        subscribed_topic_names: Vec<String>;
        subscribed_topic_regex: Option<String>;
        rebalance_timeout_ms: i32 = -1;
        server_assignor: Option<String>;
        /// Set for members that use the classic protocol, and null for all others.
        ///
        /// Kafka writes this field even if it is null. A tagged field is only written if it differs
        /// from its default, so the default here must not be null.
        classic_member_metadata: Option<ClassicMemberMetadata> =
            Some(ClassicMemberMetadata::default()), tag 0;
    }

    /// Properties from the JoinGroup request of a member that uses the classic protocol.
    pub struct ClassicMemberMetadata {
        session_timeout_ms: i32;
        supported_protocols: Vec<ClassicProtocol>;
    }

    pub struct ClassicProtocol {
        name: String;
        metadata: Bytes;
    }

    /// Group epoch for which the target assignment was computed, and the time of the computation.
    pub struct TargetAssignmentMetadataValue: versions 0..=0, flexible 0.. {
        assignment_epoch: i32;
        assignment_timestamp: i64, tag 0;
    }

    /// Target assignment of one member.
    pub struct TargetAssignmentMemberValue: versions 0..=0, flexible 0.. {
        topic_partitions: Vec<TopicIdPartitions>;
    }

    pub struct TopicIdPartitions {
        topic_id: Uuid;
        partitions: Vec<i32>;
    }

    /// Progress of a member towards its target assignment.
    pub struct ConsumerGroupCurrentMemberAssignmentValue: versions 0..=0, flexible 0.. {
        member_epoch: i32;
        previous_member_epoch: i32;
        state: i8;
        assigned_partitions: Vec<AssignedPartitions>;
        partitions_pending_revocation: Vec<AssignedPartitions>;
    }

    pub struct AssignedPartitions {
        topic_id: Uuid;
        partitions: Vec<i32>;
        /// Member epoch in which each of `partitions` was assigned. Older releases omit it.
        assignment_epochs: Option<Vec<i32>>, tag 0;
    }

    /// Topics that match a regular expression.
    pub struct ConsumerGroupRegularExpressionValue: versions 0..=0, flexible 0.. {
        topics: Vec<String>;
        /// Version of the metadata image against which the expression was resolved.
        version: i64;
        timestamp: i64;
    }
}
