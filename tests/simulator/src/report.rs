//! The log and the result of one run.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::kernel;

/// Real time without a system call after which a thread is assumed to be in an endless loop.
const STANDSTILL_MAX: Duration = Duration::from_secs(300);

/// Notified when a node logs an event, with a preference for rare ones.
pub static RARE_EVENT: Notify = Notify::const_new();
/// The process that has logged that event.
pub static RARE_EVENT_PROCESS: AtomicUsize = AtomicUsize::new(kernel::SCENARIO);
static OUTPUT: OnceLock<Output> = OnceLock::new();
static COUNTERS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub finding: Option<String>,
    pub trace: u64,
    pub simulated: Duration,
    /// Completed actions by name, and executed log statements by `file:line`.
    pub counters: BTreeMap<String, u64>,
}

#[derive(Default)]
pub struct Output {
    pub seed: u64,
    /// Without it, only the report is printed, as JSON.
    pub log: Option<Targets>,
    pub dump: Option<PathBuf>,
}

/// Starts the log, and turns panics and endless loops into findings.
pub fn start(output: Output) {
    let printed = output.log.clone().unwrap_or_default();
    let levels = printed
        .iter()
        .map(|(_, level)| level)
        .chain(printed.default_level());
    let level = levels.fold(LevelFilter::INFO, LevelFilter::max);
    tracing_subscriber::registry()
        .with(Log { printed })
        .with(level)
        .init();
    OUTPUT.get_or_init(|| output);
    std::panic::set_hook(Box::new(|panic| {
        let was_simulated = kernel::is_simulated();
        kernel::detach();
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            eprintln!("{backtrace}");
        }
        if !was_simulated {
            eprintln!("the simulator {panic}");
            std::process::exit(2);
        }
        let name = kernel::with(|kernel| kernel.caller().name.clone());
        fail(format!("{name} {panic}").replace('\n', " "))
    }));
    std::thread::spawn(|| {
        loop {
            let before = now();
            std::thread::sleep(STANDSTILL_MAX);
            if now() == before {
                fail("a thread runs without system calls");
            }
        }
    });
}

/// Returns the simulated time since the start.
pub fn now() -> Duration {
    kernel::with(|kernel| kernel.now)
}

/// Increases a counter, and returns its value.
pub fn count(name: &str, by: usize) -> u64 {
    // The memory does not belong to the calling node.
    kernel::with(|_| {
        let mut counters = COUNTERS.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counters.entry(name.to_owned()).or_default();
        *count += by as u64;
        *count
    })
}

/// Ends the run with a finding.
pub fn fail(finding: impl fmt::Display) -> ! {
    finish(Some(format!("{finding:#}")))
}

/// Prints the result and ends the process. The exit code is 1 after a finding.
pub fn finish(finding: Option<String>) -> ! {
    kernel::detach();
    let output = OUTPUT.get_or_init(Output::default);
    let report = Report {
        finding,
        trace: kernel::with(|kernel| kernel.trace()),
        simulated: now(),
        counters: COUNTERS
            .lock()
            .map(|counters| counters.clone())
            .unwrap_or_default(),
    };
    if let Some(directory) = &output.dump
        && let Err(error) = dump(directory)
    {
        eprintln!("failed to write to {}: {error}", directory.display());
    }
    if output.log.is_some() {
        let verdict = report.finding.as_deref().unwrap_or("no finding");
        print(&format!(
            "seed {} after {:.3?}, trace {:016x}: {verdict}",
            output.seed, report.simulated, report.trace
        ));
    } else {
        print(&serde_json::to_string(&report).unwrap_or_default());
    }
    std::process::exit(report.finding.is_some().into())
}

fn print(line: &str) {
    if writeln!(io::stdout(), "{line}").is_err() {
        std::process::exit(2);
    }
}

fn dump(directory: &Path) -> io::Result<()> {
    for volume in kernel::with(|kernel| std::mem::take(&mut kernel.volumes)) {
        for (path, id) in volume.walk() {
            let (path, inode) = (
                directory.join(format!("{}{path}", volume.name)),
                volume.inode(id),
            );
            if inode.is_directory {
                std::fs::create_dir_all(path)?;
            } else {
                let mut file = std::fs::File::create_new(path)?;
                file.write_all(inode.file.written())?;
                file.set_len(inode.file.len() as u64)?;
            }
        }
    }
    Ok(())
}

/// Prints each event with the simulated time and its process, and counts the log statements of the
/// nodes.
struct Log {
    printed: Targets,
}

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let statement = event.metadata();
        if statement.name() == "incomplete_truncation" {
            kernel::with(|kernel| {
                let id = kernel.caller_id();
                let process = &mut kernel.processes[id];
                let is_full = process
                    .volumes
                    .iter()
                    .any(|volume| kernel.volumes[*volume].faults.limit_bytes.is_some());
                process.needs_restart |= is_full || process.is_out_of_descriptors;
            });
        }
        if let (Some(file), Some(line)) = (statement.file(), statement.line())
            && *statement.level() <= Level::INFO
            && file.starts_with("src/")
        {
            let count = count(&format!("{file}:{line}"), 1);
            if kernel::with(|kernel| kernel.random.u64(..count) == 0) {
                RARE_EVENT_PROCESS.store(kernel::with(|kernel| kernel.caller_id()), Relaxed);
                RARE_EVENT.notify_waiters();
            }
        }
        if self
            .printed
            .would_enable(statement.target(), statement.level())
        {
            let (now, name) =
                kernel::with(|kernel| (kernel.now.as_secs_f64(), kernel.caller().name.clone()));
            let mut line = format!("{now:9.4} {name:8} {:5}", statement.level());
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                let _ = match field.name() {
                    "message" => write!(line, " {value:?}"),
                    name => write!(line, " {name}={value:?}"),
                };
            });
            kernel::with(|_| print(&line));
        }
    }
}
