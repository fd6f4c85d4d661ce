//! Threads for the requests to an object store. Signing, encrypting and copying megabytes would
//! delay the requests of clients.

use std::io;
use std::panic::resume_unwind;

use futures::FutureExt as _;
use ottla_base::background;
use ottla_base::per_core::cores;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// Enough for the network of the largest machines.
const THREADS_MAX: usize = 8;

/// A runtime whose threads regularly yield their cores to other work. The default, which a store on
/// a file system uses, has no runtime, and runs each request in the task of its caller.
#[derive(Default)]
pub struct Transfers {
    runtime: Option<Runtime>,
}

impl Transfers {
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            // Half of the cores are left to the requests of clients.
            .worker_threads(cores().div_ceil(2).min(THREADS_MAX))
            .thread_name("object-store")
            .on_thread_start(background::enter)
            .enable_all()
            .build()?;

        Ok(Self {
            runtime: Some(runtime),
        })
    }

    /// Runs a request, and the connection that it opens. Dropping the future cancels it.
    pub async fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let Some(runtime) = &self.runtime else {
            return request.await;
        };

        // Unlike a join handle, a set aborts its task when it is dropped.
        let mut task = JoinSet::new();
        // With the box, requests with the same output share one task type.
        task.spawn_on(request.boxed(), runtime.handle());

        match task.join_next().await {
            Some(Ok(response)) => response,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => unreachable!("the runtime outlives the task"),
        }
    }
}

impl Drop for Transfers {
    fn drop(&mut self) {
        // A task of another runtime must not wait for the threads.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
