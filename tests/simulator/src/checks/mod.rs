//! Checks of the cluster. The checks of the records are next to their clients, in
//! [`load`](crate::load).

pub mod availability;
pub mod durability;
pub mod leaks;
pub mod limits;
pub mod recovery;
pub mod replicas;
mod synced_records;

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tracing::debug;

use self::limits::MayTake;
use crate::guarantees::Row;
use crate::guarantees::table::PROGRESS_AFTER_FAULTS;
use crate::report::{fail, now};

/// Limit for a wait during which faults never cease, such as the crashes of a node that cannot
/// start. All other waits have the shorter [`limits`].
pub const RECOVERY_MAX: Duration = Duration::from_secs(600);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `attempt` until it succeeds. If it still fails [`limits::recovery_time`] after the last
/// fault, its error ends the run. `goal` completes the message "failed to".
pub async fn must<T>(goal: &str, attempt: impl AsyncFn() -> Result<T>) -> T {
    let end_of_faults = || {
        let ongoing = limits::is_disturbed().then(now);
        limits::end_of_past_faults().max(ongoing.unwrap_or_default())
    };
    retry(&PROGRESS_AFTER_FAULTS, goal, end_of_faults, attempt).await
}

/// Like [`must`], for a goal that the faults which are still in effect do not excuse.
pub async fn must_despite_faults<T>(
    guarantee: &Row,
    goal: &str,
    attempt: impl AsyncFn() -> Result<T>,
) -> T {
    let end_of_past_faults = limits::end_of_past_faults();
    retry(guarantee, goal, || end_of_past_faults, attempt).await
}

async fn retry<T>(
    guarantee: &Row,
    goal: &str,
    end_of_faults: impl Fn() -> Duration,
    attempt: impl AsyncFn() -> Result<T>,
) -> T {
    guarantee.count();
    let start = now();
    let mut calm_since = start;
    let mut extension = Duration::ZERO;

    loop {
        let attempted_at = now();
        let error = match Box::pin(attempt()).await {
            Ok(value) => return value,
            Err(error) => error,
        };

        calm_since = calm_since.max(end_of_faults());
        if let Some(MayTake(time)) = error.downcast_ref() {
            extension = extension.max(*time);
        }

        // An attempt that has started in time may have failed for a reason that no longer exists.
        let deadline = (calm_since + limits::recovery_time()).min(start + RECOVERY_MAX) + extension;
        if attempted_at > deadline {
            fail(format!(
                "{}: failed to {goal} since {start:.0?}: {error:#}",
                guarantee.name
            ));
        }
        debug!("waiting to {goal}: {error:#}");

        // The interval grows with the time that has passed.
        let elapsed = now() - start;
        sleep(RETRY_INTERVAL + elapsed / 8).await;
    }
}
