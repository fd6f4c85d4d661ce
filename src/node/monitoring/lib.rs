//! HTTP endpoints for monitoring systems and orchestrators: Prometheus [`metrics`], the health
//! [`Probes`] and Strimzi's broker state.

pub mod metrics;
mod probes;

pub use probes::{NodeState, NodeStatus, Probes};
