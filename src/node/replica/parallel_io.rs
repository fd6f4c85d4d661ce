//! Parallel processing of many partitions. Each partition waits for the disk to sync a few small files, and the file
//! system's journal commits concurrent syncs together.

/// Maximum number of threads. They wait for the disk, not for a CPU core.
const THREADS_MAX: usize = 16;
/// Minimum number of items per thread. With fewer items, an additional thread costs more than it saves.
const ITEMS_PER_THREAD_MIN: usize = 4;

/// Calls `work` for every item. The order of the items is only preserved within a thread.
pub(super) fn for_each<T: Sync>(items: &[T], work: impl Fn(&T) + Sync) {
    for_each_on(THREADS_MAX, items, work);
}

/// Like [`for_each`], with at most `threads_max` threads.
pub(super) fn for_each_on<T: Sync>(threads_max: usize, items: &[T], work: impl Fn(&T) + Sync) {
    let threads = (items.len() / ITEMS_PER_THREAD_MIN)
        .min(threads_max)
        .clamp(1, THREADS_MAX);
    if threads == 1 {
        items.iter().for_each(work);
        return;
    }
    let chunk = items.len().div_ceil(threads);
    std::thread::scope(|scope| {
        for items in items.chunks(chunk) {
            let work = &work;
            scope.spawn(move || items.iter().for_each(work));
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn every_item_is_worked_on_once() {
        for len in [0, 1, 7, 8, 63, 1000] {
            let items: Vec<AtomicUsize> = (0..len).map(|_| AtomicUsize::new(0)).collect();
            super::for_each(&items, |item| {
                item.fetch_add(1, Ordering::Relaxed);
            });
            assert!(
                items.iter().all(|item| item.load(Ordering::Relaxed) == 1),
                "{len} items"
            );
        }
    }
}
