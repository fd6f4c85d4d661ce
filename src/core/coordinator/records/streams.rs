//! Records of streams groups (KIP-1071): types 17 and 19 to 23.
//!
//! The type is the number at the start of a record key in `__consumer_offsets`. The fields follow
//! Kafka's schemas. `= x` declares a default, and `tag` a tagged field.
//!
//! A topology epoch is the version of the application's topology, and -1 stands for none. The
//! *validated* epoch is that of the topology that matched the existing topics. The two
//! *description* epochs belong to a plugin of Apache Kafka (KIP-1331), and are only preserved.
//!
//! The `state` of a member is 1 if it is stable, 2 while it must revoke tasks, and 3 while it waits
//! for other members to release tasks.

use ottla_base::record_schema;

record_schema! {
    /// Group epoch, and the inputs whose change increments it.
    pub struct StreamsGroupMetadataValue: versions 0..=0, flexible 0.. {
        epoch: i32;
        metadata_hash: i64;
        validated_topology_epoch: i32 = -1, tag 0;
        last_assignment_configs: Option<Vec<KeyValue>>, tag 1;
        stored_description_topology_epoch: i32 = -1, tag 2;
        failed_description_topology_epoch: i32 = -1, tag 3;
    }

    pub struct KeyValue {
        key: String;
        value: String;
    }

    /// Properties that a member sends in its heartbeats.
    pub struct StreamsGroupMemberMetadataValue: versions 0..=0, flexible 0.. {
        instance_id: Option<String>;
        rack_id: Option<String>;
        client_id: String;
        client_host: String;
        rebalance_timeout_ms: i32 = -1;
        topology_epoch: i32;
        process_id: String;
        user_endpoint: Option<UserEndpoint>;
        client_tags: Vec<KeyValue>;
    }

    /// Address at which a member serves interactive queries (`application.server`).
    pub struct UserEndpoint {
        host: String;
        port: u16;
    }

    /// Target assignment of one member.
    pub struct StreamsGroupTargetAssignmentMemberValue: versions 0..=0, flexible 0.. {
        active_tasks: Vec<TaskIds>;
        standby_tasks: Vec<TaskIds>;
        warmup_tasks: Vec<TaskIds>;
    }

    pub struct TaskIds {
        subtopology_id: String;
        partitions: Vec<i32>;
    }

    /// Progress of a member towards its target assignment.
    pub struct StreamsGroupCurrentMemberAssignmentValue: versions 0..=0, flexible 0.. {
        member_epoch: i32;
        previous_member_epoch: i32;
        state: i8;
        active_tasks: Vec<AssignedTasks>;
        standby_tasks: Vec<AssignedTasks>;
        warmup_tasks: Vec<AssignedTasks>;
        active_tasks_pending_revocation: Vec<AssignedTasks>;
        standby_tasks_pending_revocation: Vec<AssignedTasks>;
        warmup_tasks_pending_revocation: Vec<AssignedTasks>;
    }

    pub struct AssignedTasks {
        subtopology_id: String;
        partitions: Vec<i32>;
        /// Member epoch in which each task was assigned. Only active tasks have it.
        assignment_epochs: Option<Vec<i32>>, tag 0;
    }

    /// Topology of the application, as the first member has sent it.
    pub struct StreamsGroupTopologyValue: versions 0..=0, flexible 0.. {
        epoch: i32;
        subtopologies: Vec<Subtopology>;
    }

    /// Part of a topology that has one task for each partition of its input topics.
    pub struct Subtopology {
        subtopology_id: String;
        source_topics: Vec<String>;
        source_topic_regex: Vec<String>;
        state_changelog_topics: Vec<InternalTopic>;
        repartition_sink_topics: Vec<String>;
        repartition_source_topics: Vec<InternalTopic>;
        copartition_groups: Vec<CopartitionGroup>;
    }

    /// Repartition or changelog topic.
    pub struct InternalTopic {
        name: String;
        /// 0 if the coordinator derives the partition count from the topology.
        partitions: i32;
        replication_factor: i16;
        topic_configs: Vec<KeyValue>;
    }

    /// Topics that must have equal partition counts, as indexes into the topic lists of a
    /// subtopology.
    pub struct CopartitionGroup {
        source_topics: Vec<i16>;
        source_topic_regex: Vec<i16>;
        repartition_source_topics: Vec<i16>;
    }
}
