//! Measures the latency of traffic at a fixed rate while a command runs.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use clap::Args;

use crate::follower_catch_up::beside;
use crate::pipeline::connect;
use crate::produce::{self, Shape};
use crate::target::Target;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// The traffic, which needs a rate.
    #[command(flatten)]
    shape: Shape,
    /// A shell command. The measurement ends when it exits.
    #[arg(long)]
    exec: String,
}

pub async fn run(options: Options) -> Result<()> {
    let Options { target, shape, exec } = &options;
    shape.prepare(target).await?;
    let (pipeline, mut frame) = (shape.pipeline()?, shape.frame(&target.topic)?);
    let stream = connect(&target.broker.bootstrap)?;
    let meter = target.broker.meter()?;
    let (latencies, status, _) = beside(&pipeline, &stream, &mut frame, produce::check, || {
        Ok(Command::new("sh")
            .args(["-c", exec])
            .stdout(Stdio::null())
            .status()?)
    })?;
    ensure!(status.success(), "{exec}: {status}");
    meter.end("produce-during", shape.work(latencies))
}
