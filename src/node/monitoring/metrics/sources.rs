//! The components of a node from which a scrape reads.

use std::sync::Arc;

use ottla_api::Node;
use ottla_config::Listener;
use ottla_replica::log_cleaner::CleanerStats;

pub struct Sources {
    pub node: Arc<Node>,
    /// Number of open connections, by listener.
    pub connections: Box<dyn Fn() -> Vec<(String, usize)> + Send + Sync>,
    /// Number of failed TLS handshakes of a listener.
    pub failed_handshakes: Box<dyn Fn(&Listener) -> u64 + Send + Sync>,
    /// `None` if no log cleaner is running.
    pub cleaner: Option<Box<dyn Fn() -> CleanerStats + Send + Sync>>,
}
