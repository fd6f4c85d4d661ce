//! Plans and controls the moves of replicas and leaders. It has no I/O and no clock (decision 30).
//!
//! ```text
//!              Cluster                                   Actions
//! Admin API ------------> Balancer::round ---------------------------> Admin API
//!                          |  automation: what to plan      Status
//!                          |  planner:    all moves       ----------> commands, console, metrics
//!                          |  admission:  the next ones
//!                          |  ownership, throttles, cordons: the configs around them
//! ```
//!
//! The work proceeds in *rounds*: the caller describes the cluster, the balancer plans all
//! remaining work, and the caller sends the resulting Admin requests.
//!
//! The balancer stores no plan. Requests for work, and the changes that it has made, are recorded
//! in *directives*: dynamic broker configs whose name is their content
//! ([`ottla_config::balancer::Directive`]). Any process can therefore continue the work of another.
//!
//! Reading order: `cluster`, `action` and `status` (input and output), `round`, `automation`,
//! `planner`, `admission`, `running`, `ownership`, `throttles`, `cordons`, `history` and `growth`.
//! `sim_tests` lists the invariants.

mod action;
mod admission;
mod automation;
mod cluster;
mod cordons;
mod growth;
mod history;
mod ownership;
mod planner;
mod round;
mod running;
#[cfg(test)]
mod sim_tests;
mod status;
#[cfg(test)]
mod test_clusters;
mod throttles;

pub use action::{Action, ConfigChange, ConfigOperation, DirChange, Reassignment};
pub use cluster::{Broker, Cluster, Log, LogDir, Partition, Replica, Topic, Traffic};
pub use round::{Balancer, Round, cancel_moves_off, plan};
pub use status::{
    Blocked, BrokerBalance, BrokerState, Cause, Load, Move, Plan, Reason, RunningMove, Status,
};
pub use throttles::rate_warnings;
