//! Runs many seeds, each in its own process, and reports what they have found and what they have
//! never reached.
//!
//! A seed determines one run of a simulated cluster, and a campaign is a series of consecutive
//! seeds. A finding is a failed check. An action is a fault or an administrative task that a run
//! injects. Each run counts its completed actions and its executed log statements, which measures
//! the coverage.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::actions::{
    ABSENCES, DIRECTED_LOSSES, FAILOVERS, FAULTS, LOSSES, OPENINGS, OPERATIONS, PROCEDURES,
};
use crate::guarantees::{GUARANTEES, TOLERANCES};
use crate::report::Report;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// A campaign with at least this many seeds fails if an action has never completed, or if a
/// guarantee was never checked. A shorter one may miss them by chance.
const SEEDS_FOR_FULL_COVERAGE: u64 = 500;
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Exclusive upper bound of a first seed that is chosen at random.
const RANDOM_SEED_BOUND: u64 = 1_000_000_000_000;
/// The code whose log statements serve as counters of rare paths.
const SIMULATED_CODE: [&str; 12] = [
    "src/apps/broker",
    "src/client/operations/balancer",
    "src/core/coordinator",
    "src/core/metadata",
    "src/core/storage",
    "src/node/api",
    "src/node/coordinator_runtime",
    "src/node/kraft",
    "src/node/net",
    "src/node/replica",
    "src/node/tier",
    "src/protocol/peers",
];

#[derive(clap::Args)]
pub struct Campaign {
    /// The first seed. By default, it is random.
    #[arg(long, value_name = "SEED")]
    from: Option<u64>,
    /// Stop after this number of seeds.
    #[arg(long, value_name = "COUNT")]
    seeds: Option<u64>,
    /// Start no further seed after this time.
    #[arg(long)]
    minutes: Option<u64>,
    /// Start no further seed after the seeds have used this CPU time.
    #[arg(long, value_name = "MINUTES")]
    cpu_minutes: Option<u64>,
    /// Stop after the first finding.
    #[arg(long)]
    fail_fast: bool,
    /// Run each seed twice, and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Number of seeds that run at the same time. By default, one for each core.
    #[arg(long)]
    jobs: Option<std::num::NonZeroUsize>,
    /// Write the log statements of the nodes that no seed has reached to this file.
    #[arg(long, value_name = "FILE")]
    unreached: Option<PathBuf>,
}

/// The sum of the reports of all seeds that have ended.
#[derive(Default)]
struct Totals {
    seeds: u64,
    findings: u64,
    simulated: Duration,
    counters: BTreeMap<String, u64>,
    /// The first seed that has increased each counter.
    examples: BTreeMap<String, u64>,
}

/// Hands out the consecutive seeds of a campaign to its jobs.
struct SeedQueue<'a> {
    campaign: &'a Campaign,
    first_seed: u64,
    started_at: Instant,
    /// Number of calls of [`Self::claim`] so far.
    claims: AtomicU64,
    is_stopped: &'a AtomicBool,
}

impl SeedQueue<'_> {
    /// Takes the next seed, unless a limit or a signal has stopped the campaign.
    fn claim(&self) -> Option<u64> {
        let index = self.claims.fetch_add(1, Relaxed);
        let elapsed_minutes = self.started_at.elapsed().as_secs() / 60;
        let cpu_minutes = cpu_time_of_seeds().as_secs() / 60;

        let is_below = |used: u64, limit: Option<u64>| limit.is_none_or(|limit| used < limit);
        let continues = is_below(index, self.campaign.seeds)
            && is_below(elapsed_minutes, self.campaign.minutes)
            && is_below(cpu_minutes, self.campaign.cpu_minutes)
            && !self.is_stopped.load(Relaxed);
        continues.then_some(self.first_seed.wrapping_add(index))
    }
}

impl Campaign {
    /// Runs seeds until a limit or a signal stops the campaign, and prints the results.
    pub fn run(&self) -> Result<ExitCode> {
        // An invalid path is reported now, and not at the end of a long campaign.
        if let Some(file) = &self.unreached {
            fs::write(file, "").with_context(|| format!("failed to write {}", file.display()))?;
        }

        // After the first signal, the running seeds complete. The second one ends the campaign.
        let is_stopped = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_default(signal, is_stopped.clone())?;
            signal_hook::flag::register(signal, is_stopped.clone())?;
        }

        let totals = self.run_seeds(&is_stopped)?;

        totals.print_actions();
        totals.print_guarantees();
        totals.print_statements(self.unreached.as_deref())?;
        println!("{}", totals.summary());

        let has_gaps = !totals.missing_actions().is_empty() || !totals.unchecked().is_empty();
        let lacks_coverage = totals.seeds >= SEEDS_FOR_FULL_COVERAGE && has_gaps;
        if totals.findings > 0 || lacks_coverage {
            Ok(ExitCode::FAILURE)
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }

    /// Runs consecutive seeds on one thread for each job, and prints each finding at once.
    fn run_seeds(&self, is_stopped: &AtomicBool) -> Result<Totals> {
        let first_seed = self
            .from
            .unwrap_or_else(|| fastrand::u64(..RANDOM_SEED_BOUND));
        let queue = SeedQueue {
            campaign: self,
            first_seed,
            started_at: Instant::now(),
            claims: AtomicU64::new(0),
            is_stopped,
        };

        let jobs = match self.jobs {
            Some(jobs) => jobs,
            None => thread::available_parallelism()?,
        };
        println!("running seeds from {first_seed}; `just simulate SEED` repeats one");

        let totals = thread::scope(|scope| {
            // The jobs own all senders, so the channel closes when the last job ends.
            let (sender, reports) = mpsc::channel();
            for (job, sender) in std::iter::repeat_n(sender, jobs.get()).enumerate() {
                let queue = &queue;
                scope.spawn(move || self.run_job(job, queue, sender));
            }

            self.collect_reports(reports, &queue)
        });
        Ok(totals)
    }

    /// Runs one seed after the other, and sends each with its report.
    fn run_job(&self, job: usize, queue: &SeedQueue<'_>, reports: mpsc::Sender<(u64, Report)>) {
        while let Some(seed) = queue.claim() {
            let report = self.check(seed, job);
            let sent = reports.send((seed, report));
            if sent.is_err() {
                return;
            }
        }
    }

    /// Adds up the reports until all jobs have ended. Prints findings and progress meanwhile.
    fn collect_reports(
        &self,
        reports: mpsc::Receiver<(u64, Report)>,
        queue: &SeedQueue<'_>,
    ) -> Totals {
        let mut totals = Totals::default();
        let mut last_progress = queue.started_at;

        for (seed, report) in reports {
            if let Some(finding) = &report.finding {
                println!("seed {seed}: {finding}");
                if self.fail_fast {
                    queue.is_stopped.store(true, Relaxed);
                }
            }
            totals.add(seed, report);

            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                println!("{}", totals.summary());
                last_progress = Instant::now();
            }
        }
        totals
    }

    /// Runs a seed once or twice. A run without a report is a finding, and so are different runs.
    fn check(&self, seed: u64, job: usize) -> Report {
        let run = || {
            run_seed(seed, job).unwrap_or_else(|error| Report {
                finding: Some(format!("{error:#}")),
                ..Report::default()
            })
        };

        let mut report = run();
        if self.twice && run() != report {
            report.finding = Some(format!(
                "two runs have different traces; the first has found {:?}",
                report.finding
            ));
        }
        report
    }
}

/// Runs a seed in a child process, and returns the report that it prints.
fn run_seed(seed: u64, job: usize) -> Result<Report> {
    // This path stays valid if the program is built again. With its own process group, the seed
    // completes after Ctrl-C.
    let output = Command::new("/proc/self/exe")
        .args([seed.to_string(), format!("--job={job}")])
        .process_group(0)
        .output()?;

    serde_json::from_slice(&output.stdout).with_context(|| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        format!("no report ({}): {stderr}", output.status)
    })
}

/// Returns the CPU time of the seeds that have ended.
///
/// `cargo run` replaces its own process with this one, so the time includes that of a compilation.
fn cpu_time_of_seeds() -> Duration {
    let seconds = getrusage(UsageWho::RUSAGE_CHILDREN).map_or(0, |usage| {
        (usage.user_time() + usage.system_time()).num_seconds()
    });
    Duration::from_secs(seconds.unsigned_abs())
}

impl Totals {
    fn add(&mut self, seed: u64, report: Report) {
        self.seeds += 1;
        self.findings += u64::from(report.finding.is_some());
        self.simulated += report.simulated;

        for (name, count) in report.counters {
            self.examples.entry(name.clone()).or_insert(seed);
            *self.counters.entry(name).or_default() += count;
        }
    }

    fn count(&self, name: &str) -> u64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    fn summary(&self) -> String {
        let faults: u64 = FAULTS
            .iter()
            .chain(LOSSES)
            .map(|fault| self.count(fault.name))
            .sum();

        format!(
            "{} seeds, {:.1} simulated hours with {:.1} nodes, {:.1} CPU minutes, {faults} \
             faults, {} verified records, {} findings",
            self.seeds,
            self.simulated.as_secs_f64() / 3600.0,
            self.count("nodes") as f64 / self.seeds.max(1) as f64,
            cpu_time_of_seeds().as_secs_f64() / 60.0,
            self.count("verified records"),
            self.findings
        )
    }

    /// Returns the names of the actions that have never completed.
    fn missing_actions(&self) -> Vec<&'static str> {
        let names: BTreeSet<_> = [
            FAULTS,
            FAILOVERS,
            ABSENCES,
            OPENINGS,
            LOSSES,
            DIRECTED_LOSSES,
            OPERATIONS,
            PROCEDURES,
        ]
        .into_iter()
        .flatten()
        .map(|action| action.name)
        .filter(|name| self.count(name) == 0)
        .collect();
        Vec::from_iter(names)
    }

    /// Prints how often each action has completed.
    fn print_actions(&self) {
        let kinds = [
            ("faults", FAULTS),
            ("failovers", FAILOVERS),
            ("absences", ABSENCES),
            ("openings", OPENINGS),
            ("losses", LOSSES),
            ("directed losses", DIRECTED_LOSSES),
            ("operations", OPERATIONS),
            ("procedures", PROCEDURES),
        ];

        for (kind, actions) in kinds {
            let mut counts = Vec::new();
            for action in actions {
                let count = self.count(action.name);
                if let Some(seed) = self.examples.get(action.name) {
                    counts.push(format!("{} {count} (seed {seed})", action.name));
                }
            }
            counts.dedup();
            println!("{kind}: {}", counts.join(", "));
        }

        let missing = self.missing_actions();
        if !missing.is_empty() {
            println!("never completed: {}", missing.join(", "));
        }
    }

    /// Returns the names of the guarantees that no check has evaluated.
    fn unchecked(&self) -> Vec<&'static str> {
        let names = GUARANTEES.iter().map(|guarantee| guarantee.name);
        names.filter(|name| self.count(name) == 0).collect()
    }

    /// Prints how often each guarantee was checked, and how often each tolerance was needed.
    fn print_guarantees(&self) {
        let checked = GUARANTEES
            .iter()
            .map(|guarantee| format!("{} {}", guarantee.name, self.count(guarantee.name)));
        println!("guarantees: {}", ottla_client::join(checked, ", "));

        let unchecked = self.unchecked();
        if !unchecked.is_empty() {
            println!("never checked: {}", unchecked.join(", "));
        }

        let needed = TOLERANCES.iter().map(|tolerance| {
            let name = tolerance.name;
            match self.examples.get(name) {
                Some(seed) => format!("{name} {} (seed {seed})", self.count(name)),
                None => format!("{name} 0"),
            }
        });
        println!("tolerances: {}", ottla_client::join(needed, ", "));
    }

    /// Prints the number of log statements that no seed has executed, and lists them in the file.
    fn print_statements(&self, unreached_file: Option<&Path>) -> Result<()> {
        let mut statements = BTreeMap::new();
        for folder in SIMULATED_CODE {
            find_statements(folder, &mut statements)
                .with_context(|| format!("failed to read {REPOSITORY}/{folder}"))?;
        }

        let unreached: Vec<_> = statements
            .iter()
            .filter(|(place, _)| self.count(place) == 0)
            .map(|(place, message)| format!("{place}: {message}\n"))
            .collect();
        println!(
            "log statements: {} of {} not reached; --unreached lists them",
            unreached.len(),
            statements.len()
        );

        if let Some(file) = unreached_file {
            fs::write(file, unreached.concat())?;
        }
        Ok(())
    }
}

/// Adds the log statements from level INFO up, by `file:line`, each with its first string.
fn find_statements(path: &str, statements: &mut BTreeMap<String, String>) -> Result<()> {
    let absolute = Path::new(REPOSITORY).join(path);
    if absolute.is_dir() {
        for entry in absolute.read_dir()? {
            let child = format!("{path}/{}", entry?.file_name().display());
            find_statements(&child, statements)?;
        }
        return Ok(());
    }
    if !path.ends_with(".rs") {
        return Ok(());
    }

    let source = fs::read_to_string(absolute)?;
    for call in ["info!(", "warn!(", "error!("] {
        for (position, _) in source.match_indices(call) {
            let line = source[..=position].lines().count();
            let first_string = source[position..].split('"').nth(1).unwrap_or_default();
            let message = first_string.lines().next().unwrap_or_default();
            statements.insert(format!("{path}:{line}"), message.to_owned());
        }
    }
    Ok(())
}
