//! Request handling: one file per API key, and one row per API key in [`table`].
//!
//! A handler is a function in `api/<family>/<api>.rs`:
//!
//! ```text
//! pub fn handle(ctx: &Ctx, request: XRequest) -> MaybeReady<XResponse>
//! ```
//!
//! Handlers are called in the order in which the requests of a connection arrive, so everything
//! that depends on the order must happen before the handler returns. Anything that waits goes into
//! [`MaybeReady::later`]. Produce and Fetch then overlap with later requests; all other APIs run
//! alone. Handlers must check permissions with [`Ctx::authorize`] before they change or return
//! anything.
//!
//! To add an API, write the file, add it to the `mod.rs` of the family, and put its path between
//! the brackets of its row in `table.rs`. ApiVersions then advertises it.

pub mod activity;
pub mod authorizer;
pub mod client_failover;
mod conversions;
pub mod cpu_permits;
mod ctx;
mod denials;
pub mod dispatch;
pub mod elections;
pub mod endpoints;
pub mod event_counts;
mod forwarding;
pub mod hidden_topics;
mod internal_requests;
pub mod isr_removals;
mod operations;
mod remote_status;
mod repairs;
pub mod request_failures;
mod request_histogram;
mod request_log;
pub mod request_metrics;
pub mod table;
mod throttle;

mod acls;
mod brokers;
mod cluster;
pub mod configs;
pub mod data;
pub mod groups;
mod quorum;
mod quotas;
pub mod sasl;
pub mod share;
pub mod telemetry;
mod tokens;
mod topics;
mod txn;
mod users;

pub use ctx::{Ctx, Node, NodeRef};
pub use ottla_wire::{MaybeReady, Response};
