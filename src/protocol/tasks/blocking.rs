//! Work that blocks its thread: [`spawn_blocking`] moves the work to another thread, and
//! [`run_blocking`] moves the other tasks instead.

#![allow(clippy::disallowed_methods)]

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, JoinHandle, block_in_place};

/// The result of the work with its type erased. [`BlockingTask`] restores the type.
type AnyOutput = Box<dyn Any + Send>;

/// Starts `work` on a blocking thread of the current runtime. It continues if the returned task is
/// dropped, so move a permit that limits the work into the closure.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    let erased_work = Box::new(move || -> AnyOutput { Box::new(work()) });
    let handle = spawn_boxed(erased_work);

    BlockingTask {
        handle,
        output: PhantomData,
    }
}

/// Not generic, because tokio's task code is compiled again for each type of closure and output.
fn spawn_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

/// Future of the result of [`spawn_blocking`]. It fails if the work has panicked, or if the runtime
/// has stopped before its start.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T> BlockingTask<T> {
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(self.handle.poll_unpin(context))?;
        match output.downcast() {
            Ok(output) => Poll::Ready(Ok(*output)),
            Err(_) => unreachable!("the work returns a T"),
        }
    }
}

/// Runs `work` on this thread, after the runtime has moved the other tasks to another thread. The
/// handoff costs about 40 microseconds.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            block_in_place(work)
        }
        // Without a multi-threaded runtime, there is no other thread that could take over the
        // tasks.
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_task_returns_the_output_or_the_panic() {
        assert_eq!(spawn_blocking(|| 7).await.unwrap(), 7);

        let panicked = spawn_blocking::<()>(|| panic!("on purpose")).await;
        assert!(panicked.unwrap_err().is_panic());
    }
}
