//! The status of `ottla balance status`, with lists of a bounded length.
//!
//! The *balancer* moves replicas and leaders between brokers. Its *driver* is the loop on one
//! broker that plans and executes the moves in rounds. To *drain* a broker or log directory is to
//! move all replicas off it. An *obstacle* is a reason why a move cannot be made. An *omission*
//! tells the user which part of a response is missing and why, so that one failure does not fail
//! the whole request.

use std::collections::BTreeMap;

use ottla_client::Client;
use ottla_client_operations::balancer::{
    self, BrokerBalance, Drain, Driver, Move, Progress, Reason, Role, RunningMove, Status,
};
use serde::Serialize;

use super::{OBSERVE, require_driver, shortened, with_all_topics};
use crate::error::{Code, Error, sentence};
use crate::router::{Call, NoInput, Omission};

/// Maximum length of each list of moves. The balancer runs at most 500 at once.
const MOVES_MAX: usize = 500;
/// Maximum number of requests, and of obstacles.
const MESSAGES_MAX: usize = 20;

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Balance {
    driver: Option<i32>,
    /// Why the driver fails, or why there is none.
    driver_error: Option<String>,
    is_idle: bool,
    is_paused: bool,
    automation: Vec<&'static str>,
    requests: Vec<String>,
    remaining_moves: usize,
    remaining_bytes: u64,
    deviation_percent: f64,
    tolerance_percent: u64,
    throttles: BTreeMap<i32, u64>,
    drained: Vec<Drained>,
    #[serde(flatten)]
    work: Work,
    omissions: Vec<Omission>,
}

/// A broker or log directory that has no replicas left.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Drained {
    broker: i32,
    log_dir: Option<String>,
    steps: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Work {
    brokers: Vec<BrokerBalance>,
    /// Time for the planned copies at the maximum rates.
    duration_ms: u64,
    running: First<RunningMove>,
    planned: First<Move>,
    blocked: First<Obstacle>,
    warnings: Vec<String>,
}

/// The start of a list, and its length.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct First<T> {
    items: Vec<T>,
    total: usize,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Obstacle {
    /// `None` if only the driver knows the obstacle.
    cause: Option<String>,
    reason: String,
    message: String,
    partitions: usize,
    examples: Vec<String>,
}

pub async fn get(call: Call, _: NoInput) -> Result<Balance, Error> {
    let read = |client| async move {
        let progress = observe(&client).await?;
        let drained = completed_drains(&client, &progress).await?;
        Ok((progress, drained))
    };
    let (progress, drained) = with_all_topics(&call, OBSERVE, read).await?;

    let omissions = progress
        .unresponsive
        .iter()
        .map(|(id, why)| {
            let error = Error::new(Code::Unavailable, sentence(why));
            call.omission("sizes", Some(*id), None, error)
        })
        .collect();
    let driver_error = match require_driver(&progress.observation) {
        Ok(()) => progress.driver_error.as_deref().map(sentence),
        Err(error) => Some(error.message),
    };

    Ok(Balance {
        omissions,
        remaining_moves: progress.remaining_moves(),
        remaining_bytes: progress.remaining_bytes(),
        deviation_percent: progress.deviation_percent(),
        tolerance_percent: progress.observation.cluster.settings.tolerance_percent,
        driver: progress.driver,
        driver_error,
        is_idle: progress.status.is_idle,
        is_paused: progress.is_paused,
        automation: progress.automation,
        requests: shortened(progress.requests, MESSAGES_MAX),
        throttles: progress.throttles,
        drained,
        work: Work::new(progress.status, progress.driver_obstacles),
    })
}

/// Runs one round of the balancer as an observer, which changes nothing.
pub(super) async fn observe(client: &Client) -> Result<Progress, Error> {
    let step = || async { Driver::new(Role::Observer).step(client).await };
    Ok(client.retry(step).await?)
}

/// Returns the drained brokers and log directories, each with the steps that remain for the
/// operator.
async fn completed_drains(client: &Client, progress: &Progress) -> Result<Vec<Drained>, Error> {
    let brokers = &progress.status.drained_brokers;
    let dirs = &progress.status.drained_dirs;
    if brokers.is_empty() && dirs.is_empty() {
        return Ok(Vec::new());
    }

    let quorum = client.describe_quorum().await?;
    let brokers = brokers.iter().map(|id| Drain::new(*id, None));
    let dirs = dirs.iter().map(|(id, path)| Drain::new(*id, Some(path)));
    let drained = brokers.chain(dirs).map(|drain| Drained {
        broker: drain.broker,
        log_dir: drain.log_dir.map(str::to_owned),
        steps: drain.remaining_steps(&progress.observation, &quorum),
    });
    Ok(drained.collect())
}

impl Work {
    /// Shortens the lists of a status, and keeps the most important entries.
    fn new(mut status: Status, driver_obstacles: Vec<balancer::Obstacle>) -> Self {
        // The balancer's own moves sort before those of other tools.
        status.running.sort_by_key(|running| !running.is_own);

        // The obstacles that need the operator sort first.
        let mut plan = status.plan;
        plan.blocked.sort_by_key(|blocked| blocked.reason);

        let of_plan = plan.blocked.into_iter().map(|blocked| Obstacle {
            cause: Some(blocked.cause.to_string()),
            reason: blocked.reason.to_string(),
            message: blocked.message,
            partitions: blocked.partitions,
            examples: blocked.examples,
        });
        let of_driver = driver_obstacles.into_iter().map(|obstacle| Obstacle {
            cause: None,
            reason: obstacle
                .reason
                .unwrap_or_else(|| Reason::Waiting.to_string()),
            message: obstacle.message,
            partitions: 0,
            examples: Vec::new(),
        });

        Self {
            brokers: plan.brokers,
            duration_ms: plan.duration_ms,
            running: First::of(status.running, MOVES_MAX),
            planned: First::of(plan.moves, MOVES_MAX),
            blocked: First::of(of_plan.chain(of_driver).collect(), MESSAGES_MAX),
            warnings: plan.warnings,
        }
    }
}

impl<T> First<T> {
    fn of(mut items: Vec<T>, max: usize) -> Self {
        let total = items.len();
        items.truncate(max);
        Self { items, total }
    }
}

#[cfg(test)]
mod tests {
    use ottla_client_operations::balancer::{Blocked, Cause};

    use super::*;

    #[test]
    fn the_size_of_the_response_does_not_grow_with_the_plan() {
        let topic = "t".repeat(249);
        let mut status = Status::default();
        status.plan.brokers = vec![BrokerBalance::default(); 200];
        for partition in 0..50_000 {
            status.plan.moves.push(Move {
                topic: topic.clone(),
                partition,
                cause: Cause::Load,
                from: vec![1, 2, 3],
                to: vec![1, 2, 4],
                dirs: Vec::new(),
                copied_bytes: 1 << 40,
            });
            status.running.push(RunningMove {
                topic: topic.clone(),
                partition,
                from: vec![1, 2, 3],
                to: vec![1, 2, 4],
                is_own: partition == 49_999,
                total_bytes: 1 << 40,
                copied_bytes: 1 << 39,
            });
            status.plan.blocked.push(Blocked {
                cause: Cause::Load,
                reason: if partition == 49_999 {
                    Reason::NoSpace
                } else {
                    Reason::Waiting
                },
                message: format!("Broker {partition} does not respond."),
                partitions: 1,
                examples: vec![topic.clone()],
            });
        }
        let of_driver = balancer::Obstacle {
            reason: Some(Reason::Rejected.to_string()),
            message: "The move has failed.".to_owned(),
        };

        let work = Work::new(status, vec![of_driver]);

        let totals = [work.planned.total, work.running.total, work.blocked.total];
        assert_eq!(totals, [50_000, 50_000, 50_001]);
        assert!(work.running.items[0].is_own);
        assert_eq!(work.blocked.items[0].reason, "no-space");
        let size_bytes = crate::json::to_vec(&work).unwrap().len();
        assert!(size_bytes < 500_000, "{size_bytes}");
    }
}
