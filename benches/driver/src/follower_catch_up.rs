//! Measures how fast a follower that was away fetches the missing records, and the latency of
//! unrelated traffic meanwhile.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;

use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, connect};
use crate::process::Work;
use crate::produce::{self, Workload};
use crate::target::Target;

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Args)]
pub struct Options {
    /// Leader and topic of the unrelated traffic.
    #[command(flatten)]
    target: Target,
    /// The unrelated traffic, which needs a rate.
    #[command(flatten)]
    workload: Workload,
    /// Directory of the follower's replica. The measurement starts when its log grows.
    #[arg(long)]
    replica_dir: PathBuf,
    /// Size of the leader's log, at which the measurement ends.
    #[arg(long)]
    log_bytes: u64,
}

/// Result of [`produce_during_transfer`].
pub struct Measured<T> {
    /// Latencies of the requests.
    pub latencies: Histogram,
    /// Return value of the transfer.
    pub output: T,
    /// Duration of the transfer.
    pub elapsed: Duration,
}

/// Measures from the follower's first append until its log has the size of the leader's.
pub async fn run(options: Options) -> Result<()> {
    let target = &options.target;
    options.workload.prepare(target).await?;
    let pipeline = options.workload.pipeline()?;
    let mut frame = options.workload.frame(&target.topic)?;
    let stream = connect(&target.broker.bootstrap)?;

    let dir = &options.replica_dir;
    // The first additional byte shows that the follower has started to fetch.
    let start_bytes = await_growth(dir, log_bytes(dir)? + 1)?;
    if start_bytes >= options.log_bytes {
        bail!("the follower lacked too few records");
    }

    let meter = target.broker.meter()?;
    let transfer = || await_growth(dir, options.log_bytes);
    let measured =
        produce_during_transfer(&pipeline, &stream, &mut frame, produce::check, transfer)?;

    let end_bytes = measured.output;
    let work = Work {
        bytes: end_bytes - start_bytes,
        ..Work::timed(measured.latencies)
    };
    work.print("follower-catch-up", measured.elapsed, meter.cpu()?, None)
}

/// Sends requests at a fixed rate while `transfer` runs on another thread.
pub fn produce_during_transfer<T: Send>(
    pipeline: &Pipeline,
    stream: &TcpStream,
    frame: &mut [u8],
    check: impl Fn(&[u8]) -> Result<()>,
    transfer: impl FnOnce() -> Result<T> + Send,
) -> Result<Measured<T>> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let transfer = scope.spawn(|| {
            let started_at = Instant::now();
            let output = transfer();
            // Stop the requests also if the transfer has failed.
            is_over.store(true, Ordering::Relaxed);
            anyhow::Ok((output?, started_at.elapsed()))
        });
        let latencies = pipeline.run_until(stream, frame, check, &is_over);

        let (output, elapsed) = transfer
            .join()
            .map_err(|_| anyhow!("the transfer panicked"))??;
        Ok(Measured {
            latencies: latencies?,
            output,
            elapsed,
        })
    })
}

/// Waits until the log has at least `bytes` bytes, and returns its size.
fn await_growth(dir: &Path, bytes: u64) -> Result<u64> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let size = log_bytes(dir)?;
        if size >= bytes {
            return Ok(size);
        }

        if Instant::now() > deadline {
            bail!(
                "{}: {size} of {bytes} bytes after {TIMEOUT:?}",
                dir.display()
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the total size of the segments in a partition directory.
fn log_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            bytes += entry.metadata()?.len();
        }
    }
    Ok(bytes)
}
