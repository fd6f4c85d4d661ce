//! OffsetFetch, versions 1-10. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct OffsetFetchRequest: versions 1..=10, flexible 6.. {
        group_id: String, versions ..=7;
        topics: Option<Vec<OffsetFetchRequestTopic>> = Some(Default::default()), versions ..=7;
        groups: Vec<OffsetFetchRequestGroup>, versions 8..;
        require_stable: bool, versions 7..;
    }

    pub struct OffsetFetchRequestTopic {
        name: String, versions ..=7;
        partition_indexes: Vec<i32>, versions ..=7;
    }

    pub struct OffsetFetchRequestGroup {
        group_id: String, versions 8..;
        member_id: Option<String>, versions 9..;
        member_epoch: i32 = -1, versions 9..;
        topics: Option<Vec<OffsetFetchRequestTopics>> = Some(Default::default()), versions 8..;
    }

    pub struct OffsetFetchRequestTopics {
        name: String, versions 8..=9;
        topic_id: Uuid, versions 10..;
        partition_indexes: Vec<i32>, versions 8..;
    }
}
