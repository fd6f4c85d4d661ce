//! WriteShareGroupState, versions 0-1. Written by `generate.py`.

use ottla_base::share::StateBatch;
use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct WriteShareGroupStateRequest: versions 0..=1, flexible 0.. {
        group_id: String;
        topics: Vec<WriteStateData>;
    }

    pub struct WriteStateData {
        topic_id: Uuid;
        partitions: Vec<PartitionData>;
    }

    pub struct PartitionData {
        partition: i32;
        state_epoch: i32;
        leader_epoch: i32;
        start_offset: i64;
        delivery_complete_count: i32 = -1, versions 1..;
        state_batches: Vec<StateBatch>;
    }

    pub struct WriteShareGroupStateResponse: versions 0..=1, flexible 0.. {
        results: Vec<WriteStateResult>;
    }

    pub struct WriteStateResult {
        topic_id: Uuid;
        partitions: Vec<PartitionResult>;
    }

    pub struct PartitionResult {
        partition: i32;
        error_code: i16;
        error_message: Option<String>;
    }
}
