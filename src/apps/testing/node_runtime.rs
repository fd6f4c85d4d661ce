//! The tokio runtime of a node. It can be paused, and it can be used and dropped by a task of
//! another runtime.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::{Error, Result};

/// Time limit for each step of an operation, so that a test fails instead of hanging.
const STEP_MAX: Duration = Duration::from_secs(60);

pub(crate) struct NodeRuntime {
    /// One sender for each blocked worker thread. Dropping it releases the thread.
    blocked_workers: Vec<mpsc::Sender<()>>,
    /// `None` only during the drop.
    runtime: Option<Runtime>,
}

impl NodeRuntime {
    pub fn new() -> Result<Self> {
        let runtime = ottla_broker::threads().map_err(Error::failed_to("start threads"))?;
        Ok(Self {
            blocked_workers: Vec::new(),
            runtime: Some(runtime),
        })
    }

    /// Runs a future with a time limit. The runtime must not be paused.
    pub fn run<T: Send>(&self, future: impl Future<Output = Result<T>> + Send) -> Result<T> {
        let runtime = self.runtime()?;
        let limited = async { timeout(STEP_MAX, future).await };

        match on_new_thread(|| runtime.block_on(limited))? {
            Ok(result) => result,
            Err(_elapsed) => Err(timed_out()),
        }
    }

    /// Blocks all worker threads. They also drive the sockets and timers, so the whole node stops,
    /// as after SIGSTOP.
    pub fn pause(&mut self) -> Result<()> {
        let workers = self.runtime()?.metrics().num_workers();

        while self.blocked_workers.len() < workers {
            let (release, released) = mpsc::channel();
            let (started, has_started) = mpsc::channel();
            // The task blocks its worker thread on purpose, until `release` is dropped.
            self.runtime()?.spawn(async move {
                let _ = started.send(());
                let _ = released.recv();
            });

            // Wait for each task, so that the next one cannot be queued on a worker that is about
            // to block.
            if has_started.recv_timeout(STEP_MAX).is_err() {
                self.resume();
                return Err(timed_out());
            }
            self.blocked_workers.push(release);
        }

        Ok(())
    }

    pub fn resume(&mut self) {
        self.blocked_workers.clear();
    }

    pub fn is_paused(&self) -> bool {
        !self.blocked_workers.is_empty()
    }

    fn runtime(&self) -> Result<&Runtime> {
        self.runtime
            .as_ref()
            .ok_or_else(|| Error::new("the node has stopped"))
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        self.resume();
        if let Some(runtime) = self.runtime.take() {
            // Ignore the error: if the thread panicked, the panic message has already been printed.
            let _ = on_new_thread(|| runtime.shutdown_timeout(STEP_MAX));
        }
    }
}

fn timed_out() -> Error {
    Error(format!("timed out after {} s", STEP_MAX.as_secs()))
}

/// Calls a function on a new thread and waits for it. tokio panics if a task blocks on a runtime or
/// drops one.
fn on_new_thread<T: Send>(function: impl FnOnce() -> T + Send) -> Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, function);
        let thread = thread.map_err(Error::failed_to("start a thread"))?;
        thread.join().map_err(|_| Error::new("the node panicked"))
    })
}
