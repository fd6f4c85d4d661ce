//! Drives the state machine of [`ottla_balancer`] through the Admin API of any Kafka cluster
//! (decision 30).
//!
//! ```text
//! Request::preview -> Preview::submit -> directives in the broker configs
//!                                           |
//!                    Driver::step:  observe -> Balancer::round -> execute -> Progress
//! ```
//!
//! The balancer stores no plan. Its state consists of *directives*: dynamic broker configs whose
//! names record a request (such as "drain broker 4") or a change that must be undone later (such as
//! the throttle of a move).
//!
//! A *driver* works in *rounds*. Each round observes the cluster, plans all remaining work, and
//! executes the next actions. The unfenced Ottla broker with the lowest id runs the *built-in
//! driver*. A command runs a driver itself if the cluster has no such broker, or while the stored
//! requests cannot be trusted (see `trust`).

mod completion;
mod controls;
mod drain;
mod driver;
mod execute;
mod given_moves;
mod observe;
mod probe;
mod progress;
mod request;
mod topic_plan;
mod trust;

pub use completion::Completion;
pub use controls::{cancel_drain, confirm, purge, set_automation, set_paused};
pub use drain::Drain;
pub use driver::{Driver, Role};
pub use execute::unregister;
pub use given_moves::{Targets, check_moved, start_throttled, throttle_warnings, throttled_stage};
pub use observe::{Observation, directives, read_directives};
pub use ottla_activity::Obstacle;
pub use ottla_balancer::{
    Blocked, BrokerBalance, BrokerState, Cause, Cluster, Load, Move, Plan, Reason, RunningMove,
    Status,
};
pub use ottla_config::balancer::{Automation, Directive};
pub use progress::{Progress, describe_blocked};
pub use request::{Goal, Preview, Request, Stage, with_new_brokers};
pub use topic_plan::plan_topics;
pub use trust::is_unconfirmed;

use ottla_base::ErrorCode;
use ottla_client::{ApiError, ClientError};
use tokio::task::JoinError;

/// The ACLs that a driver needs, in the terms of `ottla acl`.
pub const PERMISSIONS: &str =
    "alter and alter-configs on cluster; describe and alter-configs on all topics";

/// Converts the failure of a blocking task of the balancer.
fn planner_failed(error: JoinError) -> ClientError {
    let message = format!("the planner failed: {error}");
    failure(ErrorCode::UnknownServerError, &message)
}

/// Returns an error that the client has detected itself. The code determines whether it is retried.
fn failure(code: ErrorCode, message: &str) -> ClientError {
    ApiError::new(code, Some(message)).into()
}
