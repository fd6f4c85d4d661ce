//! Checks of the cluster. The checks of the records are next to their clients, in
//! [`load`](crate::load).

pub mod durability;
pub mod leaks;
pub mod recovery;
pub mod replicas;

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tracing::debug;

use crate::report::{fail, now};

/// Time in which the cluster must recover. It includes the remaining faults, the retransmissions of
/// TCP, and timeouts of 5 minutes.
pub const RECOVERY_MAX: Duration = Duration::from_secs(600);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `attempt` until it succeeds. After `RECOVERY_MAX`, it fails the whole run with the last
/// error. `goal` completes the message "failed to".
pub async fn must<T>(goal: &str, attempt: impl AsyncFn() -> Result<T>) -> T {
    let start = now();
    loop {
        match Box::pin(attempt()).await {
            Ok(value) => return value,
            Err(error) if now() > start + RECOVERY_MAX => {
                fail(format!("failed to {goal} since {start:.0?}: {error:#}"))
            }
            Err(error) => debug!("waiting to {goal}: {error:#}"),
        }

        // The interval grows with the time that has passed.
        let elapsed = now() - start;
        sleep(RETRY_INTERVAL + elapsed / 8).await;
    }
}
