//! Write errors of standard output. `println!` panics if its output cannot be written, which would
//! print a stack trace to a user whose disk is full.

use std::panic;
use std::process::exit;

use nix::sys::signal::{SigHandler, Signal, signal};

/// Start of the panic message of `println!`.
const PRINT_FAILED: &str = "failed printing to stdout: ";

/// Makes a command end with exit code 1 and one line on standard error if its output cannot be
/// written.
pub(super) fn report_without_stack_trace() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let message = info.payload().downcast_ref::<String>();
        if let Some(reason) = message.and_then(|message| message.strip_prefix(PRINT_FAILED)) {
            eprintln!("error: failed to write the output: {reason}");
            exit(1);
        }

        previous_hook(info);
    }));
}

/// Makes the process end quietly at the next write to a closed pipe, as in
/// `ottla topic list | head`: restores the default action of SIGPIPE, which Rust programs ignore at
/// startup. Not for nodes, whose clients close connections at any time.
#[allow(unsafe_code)]
pub(super) fn end_at_closed_pipe() {
    // SAFETY: `SigDfl` installs no handler, so no code of this program runs in a signal context.
    let restored = unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) };
    // `signal` fails only for an invalid signal number.
    debug_assert!(restored.is_ok());
}
