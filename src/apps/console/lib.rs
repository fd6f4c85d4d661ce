//! Web console and Prometheus metrics.
//!
//! The cluster's ACLs are the console's only permission model (decision 24). The broker does not depend on the console: a port
//! in use, a failed scrape or a slow client affects only the console.
//!
//! Reading order: `server` (sockets, time limits), `connections`, `budget`, `write_timeout`, `caller`, `allowed_hosts`, `router`
//! (checks, changes, streams and the path to the brokers), `audit`, `login`, `api` (the routes), `error`, `json`, `web_files` with
//! `web/` (the page), `fair_semaphore`, `blocking_permits`, `scan_threads`, [`metrics`].

mod allowed_hosts;
mod api;
mod audit;
mod blocking_permits;
mod budget;
mod caller;
mod connect_clusters;
mod connections;
mod error;
mod fair_semaphore;
mod json;
mod login;
pub mod metrics;
mod probes;
mod protobuf_types;
mod router;
mod scan_threads;
mod server;
mod state;
mod web_files;
mod write_timeout;

use std::sync::Arc;
use std::time::Duration;

use ottla_api::Node;
use ottla_config::{Listener, SettingError};
use ottla_peers::PeerSettings;
use ottla_wire::service::Service;

pub use probes::{NodeState, NodeStatus, Probes};
pub use server::Console;

/// Data sources of the console: the node, the other brokers, the client listeners and the log cleaner.
pub struct Sources {
    pub node: Arc<Node>,
    /// Handles Kafka requests to this node.
    pub service: Arc<dyn Service>,
    /// Settings for connections to other brokers, or the reason why this node has none.
    pub brokers: Result<PeerSettings, SettingError>,
    /// Time since the controller last accepted a heartbeat, or `None` if this node is not a broker.
    pub heartbeat_age: Arc<dyn Fn() -> Option<Duration> + Send + Sync>,
    /// Number of open connections, by listener.
    pub connections: Box<dyn Fn() -> Vec<(String, usize)> + Send + Sync>,
    /// Number of failed TLS handshakes of a listener.
    pub failed_handshakes: Box<dyn Fn(&Listener) -> u64 + Send + Sync>,
    /// `None` if no log cleaner is running.
    pub cleaner: Option<Box<dyn Fn() -> Cleaner + Send + Sync>>,
}

/// State of the log cleaner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cleaner {
    pub max_dirty_percent: u64,
    pub recopy_percent: u64,
    pub max_clean_time_s: u64,
    pub max_compaction_delay_s: u64,
    pub dead_threads: usize,
    /// Uncleanable partitions of each log directory: path, number and bytes.
    pub uncleanable: Vec<(String, usize, u64)>,
}
