//! The components of a node from which a scrape reads.

use std::sync::Arc;

use ottla_api::Node;
use ottla_net::ConnectionCounts;
use ottla_replica::log_cleaner::CleanerStats;

use super::Problems;

pub struct Sources {
    pub node: Arc<Node>,
    pub connections: ConnectionCounts,
    pub problems: Arc<Problems>,
    /// `None` if no log cleaner is running.
    pub cleaner: Option<Box<dyn Fn() -> CleanerStats + Send + Sync>>,
}
