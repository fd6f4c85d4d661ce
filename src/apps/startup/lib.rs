//! The process of a node: its configuration from files, containers and Strimzi, logging, signals,
//! and the checks before and after its start. The crate `broker` starts the node itself. Start with
//! [`serve`].

mod banner;
pub mod check;
mod console;
pub mod container;
mod directories;
pub mod kubernetes;
mod log4j;
mod log_files;
mod log_output;
mod log_rate_limit;
pub mod logging;
pub mod open_file_limit;
pub mod ready;
pub mod serve;
pub mod strimzi;
mod systemd;

pub use self::console::with_console;
pub use self::log_files::SERVER_LOG;

/// Exit code for invalid arguments, which clap also uses.
pub const EXIT_INVALID_ARGUMENTS: u8 = 2;
