//! StreamsGroupDescribe, versions 0-1. Written by `generate.py`.

use super::streams_group_heartbeat::TaskIds;
use ottla_base::record_schema;

record_schema! {
    pub struct StreamsGroupDescribeRequest: versions 0..=1, flexible 0.. {
        group_ids: Vec<String>;
        include_authorized_operations: bool;
        include_topology_description: bool, versions 1..;
    }

    pub struct StreamsGroupDescribeResponse: versions 0..=1, flexible 0.. {
        throttle_time_ms: i32;
        groups: Vec<DescribedGroup>;
    }

    pub struct DescribedGroup {
        error_code: i16;
        error_message: Option<String>;
        group_id: String;
        group_state: String;
        group_epoch: i32;
        assignment_epoch: i32;
        topology: Option<Topology>;
        members: Vec<Member>;
        authorized_operations: i32 = -2147483648;
        topology_description: Option<TopologyDescription>, versions 1..;
        topology_description_status: i8, versions 1..;
        assignor_name: Option<String>, versions 1..;
    }

    pub struct Topology {
        epoch: i32;
        subtopologies: Option<Vec<Subtopology>>;
    }

    pub struct Subtopology {
        subtopology_id: String;
        source_topics: Vec<String>;
        repartition_sink_topics: Vec<String>;
        state_changelog_topics: Vec<TopicInfo>;
        repartition_source_topics: Vec<TopicInfo>;
    }

    pub struct TopicInfo {
        name: String;
        partitions: i32;
        replication_factor: i16;
        topic_configs: Vec<KeyValue>;
    }

    pub struct KeyValue {
        key: String;
        value: String;
    }

    pub struct Member {
        member_id: String;
        member_epoch: i32;
        instance_id: Option<String>;
        rack_id: Option<String>;
        client_id: String;
        client_host: String;
        topology_epoch: i32;
        process_id: String;
        user_endpoint: Option<Endpoint>;
        client_tags: Vec<KeyValue>;
        task_offsets: Vec<TaskOffset>;
        task_end_offsets: Vec<TaskOffset>;
        assignment: Assignment;
        target_assignment: Assignment;
        is_classic: bool;
    }

    pub struct Endpoint {
        host: String;
        port: u16;
    }

    pub struct TaskOffset {
        subtopology_id: String;
        partition: i32;
        offset: i64;
    }

    pub struct Assignment {
        active_tasks: Vec<TaskIds>;
        standby_tasks: Vec<TaskIds>;
        warmup_tasks: Vec<TaskIds>;
    }

    pub struct TopologyDescription {
        subtopologies: Vec<TopologyDescriptionSubtopology>, versions 1..;
        global_stores: Vec<TopologyDescriptionGlobalStore>, versions 1..;
    }

    pub struct TopologyDescriptionSubtopology {
        subtopology_id: String, versions 1..;
        nodes: Vec<TopologyDescriptionNode>, versions 1..;
    }

    pub struct TopologyDescriptionNode {
        name: String, versions 1..;
        node_type: i8, versions 1..;
        source_topics: Vec<String>, versions 1..;
        sink_topic: Option<String>, versions 1..;
        stores: Vec<String>, versions 1..;
        successors: Vec<String>, versions 1..;
    }

    pub struct TopologyDescriptionGlobalStore {
        source: TopologyDescriptionNode, versions 1..;
        processor: TopologyDescriptionNode, versions 1..;
    }
}
