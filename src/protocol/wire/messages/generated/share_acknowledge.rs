//! ShareAcknowledge, versions 1-2. Written by `generate.py`.

use super::share_fetch::FetchTopic;
use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct ShareAcknowledgeRequest: versions 1..=2, flexible 0.. {
        group_id: Option<String>;
        member_id: Option<String> = Some(Default::default());
        share_session_epoch: i32;
        is_renew_ack: bool, versions 2..;
        topics: Vec<FetchTopic>;
    }

    pub struct ShareAcknowledgeResponse: versions 1..=2, flexible 0.. {
        throttle_time_ms: i32;
        error_code: i16;
        error_message: Option<String>;
        acquisition_lock_timeout_ms: i32, versions 2..;
        responses: Vec<ShareAcknowledgeTopicResponse>;
        node_endpoints: Vec<NodeEndpoint>;
    }

    pub struct ShareAcknowledgeTopicResponse {
        topic_id: Uuid;
        partitions: Vec<PartitionData>;
    }

    pub struct PartitionData {
        partition_index: i32;
        error_code: i16;
        error_message: Option<String>;
        current_leader: LeaderIdAndEpoch;
    }

    pub struct LeaderIdAndEpoch {
        leader_id: i32;
        leader_epoch: i32;
    }

    pub struct NodeEndpoint {
        node_id: i32;
        host: String;
        port: i32;
        rack: Option<String>;
    }
}
