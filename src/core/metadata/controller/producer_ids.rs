//! Allocates producer ids in blocks, so that brokers do not need a request for each id.

use ottla_base::ErrorCode;

use super::{Controller, Outcome, Problem};
use crate::image::Image;
use crate::records::ProducerIdsRecord;

/// Number of ids in a block (KIP-730).
const BLOCK_IDS: i64 = 1000;

/// A range of consecutive producer ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdBlock {
    pub first: i64,
    pub count: i32,
}

impl Controller {
    /// Reserves the next block of producer ids for a broker.
    pub fn allocate_producer_ids(
        &self,
        image: &Image,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<Outcome<ProducerIdBlock>, Problem> {
        super::brokers::check_epoch(image, broker_id, broker_epoch)?;

        let first = image.next_producer_id.unwrap_or(0);
        let Some(next_producer_id) = first.checked_add(BLOCK_IDS) else {
            let message = "Exhausted all producer ids.";
            return Err(Problem::new(ErrorCode::UnknownServerError, message));
        };

        let record = ProducerIdsRecord {
            broker_id,
            broker_epoch,
            next_producer_id,
        };
        let block = ProducerIdBlock {
            first,
            count: BLOCK_IDS as i32,
        };
        Ok(Outcome::new(vec![record.into()], block))
    }
}
