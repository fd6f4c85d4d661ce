//! Tests of followers whose leader has a higher log start offset.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_storage::batch::{BatchBuilder, BatchOptions};

use super::Pair;
use crate::LeaderData;
use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, partition};

#[tokio::test(flavor = "multi_thread")]
async fn followers_below_the_log_start_restart_there() {
    let pair = Pair::with_connection(1, true);
    pair.append(0, 10);
    pair.append(0, 10);

    // Offset 15 is in the middle of the second batch.
    pair.leader.partition(0).delete_records_before(15).unwrap();

    pair.connection.is_cut.store(false, Ordering::SeqCst);
    pair.wait_alike(0).await;
    assert_eq!(pair.follower.partition(0).log().log_start_offset(), 15);
}

/// A new log start offset can rewrite the leader epoch checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_log_start_offset_is_not_applied_on_a_runtime_thread() {
    let pair = Pair::new(1);
    pair.append(0, 10);
    pair.wait_alike(0).await;

    let follower = pair.follower.partition(0);
    let position = follower.fetch_position(1).unwrap();
    let may_sync = |log_start_offset| {
        let data = LeaderData {
            high_watermark: 10,
            log_start_offset,
            records: Bytes::new(),
        };
        follower.append_may_sync(&position, &data)
    };
    assert_eq!([0, 5].map(may_sync), [false, true]);
}

#[test]
fn records_that_the_leader_cannot_confirm_share_no_segment_with_later_ones() {
    for (log_start_offset, segment_count) in [(0, 1), (1, 2)] {
        let mut node = TestNode::new(1);
        node.create_topic("t", TOPIC_ID, vec![partition(&[2, NODE_ID], &[2])]);
        let follower = node.partition(0);

        for (base_offset, leader_epoch) in [(0, 4), (1, 5)] {
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset,
                leader_epoch,
                ..BatchOptions::default()
            });
            builder.append(1_000_000, None, Some(b"x"), &[]);
            let data = LeaderData {
                high_watermark: base_offset + 1,
                log_start_offset: log_start_offset.min(base_offset),
                records: builder.build(),
            };

            let position = follower.fetch_position(2).unwrap();
            follower.append_fetched(&position, &data, 0).unwrap();
        }
        assert_eq!(follower.log().segments().len(), segment_count);
    }
}
