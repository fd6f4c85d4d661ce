//! Web console and Prometheus metrics.
//!
//! The console is read-only. It sends its requests through [`ottla_api::Ctx`], so the permissions of the cluster apply. The broker
//! does not depend on it: a port in use, a failed scrape or a slow client affects only the console.
//!
//! Reading order: `server` (sockets, limits), `write_timeout`, `allowed_hosts`, `routes`, `blocking_permits`,
//! [`metrics`], `api` (the JSON API), `page.html`.

mod allowed_hosts;
mod api;
mod blocking_permits;
mod connections;
pub mod metrics;
mod routes;
mod server;
mod write_timeout;

use std::sync::Arc;

use ottla_api::Node;
use ottla_config::Listener;

pub use server::Console;

/// Data sources of the console: the node, the client listeners and the log cleaner.
pub struct Sources {
    pub node: Arc<Node>,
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
