//! Clients of brokers that are killed while they run, and the recorded history of their requests
//! and responses.
//!
//! `link` retries requests and determines their outcome, `routes` finds leaders and coordinators,
//! and `records` encodes and decodes batches. `producer` implements the producer requests from
//! InitProducerId to EndTxn, and `offsets` those for the group's offsets. The workers are `writer`,
//! `copier`, `offset_poller`, `reader` and, in a cluster, `reassigner`. [`run`] starts them and
//! finally reads all partitions to their ends.
//!
//! Everything runs on one thread. Times are ticks of a shared counter, taken before a request is
//! sent and after its response arrives.

mod copier;
mod link;
mod offset_poller;
mod offsets;
mod producer;
mod reader;
mod reassigner;
mod records;
mod routes;
mod run;
mod shared;
mod writer;

pub use run::{Options, run};
pub use shared::Errors;
