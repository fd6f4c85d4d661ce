//! `ottla reassign`: moves partitions to other brokers.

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
const PAUSE: Duration = Duration::from_secs(1);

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
    #[arg(long, alias = "rate", value_name = "BYTES_PER_SECOND", value_parser = balance::rate)]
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

async fn plan(
    client: &Client,
    names: &[String],
    to: &[i32],
    factor: Option<usize>,
) -> Result<(), CommandError> {
    let plan = match balancer::plan_topics(client, names, to, factor).await {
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
    let plan = reassignment::assignments(&plan);
    let plan = serde_json::to_string_pretty(&plan)
        .map_err(|error| CommandError::Failed(error.to_string()))?;
    println!("{plan}");
    Ok(())
}

fn read(path: &Path) -> Result<Plan, CommandError> {
    let invalid =
        |why: &dyn std::fmt::Display| CommandError::Usage(format!("{}: {why}", path.display()));
    let mut text = String::new();
    if path == Path::new("-") {
        stdin().read_to_string(&mut text)?;
    } else {
        text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
    }
    let file: PlanFile = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
    let plan = Plan::from(file.partitions);
    // The plan for an even cluster is empty.
    if let Some(problem) = plan.problem().filter(|_| !plan.partitions.is_empty()) {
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
        let plan = read(&self.plan)?;
        let change = Change::new(client, &plan).await?;
        let moves = &change.moves;
        let mut lines: Vec<String> = moves.iter().map(describe).collect();
        let mut throttled = None;
        if let Some(rate) = self.throttle {
            let observation = Observation::read(client).await?;
            let replicas = moves.iter().map(|one| (&one.from[..], &one.to[..]));
            let warnings = balancer::throttle_warnings(&observation, replicas, rate);
            lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
            throttled = Some((rate, Driver::for_command(&observation, &[])));
        }
        if (!lines.is_empty() || self.confirm.is_dry_run())
            && !self.confirm.ask(client, output, moves, &lines)?
        {
            return Ok(());
        }
        if let Some((rate, driver)) = throttled {
            move_throttled(client, driver, &change.targets, rate).await?;
        } else if !moves.is_empty() {
            change.start(client).await?;
            if !self.wait {
                return output.print(moves, || {
                    println!("started. Show the progress with: ottla reassign status")
                });
            }
            wait(client, output, &change).await?;
        }
        output.print(moves, || match moves[..] {
            [] => println!("all partitions are where the plan has them"),
            _ => println!("all moves are complete"),
        })
    }
}

async fn move_throttled(
    client: &Client,
    driver: Driver,
    targets: &Targets,
    rate_bytes_per_s: u64,
) -> Result<(), CommandError> {
    let started = match balancer::start_throttled(client, targets, rate_bytes_per_s).await {
        Err(OperationError::Client(error)) if error.is_denied() => return Err(error.into()),
        started => started,
    };
    // Wait even after a failure, because some moves may have started.
    let end = follow(client, driver, |progress| {
        balancer::throttled_stage(targets, progress)
    })
    .await?;
    started?;
    Ok(balancer::check_moved(targets, &end.observation.cluster)?)
}

fn describe(
    Move {
        topic,
        partition,
        from,
        to,
    }: &Move,
) -> String {
    format!("move {topic}-{partition} from {} to {}", ids(from), ids(to))
}

async fn wait(client: &Client, output: Output, change: &Change) -> Result<(), CommandError> {
    let mut last = change.moves.len();
    loop {
        let left = change.remaining(client).await?;
        if left == 0 {
            return Ok(());
        }
        if left != last && output.is_table() {
            println!("{left} of {} partitions left", change.moves.len());
        }
        last = left;
        sleep(PAUSE).await;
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
    let lines = cancelled.iter().map(|moving| {
        let (topic, partition) = (&moving.topic, moving.partition);
        format!(
            "cancel the move of {topic}-{partition} to {}",
            ids(&moving.adding)
        )
    });
    if !confirm.ask(client, output, &cancelled, &lines.collect::<Vec<_>>())? {
        return Ok(());
    }
    reassignment::cancel(client, &cancelled).await?;
    // Without an Ottla broker, this command removes the throttles of 'apply'. It must not continue
    // a request instead.
    if let Ok(state) = balance::observe(client).await
        && state.driver.is_none()
        && state.requests.is_empty()
        && !state.status.running.iter().any(|running| running.is_own)
    {
        follow(
            client,
            Driver::for_command(&state.observation, &[]),
            |progress| Request::default().stage(progress),
        )
        .await?;
    }
    output.print(&cancelled, || println!("cancelled"))
}
