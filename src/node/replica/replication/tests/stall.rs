//! Tests of a follower that truncates to the same offset again and again.

use super::{Pair, until};
use crate::StallCause;

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_truncation_keeps_one_copy_and_is_reported() {
    let pair = Pair::new(1);
    for _ in 0..3 {
        pair.append(0, 1);
    }
    pair.wait_alike(0).await;
    let (leader, follower) = (pair.leader.partition(0), pair.follower.partition(0));

    // The leader now contradicts the epoch of its last two batches.
    let epoch = leader.leader_epoch();
    leader.log().assign_epoch(epoch + 1, 1);
    until(|| follower.stall().is_some()).await;
    assert_eq!(follower.stall(), Some(StallCause::Truncation { offset: 1 }));
    until(|| follower.log().truncations() >= 2).await;
    let quarantine = follower
        .log()
        .path()
        .with_file_name("__quarantine-0.ottla-stray/t-0");
    assert_eq!(std::fs::read_dir(quarantine).unwrap().count(), 1);

    leader.log().assign_epoch(epoch, 0);
    until(|| follower.stall().is_none()).await;
    pair.wait_alike(0).await;
}
