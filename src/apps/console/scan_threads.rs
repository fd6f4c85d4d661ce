//! Threads for the work that decompresses, decodes and matches records.
//!
//! A *scan* is a future that does such work. One poll of a scan is a *turn*: it runs on a blocking
//! thread, and needs one of at most two permits. The owners of the scans (principals or client
//! networks) get the permits in rotation. A scan that waits for a broker occupies no thread, and
//! the threads that serve Kafka clients do none of the work.
//!
//! The handlers of routes run in the same way, with permits of their own.
//!
//! The *budget* is the console's memory limit.

use std::any::Any;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, unfold};
use futures::{StreamExt, TryFutureExt};
use ottla_base::background;
use ottla_base::per_core::cores;
use ottla_http::{BlockingPermits, Owner};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use crate::error::Error;

const THREADS_MAX: usize = 2;

/// An encoded line, which counts towards the budget until it is sent.
pub struct Item(pub Bytes);

/// Encoded items. An error ends the stream.
pub type ItemStream = BoxStream<'static, Result<Item, Error>>;

/// The result of work on another thread. Its type is erased, so that the channels and futures that
/// carry it are compiled once.
pub type AnyValue = Box<dyn Any + Send>;

/// Restores the type of a result.
pub fn downcast<T: 'static>(result: Result<AnyValue, Error>) -> Result<T, Error> {
    match result?.downcast() {
        Ok(value) => Ok(*value),
        Err(_) => Err(Error::internal()),
    }
}

/// Runs futures on a limited number of blocking threads. Clones share that limit.
#[derive(Clone)]
pub struct ScanThreads(Arc<BlockingPermits>);

/// The waker of a scan. `Notify` stores a wake-up that arrives while the scan is being polled.
#[derive(Default)]
struct ScanWaker(Notify);

impl Wake for ScanWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl ScanThreads {
    /// Uses at most half of the cores.
    pub fn new() -> Self {
        Self::with_count((cores() / 2).clamp(1, THREADS_MAX))
    }

    pub fn with_count(threads: usize) -> Self {
        Self(Arc::new(BlockingPermits::new(threads)))
    }

    /// Runs a scan, which should yield regularly. Dropping the future cancels the scan at the end
    /// of its turn.
    pub async fn run<T: Send + 'static>(
        &self,
        owner: &Owner,
        scan: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let scan = Box::pin(scan.map_ok(|value| Box::new(value) as AnyValue));
        downcast(self.run_boxed(owner, scan).await)
    }

    /// Polls a scan until it is ready. Each poll is one turn, and needs a permit.
    async fn run_boxed(
        &self,
        owner: &Owner,
        mut scan: BoxFuture<'static, Result<AnyValue, Error>>,
    ) -> Result<AnyValue, Error> {
        let woken = Arc::new(ScanWaker::default());
        loop {
            let waker = Waker::from(woken.clone());
            let permit = self.0.acquire(owner).await;

            // The scan moves to the thread for one poll, and returns with the result.
            let turn = permit.run(move || {
                let poll = background::run(|| scan.as_mut().poll(&mut Context::from_waker(&waker)));
                (poll, scan)
            });
            match turn.await.ok_or_else(Error::internal)? {
                (Poll::Ready(result), _) => return result,
                (Poll::Pending, pending) => scan = pending,
            }

            woken.0.notified().await;
        }
    }

    /// Returns the items that a scan sends, followed by its error. The scan waits while `capacity`
    /// items are queued, and is cancelled when the stream is dropped.
    pub fn stream<F>(
        &self,
        owner: Owner,
        capacity: usize,
        scan: impl FnOnce(mpsc::Sender<Item>) -> F,
    ) -> ItemStream
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(capacity);
        self.stream_boxed(owner, Box::pin(scan(sender)), receiver)
    }

    fn stream_boxed(
        &self,
        owner: Owner,
        scan: BoxFuture<'static, Result<(), Error>>,
        receiver: mpsc::Receiver<Item>,
    ) -> ItemStream {
        // The scan runs in a task of its own, because the server stops polling the stream while the
        // browser does not read. A scan inside the stream could then hold a permit without running,
        // and would block the scans of other users.
        let mut task = JoinSet::new();
        let threads = self.clone();
        task.spawn(async move { threads.run(&owner, scan).await });

        let running = RunningScan { receiver, task };
        let items = unfold(running, |mut running| async move {
            let item = running.next().await?;
            Some((item, running))
        });
        items.boxed()
    }
}

/// A scan that sends items from its own task.
struct RunningScan {
    receiver: mpsc::Receiver<Item>,
    /// Contains only the task of the scan. Dropping the set aborts that task.
    task: JoinSet<Result<(), Error>>,
}

impl RunningScan {
    /// Returns the next item. After the last one, returns the error of the scan if it has failed,
    /// and then `None`.
    async fn next(&mut self) -> Option<Result<Item, Error>> {
        if let Some(item) = self.receiver.recv().await {
            return Some(Ok(item));
        }

        // The set is empty if an earlier call has already returned the error.
        let joined = self.task.join_next().await?;
        match joined {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(Err(error)),
            Err(_panicked) => Some(Err(Error::internal())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::yield_now;

    use super::*;

    fn owner() -> Owner {
        Owner::Principal("User:a".into())
    }

    #[tokio::test]
    async fn endless_scans_take_turns_and_end_with_their_streams() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let threads = ScanThreads::new();

        // Each scan holds a sender of this channel, so the channel closes when all have ended.
        let (alive, mut ended) = mpsc::channel::<()>(1);
        // In each turn, a scan sends the number of other scans that are running at that moment.
        let endless = |alive: mpsc::Sender<()>| {
            threads.stream(owner(), 1, |sender| async move {
                let _alive = alive;
                loop {
                    let others = RUNNING.fetch_add(1, Ordering::SeqCst);
                    std::thread::yield_now();
                    RUNNING.fetch_sub(1, Ordering::SeqCst);
                    let _ = sender.try_send(Item(vec![others as u8].into()));
                    yield_now().await;
                }
            })
        };

        let mut streams: Vec<_> = std::iter::repeat_n(alive, 50).map(endless).collect();
        for _ in 0..3 {
            for stream in &mut streams {
                let Item(bytes) = stream.next().await.unwrap().unwrap();
                let others = usize::from(bytes[0]);
                assert!(others < THREADS_MAX);
            }
        }

        drop(streams);
        assert_eq!(ended.recv().await, None);
    }

    #[tokio::test]
    async fn the_error_follows_the_items() {
        let items = ScanThreads::new().stream(owner(), 2, |sender| async move {
            let _ = sender.send(Item("1".into())).await;
            Err(Error::internal())
        });

        assert_eq!(
            items.map(|item| item.is_ok()).collect::<Vec<_>>().await,
            [true, false]
        );
    }
}
