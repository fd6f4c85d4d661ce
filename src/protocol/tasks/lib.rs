//! Background tasks and blocking work on the tokio runtime.
//!
//! - [`spawn_blocking`] runs disk I/O or a long computation on another thread, and [`run_blocking`]
//!   on the current one. `clippy.toml` forbids tokio's functions elsewhere, so that a simulation
//!   has only one place to replace.
//! - [`critical`] stops the node if a background task panics.

mod blocking;
mod scheduler;
mod supervisor;

pub use blocking::{BlockingTask, run_blocking, spawn_blocking};
pub use scheduler::{release_lifo_slot, wake_idle_thread};
pub use supervisor::{Critical, critical, critical_blocking, critical_thread, failed};
