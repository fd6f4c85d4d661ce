//! Allocates producer ids for the producers of this broker, from blocks that the controller assigns
//! (KIP-730).
//!
//! An id is never used twice: a block belongs to this broker alone, and its remaining ids are lost
//! when the process ends.

use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_metadata::controller::ProducerIdBlock;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::ControllerLink;
use super::controller_client::CLIENT_WAIT_MAX;

pub struct ProducerIds {
    broker_id: i32,
    controller: ControllerLink,
    /// When the block is exhausted, one caller holds the lock and waits for the next block. The
    /// others wait for the lock.
    supply: Mutex<Supply>,
}

#[derive(Default)]
struct Supply {
    /// Remaining ids of the current block.
    left: std::ops::Range<i64>,
    /// The request for the next block, and the time after which callers no longer wait for it.
    next: Option<(JoinHandle<Result<ProducerIdBlock, Problem>>, Instant)>,
}

impl ProducerIds {
    pub fn new(broker_id: i32, controller: ControllerLink) -> Self {
        Self {
            broker_id,
            controller,
            supply: Mutex::default(),
        }
    }

    /// Returns an unused producer id. All controller errors are treated as temporary and returned
    /// as COORDINATOR_LOAD_IN_PROGRESS: clients of every version retry after this error, but some
    /// treat other errors as fatal.
    pub async fn next(&self) -> Result<i64, ErrorCode> {
        const RETRY: ErrorCode = ErrorCode::CoordinatorLoadInProgress;
        let mut supply = self.supply.lock().await;
        if let Some(id) = supply.left.next() {
            return Ok(id);
        }
        let (request, deadline) = supply.next.get_or_insert_with(|| {
            let (controller, broker_id) = (self.controller.clone(), self.broker_id);
            let request =
                tokio::spawn(async move { controller.allocate_producer_ids(broker_id).await });
            (request, Instant::now() + CLIENT_WAIT_MAX)
        });
        let allocated = match self.controller.remote_controllers() {
            Some(_) => timeout_at(*deadline, request).await.map_err(|_| RETRY)?,
            None => request.await,
        };
        supply.next = None;
        let ProducerIdBlock { first, count } =
            allocated.map_err(|_| RETRY)?.map_err(|problem| {
                warn!(%problem, "failed to allocate producer IDs");
                RETRY
            })?;
        info!(first, count, "received block of producer IDs");
        supply.left = first..first + i64::from(count);
        supply.left.next().ok_or(ErrorCode::UnknownServerError)
    }
}
