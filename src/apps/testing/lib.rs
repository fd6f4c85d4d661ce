//! Brokers and clusters inside a test process, with fault injection. `docs/using/testing.md` is the
//! guide.
//!
//! ```
//! use ottla_testing::{Broker, ErrorCode, Fault};
//!
//! let broker = Broker::start()?;
//! println!("bootstrap.servers={}", broker.bootstrap_servers());
//! broker.inject(Fault::error("Produce", ErrorCode::NotEnoughReplicas))?;
//! broker.kill()?;
//! broker.restart()?;
//! # Ok::<(), ottla_testing::Error>(())
//! ```
//!
//! Each node has its own tokio runtime. All methods block until they are done, and may be called in
//! plain and in asynchronous tests.

mod broker;
mod clock;
mod cluster;
mod control;
mod data_dir;
mod error_response;
mod fault;
mod faulty_service;
mod node;
mod node_runtime;
mod settings;

use std::fmt;

pub use broker::Broker;
pub use cluster::Cluster;
pub use control::ControlEndpoint;
pub use fault::Fault;
pub use ottla_base::ErrorCode;

/// Reason why a broker did not start or an operation failed.
pub struct Error(String);

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn new(message: impl fmt::Display) -> Self {
        Self(message.to_string())
    }

    /// Returns a function that prefixes a cause with the operation that failed.
    fn failed_to<E: fmt::Display>(operation: impl fmt::Display) -> impl FnOnce(E) -> Self {
        move |cause| Self(format!("failed to {operation}: {cause}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints the plain message, because `unwrap` and failed tests use this format.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
