//! HTTP server for the metrics, the probes and the web console. It limits the connections, threads
//! and time that a client can occupy (decision 44). A [`Site`] supplies the responses.
//!
//! Reading order: `server` (sockets, time limits), `connections`, `write_timeout`, `caller`,
//! `fair_semaphore`, `blocking_permits`.

mod blocking_permits;
mod caller;
mod connections;
mod fair_semaphore;
mod policies;
mod server;
mod write_timeout;

pub use blocking_permits::{BlockingPermit, BlockingPermits};
pub use caller::{Caller, Socket};
pub use connections::{Connection, Exemption, Running};
pub use fair_semaphore::{FairPermit, FairSemaphore, Owner};
pub use server::{Client, Site, Tls, listen};
