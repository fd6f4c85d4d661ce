//! Network layer: listeners, connections and their limits. It handles frames; a
//! [`ottla_wire::service::Service`] answers them.
//!
//! Each connection is one task (`connection`). It reads frames into a buffer that grows with the
//! bytes received ([`inbound`], `buffers`), starts the requests in order, tracks those in flight
//! (`in_flight`), and writes the responses in order with `sendmsg` and `sendfile` (`outbound`)
//! without blocking on a disk (`page_residency`). The `transport` is plain TCP or `tls`.
//!
//! `limits` bounds the memory of one connection, `request_memory` that of all requests,
//! `login_memory` that of unauthenticated clients, and `unsent` that of responses. `admission`
//! limits the number of connections, and `connection_eviction` selects those to close. `server`
//! binds the listeners and accepts connections.

mod admission;
mod buffers;
mod connection;
mod connection_eviction;
mod disconnect_log;
mod in_flight;
pub mod inbound;
mod limits;
mod login_memory;
mod outbound;
mod page_residency;
mod request_memory;
mod server;
mod tls;
mod transport;
mod unsent;

pub use admission::{Admission, ConnectionCounts, IpRates, ListenerAdmission, ListenerStats};
pub use limits::NetLimits;
pub use server::{ListenError, Server};

#[cfg(test)]
mod tests;
