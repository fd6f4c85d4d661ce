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

/// Source of the producer ids that this broker returns in InitProducerId responses.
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
    remaining: std::ops::Range<i64>,
    /// The request stays here when a caller times out, so that the next caller gets its block.
    pending: Option<PendingBlock>,
}

/// The in-flight request for the next block.
struct PendingBlock {
    response: JoinHandle<Result<ProducerIdBlock, Problem>>,
    /// Time after which callers no longer wait for a controller on another node.
    deadline: Instant,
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
        if let Some(id) = supply.remaining.next() {
            return Ok(id);
        }

        let PendingBlock { response, deadline } =
            supply.pending.get_or_insert_with(|| self.request_block());
        // Only a controller on another node can be unreachable. The wait is then limited, because
        // it delays the later requests of the client's connection. All callers share the deadline,
        // so those that waited for the lock do not each wait for the full time.
        let joined = match self.controller.remote_controllers() {
            Some(_) => timeout_at(*deadline, response).await.map_err(|_| RETRY)?,
            None => response.await,
        };
        supply.pending = None;

        let ProducerIdBlock { first, count } = match joined {
            Ok(Ok(block)) => block,
            Ok(Err(problem)) => {
                warn!(%problem, "failed to allocate producer IDs");
                return Err(RETRY);
            }
            // The task has panicked or was cancelled.
            Err(_) => return Err(RETRY),
        };

        info!(first, count, "received block of producer IDs");
        supply.remaining = first..first + i64::from(count);
        supply.remaining.next().ok_or(ErrorCode::UnknownServerError)
    }

    fn request_block(&self) -> PendingBlock {
        let controller = self.controller.clone();
        let broker_id = self.broker_id;
        let response =
            tokio::spawn(async move { controller.allocate_producer_ids(broker_id).await });

        PendingBlock {
            response,
            deadline: Instant::now() + CLIENT_WAIT_MAX,
        }
    }
}
