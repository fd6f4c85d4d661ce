//! ReadShareGroupState, version 0. Written by `generate.py`.

use ottla_base::share::StateBatch;
use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct ReadShareGroupStateRequest: versions 0..=0, flexible 0.. {
        group_id: String;
        topics: Vec<ReadStateData>;
    }

    pub struct ReadStateData {
        topic_id: Uuid;
        partitions: Vec<PartitionData>;
    }

    pub struct PartitionData {
        partition: i32;
        leader_epoch: i32;
    }

    pub struct ReadShareGroupStateResponse: versions 0..=0, flexible 0.. {
        results: Vec<ReadStateResult>;
    }

    pub struct ReadStateResult {
        topic_id: Uuid;
        partitions: Vec<PartitionResult>;
    }

    pub struct PartitionResult {
        partition: i32;
        error_code: i16;
        error_message: Option<String>;
        state_epoch: i32;
        start_offset: i64;
        state_batches: Vec<StateBatch>;
    }
}
