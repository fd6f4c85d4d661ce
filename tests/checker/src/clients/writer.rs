//! Writes to the input partitions as an idempotent producer without transactions.

use anyhow::Result;
use tokio::time::sleep;

use crate::history::Outcome;

use super::producer::{Producer, TxnProtocol};
use super::shared::{INPUTS, Shared};

/// Continues with a new producer if the outcome of a batch is unknown.
pub async fn write(shared: Shared) -> Result<()> {
    while !shared.is_over() {
        let mut producer = Producer::new(&shared, None, TxnProtocol::Since890);
        if producer.init().await != Outcome::Ok {
            continue;
        }
        while !shared.is_over() && shared.below(200) > 0 {
            let partition = u32::try_from(shared.below(u64::from(INPUTS)))?;
            let values = (0..=shared.below(3)).map(|_| shared.number()).collect();
            if producer.send(None, partition, values, vec![]).await? != Outcome::Ok {
                break;
            }
            sleep(shared.pause()).await;
        }
    }
    Ok(())
}
