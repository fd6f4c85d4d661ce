//! The log and the result of one run.
//!
//! [`start`] installs the log, which also counts the executed log statements. Every run ends in
//! [`finish`], which prints the [`Report`]. Any thread can end the run with [`fail`].
//!
//! A run simulates a cluster for one seed, and a campaign starts a process for each of many seeds.
//! A finding is a failure of the simulated nodes or clients, and gives the exit code 1. The exit
//! code 2 means that the simulator itself has failed.
//!
//! "Inside the kernel" means within `kernel::with`, where a thread leaves the simulation and makes
//! real system calls. `kernel::detach` leaves it for good.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError, mpsc};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::kernel::{self, Kernel, ProcessId};
use crate::{guarantees, observer};

/// The target of the request logger, which is off unless `--log` names it. It can change the course
/// of a seed: a logged request keeps the state of a closed connection alive until its response is
/// ready, so the share sessions of that connection end later.
const REQUEST_LOGGER: &str = "kafka::request::logger";
/// Real time without a system call after which a thread is assumed to be in an endless loop.
const STANDSTILL_MAX: Duration = Duration::from_secs(300);
/// Number of times that a process may execute one log statement within a simulated second.
const REPETITIONS_MAX: usize = 400;
/// The same for a node that has lost data, which logs each damaged segment several times.
const REPETITIONS_AFTER_LOSS_MAX: usize = 2000;

/// Notified when a node executes a log statement that it has rarely executed before. The node is
/// then probably in the middle of an unusual change, which is a good time for a fault.
pub static RARE_EVENT: Notify = Notify::const_new();
/// The process that has caused the latest `RARE_EVENT`.
pub static RARE_EVENT_PROCESS: AtomicUsize = AtomicUsize::new(kernel::SCENARIO);
static OUTPUT: OnceLock<Output> = OnceLock::new();
static COUNTERS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
/// The latest second in which a process has executed a log statement, and how often it has then.
static REPETITIONS: Mutex<BTreeMap<(ProcessId, String), (u64, usize)>> =
    Mutex::new(BTreeMap::new());
/// The first finding of a check that ran inside the kernel.
static PENDING_FINDING: OnceLock<String> = OnceLock::new();

thread_local! {
    /// The simulated time, while this thread runs the observer.
    static OBSERVED_AT: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// The result of a run, which a campaign reads as JSON.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub finding: Option<String>,
    /// A hash of all scheduling decisions, packets and writes. Two runs of a seed must have the
    /// same.
    pub trace: u64,
    pub simulated: Duration,
    /// Completed actions by name, and executed log statements by `file:line`.
    pub counters: BTreeMap<String, u64>,
}

/// The options that determine the output of a run.
#[derive(Default)]
pub struct Output {
    pub seed: u64,
    /// The levels to print. Without them, only the report is printed, as JSON.
    pub log: Option<Targets>,
    /// The directory that gets a copy of all volumes at the end.
    pub dump: Option<PathBuf>,
}

/// Starts the log, and turns panics and endless loops into findings.
pub fn start(output: Output) {
    // The events from level INFO up are counted even if they are not printed.
    let printed = output.log.clone().unwrap_or_default();
    let max_level = printed
        .iter()
        .map(|(_, level)| level)
        .chain(printed.default_level())
        .fold(LevelFilter::INFO, LevelFilter::max);

    let mut enabled = Targets::new().with_default(max_level);
    if !printed.iter().any(|(target, _)| target == REQUEST_LOGGER) {
        enabled = enabled.with_target(REQUEST_LOGGER, LevelFilter::INFO);
    }

    tracing_subscriber::registry()
        .with(Log { printed })
        .with(enabled)
        .init();
    OUTPUT.get_or_init(|| output);

    std::panic::set_hook(Box::new(report_panic));

    // A starting thread holds a lock of the standard library. If a simulated thread had to wait for
    // that lock, the real futex call of this thread would never wake it.
    let (running, is_running) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        drop(running);
        watch_for_standstill();
    });
    let _ = is_running.recv();
}

/// Ends the run after a panic, which is a finding if a simulated thread has caused it.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let was_simulated = kernel::is_simulated();
    kernel::detach();

    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        eprintln!("{backtrace}");
    }

    // A panic inside the kernel also ends here, because its thread counts as not simulated.
    if !was_simulated {
        eprintln!("the simulator {panic}");
        std::process::exit(2);
    }

    let name = kernel::with(|kernel| kernel.caller().name.clone());
    fail(format!("{name} {panic}").replace('\n', " "))
}

/// Ends the run if the simulated time stands still. This thread runs outside the simulation.
fn watch_for_standstill() {
    loop {
        let before = now();
        std::thread::sleep(STANDSTILL_MAX);
        if now() == before {
            fail("a thread runs without system calls");
        }
    }
}

/// Returns the simulated time since the start.
pub fn now() -> Duration {
    kernel::with(|kernel| kernel.now)
}

/// Increases a counter, and returns its value.
pub fn count(name: &str, by: usize) -> u64 {
    // Inside the kernel, new counters do not count as heap memory of the calling node.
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

/// Runs checks inside the kernel, where they may log. Their error ends the run as soon as the
/// calling thread waits.
pub fn observe(kernel: &mut Kernel, checks: impl FnOnce(&mut Kernel) -> anyhow::Result<()>) {
    if PENDING_FINDING.get().is_some() {
        return;
    }

    OBSERVED_AT.set(Some(kernel.now));
    let result = checks(kernel);
    OBSERVED_AT.set(None);

    if let Err(finding) = result {
        PENDING_FINDING.get_or_init(|| format!("{finding:#}"));
        kernel.alarm = Some((kernel.now, || finish(None)));
    }
}

/// Prints the result and ends the process. The exit code is 1 after a finding.
pub fn finish(finding: Option<String>) -> ! {
    kernel::detach();

    let output = OUTPUT.get_or_init(Output::default);
    let mut report = Report {
        finding: PENDING_FINDING.get().cloned().or(finding),
        trace: kernel::with(|kernel| kernel.trace()),
        simulated: now(),
        counters: COUNTERS
            .lock()
            .map(|counters| counters.clone())
            .unwrap_or_default(),
    };
    report.counters.extend(guarantees::counters());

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

/// Copies the files of all volumes into a real directory.
fn dump(directory: &Path) -> io::Result<()> {
    let volumes = kernel::with(|kernel| std::mem::take(&mut kernel.volumes));
    for volume in volumes {
        for (path, id) in volume.walk() {
            let target = directory.join(format!("{}{path}", volume.name));
            let inode = volume.inode(id);

            if inode.is_directory {
                std::fs::create_dir_all(target)?;
            } else {
                let mut file = std::fs::File::create_new(target)?;
                // `written` lacks the zeros at the end of a preallocated file, which `set_len`
                // adds.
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
        let is_printed = self
            .printed
            .would_enable(statement.target(), statement.level());

        // The observer is already inside the kernel, and its events are not those of a node.
        if let Some(now) = OBSERVED_AT.get() {
            if is_printed {
                print(&format_event(event, now, "observer"));
            }
            return;
        }

        if statement.name() == "incomplete_truncation" {
            restart_if_exhausted();
        }
        if let Some(dir) = offline_dir(event) {
            kernel::with(|kernel| {
                let id = kernel.caller_id();
                kernel.processes[id].offline_dirs.push(dir);
            });
        }

        count_statement(statement);

        // Inside the kernel, the lock of stdout uses real system calls, so printing does not change
        // the course of the seed.
        if is_printed {
            let (now, name) = kernel::with(|kernel| (kernel.now, kernel.caller().name.clone()));
            let line = format_event(event, now, &name);
            kernel::with(|_| print(&line));
        }
    }
}

/// Returns the path of the log directory that an event reports as offline.
fn offline_dir(event: &Event<'_>) -> Option<String> {
    if *event.metadata().level() != Level::ERROR {
        return None;
    }

    let line = format_event(event, Duration::ZERO, "");
    let (_, fields) = line.split_once("log directory failed and is offline log_dir=")?;
    fields.split(' ').next().map(str::to_owned)
}

/// Requests a restart of the calling node if it lacks disk space or file descriptors.
///
/// A node that cannot complete a truncation takes the log directory offline until its next start.
/// If one of these faults explains the failure, the simulator restarts the node, as an operator
/// would. Otherwise, the directory stays offline, and the check for recovery reports it.
fn restart_if_exhausted() {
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

/// Counts a log statement of the product from level INFO up, and sometimes notifies [`RARE_EVENT`].
fn count_statement(statement: &Metadata<'_>) {
    let (Some(file), Some(line)) = (statement.file(), statement.line()) else {
        return;
    };
    // In `tracing`, more verbose levels compare as greater. The simulator's own files are in
    // `tests/`.
    if *statement.level() > Level::INFO || !file.starts_with("src/") {
        return;
    }

    let place = format!("{file}:{line}");
    check_repetitions(&place);

    // The n-th execution of a statement counts as rare with a probability of 1/n.
    let executions = count(&place, 1);
    let is_rare = kernel::with(|kernel| kernel.random.u64(..executions) == 0);
    if is_rare {
        let process = kernel::with(|kernel| kernel.caller_id());
        RARE_EVENT_PROCESS.store(process, Relaxed);
        RARE_EVENT.notify_waiters();
    }
}

/// Ends the run if the calling process executes a log statement in a busy loop. A loop with file
/// calls needs minutes of real time to reach the limit on scheduling decisions.
fn check_repetitions(place: &str) {
    let count = kernel::with(|kernel| {
        let mut all = REPETITIONS.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (kernel.caller_id(), place.to_owned());
        let (second, count) = all.entry(key).or_default();
        if *second != kernel.now.as_secs() {
            (*second, *count) = (kernel.now.as_secs(), 0);
        }

        *count += 1;
        *count
    });
    if count <= REPETITIONS_MAX {
        return;
    }

    let has_loss = observer::inspect(|world| {
        let node = observer::node_at(world.kernel.caller().address);
        node.is_some_and(|node| world.loss(node).is_some())
    });
    if !has_loss || count > REPETITIONS_AFTER_LOSS_MAX {
        let name = kernel::with(|kernel| kernel.caller().name.clone());
        fail(format!("{name} is in a busy loop that logs at {place}"));
    }
}

fn format_event(event: &Event<'_>, now: Duration, process: &str) -> String {
    let now_s = now.as_secs_f64();
    let mut line = format!("{now_s:9.4} {process:8} {:5}", event.metadata().level());
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
        let _ = match field.name() {
            "message" => write!(line, " {value:?}"),
            name => write!(line, " {name}={value:?}"),
        };
    });
    line
}
