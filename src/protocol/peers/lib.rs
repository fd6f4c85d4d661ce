//! Client for requests to other brokers and controllers.
//!
//! ```text
//! Peer::call(request) -> connection, opened on demand with backoff -> authentication
//!                     -> highest common version -> request frame
//!                     -> ... -> response frame -> response
//! ```
//!
//! A [`Peer`] is one connection to one node. Kafka's brokers answer the requests of a connection
//! one after the other, so a long poll delays the requests behind it: use a separate [`Peer`] for
//! fetches.
//!
//! A connection is replaced when a response is overdue, and when the responses show that it leads
//! to the wrong node. Each new connection resolves the host name again and uses the current key
//! stores.
//!
//! Reading order: `peer`, `connection` (frames), `connect` (TCP and TLS), `login` (SASL),
//! `security`, [`http_client`], `oauth_token` and `kerberos_tickets` (credentials of this node),
//! [`active_controller`], `controller_calls`, [`brokers`], [`quorum`] (votes), [`fetch`] with
//! [`fetch_session`], [`list_offsets`], [`fetch_snapshot`], [`transactions`],
//! [`share_group_state`], `produce`, [`failure_log`], `transport` and `in_process` (requests
//! without a connection of their own), `memory`, [`zookeeper`].

pub mod active_controller;
pub mod brokers;
mod connect;
mod connection;
mod controller_calls;
mod error;
pub mod failure_log;
pub mod fetch;
pub mod fetch_session;
pub mod fetch_snapshot;
pub mod http_client;
mod in_process;
mod kerberos_tickets;
pub mod list_offsets;
mod login;
mod memory;
mod oauth_token;
mod peer;
mod produce;
pub mod quorum;
mod security;
pub mod share_group_state;
#[cfg(test)]
mod tests;
mod traffic;
pub mod transactions;
mod transport;
pub mod zookeeper;

pub use controller_calls::Client;
pub use error::{LoginError, PeerError};
pub use in_process::InProcess;
pub use memory::{Memory, MemoryExhausted, MemoryLimit, Reservation};
pub use ottla_wire::NodeApiVersions;
pub use peer::{Peer, PeerSettings};
pub use security::Security;
pub use traffic::{Traffic, TrafficCounters};
pub use transport::{Transport, UntypedRequest};
