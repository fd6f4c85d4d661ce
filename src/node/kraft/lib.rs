//! KRaft on a node: the metadata log on disk, the controller, and the broker's relation to the
//! active controller.
//!
//! The state machines are in `ottla_metadata`; this crate runs them.
//!
//! Reading order: [`format`](mod@format) (directories of a new node), [`metadata_log`]
//! (`__cluster_metadata` on disk), [`controller_loop`] (the controller) or [`observer`] (a broker
//! without a controller), [`metadata_publisher`] (applies metadata changes), [`controller_client`]
//! (requests of the broker to the active controller), [`lifecycle`] (broker registration and
//! heartbeats), [`failed_dirs`], [`producer_ids`].

pub mod controller_client;
pub mod controller_loop;
mod doubled_file;
pub mod failed_dirs;
pub mod format;
pub mod lifecycle;
pub mod metadata_log;
pub mod metadata_publisher;
pub mod observer;
pub mod producer_ids;

pub use controller_client::ControllerLink;
pub use controller_loop::{ControllerHandle, ControllerLoop, QuorumStatus};
