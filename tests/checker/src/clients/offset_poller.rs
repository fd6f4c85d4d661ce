//! Continuously reads the group's committed offsets, which are committed either by transactions or
//! by this worker itself.
//!
//! The next commit soon overwrites a committed offset that was lost, so only reads in between can
//! detect the loss. The copiers read offsets only when they start a new incarnation. A lost offset
//! remains visible only if its partition is never committed again.
//!
//! The copiers are the workers that copy the input partitions to the output partitions in
//! transactions. A new incarnation is a restart of their producer. The inputs have the numbers
//! below `INPUTS`. In a cluster, a read enters the checked history only after a later write has
//! confirmed that its coordinator was still active.

use anyhow::Result;
use tokio::time::sleep;

use super::offsets::Offsets;
use super::shared::{INPUTS, OUTPUTS, Shared};

/// Number of reads per commit. Commits are rare enough that each committed offset is read before
/// the next commit overwrites it.
const READS_PER_COMMIT: u64 = 10;

/// Reads and commits offsets until the run is over, then reads the final offset of each partition.
pub async fn poll(shared: Shared) -> Result<()> {
    let mut offsets = Offsets::new(&shared);
    let mut offset = 0;

    while !shared.poll_stop() {
        let partition = shared.random_partition();

        // This worker commits offsets only for the output partitions, because the copiers commit
        // those of the input partitions.
        if partition >= INPUTS && shared.one_in(READS_PER_COMMIT) {
            offset += 1;
            // The reads so far enter the history only when they are confirmed.
            offsets.confirm().await;
            offsets.commit(partition, offset).await;
        } else {
            offsets.fetch(partition).await;
        }

        sleep(shared.pause() / 2).await;
    }

    for partition in 0..INPUTS + OUTPUTS {
        offsets.await_stable(partition).await;
    }
    Ok(())
}
