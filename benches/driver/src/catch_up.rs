//! Measures how a consumer that reads an old log from disk affects unrelated traffic. The results
//! describe the unrelated traffic, not the consumer.
//!
//! The old log is called cold, because its files are dropped from the page cache before each pass.
//! The floor is a baseline server that only sends the file, and so shows the effect of the machine
//! alone.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::consume::Reader;
use crate::floor;
use crate::process::Work;
use crate::produce::Workload;
use crate::target::Target;

#[derive(Args)]
pub struct CatchUpOptions {
    /// Broker and topic of the unrelated traffic, which is sent at a fixed rate.
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    workload: Workload,
    /// Topic that is repeatedly read from the beginning.
    #[arg(long)]
    cold_topic: String,
    /// Log directory of the partition that is read from the beginning. Before each pass, its files
    /// are dropped from the page cache.
    #[arg(long)]
    cold_dir: PathBuf,
    /// Maximum size of one response.
    #[arg(long, default_value_t = 1 << 20)]
    max_bytes: i32,
    /// Read the log from the baseline server instead of the broker, to see how much of the effect
    /// is caused by the machine.
    #[arg(long)]
    floor: bool,
}

/// Prints the latencies of the unrelated traffic, and the bytes that the consumer read meanwhile.
pub async fn run(options: CatchUpOptions) -> Result<()> {
    options.workload.prepare(&options.target).await?;
    evict_from_page_cache(&options.cold_dir)?;

    let is_over = AtomicBool::new(false);
    let meter = options.target.broker.meter()?;
    let (latencies, cold) = thread::scope(|scope| {
        let reader = scope.spawn(|| read_cold(&options, &is_over));
        let latencies = options.workload.produce_and_follow(&options.target);

        // Stop the consumer before returning any error, because the scope waits for its thread.
        is_over.store(true, Ordering::Relaxed);
        let cold = reader
            .join()
            .map_err(|_| anyhow!("the consumer panicked"))?;
        anyhow::Ok((latencies?, cold?))
    })?;
    if cold.bytes == 0 {
        bail!("{} is empty", options.cold_topic);
    }

    let work = Work {
        bytes: cold.bytes,
        ..options.workload.work(latencies)
    };
    meter.end("catch-up", work)
}

/// Reads the old log from disk repeatedly, until `is_over` is set.
fn read_cold(options: &CatchUpOptions, is_over: &AtomicBool) -> Result<Work> {
    if options.floor {
        let before_next_pass = || evict_from_page_cache(&options.cold_dir);
        floor::catch_up(
            &options.cold_dir,
            options.max_bytes,
            before_next_pass,
            is_over,
        )
    } else {
        read_cold_from_broker(options, is_over)
    }
}

fn read_cold_from_broker(options: &CatchUpOptions, is_over: &AtomicBool) -> Result<Work> {
    let bootstrap = &options.target.broker.bootstrap;
    let mut reader = Reader::open(bootstrap, &options.cold_topic, options.max_bytes)?;

    let mut work = Work::default();
    while !is_over.load(Ordering::Relaxed) {
        let received = reader.fetch()?;
        work.bytes += received as u64;
        work.operations += 1;

        if reader.is_at_end() {
            // The topic is empty, which `run` reports.
            if work.bytes == 0 {
                break;
            }
            evict_from_page_cache(&options.cold_dir)?;
            reader.rewind();
        }
    }
    Ok(work)
}

/// Drops the files from the page cache. Syncs them first, because dirty pages cannot be dropped.
fn evict_from_page_cache(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("{}", dir.display()))? {
        let file = File::open(entry?.path())?;
        file.sync_data()?;
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    }
    Ok(())
}
