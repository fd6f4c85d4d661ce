//! The `ottla` binary. Each folder next to this file is a crate; `docs/architecture.md` describes
//! them.

use std::process::ExitCode;

fn main() -> ExitCode {
    ottla_program::main()
}
