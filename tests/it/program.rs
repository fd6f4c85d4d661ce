//! Starts the `ottla` binary with an empty environment.
//!
//! The binary reads variables such as `OTTLA_PROFILE`, `KAFKA_OPTS` and `RUST_LOG`, and the
//! profiles below `$HOME`. The settings of a developer must not change the result of a test.

use std::net::SocketAddr;
use std::process::Command;

pub const PATH: &str = env!("CARGO_BIN_EXE_ottla");

pub fn ottla() -> Command {
    let mut command = Command::new(PATH);
    command.env_clear();
    command
}

/// Returns a shell that runs `script`, in which the command `ottla` connects to `broker`.
pub fn shell(broker: SocketAddr, script: &str) -> Command {
    let script = format!(r#"ottla() {{ "$PROGRAM" "$@" -b {broker}; }}; {script}"#);

    let mut shell = Command::new("/bin/sh");
    shell.env_clear().env("PROGRAM", PATH).args(["-c", &script]);
    shell
}
