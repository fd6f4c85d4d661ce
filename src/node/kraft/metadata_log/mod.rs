//! `__cluster_metadata-0` on disk: its batches, its snapshots and the quorum state. `leading`
//! serves the log to followers; `fetching` requests it from the leader; `repair` removes damage
//! before the log is opened.

pub mod batches;
mod bootstrap;
pub(super) mod committed;
pub(super) mod fetching;
pub mod followers;
mod following;
pub(super) mod history;
pub mod inspection;
pub mod leading;
pub mod metrics;
mod positions;
pub mod quorum_state;
pub mod repair;
mod resources;
pub mod restore;
pub mod snapshot_file;
pub(super) mod snapshots;
pub mod store;
