//! The `ottla` binary. Each folder next to this file is a crate; `docs/architecture.md` describes
//! them.

use std::process::ExitCode;

/// jemalloc reuses freed memory, and returns it to the kernel after ten seconds without use
/// (decision 55).
#[cfg(target_os = "linux")]
mod allocator {
    use std::ffi::CStr;

    #[global_allocator]
    static JEMALLOC: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    /// The options of jemalloc that differ from its defaults.
    ///
    /// - The background thread returns the memory of idle threads too.
    /// - All threads share one arena for allocations from 512 KiB on. Otherwise, each arena would
    ///   keep its own share of a burst of large requests.
    /// - `block_in_place` moves the workers between the pool's threads, which would each fill a
    ///   cache and an arena. So only small objects are cached, and each CPU has one arena.
    /// - With transparent huge pages, a few bytes in use would keep 2 MiB resident.
    const OPTIONS: &CStr = c"background_thread:true,max_background_threads:1,\
        oversize_threshold:524288,tcache_max:1024,narenas_ratio:1,thp:never";

    // SAFETY: jemalloc declares this symbol as a weak pointer to a C string.
    #[allow(unsafe_code)]
    #[unsafe(export_name = "_rjem_malloc_conf")]
    static MALLOC_CONF: &u8 = &OPTIONS.to_bytes_with_nul()[0];

    /// With at most this much memory, a burst of large requests could exhaust it: the freed buffers
    /// take up to four times `queued.max.request.bytes`.
    const LITTLE_MEMORY_BYTES: usize = 1 << 30;

    /// Stops the background thread if memory is scarce. jemalloc then returns allocations from
    /// 512 KiB on as soon as they are freed.
    pub fn adapt_to_memory() {
        let memory_bytes = ottla_broker::memory_bytes();
        if memory_bytes.is_some_and(|bytes| bytes <= LITTLE_MEMORY_BYTES) {
            // The call fails only if jemalloc was built without background threads.
            let _ = tikv_jemalloc_ctl::background_thread::write(false);
        }
    }
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    allocator::adapt_to_memory();

    ottla_program::main()
}
