//! `ottla cluster`: nodes and health of a cluster.
//!
//! The verbs that change the controller quorum are in `voters`, and the rolling restart is in
//! `roll`.
//!
//! *Maintenance* is an expiring lock that allows a node to be stopped. A broker is *draining* while
//! its replicas are moved away for a decommission. Both are stored as *directives*, which are
//! entries in the cluster-wide broker configs.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::{Client, ClientError, join, terminal};
use ottla_client_operations::balancer::{self, Directive};
use ottla_client_operations::cluster;
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::health::{Health, Problem, State};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::CommandError;
use super::connection::Verbs;
use super::fingerprint::FingerprintOptions;
use super::output::{Output, count, ids, or_dash};
use super::times::wait_time;
use super::{roll, voters};

/// Time between two health checks with `--wait`.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub enum Verb {
    /// Show the id of the cluster, its brokers and its controllers.
    #[command(aliases = ["describe", "metadata"])]
    Info,
    /// Check the health of the cluster. The exit code is 1 if there is a problem.
    #[command(
        alias = "status",
        after_help = "\
Examples:
  ottla cluster health --can-stop 2 --wait && systemctl restart ottla      on node 2
  ottla cluster health --wait 30m                                          until all replicas have \
                      caught up

The problems of the cluster are offline, under-replicated and under-min-ISR partitions, fenced \
                      brokers, full,
hanging or failed log directories, damaged replicas, and a missing or lagging controller. \
                      Maintenance, decommissions
and brokers at their replica limit are warnings. Nodes that cannot be stopped now without an \
                      interruption are listed,
too; they only affect the exit code with --can-stop. A node that is stopped in maintenance is a \
                      warning, but --wait
waits for it.

The check also reports groups that do not keep up, refused clients, low disk space and expiring \
                      certificates, as the
console does. These are no reason to delay a restart, so --cluster-only, --can-stop and --wait \
                      leave them out.

The check lists only the damage that a broker has already detected. 'ottla scrub' searches for \
                      more."
    )]
    Health(HealthCheck),
    /// List the brokers.
    #[command(visible_alias = "nodes")]
    Brokers,
    /// Show the controllers and how far they have replicated the metadata log.
    #[command(visible_alias = "controllers")]
    Quorum,
    /// Store the voters in the metadata log, so that controllers can be added and removed. This
    /// cannot be undone.
    MakeDynamic,
    /// Add a running controller to the voters of a dynamic quorum.
    AddController(voters::AddController),
    /// Remove controllers from the voters of a dynamic quorum.
    RemoveController(voters::RemoveController),
    /// List the feature levels.
    Features,
    /// Save the topics, configs, offsets, ACLs, quotas and users, or compare them with a saved
    /// state.
    Fingerprint(FingerprintOptions),
    /// Restart, upgrade or replace all nodes one after the other, and wait until each step is safe.
    #[command(alias = "restart", after_help = roll::HELP)]
    Roll(roll::RollOptions),
    /// Remove the registration of a broker that is stopped and has no replicas.
    Unregister {
        /// Id of the broker.
        #[arg(value_name = "ID")]
        id: i32,
        /// Has no effect: the command loses no data, so it does not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args)]
pub struct HealthCheck {
    /// Also fail if stopping this node would make a partition unavailable, or leave the controllers
    /// without a majority.
    #[arg(long, value_name = "ID")]
    can_stop: Option<i32>,
    /// Repeat the check until it succeeds, for at most this time. Default: 10m.
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        default_missing_value = "10m",
        value_parser = wait_time
    )]
    wait: Option<Duration>,
    /// Check only the nodes and partitions, for example in a probe. --can-stop and --wait imply it.
    #[arg(long)]
    cluster_only: bool,
}

#[derive(Serialize)]
struct Info {
    cluster_id: Option<String>,
    brokers: Vec<i32>,
    fenced_brokers: Vec<i32>,
    /// `None` if the quorum cannot be described.
    controllers: Option<Vec<i32>>,
    active_controller: Option<i32>,
}

#[derive(Serialize)]
struct Broker {
    id: i32,
    host: String,
    port: u16,
    rack: Option<String>,
    fenced: bool,
    /// `maintenance` or `draining`. These are missing without DescribeConfigs on the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    marks: Vec<&'static str>,
}

impl Verbs for Verb {
    fn connect_timeout(&self) -> Option<Duration> {
        match self {
            Self::Health(check) => check.wait,
            _ => None,
        }
    }

    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Info => info(client, output).await,
            Self::Health(check) => check.run(client, output).await,
            Self::Brokers => brokers(client, output).await,
            Self::Quorum => quorum(client, output).await,
            Self::MakeDynamic => voters::make_dynamic(client, output).await,
            Self::AddController(add) => add.run(client, output).await,
            Self::RemoveController(remove) => remove.run(client, output).await,
            Self::Features => features(client, output).await,
            Self::Fingerprint(fingerprint) => fingerprint.run(client, output).await,
            Self::Roll(roll) => roll.run(client, output).await,
            Self::Unregister { id, .. } => unregister(client, output, id).await,
        }
    }
}

impl HealthCheck {
    /// Prints the health of the cluster, and fails unless the check passes.
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let health = self.wait_until_passed(client).await?;
        output.print(&health, || self.print(&health))?;

        match self.failure(&health) {
            Some(failure) => Err(CommandError::Failed(failure)),
            None => Ok(()),
        }
    }

    /// Repeats the check until it passes or the time of `--wait` is over, and returns the last
    /// result. Without `--wait`, the first attempt is also the last.
    async fn wait_until_passed(&self, client: &Client) -> Result<Health, CommandError> {
        let deadline = Instant::now() + self.wait.unwrap_or_default();
        let mut reported_reason = None;

        loop {
            let state = State::read(client).await;
            let is_last_attempt = Instant::now() >= deadline;

            let reason = match state {
                Ok(state) => {
                    self.check_node(&state)?;
                    let mut health = Health::of(&state);
                    if !self.is_cluster_only() {
                        health.add_other_problems(client, &state).await;
                    }

                    match self.failure(&health) {
                        Some(failure) if !is_last_attempt => with_problems(failure, &health),
                        _ => return Ok(health),
                    }
                }
                Err(error) if !is_last_attempt && may_recover(&error) => error.to_string(),
                Err(error) => return Err(error.into()),
            };

            if reported_reason.as_ref() != Some(&reason) {
                eprintln!("waiting: {reason}");
                reported_reason = Some(reason);
            }
            sleep_until(deadline.min(Instant::now() + CHECK_INTERVAL)).await;
        }
    }

    fn is_cluster_only(&self) -> bool {
        self.cluster_only || self.can_stop.is_some() || self.wait.is_some()
    }

    /// Fails if `--can-stop` names an unknown node. A mistyped id would otherwise pass, because no
    /// partition depends on it.
    fn check_node(&self, state: &State) -> Result<(), CommandError> {
        let Some(id) = self.can_stop else {
            return Ok(());
        };

        // If the quorum cannot be described, the id may belong to a controller. The health check
        // then fails anyway.
        let is_quorum_unknown = state.has_no_controller || state.is_quorum_denied;
        if state.has_node(id) || is_quorum_unknown {
            return Ok(());
        }

        Err(CommandError::Usage(format!(
            "the cluster has no node {id}. List all with: ottla cluster quorum"
        )))
    }

    /// Returns the reason why the health check fails, or `None` if it passes.
    fn failure(&self, health: &Health) -> Option<String> {
        if let Some(id) = self.can_stop {
            // A required node is one that a partition or the quorum needs to stay available. That
            // list may be incomplete if a part of the cluster could not be checked.
            if let Some(node) = health.required_nodes.iter().find(|node| node.id == id) {
                return Some(format!("node {id} cannot be stopped now: {}", node.reason));
            }
            if let Some(unchecked) = health.unchecked.first() {
                return Some(format!(
                    "failed to check {unchecked}, so it is unknown whether node {id} can be \
                     stopped"
                ));
            }
        }

        // A node that is stopped for maintenance is normally only a warning. But scripts use
        // `--wait` and `--can-stop` to decide when to stop the next node, so with these options the
        // check fails until the node is back in sync.
        if let Some(id) = health.restarting_node()
            && (self.wait.is_some() || self.can_stop.is_some())
        {
            return Some(format!(
                "node {id} is in maintenance, and is not in sync yet"
            ));
        }

        if health.healthy {
            return None;
        }
        let problems = count(health.problems.len(), "problem");
        Some(format!("the cluster has {problems}"))
    }

    fn print(&self, health: &Health) {
        print_health(health);
        if self.is_cluster_only() && health.healthy {
            println!("Not checked: groups, clients, certificates and low disk space.");
        }
        for unchecked in &health.unchecked {
            println!("Not checked: {}.", terminal::name(unchecked));
        }

        if let Some(id) = self.can_stop
            && self.failure(health).is_none()
        {
            println!("Node {id} can be stopped.");
        }
    }
}

/// Appends the problems of the cluster to the reason for a failed check, one per line.
fn with_problems(failure: String, health: &Health) -> String {
    let problems = health.problems.iter().map(|problem| problem.text());
    join([failure].into_iter().chain(problems), "\n  ")
}

/// Returns whether `--wait` continues after this error. A timeout counts too, because the client's
/// own retries end after the API timeout, which is usually much shorter than the wait.
fn may_recover(error: &ClientError) -> bool {
    error.is_temporary() || matches!(error, ClientError::TimedOut { .. })
}

async fn info(client: &Client, output: Output) -> Result<(), CommandError> {
    let with_fenced = true;
    let nodes = client.describe_nodes(with_fenced).await?;
    let broker_ids = |is_fenced: bool| {
        let mut ids: Vec<i32> = nodes
            .iter()
            .filter(|(_, fenced)| *fenced == is_fenced)
            .map(|(node, _)| node.id)
            .collect();
        ids.sort_unstable();
        ids
    };

    // A failure to describe the quorum is only a warning, so that the cluster id is shown even
    // without an active controller.
    let quorum = match client.describe_quorum().await {
        Ok(quorum) => Some(quorum),
        Err(error) => {
            eprintln!("warning: the controllers are not shown: {error}");
            None
        }
    };

    let info = Info {
        cluster_id: client.cluster().id.clone(),
        brokers: broker_ids(false),
        fenced_brokers: broker_ids(true),
        active_controller: quorum.as_ref().map(|quorum| quorum.leader),
        controllers: quorum.map(|quorum| quorum.voters.iter().map(|voter| voter.id).collect()),
    };

    output.print(&info, || {
        println!("Cluster id         {}", or_dash(info.cluster_id.as_ref()));
        println!("Brokers            {}", ids(&info.brokers));
        if !info.fenced_brokers.is_empty() {
            println!("Fenced brokers     {}", ids(&info.fenced_brokers));
        }
        println!(
            "Controllers        {}",
            or_dash(info.controllers.as_deref().map(ids))
        );
        println!("Active controller  {}", or_dash(info.active_controller));
    })
}

async fn brokers(client: &Client, output: Output) -> Result<(), CommandError> {
    let with_fenced = true;
    let nodes = client.describe_nodes(with_fenced).await?;
    let directives = balancer::read_directives(client).await?;

    let mut brokers = Vec::new();
    for (node, fenced) in nodes {
        let mut marks = Vec::new();
        if directives.contains(&Directive::Maintenance(node.id)) {
            marks.push("maintenance");
        }
        if directives.contains(&Directive::Drain(node.id)) {
            marks.push("draining");
        }

        brokers.push(Broker {
            id: node.id,
            host: node.address.host,
            port: node.address.port,
            rack: node.rack,
            fenced,
            marks,
        });
    }

    output.list(&brokers, |table| {
        table
            .column("ID", |broker| broker.id)
            .column("ADDRESS", |broker| {
                format!("{}:{}", broker.host, broker.port)
            })
            .column("RACK", |broker| broker.rack.as_deref().unwrap_or_default())
            .column("STATE", |broker| {
                let state = if broker.fenced { "fenced" } else { "active" };
                join([state].iter().chain(&broker.marks), ", ")
            })
    })
}

async fn quorum(client: &Client, output: Output) -> Result<(), CommandError> {
    let quorum = client.describe_quorum().await?;
    let replicas = cluster::quorum_members(&quorum);

    output.list(&replicas, |table| {
        let seconds = |ms: i64| format!("{:.1} s ago", ms as f64 / 1000.0);
        table
            .column("ID", |replica| replica.id)
            .column("ROLE", |replica| replica.role)
            .column("LOG END", |replica| replica.log_end_offset)
            .column("LAG", |replica| replica.lag)
            .column("CAUGHT UP", move |replica| {
                replica.caught_up_ms_ago.map(seconds).unwrap_or_default()
            })
            .column("DIRECTORY ID", |replica| &replica.directory)
            .column("ADDRESS", |replica| replica.endpoints.join(", "))
    })
}

async fn features(client: &Client, output: Output) -> Result<(), CommandError> {
    let features = cluster::features(client).await?;
    output.list(&features, |table| {
        table
            .column("FEATURE", |feature| &feature.name)
            .column("LEVEL", |feature| feature.level)
            .column("SUPPORTED", |feature| {
                format!("{} to {}", feature.min, feature.max)
            })
    })
}

async fn unregister(client: &Client, output: Output, id: i32) -> Result<(), CommandError> {
    cluster::check_unused(client, id).await?;
    client.unregister_broker(id).await?;

    output.print(&json!({ "id": id }), || {
        println!("unregistered broker {id}")
    })
}

/// Returns the text of a problem. Clients choose the names in it, which can have control
/// characters.
fn printable(problem: &Problem) -> String {
    join(problem.lines().map(terminal::name), "\n    ")
}

fn print_health(health: &Health) {
    let brokers = count(health.brokers, "broker");
    let partitions = count(health.partitions, "partition");
    if health.healthy {
        println!("The cluster is healthy: {brokers}, {partitions}.");
    } else {
        println!("Something is wrong with the cluster ({brokers}, {partitions}):");
        for problem in &health.problems {
            println!("  {}", printable(problem));
        }
    }

    for warning in &health.warnings {
        println!("Warning: {}", printable(warning));
    }

    if let Some(age_ms) = health.repairs.scrub_age_ms {
        println!(
            "The least recent scrub of a log directory ended {} ago.",
            duration_text(age_ms)
        );
    }
    if health.repairs.repaired_segments > 0 {
        let repaired = usize::try_from(health.repairs.repaired_segments).unwrap_or(0);
        let segments = count(repaired, "segment");
        println!("The brokers have repaired {segments} since they started.");
    }

    // A single broker can never be stopped without an interruption, so its reasons are not listed.
    if health.brokers == 1 && health.healthy {
        println!("There is only one broker, so stopping it interrupts all clients.");
    } else if !health.required_nodes.is_empty() {
        println!("These nodes cannot be stopped now without an interruption:");
        for node in &health.required_nodes {
            println!("  {}: {}", node.id, node.reason);
        }
    }
}
