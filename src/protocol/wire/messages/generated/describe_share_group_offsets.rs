//! DescribeShareGroupOffsets, versions 0-1. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct DescribeShareGroupOffsetsResponse: versions 0..=1, flexible 0.. {
        throttle_time_ms: i32;
        groups: Vec<DescribeShareGroupOffsetsResponseGroup>;
    }

    pub struct DescribeShareGroupOffsetsResponseGroup {
        group_id: String;
        topics: Vec<DescribeShareGroupOffsetsResponseTopic>;
        error_code: i16;
        error_message: Option<String>;
    }

    pub struct DescribeShareGroupOffsetsResponseTopic {
        topic_name: String;
        topic_id: Uuid;
        partitions: Vec<DescribeShareGroupOffsetsResponsePartition>;
    }

    pub struct DescribeShareGroupOffsetsResponsePartition {
        partition_index: i32;
        start_offset: i64;
        leader_epoch: i32;
        lag: i64 = -1, versions 1..;
        error_code: i16;
        error_message: Option<String>;
    }
}
