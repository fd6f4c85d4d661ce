//! TxnOffsetCommit, versions 0-6. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct TxnOffsetCommitRequest: versions 0..=6, flexible 3.. {
        transactional_id: String;
        group_id: String;
        producer_id: i64;
        producer_epoch: i16;
        generation_id_or_member_epoch: i32 = -1, versions 3..;
        member_id: String, versions 3..;
        group_instance_id: Option<String>, versions 3..;
        topics: Vec<TxnOffsetCommitRequestTopic>;
    }

    pub struct TxnOffsetCommitRequestTopic {
        name: String, versions ..=5;
        topic_id: Uuid, versions 6..;
        partitions: Vec<TxnOffsetCommitRequestPartition>;
    }

    pub struct TxnOffsetCommitRequestPartition {
        partition_index: i32;
        committed_offset: i64;
        committed_leader_epoch: i32 = -1, versions 2..;
        committed_metadata: Option<String> = Some(Default::default());
    }

    pub struct TxnOffsetCommitResponse: versions 0..=6, flexible 3.. {
        throttle_time_ms: i32;
        topics: Vec<TxnOffsetCommitResponseTopic>;
    }

    pub struct TxnOffsetCommitResponseTopic {
        name: String, versions ..=5;
        topic_id: Uuid, versions 6..;
        partitions: Vec<TxnOffsetCommitResponsePartition>;
    }

    pub struct TxnOffsetCommitResponsePartition {
        partition_index: i32;
        error_code: i16;
    }
}
