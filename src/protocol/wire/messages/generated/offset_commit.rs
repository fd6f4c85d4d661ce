//! OffsetCommit, versions 2-10. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct OffsetCommitRequest: versions 2..=10, flexible 8.. {
        group_id: String;
        generation_id_or_member_epoch: i32 = -1;
        member_id: String;
        group_instance_id: Option<String>, versions 7..;
        retention_time_ms: i64 = -1, versions ..=4;
        topics: Vec<OffsetCommitRequestTopic>;
    }

    pub struct OffsetCommitRequestTopic {
        name: String, versions ..=9;
        topic_id: Uuid, versions 10..;
        partitions: Vec<OffsetCommitRequestPartition>;
    }

    pub struct OffsetCommitRequestPartition {
        partition_index: i32;
        committed_offset: i64;
        committed_leader_epoch: i32 = -1, versions 6..;
        committed_metadata: Option<String> = Some(Default::default());
    }
}
