//! Runs one of the tools without the broker, which builds much faster than the whole program:
//!
//! ```text
//! cargo run -p ottla-tools --example tool -- kafka-topics --bootstrap-server localhost:9092 --list
//! ```

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().unwrap_or_default();
    let arguments: Vec<String> = arguments.collect();

    // Imitate `ottla install-tools --list`, with which the compatibility tests find the tools.
    if name == "install-tools" {
        for name in ottla_tools::names() {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    }

    ottla_tools::run(&name, &arguments).unwrap_or_else(|| {
        eprintln!("unknown tool {name}");
        ExitCode::FAILURE
    })
}
