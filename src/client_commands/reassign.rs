//! `ottla reassign`: moves partitions to other brokers.

use std::collections::BTreeMap;
use std::io::{Read as _, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_base::TopicPartition;
use ottla_client::partitions::reassignment_plan::{Assignment, Plan};
use ottla_client::{Client, Node, PartitionResults, Reassignment, Topic, join, topic_names};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::connection::Verbs;
use super::error::{fail_if_any, missing_topic};
use super::output::{Output, count, ids};
use super::{CommandError, Confirm, units};

/// Time between two requests for the progress.
const PAUSE: Duration = Duration::from_secs(1);

pub const EXAMPLES: &str = "\
Examples:
  ottla reassign plan orders --to 1,2,3 > plan.json
  ottla reassign plan --to 1,2,4 > plan.json          all topics; empties broker 3
  ottla reassign apply plan.json --throttle 50MB
  ottla reassign status
  ottla reassign cancel orders";

#[derive(Subcommand)]
pub enum Verb {
    /// Print a plan that spreads topics evenly over brokers and racks.
    Plan {
        /// Topics to move. Default: all. Internal topics are only included if they have replicas on a broker that
        /// the plan omits.
        #[arg(value_name = "TOPIC")]
        topics: Vec<String>,
        /// Brokers for the replicas. Default: all that are running.
        #[arg(long, value_name = "ID,...", value_delimiter = ',')]
        to: Vec<i32>,
    },
    /// Start the moves in a plan. kafka-reassign-partitions uses the same files.
    Apply(Apply),
    /// Show the moves in progress.
    #[command(visible_alias = "list")]
    Status,
    /// Cancel moves. Partitions stay on the brokers where they were.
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
    /// Limit for the traffic between brokers, such as 50MB. The command waits for the moves, and then removes the
    /// limit. If it is interrupted, 'kafka-reassign-partitions --verify' removes the limit.
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = units::bytes)]
    throttle: Option<i64>,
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

/// Replicas of a partition before and after a move.
#[derive(Serialize)]
struct Move {
    topic: String,
    partition: i32,
    from: Vec<i32>,
    to: Vec<i32>,
}

#[derive(Serialize)]
struct Moving {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Plan { topics, to } => plan(client, &topics, &to).await,
            Self::Apply(apply) => apply.run(client, output).await,
            Self::Status => status(client, output).await,
            Self::Cancel { topics, confirm } => cancel(client, output, &topics, confirm).await,
        }
    }
}

async fn plan(client: &Client, names: &[String], to: &[i32]) -> Result<(), CommandError> {
    let mut topics = client.all_topics().await?;
    if let Some(unknown) = names
        .iter()
        .find(|name| !topics.iter().any(|topic| topic.name == **name))
    {
        return Err(missing_topic(client, unknown).await);
    }
    let cluster = client.cluster();
    if let Some(unknown) = to.iter().find(|id| !cluster.nodes.contains_key(id)) {
        return Err(CommandError::Failed(format!(
            "broker {unknown} is not running. List all with: ottla cluster brokers"
        )));
    }
    let brokers = cluster
        .nodes
        .values()
        .filter(|node| to.is_empty() || to.contains(&node.id));
    let brokers: Vec<Node> = brokers.cloned().collect();
    topics.retain(|topic| match names {
        [] => !topic.is_internal || has_replicas_outside(topic, &brokers),
        names => names.contains(&topic.name),
    });
    let too_few = || {
        let topics = topics
            .iter()
            .filter(|topic| topic.replication_factor() > brokers.len());
        let topics = join(topics.map(|topic| &topic.name), ", ");
        CommandError::Failed(format!(
            "the plan has {}, fewer than the replication factor of {topics}",
            count(brokers.len(), "broker")
        ))
    };
    let plan = Plan::spread(&topics, &brokers).ok_or_else(too_few)?;
    let plan =
        serde_json::to_string_pretty(&plan).map_err(|error| CommandError::Failed(error.to_string()))?;
    println!("{plan}");
    Ok(())
}

fn has_replicas_outside(topic: &Topic, brokers: &[Node]) -> bool {
    let mut replicas = topic.partitions.iter().flat_map(|partition| &partition.replicas);
    replicas.any(|id| brokers.iter().all(|broker| broker.id != *id))
}

fn read(path: &Path) -> Result<Plan, CommandError> {
    let invalid = |why: &dyn std::fmt::Display| CommandError::Usage(format!("{}: {why}", path.display()));
    let mut text = String::new();
    if path == Path::new("-") {
        stdin().read_to_string(&mut text)?;
    } else {
        text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
    }
    let file: PlanFile = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
    let plan = Plan::from(file.partitions);
    if let Some(problem) = plan.problem() {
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
        let mut targets = read(&self.plan)?.replicas();
        let names = topic_names(targets.keys());
        let mut current = BTreeMap::new();
        for (_, topic) in client.retry(|| client.topics(&names)).await? {
            let topic = topic?;
            let partitions = topic.named_partitions();
            current.extend(partitions.map(|(name, partition)| (name, partition.replicas.clone())));
        }
        targets.retain(|partition, replicas| current.get(partition) != Some(replicas));
        let moves = moves(client, &current, &targets)?;
        if moves.is_empty() {
            return output.print(&moves, || println!("all partitions are where the plan has them"));
        }
        let lines = moves.iter().map(Move::to_string);
        if !self
            .confirm
            .ask(client, output, &moves, &lines.collect::<Vec<_>>())?
        {
            return Ok(());
        }
        if let Some(limit) = self.throttle {
            let in_progress = client.reassignments().await?;
            client
                .throttle_reassignment(&in_progress, &current, &targets, limit)
                .await?;
        }
        let requested = targets
            .iter()
            .map(|(partition, replicas)| (partition.clone(), Some(replicas.clone())));
        let started = client.reassign(&requested.collect(), true).await;
        let started = started.map_err(CommandError::from).and_then(finish);
        if !self.wait && self.throttle.is_none() {
            started?;
            return output.print(&moves, || {
                println!("started. Show the progress with: ottla reassign status");
            });
        }
        // Some moves can have started although others were refused. They keep the limit until they are complete.
        let completed = wait(client, output, &targets).await;
        if completed.is_ok() && self.throttle.is_some() {
            clear_throttles(client, targets.keys()).await?;
        }
        started.and(completed)?;
        output.print(&moves, || println!("all moves are complete"))
    }
}

/// Compares the plan with the current replicas. Fails if a partition or a broker does not exist.
fn moves(
    client: &Client,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<Vec<Move>, CommandError> {
    let cluster = client.cluster();
    let (mut moves, mut failures) = (Vec::new(), Vec::new());
    for (partition, to) in targets {
        let Some(from) = current.get(partition) else {
            failures.push(format!("partition {partition} does not exist"));
            continue;
        };
        // A broker that is down can keep its replicas.
        let is_missing = |id: &&i32| !from.contains(id) && !cluster.nodes.contains_key(id);
        if let Some(id) = to.iter().find(is_missing) {
            failures.push(format!("{partition}: broker {id} is not running"));
        }
        moves.push(Move {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            from: from.clone(),
            to: to.clone(),
        });
    }
    fail_if_any(&failures)?;
    Ok(moves)
}

impl std::fmt::Display for Move {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { topic, partition, .. } = self;
        write!(
            f,
            "move {topic}-{partition} from {} to {}",
            ids(&self.from),
            ids(&self.to)
        )
    }
}

async fn wait(
    client: &Client,
    output: Output,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), CommandError> {
    let mut last = targets.len();
    loop {
        let in_progress = client.reassignments().await?;
        let left = in_progress
            .keys()
            .filter(|partition| targets.contains_key(partition))
            .count();
        if left == 0 {
            return Ok(());
        }
        if left != last && output.is_table() {
            println!("{left} of {} partitions left", targets.len());
        }
        last = left;
        sleep(PAUSE).await;
    }
}

fn moving((partition, change): (TopicPartition, Reassignment)) -> Moving {
    Moving {
        topic: partition.topic.to_string(),
        partition: partition.partition,
        replicas: change.replicas,
        adding: change.adding,
        removing: change.removing,
    }
}

async fn status(client: &Client, output: Output) -> Result<(), CommandError> {
    let in_progress = client.reassignments().await?;
    let moving: Vec<Moving> = in_progress.into_iter().map(moving).collect();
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
    let mut in_progress = client.reassignments().await?;
    let all = in_progress.len();
    in_progress
        .retain(|partition, _| topics.is_empty() || topics.iter().any(|topic| **topic == *partition.topic));
    let cancelled: Vec<Moving> = in_progress.clone().into_iter().map(moving).collect();
    if cancelled.is_empty() {
        return output.print(&cancelled, || println!("no partitions are being moved"));
    }
    let lines = in_progress
        .iter()
        .map(|(partition, change)| format!("cancel the move of {partition} to {}", ids(&change.adding)));
    if !confirm.ask(client, output, &cancelled, &lines.collect::<Vec<_>>())? {
        return Ok(());
    }
    let moves = in_progress
        .keys()
        .map(|partition| (partition.clone(), None))
        .collect();
    finish(client.reassign(&moves, true).await?)?;
    output.print(&cancelled, || println!("cancelled"))?;
    if in_progress.len() == all {
        clear_throttles(client, in_progress.keys()).await?;
    }
    Ok(())
}

/// Fails if a partition has an error.
fn finish(results: PartitionResults<()>) -> Result<(), CommandError> {
    let failures = results.into_iter().filter_map(|(partition, result)| {
        let error = result.err()?;
        Some(format!("{partition}: {error}"))
    });
    fail_if_any(&failures.collect::<Vec<_>>())
}

async fn clear_throttles(
    client: &Client,
    partitions: impl Iterator<Item = &TopicPartition>,
) -> Result<(), CommandError> {
    let brokers = client.cluster().nodes.keys().copied().collect();
    client.clear_broker_throttles(brokers).await?;
    for topic in topic_names(partitions) {
        client.clear_topic_throttles(topic).await?;
    }
    Ok(())
}
