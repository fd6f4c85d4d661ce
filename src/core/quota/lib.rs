//! Client quotas: measures usage and returns throttle times. Pure code without a clock, requests or
//! sockets.
//!
//! `windows` measures a rate over the last sample windows, as Apache Kafka does; `bucket` is the
//! token bucket for partition mutations (KIP-599). `limits` finds the most specific quota of a
//! client. `clients` combines them. `net` uses the same rates to limit new connections.

mod bucket;
mod clients;
mod limits;
mod meters;
mod windows;

pub use bucket::TokenBucket;
pub use clients::{AllLimits, Client, ClientQuotas, Measured, QuotaUsage};
pub use limits::{Entity, Limits};
pub use meters::Meters;
pub use windows::{WindowedRate, Windows};
