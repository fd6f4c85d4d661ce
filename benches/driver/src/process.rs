//! Measures the CPU time and memory of a phase: of the broker processes, from /proc, or of a thread
//! of this process.
//!
//! A phase is one measured part of a benchmark. Its results are printed as one line of JSON.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde::Serialize;

use crate::histogram::Histogram;

/// Number of fields in `/proc/PID/stat` between the command name and the user time, which the
/// system time follows.
const STAT_FIELDS_BEFORE_USER_TIME: usize = 11;

/// The processes of a broker or of all nodes of a cluster. Their CPU time and memory are added up.
#[derive(Clone)]
pub struct Processes {
    pids: Vec<u32>,
}

/// CPU time in seconds.
#[derive(Clone, Copy, Default)]
pub struct Cpu {
    user_s: f64,
    system_s: f64,
}

/// Amount of work done in a phase.
#[derive(Default)]
pub struct Work {
    pub operations: u64,
    /// Zero for phases whose work is not measured in bytes.
    pub bytes: u64,
    /// Latencies of single operations; empty if they are not measured.
    pub latencies: Histogram,
}

/// Results of a phase, printed as one line.
#[derive(Serialize)]
struct Phase<'a> {
    phase: &'a str,
    operations: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    seconds: f64,
    cpu_user_s: f64,
    cpu_system_s: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    rss_mb: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    p50_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    p99_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    p99_9_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_ms: Option<f64>,
}

/// Measurement of a running phase.
pub struct Meter {
    processes: Processes,
    started_at: Instant,
    /// CPU time of the processes at the start of the phase.
    cpu: Cpu,
}

impl Processes {
    pub fn new(pids: &[u32]) -> Self {
        Self {
            pids: pids.to_vec(),
        }
    }

    /// Starts the measurement of a phase.
    pub fn start_meter(self) -> Result<Meter> {
        let cpu = self.cpu()?;
        Ok(Meter {
            cpu,
            processes: self,
            started_at: Instant::now(),
        })
    }

    /// Returns the measurement of a phase that started when the process was launched.
    pub fn since_launch(self, started_at: Instant) -> Meter {
        Meter {
            processes: self,
            cpu: Cpu::default(),
            started_at,
        }
    }

    fn cpu(&self) -> Result<Cpu> {
        let mut cpu = Cpu::default();
        for pid in &self.pids {
            cpu = cpu.plus(Cpu::of_process(*pid)?);
        }
        Ok(cpu)
    }

    fn rss_mb(&self) -> Result<f64> {
        self.pids.iter().map(|pid| rss_mb(*pid)).sum()
    }
}

/// Returns the resident set size of a process.
fn rss_mb(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line
        .and_then(|rest| rest.split_whitespace().next())
        .context("VmRSS")?;
    Ok(kib.parse::<f64>()? / 1024.0)
}

impl Meter {
    /// Sleeps, and excludes the time and the CPU time of the processes from the phase.
    pub async fn pause(&mut self, duration: Duration) -> Result<()> {
        if duration.is_zero() {
            return Ok(());
        }

        let cpu_before = self.processes.cpu()?;
        let paused_at = Instant::now();
        tokio::time::sleep(duration).await;
        let cpu_after = self.processes.cpu()?;

        // Both starting values move forward by the pause, which removes it from the results.
        self.cpu = self.cpu.plus(cpu_after.since(cpu_before));
        self.started_at += paused_at.elapsed();
        Ok(())
    }

    /// Returns the CPU time since the start of the phase.
    pub fn cpu(&self) -> Result<Cpu> {
        Ok(self.processes.cpu()?.since(self.cpu))
    }

    /// Ends the phase and prints its results.
    pub fn end(self, phase: &str, work: Work) -> Result<()> {
        let elapsed = self.started_at.elapsed();
        let cpu = self.cpu()?;
        let rss_mb = self.processes.rss_mb()?;
        work.print(phase, elapsed, cpu, Some(rss_mb))
    }
}

impl Cpu {
    /// Returns the CPU time of a process so far. The total is exact. The split into user and system
    /// time is only available from /proc, in ticks of 10 ms.
    fn of_process(pid: u32) -> Result<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The command name is in parentheses, and may itself contain spaces and parentheses.
        let (_, fields) = stat.rsplit_once(')').context("/proc/PID/stat")?;
        let mut fields = fields.split_whitespace().skip(STAT_FIELDS_BEFORE_USER_TIME);
        let mut next_ticks = || {
            let field = fields.next().context("/proc/PID/stat is short")?;
            field.parse::<f64>().context("ticks")
        };
        let user_ticks = next_ticks()?;
        let system_ticks = next_ticks()?;

        let clock = clock_getcpuclockid(Pid::from_raw(i32::try_from(pid)?))?;
        let total_s = Duration::from(clock.now()?).as_secs_f64();

        // The exact total is split in the ratio of the ticks. A new process may have no tick yet,
        // so the divisor is at least 1.
        let user_s = total_s * user_ticks / (user_ticks + system_ticks).max(1.0);
        Ok(Self {
            user_s,
            system_s: total_s - user_s,
        })
    }

    /// Returns the CPU time of the calling thread so far.
    pub fn of_this_thread() -> Result<Self> {
        let usage = getrusage(UsageWho::RUSAGE_THREAD)?;
        let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
        Ok(Self {
            user_s: seconds(usage.user_time()),
            system_s: seconds(usage.system_time()),
        })
    }

    /// Returns the CPU time that was used after the reading `before`.
    pub fn since(self, before: Self) -> Self {
        let total_s = self.user_s + self.system_s - before.user_s - before.system_s;
        // The split into user and system time is an estimate, so in a short phase the difference of
        // the user times can be negative or exceed the total.
        let user_s = (self.user_s - before.user_s).min(total_s).max(0.0);
        Self {
            user_s,
            system_s: total_s - user_s,
        }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            user_s: self.user_s + other.user_s,
            system_s: self.system_s + other.system_s,
        }
    }
}

impl Work {
    pub fn of(operations: u64) -> Self {
        Self {
            operations,
            ..Self::default()
        }
    }

    pub fn written(operations: u64, bytes: usize) -> Self {
        Self {
            bytes: bytes as u64,
            ..Self::of(operations)
        }
    }

    /// Returns work with one operation per latency.
    pub fn timed(latencies: Histogram) -> Self {
        Self {
            operations: latencies.count(),
            bytes: 0,
            latencies,
        }
    }

    pub fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.bytes += other.bytes;
        self.latencies.add(&other.latencies);
    }

    /// Prints the results of a phase as one line of JSON.
    pub fn print(
        self,
        phase: &str,
        elapsed: Duration,
        cpu: Cpu,
        rss_mb: Option<f64>,
    ) -> Result<()> {
        let phase = Phase {
            phase,
            operations: self.operations,
            bytes: (self.bytes > 0).then_some(self.bytes),
            seconds: elapsed.as_secs_f64(),
            cpu_user_s: cpu.user_s,
            cpu_system_s: cpu.system_s,
            rss_mb,
            p50_ms: self.latencies.percentile_ms(0.50),
            p99_ms: self.latencies.percentile_ms(0.99),
            p99_9_ms: self.latencies.percentile_ms(0.999),
            max_ms: self.latencies.percentile_ms(1.0),
        };

        println!("{}", serde_json::to_string(&phase)?);
        Ok(())
    }
}
