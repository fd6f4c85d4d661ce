//! `ottla reassign`: moves partitions to other brokers.
//!
//! Moves without a throttle are plain partition reassignments. Throttled moves need the *balancer*,
//! Ottla's component that moves replicas, because it also removes the replication throttles
//! afterwards. A *driver* runs the balancer: normally an Ottla broker, and in a cluster without
//! one, this command.

use std::collections::BTreeSet;
use std::io::{Read as _, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::Client;
use ottla_client::partitions::reassignment_plan::{Assignment, Plan};
use ottla_client_operations::OperationError;
use ottla_client_operations::balancer::{
    self, Driver, Observation, Request, Targets, describe_blocked,
};
use ottla_client_operations::reassignment::{self, Change, Move};
use serde::Deserialize;
use tokio::time::sleep;

use super::balance::{self, follow};
use super::connection::Verbs;
use super::output::{Output, ids};
use super::{CommandError, Confirm};

/// Time between two requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub const EXAMPLES: &str = "\
Examples:
  ottla reassign plan orders --to 1,2,3 > plan.json
  ottla reassign plan --to 1,2,4 > plan.json          all topics; empties broker 3
  ottla reassign plan orders --replication-factor 3 > plan.json
  ottla reassign apply plan.json --throttle 50MiB
  ottla reassign status
  ottla reassign cancel orders

'ottla balance run', 'ottla broker decommission' and 'ottla topic alter --replication-factor' need \
                            no plan file.";

#[derive(Subcommand)]
pub enum Verb {
    /// Print a plan that spreads topics evenly over brokers and racks, with as few copies as
    /// possible.
    Plan {
        /// Topics to move. Default: all, including internal topics.
        #[arg(value_name = "TOPIC")]
        topics: Vec<String>,
        /// Brokers for the replicas. Default: all that are running.
        #[arg(long, value_name = "ID,...", value_delimiter = ',')]
        to: Vec<i32>,
        /// Only add or remove replicas, until each partition has this many.
        #[arg(long, value_name = "COUNT", requires = "topics")]
        replication_factor: Option<usize>,
    },
    /// Start the moves in a plan. kafka-reassign-partitions uses the same files.
    Apply(Apply),
    /// Show the moves in progress.
    #[command(visible_alias = "list")]
    Status,
    /// Cancel moves. Partitions stay on the brokers where they were.
    ///
    /// The balancer starts its own moves again; cancel them with 'ottla balance stop'.
    Cancel {
        /// Topics whose moves are cancelled. Default: all.
        #[arg(value_name = "TOPIC")]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct Apply {
    /// The plan, or - for standard input.
    #[arg(value_name = "FILE")]
    plan: PathBuf,
    /// Maximum rate of the copies for each broker, such as 50MiB. The command waits for the moves.
    /// An Ottla broker then removes the throttles. In a cluster without one, this command does; run
    /// it again after an interruption.
    #[arg(
        long,
        alias = "rate",
        value_name = "BYTES_PER_SECOND",
        value_parser = balance::parse_rate
    )]
    throttle: Option<u64>,
    /// Wait until the moves are complete.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Deserialize)]
struct PlanFile {
    partitions: Vec<Assignment>,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Plan {
                topics,
                to,
                replication_factor,
            } => plan(client, &topics, &to, replication_factor).await,
            Self::Apply(apply) => apply.run(client, output).await,
            Self::Status => status(client, output).await,
            Self::Cancel { topics, confirm } => cancel(client, output, &topics, confirm).await,
        }
    }
}

/// Prints a plan as JSON, in the format that `apply` reads.
async fn plan(
    client: &Client,
    topics: &[String],
    brokers: &[i32],
    replication_factor: Option<usize>,
) -> Result<(), CommandError> {
    let plan = match balancer::plan_topics(client, topics, brokers, replication_factor).await {
        Err(OperationError::BrokerNotRunning { id, .. }) => {
            let message =
                format!("broker {id} is not running. List all with: ottla cluster brokers");
            return Err(CommandError::Failed(message));
        }
        plan => plan?,
    };

    for blocked in &plan.blocked {
        eprintln!(
            "warning: the plan is incomplete: {}",
            describe_blocked(blocked)
        );
    }

    let assignments = reassignment::assignments(&plan);
    let json = serde_json::to_string_pretty(&assignments)
        .map_err(|error| CommandError::Failed(error.to_string()))?;
    println!("{json}");
    Ok(())
}

/// Reads and validates a plan. The path `-` stands for standard input.
fn read_plan(path: &Path) -> Result<Plan, CommandError> {
    let invalid = |reason: &dyn std::fmt::Display| {
        CommandError::Usage(format!("{}: {reason}", path.display()))
    };

    let mut text = String::new();
    if path == Path::new("-") {
        stdin().read_to_string(&mut text)?;
    } else {
        text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
    }
    let file: PlanFile = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
    let plan = Plan::from(file.partitions);

    // An empty plan is valid, because `plan` prints one for a cluster that is already balanced.
    if !plan.partitions.is_empty()
        && let Some(problem) = plan.problem()
    {
        return Err(invalid(&problem));
    }
    if !plan.log_dirs().is_empty() {
        return Err(invalid(
            &"the plan has log directories; use kafka-reassign-partitions to move between them",
        ));
    }

    Ok(plan)
}

impl Apply {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let plan = read_plan(&self.plan)?;
        let change = Change::new(client, &plan).await?;
        let moves = &change.moves;

        let waits = self.wait || self.throttle.is_some() || moves.is_empty();
        if waits {
            if move_and_wait(client, output, &change, self.throttle, self.confirm).await? {
                print_completion(output, moves)?;
            }
        } else if confirm_moves(client, output, self.confirm, moves, &[])? {
            change.start(client).await?;
            output.print(moves, || {
                println!("started. Show the progress with: ottla reassign status")
            })?;
        }
        Ok(())
    }
}

/// Asks for confirmation, starts the moves, and waits until they are complete. `throttle` is in
/// bytes per second. Returns false after a dry run.
pub async fn move_and_wait(
    client: &Client,
    output: Output,
    change: &Change,
    throttle: Option<u64>,
    confirm: Confirm,
) -> Result<bool, CommandError> {
    let moves = &change.moves;
    let Some(rate_bytes_per_s) = throttle else {
        let is_confirmed = confirm_moves(client, output, confirm, moves, &[])?;
        if is_confirmed && !moves.is_empty() {
            change.start(client).await?;
            wait(client, output, change).await?;
        }
        return Ok(is_confirmed);
    };

    let observation = Observation::read(client).await?;
    let replicas = moves
        .iter()
        .map(|planned| (&planned.from[..], &planned.to[..]));
    let warnings = balancer::throttle_warnings(&observation, replicas, rate_bytes_per_s);
    if !confirm_moves(client, output, confirm, moves, &warnings)? {
        return Ok(false);
    }

    // Run the driver even if nothing is left to move. An interrupted earlier run may have left
    // throttles behind.
    let driver = Driver::for_command(&observation, &[]);
    move_throttled(client, driver, &change.targets, rate_bytes_per_s).await?;
    Ok(true)
}

/// Asks for confirmation if there are moves or warnings. Returns false after a dry run.
fn confirm_moves(
    client: &Client,
    output: Output,
    confirm: Confirm,
    moves: &[Move],
    warnings: &[String],
) -> Result<bool, CommandError> {
    let mut lines: Vec<String> = moves.iter().map(describe).collect();
    lines.extend(describe_reductions(moves));
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));

    // Without moves and warnings, there is nothing to confirm. A dry run still needs `ask`, which
    // prints the result of the dry run.
    if lines.is_empty() && !confirm.is_dry_run() {
        return Ok(true);
    }
    confirm.ask(client, output, moves, &lines)
}

fn print_completion(output: Output, moves: &[Move]) -> Result<(), CommandError> {
    output.print(moves, || match moves {
        [] => println!("all partitions are where the plan has them"),
        _ => println!("all moves are complete"),
    })
}

/// Starts the moves with a replication throttle, and waits until they have ended.
async fn move_throttled(
    client: &Client,
    driver: Driver,
    targets: &Targets,
    rate_bytes_per_s: u64,
) -> Result<(), CommandError> {
    let start_result = match balancer::start_throttled(client, targets, rate_bytes_per_s).await {
        // Missing permissions are reported at once, because the driver would lack them too.
        Err(OperationError::Client(error)) if error.is_denied() => return Err(error.into()),
        result => result,
    };

    // The start may have failed halfway, with some moves running and their throttles set. Follow
    // the moves to their end even then, so that the throttles are removed.
    let final_progress = follow(client, driver, |progress| {
        balancer::throttled_stage(targets, progress)
    })
    .await?;

    // The throttles are gone, so a failed start can now be reported.
    start_result?;
    Ok(balancer::check_moved(
        targets,
        &final_progress.observation.cluster,
    )?)
}

fn describe(planned: &Move) -> String {
    let Move {
        topic,
        partition,
        from,
        to,
    } = planned;
    format!("move {topic}-{partition} from {} to {}", ids(from), ids(to))
}

/// Returns a line for each topic that will have fewer replicas, which is easy to miss in a list of
/// moves.
fn describe_reductions(moves: &[Move]) -> BTreeSet<String> {
    let line = |planned: &Move| {
        let (topic, from, to) = (&planned.topic, planned.from.len(), planned.to.len());
        let risk = if to == 1 {
            ". Warning: the loss of one disk then loses its records"
        } else {
            ""
        };
        (to < from)
            .then(|| format!("lower the replication factor of {topic} from {from} to {to}{risk}"))
    };
    moves.iter().filter_map(line).collect()
}

/// Waits until all moves are complete, and prints how many remain whenever that changes.
async fn wait(client: &Client, output: Output, change: &Change) -> Result<(), CommandError> {
    let mut previously_left = change.moves.len();
    loop {
        let left = change.remaining(client).await?;
        if left == 0 {
            return Ok(());
        }

        if left != previously_left && output.is_table() {
            println!("{left} of {} partitions left", change.moves.len());
        }
        previously_left = left;
        sleep(POLL_INTERVAL).await;
    }
}

async fn status(client: &Client, output: Output) -> Result<(), CommandError> {
    let moving = reassignment::in_progress(client, &[]).await?;
    if moving.is_empty() {
        return output.print(&moving, || println!("no partitions are being moved"));
    }

    output.list(&moving, |table| {
        table
            .column("TOPIC", |moving| &moving.topic)
            .column("PARTITION", |moving| moving.partition)
            .column("REPLICAS", |moving| ids(&moving.replicas))
            .column("ADDING", |moving| ids(&moving.adding))
            .column("REMOVING", |moving| ids(&moving.removing))
    })
}

async fn cancel(
    client: &Client,
    output: Output,
    topics: &[String],
    confirm: Confirm,
) -> Result<(), CommandError> {
    let cancelled = reassignment::in_progress(client, topics).await?;
    if cancelled.is_empty() {
        return output.print(&cancelled, || println!("no partitions are being moved"));
    }

    let mut lines = Vec::new();
    for moving in &cancelled {
        let topic = &moving.topic;
        let partition = moving.partition;
        lines.push(format!(
            "cancel the move of {topic}-{partition} to {}",
            ids(&moving.adding)
        ));
    }
    if !confirm.ask(client, output, &cancelled, &lines)? {
        return Ok(());
    }

    reassignment::cancel(client, &cancelled).await?;
    remove_throttles(client).await?;

    output.print(&cancelled, || println!("cancelled"))
}

/// Removes the throttles that `apply --throttle` has set for moves that are now cancelled.
///
/// An Ottla broker removes them by itself. In a cluster without one, this command runs the balancer
/// until it has cleaned up. That is skipped while the balancer has requests or moves of its own,
/// because running it would also continue that work.
pub async fn remove_throttles(client: &Client) -> Result<(), CommandError> {
    // The moves are already cancelled. Do not fail if the state of the balancer cannot be read,
    // which needs more permissions than the cancellation.
    let Ok(state) = balance::observe(client).await else {
        return Ok(());
    };

    let is_run_by_broker = state.driver.is_some();
    let has_balancer_moves = state.status.running.iter().any(|running| running.is_own);
    let has_other_work = !state.requests.is_empty() || has_balancer_moves;
    if is_run_by_broker || has_other_work {
        return Ok(());
    }

    // `follow` runs the driver until a request is complete. The default request has no goals, so it
    // is complete as soon as the balancer has nothing left to do.
    let driver = Driver::for_command(&state.observation, &[]);
    follow(client, driver, |progress| {
        Request::default().stage(progress)
    })
    .await?;
    Ok(())
}
