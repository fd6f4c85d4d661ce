//! Tests of the steps of a fetch, with real partitions and without connections.

mod fetch_read;
mod fetch_session;

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_replica::test_node::{TOPIC_ID, TestNode, batch};
use ottla_replica::{Acks, Partition};
use ottla_storage::{AppendOrigin, ReadBound};
use ottla_wire::{PartitionKey, TopicKey};

use super::fetch_read::{FindReplica, ReadPlan, Reader};

const CONSUMER: Reader = Reader::Consumer { location: None };

/// All topic names and ids refer to the topic of the node.
impl FindReplica for &TestNode {
    fn find(&mut self, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        let id = TopicIdPartition {
            topic_id: TOPIC_ID,
            partition: key.index,
        };
        self.manager.find(&id).map_err(|error| error.code())
    }
}

fn key(index: i32) -> PartitionKey {
    PartitionKey {
        topic: TopicKey::Id(TOPIC_ID),
        index,
    }
}

fn empty_plan(reader: Reader) -> ReadPlan {
    let bound = if reader.is_broker() {
        ReadBound::LogEnd
    } else {
        ReadBound::HighWatermark
    };

    ReadPlan {
        partitions: Vec::new(),
        reader,
        bound,
        leader_only: true,
        max_bytes: 1 << 20,
        min_bytes: 1,
        watcher: None,
    }
}

fn append(node: &TestNode, index: i32, records: usize) {
    let partition = node.partition(index);
    let appended = partition.append_blocking(batch(records), AppendOrigin::Client, Acks::Leader, 0);
    appended.unwrap();
}
