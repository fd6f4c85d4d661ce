//! DeleteShareGroupState, version 0. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct DeleteShareGroupStateRequest: versions 0..=0, flexible 0.. {
        group_id: String;
        topics: Vec<DeleteStateData>;
    }

    pub struct DeleteStateData {
        topic_id: Uuid;
        partitions: Vec<PartitionData>;
    }

    pub struct PartitionData {
        partition: i32;
    }

    pub struct DeleteShareGroupStateResponse: versions 0..=0, flexible 0.. {
        results: Vec<DeleteStateResult>;
    }

    pub struct DeleteStateResult {
        topic_id: Uuid;
        partitions: Vec<PartitionResult>;
    }

    pub struct PartitionResult {
        partition: i32;
        error_code: i16;
        error_message: Option<String>;
    }
}
