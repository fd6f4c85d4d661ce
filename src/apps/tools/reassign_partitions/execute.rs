//! `kafka-reassign-partitions --execute` and `--cancel`

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::partitions::reassignment_plan::{Plan, Replica};
use ottla_client::{Client, PartitionResults, join, topic_names};
use tokio::time::{Instant, sleep};

use super::verify::plural;
use super::{Options, Stop, bail, current_dirs, json, plan, refuse, replicas, topics, verify};

/// Default of `--timeout`.
const TIMEOUT_MS: u64 = 10_000;
const PAUSE: Duration = Duration::from_millis(100);

pub async fn run(client: &Client, options: &Options) -> Result<(), Stop> {
    let plan = plan(options)?;
    if let Some(problem) = plan.problem() {
        return Err(Stop::failed(problem));
    }
    let (targets, target_dirs) = (plan.replicas(), plan.log_dirs());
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
    if let Some(id) = targets
        .values()
        .flatten()
        .find(|id| !cluster.nodes.contains_key(id))
    {
        bail!("Unknown broker id {id}");
    }
    let current = current_replicas(client, &targets).await?;
    let current_plan = Plan::new(&current, &current_dirs(client, &current).await?);
    println!(
        "Current partition replica assignment\n\n{}\n\nSave this to use as the \
         --reassignment-json-file option during rollback",
        json(&current_plan)?
    );
    throttle(client, options, &plan, &current).await?;
    let (count, partitions) = (targets.len(), join(targets.keys(), ","));
    let changes = targets
        .into_iter()
        .map(|(partition, replicas)| (partition, Some(replicas)))
        .collect();
    let allow_factor_change = !options.has("disallow-replication-factor-change");
    let results = client.reassign(&changes, allow_factor_change).await?;
    if let Some(errors) = errors(&results) {
        return Err(refuse(format!(
            "Error reassigning partition(s):\n{}",
            errors.join("\n")
        )));
    }
    println!(
        "Successfully started partition reassignment{} for {}",
        plural(count),
        partitions
    );
    start_moves(client, options, target_dirs).await
}

pub async fn cancel(client: &Client, options: &Options) -> Result<(), Stop> {
    let plan = plan(options)?;
    let targets = plan.replicas();
    let in_progress = client.reassignments().await?;
    let active = in_progress
        .keys()
        .filter(|partition| targets.contains_key(partition));
    let active: BTreeMap<TopicPartition, Option<Vec<i32>>> =
        active.map(|partition| (partition.clone(), None)).collect();
    if active.is_empty() {
        println!("None of the specified partition reassignments are active.");
    } else {
        let results = client.reassign(&active, true).await?;
        if let Some(errors) = errors(&results) {
            let plural = plural(errors.len());
            let errors = errors.join("\n");
            return Err(refuse(format!(
                "Error cancelling partition reassignment{plural} for:\n{errors}"
            )));
        }
        let plural = plural(active.len());
        println!(
            "Successfully cancelled partition reassignment{plural} for: {}",
            join(active.keys(), ",")
        );
    }
    let target_dirs = plan.log_dirs();
    let brokers = target_dirs.keys().map(|replica| replica.broker).collect();
    let dirs = client.replica_dirs(&brokers).await?;
    // A move between log directories is cancelled by requesting a move to the replica's current
    // directory.
    let moving = dirs
        .into_iter()
        .filter(|(replica, dirs)| dirs.future.is_some() && target_dirs.contains_key(replica));
    let moving: BTreeMap<Replica, String> = moving
        .filter_map(|(replica, dirs)| Some((replica, dirs.current?)))
        .collect();
    if moving.is_empty() {
        // Kafka's tool prints no newline after this message.
        print!("None of the specified partition moves are active.");
    } else {
        start_moves(client, options, moving).await?;
    }
    if !options.has("preserve-throttles") {
        verify::clear_throttles(client, &targets).await?;
    }
    Ok(())
}

/// Sets the replication throttles that the options request, if any.
async fn throttle(
    client: &Client,
    options: &Options,
    plan: &Plan,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), Stop> {
    let rate = |name| {
        options
            .number(name)
            .map(|rate| rate.filter(|rate: &i64| *rate >= 0))
    };
    let (between_brokers, between_dirs) =
        (rate("throttle")?, rate("replica-alter-log-dirs-throttle")?);
    if between_brokers.is_some() || between_dirs.is_some() {
        println!(
            "Warning: You must run --verify periodically, until the reassignment completes, to \
             ensure the throttle is removed."
        );
    }
    if let Some(rate) = between_brokers {
        client
            .throttle_reassignment(
                &client.reassignments().await?,
                current,
                &plan.replicas(),
                rate,
            )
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

/// Returns the current replicas of the partitions in `targets`.
async fn current_replicas(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<BTreeMap<TopicPartition, Vec<i32>>, Stop> {
    let mut current = replicas(&topics(client, &topic_names(targets.keys())).await?);
    current.retain(|partition, _| targets.contains_key(partition));
    match targets
        .keys()
        .find(|partition| !current.contains_key(partition))
    {
        Some(missing) => Err(Stop::failed(format!("Unable to find partition: {missing}"))),
        None => Ok(current),
    }
}

/// Starts moves between log directories. A replica that is new on its broker can only be moved once
/// the broker has created it, so the request is repeated.
async fn start_moves(
    client: &Client,
    options: &Options,
    mut moves: BTreeMap<Replica, String>,
) -> Result<(), Stop> {
    let limit = Duration::from_millis(options.number("timeout")?.unwrap_or(TIMEOUT_MS));
    let start = Instant::now();
    while !moves.is_empty() {
        for (replica, result) in client.move_replicas(&moves).await? {
            let Replica { broker, partition } = &replica;
            match result {
                Err(error) if error.code == ErrorCode::ReplicaNotAvailable => continue,
                Err(error) => {
                    bail!("Failed to move {partition} on broker {broker}: {error}");
                }
                Ok(()) => {
                    let dir = moves.remove(&replica).unwrap_or_default();
                    println!(
                        "Successfully started moving log directory to {dir} for replica \
                         {partition} with broker {broker} "
                    );
                }
            }
        }
        if !moves.is_empty() && start.elapsed() >= limit {
            let names = moves.keys().map(verify::name).collect::<Vec<_>>();
            let (plural, names) = (plural(names.len()), names.join(","));
            return Err(refuse(format!(
                "Timed out before log directory move{plural} could be started for: {names}"
            )));
        }
        if !moves.is_empty() {
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

fn errors(results: &PartitionResults<()>) -> Option<Vec<String>> {
    let errors = results.iter().filter_map(|(partition, result)| {
        let error = result.as_ref().err()?;
        Some(format!("{partition}: {error}"))
    });
    Some(errors.collect::<Vec<_>>()).filter(|errors| !errors.is_empty())
}
