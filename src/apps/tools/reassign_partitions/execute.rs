//! `kafka-reassign-partitions --execute` and `--cancel`.
//!
//! A *plan* is the JSON file with the target replicas of partitions. It has two kinds of changes. A
//! *reassignment* changes which brokers have the replicas of a partition. A *move* transfers one
//! replica to another log directory of the same broker.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::partitions::reassignment_plan::{Plan, Replica};
use ottla_client::{Client, PartitionResults, join, topic_names};
use tokio::time::{Instant, sleep};

use super::verify::plural;
use super::{
    Options, Stop, bail, current_dirs, describe_topics, read_plan, refuse, replicas, to_json,
    verify,
};

/// Default of `--timeout`.
const TIMEOUT_MS: u64 = 10_000;
/// Pause before a move between log directories is requested again.
const PAUSE: Duration = Duration::from_millis(100);

/// Starts the reassignments of the plan, and then its moves between log directories.
pub async fn run(client: &Client, options: &Options) -> Result<(), Stop> {
    let plan = read_plan(options)?;
    if let Some(problem) = plan.problem() {
        return Err(Stop::failed(problem));
    }
    let targets = plan.replicas();
    let target_dirs = plan.log_dirs();

    let in_progress = client.reassignments().await?;
    if !options.has("additional") && !in_progress.is_empty() {
        return Err(refuse(
            "Cannot execute because there is an existing partition assignment.  Use --additional \
             to override this and create a new partition assignment in addition to the existing \
             one. The --additional flag can also be used to change the throttle by resubmitting \
             the current reassignment.",
        ));
    }

    let cluster = client.cluster();
    let mut target_brokers = targets.values().flatten();
    if let Some(id) = target_brokers.find(|id| !cluster.nodes.contains_key(id)) {
        bail!("Unknown broker id {id}");
    }

    let current = current_replicas(client, &targets).await?;
    let current_dirs = current_dirs(client, &current).await?;
    println!(
        "Current partition replica assignment\n\n{}\n\nSave this to use as the \
         --reassignment-json-file option during rollback",
        to_json(&Plan::new(&current, &current_dirs))?
    );

    // Set the throttles first, so that no data is copied at full speed.
    set_throttles(client, options, &plan, &current).await?;
    start_reassignments(client, options, targets).await?;
    start_moves(client, options, target_dirs).await
}

async fn start_reassignments(
    client: &Client,
    options: &Options,
    targets: BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), Stop> {
    let changes: BTreeMap<_, _> = targets
        .into_iter()
        .map(|(partition, replicas)| (partition, Some(replicas)))
        .collect();
    let allow_factor_change = !options.has("disallow-replication-factor-change");
    let results = client.reassign(&changes, allow_factor_change).await?;

    let errors = error_lines(&results);
    if !errors.is_empty() {
        let errors = errors.join("\n");
        return Err(refuse(format!("Error reassigning partition(s):\n{errors}")));
    }

    let plural = plural(changes.len());
    let partitions = join(changes.keys(), ",");
    println!("Successfully started partition reassignment{plural} for {partitions}");
    Ok(())
}

/// Cancels the reassignments and moves of the plan that are in progress, and removes the throttles.
pub async fn cancel(client: &Client, options: &Options) -> Result<(), Stop> {
    let plan = read_plan(options)?;
    let targets = plan.replicas();

    cancel_reassignments(client, &targets).await?;
    cancel_moves(client, options, &plan.log_dirs()).await?;
    if !options.has("preserve-throttles") {
        verify::clear_throttles(client, &targets).await?;
    }
    Ok(())
}

async fn cancel_reassignments(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), Stop> {
    // A reassignment is cancelled by a request without target replicas.
    let in_progress = client.reassignments().await?;
    let active: BTreeMap<TopicPartition, Option<Vec<i32>>> = in_progress
        .keys()
        .filter(|partition| targets.contains_key(partition))
        .map(|partition| (partition.clone(), None))
        .collect();
    if active.is_empty() {
        println!("None of the specified partition reassignments are active.");
        return Ok(());
    }

    // A cancellation restores the original replicas, so their number needs no check.
    let allow_factor_change = true;
    let results = client.reassign(&active, allow_factor_change).await?;
    let errors = error_lines(&results);
    if !errors.is_empty() {
        let plural = plural(errors.len());
        let errors = errors.join("\n");
        return Err(refuse(format!(
            "Error cancelling partition reassignment{plural} for:\n{errors}"
        )));
    }

    let plural = plural(active.len());
    let partitions = join(active.keys(), ",");
    println!("Successfully cancelled partition reassignment{plural} for: {partitions}");
    Ok(())
}

/// Cancels moves between log directories by requesting a move to each replica's current directory.
async fn cancel_moves(
    client: &Client,
    options: &Options,
    target_dirs: &BTreeMap<Replica, String>,
) -> Result<(), Stop> {
    let brokers = target_dirs.keys().map(|replica| replica.broker).collect();
    let dirs = client.replica_dirs(&brokers).await?;
    // A replica has a `future` directory only while it is being moved.
    let moving: BTreeMap<Replica, String> = dirs
        .into_iter()
        .filter(|(replica, dirs)| dirs.future.is_some() && target_dirs.contains_key(replica))
        .filter_map(|(replica, dirs)| Some((replica, dirs.current?)))
        .collect();

    if moving.is_empty() {
        // Kafka's tool prints no newline after this message.
        print!("None of the specified partition moves are active.");
        return Ok(());
    }
    start_moves(client, options, moving).await
}

/// Sets the replication throttles that the options request, if any.
async fn set_throttles(
    client: &Client,
    options: &Options,
    plan: &Plan,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), Stop> {
    let between_brokers = rate(options, "throttle")?;
    let between_dirs = rate(options, "replica-alter-log-dirs-throttle")?;
    if between_brokers.is_some() || between_dirs.is_some() {
        println!(
            "Warning: You must run --verify periodically, until the reassignment completes, to \
             ensure the throttle is removed."
        );
    }

    if let Some(rate) = between_brokers {
        // The lists of throttled replicas are rewritten, so they must also cover earlier
        // reassignments.
        let in_progress = client.reassignments().await?;
        client
            .throttle_reassignment(&in_progress, current, &plan.replicas(), rate)
            .await?;
        println!("The inter-broker throttle limit was set to {rate} B/s");
    }

    if let Some(rate) = between_dirs {
        let brokers = plan
            .log_dirs()
            .keys()
            .map(|replica| replica.broker)
            .collect();
        client.throttle_log_dirs(brokers, rate).await?;
        println!("The replica-alter-dir throttle limit was set to {rate} B/s");
    }
    Ok(())
}

/// Returns the value of a throttle option. A negative value means no throttle.
fn rate(options: &Options, name: &str) -> Result<Option<i64>, Stop> {
    let rate: Option<i64> = options.number(name)?;
    Ok(rate.filter(|rate| *rate >= 0))
}

/// Returns the current replicas of the partitions in `targets`.
async fn current_replicas(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<BTreeMap<TopicPartition, Vec<i32>>, Stop> {
    let topics = describe_topics(client, &topic_names(targets.keys())).await?;
    let mut current = replicas(&topics);
    current.retain(|partition, _| targets.contains_key(partition));

    if let Some(missing) = targets
        .keys()
        .find(|partition| !current.contains_key(partition))
    {
        bail!("Unable to find partition: {missing}");
    }
    Ok(current)
}

/// Starts moves between log directories.
///
/// The plan may move a replica that its reassignment has only just added to a broker. Until the
/// broker has created that replica, it responds with REPLICA_NOT_AVAILABLE. Such a replica stays in
/// `moves`, and its move is requested again until `--timeout` expires.
async fn start_moves(
    client: &Client,
    options: &Options,
    mut moves: BTreeMap<Replica, String>,
) -> Result<(), Stop> {
    let limit = Duration::from_millis(options.number("timeout")?.unwrap_or(TIMEOUT_MS));
    let start = Instant::now();

    while !moves.is_empty() {
        request_moves(client, &mut moves).await?;
        if moves.is_empty() {
            break;
        }

        if start.elapsed() >= limit {
            let plural = plural(moves.len());
            let names = join(moves.keys().map(verify::replica_name), ",");
            return Err(refuse(format!(
                "Timed out before log directory move{plural} could be started for: {names}"
            )));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Requests all `pending` moves once, and removes those that have started.
async fn request_moves(
    client: &Client,
    pending: &mut BTreeMap<Replica, String>,
) -> Result<(), Stop> {
    let results = client.move_replicas(pending).await?;
    for (replica, result) in results {
        let Replica { broker, partition } = &replica;
        match result {
            Ok(()) => {
                let dir = pending.remove(&replica).unwrap_or_default();
                println!(
                    "Successfully started moving log directory to {dir} for replica {partition} \
                     with broker {broker} "
                );
            }
            // The move stays pending.
            Err(error) if error.code == ErrorCode::ReplicaNotAvailable => {}
            Err(error) => {
                bail!("Failed to move {partition} on broker {broker}: {error}");
            }
        }
    }
    Ok(())
}

/// Formats the error of each partition that has failed.
fn error_lines(results: &PartitionResults<()>) -> Vec<String> {
    let mut lines = Vec::new();
    for (partition, result) in results {
        if let Err(error) = result {
            lines.push(format!("{partition}: {error}"));
        }
    }
    lines
}
