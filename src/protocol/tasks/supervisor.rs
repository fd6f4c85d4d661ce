//! Stops a node if one of the background tasks that it needs panics (decision 22).
//!
//! tokio catches the panic of a task and continues without the task. A task that is wrapped in
//! [`critical`] reports its panic to [`failed`] instead. Each node has its own runtime, so the
//! runtime identifies the node, and other nodes in the same process are not affected.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

/// The runtimes on which a critical task has panicked.
static FAILED_RUNTIMES: LazyLock<watch::Sender<Vec<Id>>> =
    LazyLock::new(|| watch::Sender::new(Vec::new()));

/// Wraps a task without which the node cannot work correctly. `name` appears in the log.
pub fn critical<T>(
    name: &'static str,
    task: impl Future<Output = T> + Send + 'static,
) -> Critical<T> {
    Critical {
        name,
        task: Box::pin(task),
    }
}

/// Future of [`critical`]. The box lets all these tasks share one instantiation of tokio's task
/// code.
#[must_use]
pub struct Critical<T> {
    name: &'static str,
    task: BoxFuture<'static, T>,
}

impl<T> Future for Critical<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let poll_task = critical_blocking(self.name, || self.task.poll_unpin(context));
        poll_task()
    }
}

/// Like [`critical`], for work on a blocking thread of the runtime.
pub fn critical_blocking<T>(name: &'static str, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || match catch_unwind(AssertUnwindSafe(work)) {
        Ok(output) => output,
        Err(panic) => fail(name, panic),
    }
}

/// Like [`critical`], for a thread that does not belong to the node's `runtime`.
pub fn critical_thread(name: &'static str, runtime: &Handle, work: impl FnOnce()) {
    // A panic is attributed to the current runtime.
    let _runtime = runtime.enter();
    let supervised_work = critical_blocking(name, work);
    supervised_work();
}

/// Resolves when a critical task on the current runtime has panicked.
pub async fn failed() {
    let runtime = Handle::current().id();
    let mut failures = FAILED_RUNTIMES.subscribe();

    // The sender is never dropped.
    let _ = failures.wait_for(|failed| failed.contains(&runtime)).await;
}

/// Marks the current runtime as failed, and continues to unwind.
fn fail(name: &str, panic: Box<dyn Any + Send>) -> ! {
    tracing::error!(task = name, "background task panicked; the node must stop");
    FAILED_RUNTIMES.send_modify(|failed| failed.push(Handle::current().id()));
    resume_unwind(panic)
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn has_failed(runtime: &Runtime) -> bool {
        runtime.block_on(async { failed().now_or_never().is_some() })
    }

    fn bug() {
        panic!("on purpose");
    }

    #[test]
    fn only_the_panic_of_a_critical_task_fails_its_node() {
        let [first, second] = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());

        first.block_on(first.spawn(async { bug() })).unwrap_err();
        first
            .block_on(first.spawn(critical("test", async {})))
            .unwrap();
        assert!(!has_failed(&first));

        first
            .block_on(first.spawn(critical("test", async { bug() })))
            .unwrap_err();
        assert!(has_failed(&first));
        assert!(!has_failed(&second));

        second
            .block_on(async { crate::spawn_blocking(critical_blocking("test", bug)).await })
            .unwrap_err();
        assert!(has_failed(&second));
    }

    #[test]
    fn the_panic_of_a_critical_thread_fails_its_node() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();

        let thread = std::thread::spawn(move || critical_thread("test", &handle, bug));
        assert!(thread.join().is_err());
        assert!(has_failed(&runtime));
    }
}
