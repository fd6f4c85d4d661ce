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
use crate::produce::{self, Shape};
use crate::target::Target;

const TIMEOUT: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_millis(1);

#[derive(Args)]
pub struct Options {
    /// Leader and topic of the unrelated traffic.
    #[command(flatten)]
    target: Target,
    /// The unrelated traffic, which needs a rate.
    #[command(flatten)]
    shape: Shape,
    /// Directory of the follower's replica. The measurement starts when its log grows.
    #[arg(long)]
    replica_dir: PathBuf,
    /// Size of the leader's log, at which the measurement ends.
    #[arg(long)]
    log_bytes: u64,
}

pub async fn run(options: Options) -> Result<()> {
    let target = &options.target;
    options.shape.prepare(target).await?;
    let pipeline = options.shape.pipeline()?;
    let mut frame = options.shape.frame(&target.topic)?;
    let stream = connect(&target.broker.bootstrap)?;
    let dir = &options.replica_dir;
    let first = await_growth(dir, log_bytes(dir)? + 1)?;
    if first >= options.log_bytes {
        bail!("the follower lacked too few records");
    }
    let meter = target.broker.meter()?;
    let (latencies, last, elapsed) =
        beside(&pipeline, &stream, &mut frame, produce::check, || {
            await_growth(dir, options.log_bytes)
        })?;
    let work = Work {
        bytes: last - first,
        ..Work::timed(latencies)
    };
    work.print("follower-catch-up", elapsed, meter.cpu()?, None)
}

/// Sends requests at a fixed rate while `transfer` runs. Returns their latencies, and the result
/// and the duration of the transfer.
pub fn beside<T: Send>(
    pipeline: &Pipeline,
    stream: &TcpStream,
    frame: &mut [u8],
    check: impl Fn(&[u8]) -> Result<()>,
    transfer: impl FnOnce() -> Result<T> + Send,
) -> Result<(Histogram, T, Duration)> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let transfer = scope.spawn(|| {
            let started_at = Instant::now();
            let done = transfer();
            is_over.store(true, Ordering::Relaxed);
            Ok::<_, anyhow::Error>((done?, started_at.elapsed()))
        });
        let latencies = pipeline.run_until(stream, frame, check, &is_over);
        let (done, elapsed) = transfer
            .join()
            .map_err(|_| anyhow!("the transfer panicked"))??;
        Ok((latencies?, done, elapsed))
    })
}

/// Waits until the log has at least `bytes` bytes, and returns its size.
fn await_growth(dir: &Path, bytes: u64) -> Result<u64> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = log_bytes(dir)?;
        if found >= bytes {
            return Ok(found);
        }
        if Instant::now() > deadline {
            bail!(
                "{}: {found} of {bytes} bytes after {TIMEOUT:?}",
                dir.display()
            );
        }
        thread::sleep(INTERVAL);
    }
}

fn log_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "log")
        {
            bytes += entry.metadata()?.len();
        }
    }
    Ok(bytes)
}
