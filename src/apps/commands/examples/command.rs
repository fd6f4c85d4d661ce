//! Runs a client command. This example omits the broker, so it builds much faster than the `ottla`
//! binary:
//!
//! ```text
//! cargo run -p ottla-commands --example command -- topic list
//! ```

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    command: ottla_commands::Command,
}

fn main() -> ExitCode {
    Program::parse().command.run()
}
