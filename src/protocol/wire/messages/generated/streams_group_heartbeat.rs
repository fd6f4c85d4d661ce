//! StreamsGroupHeartbeat, versions 0-1. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct StreamsGroupHeartbeatRequest: versions 0..=1, flexible 0.. {
        group_id: String;
        member_id: String;
        member_epoch: i32;
        endpoint_information_epoch: i32;
        instance_id: Option<String>;
        rack_id: Option<String>;
        rebalance_timeout_ms: i32 = -1;
        topology: Option<Topology>;
        active_tasks: Option<Vec<TaskIds>>;
        standby_tasks: Option<Vec<TaskIds>>;
        warmup_tasks: Option<Vec<TaskIds>>;
        process_id: Option<String>;
        user_endpoint: Option<Endpoint>;
        client_tags: Option<Vec<KeyValue>>;
        task_offsets: Option<Vec<TaskOffset>>;
        task_end_offsets: Option<Vec<TaskOffset>>;
        shutdown_application: bool;
    }

    pub struct Topology {
        epoch: i32;
        subtopologies: Vec<Subtopology>;
    }

    pub struct Subtopology {
        subtopology_id: String;
        source_topics: Vec<String>;
        source_topic_regex: Vec<String>;
        state_changelog_topics: Vec<TopicInfo>;
        repartition_sink_topics: Vec<String>;
        repartition_source_topics: Vec<TopicInfo>;
        copartition_groups: Vec<CopartitionGroup>;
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

    pub struct CopartitionGroup {
        source_topics: Vec<i16>;
        source_topic_regex: Vec<i16>;
        repartition_source_topics: Vec<i16>;
    }

    pub struct TaskIds {
        subtopology_id: String;
        partitions: Vec<i32>;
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

    pub struct StreamsGroupHeartbeatResponse: versions 0..=1, flexible 0.. {
        throttle_time_ms: i32;
        error_code: i16;
        error_message: Option<String>;
        member_id: String;
        member_epoch: i32;
        heartbeat_interval_ms: i32;
        acceptable_recovery_lag_legacy: i32, versions ..=0;
        task_offset_interval_ms: i32;
        acceptable_recovery_lag: i64 = -1, versions 1..;
        status: Option<Vec<Status>> = Some(Default::default());
        active_tasks: Option<Vec<TaskIds>>;
        standby_tasks: Option<Vec<TaskIds>>;
        warmup_tasks: Option<Vec<TaskIds>>;
        topology_description_required: bool, versions 1..;
        endpoint_information_epoch: i32;
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>;
    }

    pub struct Status {
        status_code: i8;
        status_detail: String;
    }

    pub struct EndpointToPartitions {
        user_endpoint: Endpoint;
        active_partitions: Vec<TopicPartition>;
        standby_partitions: Vec<TopicPartition>;
    }

    pub struct TopicPartition {
        topic: String;
        partitions: Vec<i32>;
    }
}
