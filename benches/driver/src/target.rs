//! Common command-line options: the broker to measure, its topic, and its launch time.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use nix::time::{ClockId, clock_gettime};

use crate::connection::Connection;
use crate::frames::CLIENT_ID;
use crate::process::{Meter, Processes};

#[derive(Args)]
pub struct Broker {
    /// Process id of the broker, for its CPU time. For a cluster, the ids of all nodes, separated
    /// by commas.
    #[arg(long, required = true, value_delimiter = ',')]
    pub pid: Vec<u32>,
    #[arg(long)]
    pub bootstrap: String,
}

#[derive(Args)]
pub struct Target {
    #[command(flatten)]
    pub broker: Broker,
    #[arg(long)]
    pub topic: String,
}

/// A broker that was just launched.
#[derive(Args)]
pub struct Launched {
    #[command(flatten)]
    pub broker: Broker,
    /// Launch time in seconds of the system's monotonic clock.
    #[arg(long)]
    since: f64,
}

impl Broker {
    pub async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.bootstrap, &CLIENT_ID).await
    }

    /// Starts the measurement of a phase.
    pub fn meter(&self) -> Result<Meter> {
        Processes::new(&self.pid).start_meter()
    }
}

impl Launched {
    /// Returns the measurement of a phase that started when the broker was launched.
    pub fn meter(&self) -> Result<Meter> {
        // An `Instant` cannot be built from a clock value, so go back by the age of the process.
        let monotonic_now = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?);
        let age = monotonic_now.saturating_sub(Duration::try_from_secs_f64(self.since)?);
        let now = Instant::now();
        let launched_at = now.checked_sub(age).unwrap_or(now);

        Ok(Processes::new(&self.broker.pid).since_launch(launched_at))
    }
}
