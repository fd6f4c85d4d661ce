//! ShareFetch, versions 1-2. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct ShareFetchRequest: versions 1..=2, flexible 0.. {
        group_id: Option<String>;
        member_id: Option<String> = Some(Default::default());
        share_session_epoch: i32;
        max_wait_ms: i32;
        min_bytes: i32;
        max_bytes: i32 = 0x7fffffff;
        max_records: i32;
        batch_size: i32;
        share_acquire_mode: i8, versions 2..;
        is_renew_ack: bool, versions 2..;
        topics: Vec<FetchTopic>;
        forgotten_topics_data: Vec<ForgottenTopic>;
    }

    pub struct FetchTopic {
        topic_id: Uuid;
        partitions: Vec<FetchPartition>;
    }

    pub struct FetchPartition {
        partition_index: i32;
        acknowledgement_batches: Vec<AcknowledgementBatch>;
    }

    pub struct AcknowledgementBatch {
        first_offset: i64;
        last_offset: i64;
        acknowledge_types: Vec<i8>;
    }

    pub struct ForgottenTopic {
        topic_id: Uuid;
        partitions: Vec<i32>;
    }
}
