//! Records of share groups (KIP-932): types 10 to 15.
//!
//! The type is the number at the start of a record key in `__consumer_offsets`. The fields follow
//! Kafka's schemas. The target assignment (types 12 and 13) uses the values of consumer groups.

use ottla_base::{Uuid, record_schema};

use super::TopicIdPartitions;

record_schema! {
    /// Subscription and other properties that a member sends in its heartbeats.
    pub struct ShareGroupMemberMetadataValue: versions 0..=0, flexible 0.. {
        rack_id: Option<String>;
        client_id: String;
        client_host: String;
        subscribed_topic_names: Vec<String>;
    }

    /// Group epoch, and the hash of the subscribed topics' metadata at that epoch.
    pub struct ShareGroupMetadataValue: versions 0..=0, flexible 0.. {
        epoch: i32;
        metadata_hash: i64;
    }

    /// Member epoch and assigned partitions of a member.
    pub struct ShareGroupCurrentMemberAssignmentValue: versions 0..=0, flexible 0.. {
        member_epoch: i32;
        previous_member_epoch: i32;
        state: i8;
        assigned_partitions: Vec<TopicIdPartitions>;
    }

    /// Partitions for which the share coordinator stores a state, or has been asked to initialize
    /// or delete one.
    pub struct ShareGroupStatePartitionMetadataValue: versions 0..=0, flexible 0.. {
        initializing_topics: Vec<ShareTopicPartitions>;
        initialized_topics: Vec<ShareTopicPartitions>;
        deleting_topics: Vec<ShareTopic>;
    }

    pub struct ShareTopicPartitions {
        topic_id: Uuid;
        topic_name: String;
        partitions: Vec<i32>;
    }

    pub struct ShareTopic {
        topic_id: Uuid;
        topic_name: String;
    }
}
