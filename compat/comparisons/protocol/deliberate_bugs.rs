//! Selects the deliberate bug that occurs. `test_deliberate_bugs.py` adds this file to the crates
//! with bugs in its copy of the source.

use std::env;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

static ENABLED: LazyLock<Option<String>> = LazyLock::new(|| env::var("OTTLA_DELIBERATE_BUG").ok());
static CALLS: AtomicU64 = AtomicU64::new(0);

/// Returns whether the bug is enabled and must occur in this call. It occurs in every `interval`-th
/// call since startup.
pub fn occurs(name: &str, interval: u64) -> bool {
    ENABLED.as_deref() == Some(name)
        && CALLS.fetch_add(1, Ordering::Relaxed) % interval == interval - 1
}
