//! Submits a request to the balancer and waits for it.
//!
//! The *balancer* is Ottla's component that moves replicas. A request to it is stored in the
//! cluster-wide broker configs as *directives*, such as "drain broker 4". A *driver* works on them
//! in *steps*: each step observes the cluster, and may start moves. Normally an Ottla broker does
//! this, as the *built-in driver*. The command has a driver too, with one of three roles:
//!
//! - `Observer` changes nothing, as for `ottla balance status --watch`.
//! - `Command` starts the moves while there is no built-in driver. The command must then keep
//!   running.
//! - `Stop` deletes all requests and cancels the moves of the balancer.
//!
//! An *obstacle* is a reason why a move cannot start or finish. Many obstacles and errors are
//! temporary, so the command fails only if they persist. It measures two times:
//!
//! - While steps return errors, `tolerate` measures the time since the last successful step.
//! - While steps succeed but show that the request makes no progress, `track_problem` measures the
//!   time since the first of them. Each such `Problem` has its own time limit.

use std::time::Duration;

use clap::Args;
use ottla_client::signals::Signals;
use ottla_client::{Client, ClientError, join};
use ottla_client_operations::balancer::{
    Completion, Driver, Observation, Obstacle, Progress, Request, Role, Stage,
};
use tokio::time::{Instant, sleep};

use super::progress_bar::ProgressBar;
use super::view::{self, PlanDocument};
use crate::output::Output;
use crate::{CommandError, Confirm, units};

/// Limits of the time between two steps, which grows with the duration of a step.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The command fails if an obstacle that needs the operator persists for this time.
const OBSTACLE_WAIT_MAX: Duration = Duration::from_secs(30);
/// The command fails if its request looks cancelled for this time. A successful request can look
/// cancelled for a moment, because the balancer deletes a directive shortly before the last step.
const CANCELLATION_WAIT_MAX: Duration = Duration::from_secs(3);
/// `balance stop` fails after this time even without a known obstacle. The limit is longer, because
/// a built-in driver may need several steps of its own to stop.
const STOP_WAIT_MAX: Duration = Duration::from_secs(120);
/// The command fails if it cannot observe the cluster for this time.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

/// Options of commands that start moves.
#[derive(Args, Clone, Copy)]
pub struct MoveOptions {
    /// Maximum rate of the copies for each broker, such as 100MiB. The rate is an average: a copy
    /// starts with one fetch of up to 1 MiB. Default: ottla.balancer.rate, or 50MiB.
    #[arg(long, alias = "throttle", value_name = "BYTES_PER_SECOND", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Return when the cluster has stored the request. Requires an Ottla broker.
    #[arg(long)]
    no_wait: bool,
    /// The default. Other commands need this option to wait.
    #[arg(long, hide = true, conflicts_with = "no_wait")]
    wait: bool,
}

/// Parses a rate in bytes per second, such as `100MiB` or `100MiB/s`.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    match units::bytes(text.strip_suffix("/s").unwrap_or(text))? {
        0 => Err("the rate must not be 0".to_owned()),
        rate => Ok(rate.unsigned_abs()),
    }
}

impl MoveOptions {
    /// Previews, confirms and submits a request, and waits for it. Returns the final state, or
    /// `None` if the command is done without waiting. The preview includes `warnings`.
    pub async fn run(
        self,
        client: &Client,
        output: Output,
        confirm: Confirm,
        mut request: Request,
        warnings: Vec<String>,
    ) -> Result<Option<Progress>, CommandError> {
        request.rate_bytes_per_s = self.rate;
        let observation = Observation::read(client).await?;
        let mut preview = request.preview(&observation.cluster).await?;
        preview.check()?;
        preview.plan.warnings.extend(warnings);
        preview.plan.warnings.extend(observation.request_warning());

        if self.no_wait && observation.driver().is_none() {
            let why = observation.why_no_driver();
            return Err(CommandError::Usage(format!(
                "{why}, so this command has to execute the moves. Omit --no-wait"
            )));
        }
        // The goals are already reached, so there is nothing to confirm or submit. A dry run
        // continues, because its result is the plan.
        if preview.is_needless && !confirm.is_dry_run() {
            return super::observe(client).await.map(Some);
        }

        let document = PlanDocument::new(&preview.plan);
        let lines = view::plan(&preview.plan, &observation);
        if !confirm.ask(client, output, &document, &lines)? {
            return Ok(None);
        }

        preview.submit(client).await?;
        if self.no_wait {
            output.print(&document, || {
                println!("Started. Show the progress with: ottla balance status --watch")
            })?;
            return Ok(None);
        }

        let mut completion = Completion::new(request, &preview);
        let driver = Driver::for_command(&observation, &preview.added);
        let end = follow(client, driver, |progress| completion.stage(progress)).await?;
        completion.check(&end).await?;
        Ok(Some(end))
    }
}

/// Repeats the steps of a driver and shows their progress, until `stage` is complete. Returns the
/// last state.
pub async fn follow(
    client: &Client,
    driver: Driver,
    stage: impl FnMut(&Progress) -> Stage,
) -> Result<Progress, CommandError> {
    let mut signals = Signals::new()?;
    let role = driver.role();
    let mut follower = Follower {
        driver,
        role,
        bar: ProgressBar::default(),
        is_first_step: true,
        is_driving: false,
        has_announced_driving: false,
        problem_since: None,
        last_success: Instant::now(),
    };

    let result = tokio::select! {
        result = follower.run(client, stage) => result,
        code = signals.next() => Err(CommandError::Interrupted(code)),
    };
    follower.bar.clear();

    if result.is_err() && role == Role::Command {
        if follower.is_driving {
            eprintln!(
                "Running moves continue. Run the command again to complete the others and remove \
                 the throttles."
            );
        } else {
            eprintln!("The cluster keeps its requests. Show them with: ottla balance status");
        }
    }
    result
}

/// State of [`follow`] between the steps of the driver.
struct Follower {
    driver: Driver,
    role: Role,
    bar: ProgressBar,
    /// True until a step has succeeded.
    is_first_step: bool,
    /// Whether this command executed the moves in the latest step.
    is_driving: bool,
    /// Whether the latest note has said that this command executes the moves. While a new broker is
    /// not identified yet, the command neither executes them nor knows another driver.
    has_announced_driving: bool,
    /// Time since which every step has shown a [`Problem`].
    problem_since: Option<Instant>,
    /// Time of the latest step without an error.
    last_success: Instant,
}

/// A state in which the request makes no progress.
struct Problem {
    message: String,
    /// The command fails with the message if problems persist for this time.
    wait_max: Duration,
}

impl Follower {
    async fn run(
        &mut self,
        client: &Client,
        mut stage_of: impl FnMut(&Progress) -> Stage,
    ) -> Result<Progress, CommandError> {
        loop {
            let start = Instant::now();
            match self.driver.step(client).await {
                Ok(progress) => {
                    let stage = stage_of(&progress);
                    if stage == Stage::Complete && !self.may_be_stale(&progress) {
                        return Ok(progress);
                    }

                    self.record_step(&progress, stage)?;
                }
                Err(error) => self.tolerate(error)?,
            }

            // Pause twice as long as the step took, so that a large cluster with slow steps is
            // queried less often.
            sleep((start.elapsed() * 2).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Returns whether the step may have missed the request.
    ///
    /// Apache Kafka's brokers learn of new directives at different times. The first step may read
    /// from a broker that does not have the request yet, find nothing to do, and report completion.
    /// Without a built-in driver, its result is therefore not trusted.
    fn may_be_stale(&self, progress: &Progress) -> bool {
        self.is_first_step && progress.driver.is_none()
    }

    /// Shows and records a successful step. Fails if the request has made no progress for too long.
    fn record_step(&mut self, progress: &Progress, stage: Stage) -> Result<(), CommandError> {
        self.show(progress);

        self.is_first_step = false;
        self.is_driving = progress.is_driving;
        self.last_success = Instant::now();

        let problem = self.problem(progress, stage);
        self.track_problem(problem)
    }

    /// Updates the progress bar, and reports when the moves pass between this command and a broker.
    fn show(&mut self, progress: &Progress) {
        let mut notes = progress.obstacles();

        match (self.role, progress.driver) {
            (Role::Command, None) if progress.is_driving && !self.has_announced_driving => {
                self.has_announced_driving = true;
                let why = progress.observation.why_no_driver();
                self.bar.print(&format!(
                    "Note: {why}, so this command executes the moves. Keep it running."
                ));
            }
            (Role::Command, Some(id)) if self.has_announced_driving => {
                self.has_announced_driving = false;
                let message = format!("Broker {id} has taken over the moves.");
                self.bar.print(&message);
            }
            (Role::Observer, None) => {
                let message = view::no_driver(&progress.observation);
                notes.push(Obstacle::without_reason(message));
            }
            _ => {}
        }

        self.bar.update(progress, notes);
    }

    /// Records the problem of the latest step. Fails if problems have persisted for its time limit.
    fn track_problem(&mut self, problem: Option<Problem>) -> Result<(), CommandError> {
        let Some(problem) = problem else {
            self.problem_since = None;
            return Ok(());
        };

        let problem_since = self.problem_since.get_or_insert_with(Instant::now);
        if problem_since.elapsed() < problem.wait_max {
            return Ok(());
        }
        Err(CommandError::Failed(problem.message))
    }

    /// Returns the reason why the request makes no progress, if there is one.
    fn problem(&self, progress: &Progress, stage: Stage) -> Option<Problem> {
        // Unlike moves, a stop should end soon. Every step before its completion is a problem.
        if self.role == Role::Stop {
            return Some(stop_problem(progress));
        }

        let is_waiting_for_driver = self.role == Role::Command && !progress.is_driving;
        match stage {
            Stage::Cancelled => Some(Problem {
                message: "the request was cancelled".to_owned(),
                wait_max: CANCELLATION_WAIT_MAX,
            }),
            Stage::Blocked(obstacles) => Some(Problem {
                message: format!("the request is blocked:\n{obstacles}"),
                wait_max: OBSTACLE_WAIT_MAX,
            }),
            _ if is_waiting_for_driver => driver_problem(progress),
            _ => None,
        }
    }

    /// Fails unless the next step may succeed, for example after a failover.
    fn tolerate(&mut self, error: ClientError) -> Result<(), CommandError> {
        // Even an error that is not temporary is retried for a while. For example, a move is
        // rejected if its topic was deleted just before, and the next step plans without that
        // topic.
        let limit = if error.is_temporary() {
            OUTAGE_MAX
        } else {
            OBSTACLE_WAIT_MAX
        };
        if error.is_denied() || self.last_success.elapsed() >= limit {
            return Err(error.into());
        }

        // This step has not shown whether an earlier problem persists, so its time limit starts
        // again.
        self.problem_since = None;
        self.bar
            .print_notes(vec![Obstacle::without_reason(error.to_string())]);
        Ok(())
    }
}

/// Returns the reason why the built-in driver does not execute the moves, if there is one.
fn driver_problem(progress: &Progress) -> Option<Problem> {
    let message = match (progress.driver, &progress.driver_error) {
        (Some(id), Some(error)) => format!("the balancer on broker {id} fails: {error}"),
        _ if progress.is_driver_active() => return None,
        _ => "no broker that this command can reach runs the balancer".to_owned(),
    };

    Some(Problem {
        message,
        wait_max: OBSTACLE_WAIT_MAX,
    })
}

/// Returns the reason why the balancer has not stopped yet.
fn stop_problem(progress: &Progress) -> Problem {
    let obstacles = join(progress.obstacles(), "\n");
    // A step is settled if it found nothing to do. Obstacles then do not go away through further
    // steps, so the shorter limit applies.
    if progress.is_settled && !obstacles.is_empty() {
        return Problem {
            message: format!("the balancer cannot stop yet:\n{obstacles}"),
            wait_max: OBSTACLE_WAIT_MAX,
        };
    }

    let message = if progress.is_settled && progress.is_driver_active() {
        "the balancer is still active, for example because a move waits for an offline log \
         directory"
    } else {
        "the balancer still has moves or throttles. Show them with: ottla balance status"
    };
    Problem {
        message: message.to_owned(),
        wait_max: STOP_WAIT_MAX,
    }
}
