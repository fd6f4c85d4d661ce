//! Cluster metadata: the records of `__cluster_metadata`, the image built from them, and the state
//! machines of the controller.
//!
//! Reading order: [`features`] (feature levels), [`records`], [`image`] (the state), `delta`
//! (changes of the image), `replay` (log to image), `snapshot` (image to records), [`controller`]
//! (requests to records), [`raft`] (consensus).
//!
//! The crate has no threads, files or clock. The controller receives a request, an image and the
//! time, and returns records. The runtime appends them; a change takes effect when the records are
//! replayed from the log.

pub mod controller;
mod delta;
pub mod features;
pub mod image;
pub mod raft;
pub mod records;
mod replay;
mod snapshot;

pub use controller::{Controller, Outcome, Problem};
pub use delta::Delta;
pub use features::MetadataVersion;
pub use image::Image;
pub use records::{Record, RecordError};
pub use replay::Replay;
