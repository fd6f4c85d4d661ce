//! Parallel file I/O for many partitions. Each waits for the disk to sync a few small files, and
//! the journal of the file system commits concurrent syncs together.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Runs `work` for all items on up to `threads` threads, and returns the first error. A thread
/// stops at its first error. A panic continues in the caller when all threads have ended.
pub fn try_for_each<T: Sync, E: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let next_index = AtomicUsize::new(0);
    let run = || {
        while let Some(item) = items.get(next_index.fetch_add(1, Ordering::Relaxed)) {
            work(item)?;
        }
        Ok(())
    };

    run_on(threads.min(items.len()), &run)
}

/// Calls `run` once on each of `threads` threads, or on as many as the system can start. A single
/// call runs on the caller's thread.
fn run_on<E: Send>(threads: usize, run: &(dyn Fn() -> Result<(), E> + Sync)) -> Result<(), E> {
    if threads <= 1 {
        return run();
    }

    thread::scope(|scope| {
        let handles: Vec<_> = (0..threads)
            .map_while(|_| thread::Builder::new().spawn_scoped(scope, run).ok())
            .collect();
        if handles.is_empty() {
            return run();
        }

        for handle in handles {
            match handle.join() {
                Ok(result) => result?,
                Err(panic) => resume_unwind(panic),
            }
        }
        Ok(())
    })
}

/// Like [`try_for_each`], for work that cannot fail.
pub fn for_each<T: Sync>(items: &[T], threads: usize, work: impl Fn(&T) + Sync) {
    let Ok(()) = try_for_each(items, threads, |item| {
        work(item);
        Ok::<(), std::convert::Infallible>(())
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn every_item_is_worked_on_once() {
        for len in [0, 1, 7, 8, 63, 1000] {
            let items: Vec<AtomicUsize> = (0..len).map(|_| AtomicUsize::new(0)).collect();
            super::for_each(&items, 16, |item| {
                item.fetch_add(1, Ordering::Relaxed);
            });
            assert!(
                items.iter().all(|item| item.load(Ordering::Relaxed) == 1),
                "{len} items"
            );
        }
    }
}
