//! Interaction with tokio's scheduler: work that occupies a thread of the runtime must not delay other tasks.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, spawn_blocking};

/// Runs `work` on this thread, after the runtime has moved the other tasks to another thread. The handoff costs about 40
/// microseconds.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => block_in_place(work),
        // Without a multi-threaded runtime, there is no other thread that could take over the tasks.
        _ => work(),
    }
}

/// Runs a read that may wait for a disk on a blocking thread. Returns `None` if it panicked or the runtime is stopping.
pub async fn cold_read<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    spawn_blocking(read).await.ok()
}

/// Lets other threads run the task that this thread has woken last. The runtime keeps it in a slot (LIFO slot) from which
/// other threads cannot steal, so it would wait if the current task blocks. Spawning an empty task moves it to the queue.
pub fn release_lifo_slot() {
    tokio::spawn(async {});
}

/// Wakes an idle thread of the runtime, which takes over the tasks and the I/O events of a blocked one. Can be called from
/// any thread.
pub fn wake_idle_thread(runtime: &Handle) {
    runtime.spawn(async {});
}
