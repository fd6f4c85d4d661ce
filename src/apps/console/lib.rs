//! Web console and its JSON API.
//!
//! The cluster's ACLs are the console's only permission model (decision 24). The broker does not
//! depend on the console: a port in use or a slow client affects only the console.
//!
//! Reading order: `server`, `budget`, `allowed_hosts`, `router` (checks, changes, streams and the
//! path to the brokers), `audit`, `login` (users and sessions), `api` (the routes), `error`,
//! `json`, `web_files` with `web/` (the page), `scan_threads`. The crate `http` has the sockets.

mod allowed_hosts;
mod api;
mod audit;
mod budget;
mod connect_clusters;
mod error;
mod json;
mod login;
mod protobuf_types;
mod router;
mod scan_threads;
mod server;
mod state;
mod web_files;

use std::sync::Arc;
use std::time::Duration;

use ottla_api::Node;
use ottla_config::SettingError;
use ottla_peers::PeerSettings;
use ottla_wire::service::Service;

pub use server::Console;

/// Data sources of the console.
pub struct Sources {
    pub node: Arc<Node>,
    /// Handles Kafka requests to this node.
    pub service: Arc<dyn Service>,
    /// Settings for connections to other brokers, or the reason why this node has none.
    pub brokers: Result<PeerSettings, SettingError>,
    /// Time since the controller last accepted a heartbeat, or `None` if this node is not a broker.
    pub heartbeat_age: Arc<dyn Fn() -> Option<Duration> + Send + Sync>,
    /// Serves `/metrics`, which the console of an unsecured cluster also offers.
    pub metrics: axum::Router,
}
