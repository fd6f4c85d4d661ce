//! Writes to the input partitions as an idempotent producer without transactions.

use anyhow::Result;
use tokio::time::sleep;

use crate::history::Outcome;

use super::producer::{Producer, TxnProtocol};
use super::shared::Shared;

const BATCH_RECORDS_MAX: u64 = 3;

/// Writes batches until the run is over. Continues with a new producer if a batch is not
/// acknowledged, and sometimes without a reason.
pub async fn write(shared: Shared) -> Result<()> {
    while !shared.poll_stop() {
        let mut producer = Producer::new(&shared, None, TxnProtocol::Since890);
        if producer.init().await != Outcome::Ok {
            continue;
        }

        while !shared.poll_stop() && !shared.one_in(200) {
            let partition = shared.random_input();
            let record_count = 1 + shared.random_below(BATCH_RECORDS_MAX);
            let values = (0..record_count).map(|_| shared.number()).collect();

            if producer.send(None, partition, values, vec![]).await? != Outcome::Ok {
                break;
            }
            sleep(shared.pause()).await;
        }
    }
    Ok(())
}
