//! Interaction with tokio's scheduler: work that occupies a thread of the runtime must not delay
//! other tasks.

use tokio::runtime::Handle;

/// Lets other threads run the task that this thread has woken last. The runtime keeps it in a slot
/// (LIFO slot) from which other threads cannot steal, so it would wait if the current task blocks.
/// Spawning an empty task moves it to the queue.
pub fn release_lifo_slot() {
    tokio::spawn(async {});
}

/// Wakes an idle thread of the runtime, which takes over the tasks and the I/O events of a blocked
/// one. Can be called from any thread.
pub fn wake_idle_thread(runtime: &Handle) {
    runtime.spawn(async {});
}
