//! Runs a command without the broker, which builds much faster than the whole program:
//!
//! ```text
//! cargo run -p ottla-client-commands --example command -- topic list
//! ```

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    command: ottla_client_commands::Command,
}

fn main() -> ExitCode {
    Program::parse().command.run()
}
