//! The parts of a [`Log`](super::Log). Each keeps its fields private, and none refers to the log.
//!
//! A part knows how its state is published and which of its values change together. The order of
//! changes to several parts, and of disk operations, is up to the operations of the log.

mod checkpoints;
mod compaction;
mod damage;
mod end;
mod epochs;
mod flush;
mod gaps;
mod offsets;
mod segments;
mod writer;

pub(super) use checkpoints::CheckpointEntries;
pub(crate) use compaction::{CompactionClaim, CompactionState};
pub(super) use damage::Damage;
pub(super) use end::End;
pub(super) use epochs::LeaderEpochs;
pub(super) use flush::FlushState;
pub(super) use gaps::Gaps;
pub(super) use offsets::Offsets;
pub(super) use segments::SegmentList;
pub(super) use writer::{AppendLock, Writer};
