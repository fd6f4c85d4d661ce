//! `__cluster_metadata-0` on disk: its batches, its snapshots and the quorum state.
//!
//! - `store` defines [`store::MetadataLog`], which loads, appends and syncs records. `following`,
//!   `bootstrap`, `history`, `resources`, `restore` and `repair` add further methods to it.
//! - `committed` has the image of the committed records, and `snapshots` writes it to disk.
//! - `leading` serves the log to followers, and `fetching` requests it from the leader.
//! - `repair` removes damage before the log is opened.
//! - `batches`, `snapshot_file`, `quorum_state` and `positions` are the file formats.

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
