//! Measures the latency of traffic at a fixed rate while a command runs.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, connect};
use crate::produce::{self, Workload};
use crate::target::Target;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// The traffic, which needs a rate.
    #[command(flatten)]
    workload: Workload,
    /// A shell command. The measurement ends within a second after it exits.
    #[arg(long)]
    exec: String,
}

pub async fn run(options: Options) -> Result<()> {
    let Options {
        target,
        workload,
        exec,
    } = &options;

    workload.prepare(target).await?;
    let pipeline = workload.pipeline()?;
    let mut frame = workload.frame(&target.topic)?;
    let stream = connect(&target.broker.bootstrap)?;

    let meter = target.broker.meter()?;
    let rate = pipeline.rate.context("the traffic needs a rate")?;
    // The requests are sent in series of one second, and the command is checked after each. A
    // series waits for its last response. The next one gets a new schedule, so that this wait does
    // not add to its latencies.
    let series = Pipeline {
        requests: rate.ceil() as u64,
        ..pipeline
    };

    let mut command = Command::new("sh")
        .args(["-c", exec])
        .stdout(Stdio::null())
        .spawn()?;
    let mut latencies = Histogram::default();
    let status = loop {
        let series_latencies = series.run(
            &stream,
            &mut frame,
            &series.schedule_from_now(),
            produce::check,
        )?;
        latencies.add(&series_latencies);
        if let Some(status) = command.try_wait()? {
            break status;
        }
    };

    ensure!(status.success(), "{exec}: {status}");
    meter.end("produce-during", workload.work(latencies))
}
