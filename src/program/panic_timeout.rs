//! Time limit for printing a panic.
//!
//! The standard library holds a lock while it prints a backtrace. If an allocation fails meanwhile, the handler for
//! failed allocations waits for the same lock, so the process would hang instead of aborting.

use std::panic;
use std::sync::Mutex;

use nix::unistd::alarm;

const TIMEOUT_S: u32 = 10;

/// Makes SIGALRM end the process if a panic is not printed in time.
pub(super) fn install() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| with_alarm(|| print(info))));
}

fn with_alarm(work: impl FnOnce()) {
    // A process has only one alarm, which another panicking thread must not cancel.
    static ALARM: Mutex<()> = Mutex::new(());
    let _guard = ALARM.lock();
    alarm::set(TIMEOUT_S);
    work();
    alarm::cancel();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_is_set_only_while_a_panic_is_printed() {
        with_alarm(|| assert!(alarm::set(TIMEOUT_S).is_some()));
        assert_eq!(alarm::cancel(), None);
    }
}
