//! InitializeShareGroupState, version 0. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct InitializeShareGroupStateRequest: versions 0..=0, flexible 0.. {
        group_id: String;
        topics: Vec<InitializeStateData>;
    }

    pub struct InitializeStateData {
        topic_id: Uuid;
        partitions: Vec<PartitionData>;
    }

    pub struct PartitionData {
        partition: i32;
        state_epoch: i32;
        start_offset: i64;
    }

    pub struct InitializeShareGroupStateResponse: versions 0..=0, flexible 0.. {
        results: Vec<InitializeStateResult>;
    }

    pub struct InitializeStateResult {
        topic_id: Uuid;
        partitions: Vec<PartitionResult>;
    }

    pub struct PartitionResult {
        partition: i32;
        error_code: i16;
        error_message: Option<String>;
    }
}
