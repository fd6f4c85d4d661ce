//! `ottla broker maintenance`: the lock that allows a node to be stopped.
//!
//! A node gets the lock only if all partitions and the controller quorum stay available without it
//! and all other nodes in maintenance. The lock is stored in the cluster-wide broker configs, and
//! expires by itself. Ottla's controller *enforces* the condition when it stores the lock. Apache
//! Kafka's controller accepts any value, so only this command checks it there.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::Client;
use ottla_client::time::now_ms;
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::maintenance::{
    self, InMaintenance, MaintenanceError, Terms, Waiting, nodes_text,
};
use serde_json::json;

use crate::CommandError;
use crate::output::Output;
use crate::times::{duration_ms, wait_time};

pub const HELP: &str = "\
Examples:
  ottla broker maintenance begin 4 --wait && systemctl restart ottla      on node 4
  ottla broker maintenance end 4 --wait
  ottla broker maintenance begin 4,7 --for 8h                             for work on the hardware

'begin' succeeds only if each partition keeps min.insync.replicas, and the controllers keep their \
                        majority,
without these nodes and all others in maintenance. The leaders then move to other brokers. No data \
                        is copied,
and the balancer does not replace the replicas of a node before its maintenance ends.

After 'end' or the expiry, the leaders return gradually, as soon as the broker is in all its ISRs.";

#[derive(Subcommand)]
pub enum Verb {
    /// Begin or extend the maintenance of nodes. If this succeeds, they can be stopped.
    #[command(alias = "start", after_help = HELP)]
    Begin {
        #[command(flatten)]
        nodes: Nodes,
        /// End the maintenance automatically after this time.
        #[arg(
            long = "for",
            value_name = "DURATION",
            default_value = "1h",
            value_parser = parse_duration
        )]
        duration: Duration,
        /// Wait until the nodes can be stopped, for at most this time. Default: 10m.
        #[arg(
            long,
            value_name = "DURATION",
            num_args = 0..=1,
            default_missing_value = "10m",
            value_parser = wait_time
        )]
        wait: Option<Duration>,
        /// Accept an interruption of partitions with no more replicas than min.insync.replicas, and
        /// of a quorum of 1 or 2 controllers.
        #[arg(long)]
        allow_unavailable: bool,
    },
    /// End the maintenance of nodes.
    #[command(alias = "stop")]
    End {
        #[command(flatten)]
        nodes: Nodes,
        /// Wait until the brokers are in all their ISRs, and until their leaders have returned, for
        /// at most this time each. Default: 10m.
        #[arg(
            long,
            value_name = "DURATION",
            num_args = 0..=1,
            default_missing_value = "10m",
            value_parser = wait_time
        )]
        wait: Option<Duration>,
    },
    /// List the nodes in maintenance.
    #[command(alias = "status")]
    List,
}

#[derive(Args)]
pub struct Nodes {
    /// Ids of brokers or controllers.
    #[arg(
        value_name = "ID,...",
        required = true,
        value_delimiter = ',',
        value_parser = clap::value_parser!(i32).range(0..)
    )]
    ids: Vec<i32>,
}

impl Nodes {
    fn distinct(mut self) -> Vec<i32> {
        self.ids.sort_unstable();
        self.ids.dedup();
        self.ids
    }
}

impl Verb {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Begin {
                nodes,
                duration,
                wait,
                allow_unavailable,
            } => {
                let terms = Terms {
                    duration,
                    allows_unavailable: allow_unavailable,
                };
                begin(client, output, &nodes.distinct(), terms, wait).await
            }
            Self::End { nodes, wait } => end(client, output, &nodes.distinct(), wait).await,
            Self::List => list(client, output).await,
        }
    }
}

/// Returns the options for a wait of at most `limit`, which prints each new reason for waiting.
pub fn waiting(limit: Duration) -> Waiting<'static> {
    Waiting {
        limit,
        report: &|reason| eprintln!("waiting: {reason}"),
    }
}

/// Returns whether the controller enforces maintenance, and warns if it does not. Fails if the user
/// lacks the permissions.
pub async fn check_controller(client: &Client) -> Result<bool, CommandError> {
    let is_enforced = maintenance::is_enforced(client).await?;
    if !is_enforced {
        eprintln!(
            "warning: the active controller is Apache Kafka. Only this command checks that a node \
             can be stopped, so do not stop other nodes at the same time. Leaders move when a \
             broker shuts down."
        );
    }
    Ok(is_enforced)
}

/// Parses a duration with a unit.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration_ms = duration_ms(text)
        .filter(|ms| maintenance::DURATIONS_MS.contains(ms))
        .ok_or("expected a duration such as 30m or 2h, from 1s to 30d")?;
    Ok(Duration::from_millis(duration_ms.unsigned_abs()))
}

async fn begin(
    client: &Client,
    output: Output,
    nodes: &[i32],
    terms: Terms,
    wait: Option<Duration>,
) -> Result<(), CommandError> {
    let is_enforced = check_controller(client).await?;

    let limit = wait.unwrap_or_default();
    let expiry_ms = match maintenance::begin(client, nodes, terms, waiting(limit)).await {
        // `Pending` means that the nodes cannot be stopped yet, but may be later.
        Err(MaintenanceError::Pending(reason)) if wait.is_none() => {
            return Err(CommandError::Failed(format!(
                "{reason}\nTo wait until it is safe, use --wait."
            )));
        }
        result => result?,
    };

    let result = json!({ "nodes": nodes, "expiry_ms": expiry_ms, "is_enforced": is_enforced });
    output.print(&result, || {
        let duration = duration_text(i64::try_from(terms.duration.as_millis()).unwrap_or(i64::MAX));
        println!(
            "{} can be stopped. The maintenance expires in {duration}.",
            nodes_text(nodes)
        );
    })
}

async fn end(
    client: &Client,
    output: Output,
    nodes: &[i32],
    wait: Option<Duration>,
) -> Result<(), CommandError> {
    let listed = maintenance::list(client).await?;
    let is_listed = |id: &i32| listed.iter().any(|node| node.id == *id);
    let (ended, others): (Vec<i32>, Vec<i32>) = nodes.iter().copied().partition(is_listed);
    for id in others {
        eprintln!("warning: node {id} is not in maintenance");
    }

    match wait {
        Some(limit) => maintenance::end_when_in_sync(client, nodes, waiting(limit)).await?,
        None => maintenance::end(client, nodes).await?,
    }

    output.print(&json!({ "nodes": nodes }), || {
        if !ended.is_empty() {
            println!("ended the maintenance of {}", nodes_text(&ended));
        }
    })
}

async fn list(client: &Client, output: Output) -> Result<(), CommandError> {
    let nodes = maintenance::list(client).await?;
    if nodes.is_empty() {
        return output.print(&nodes, || println!("No node is in maintenance."));
    }

    let remaining = |node: &InMaintenance| match node.expiry_ms {
        Some(expiry_ms) => duration_text(expiry_ms.saturating_sub(now_ms())),
        // A broker of Apache Kafka has answered, which hides the value of the config.
        None => "(hidden)".to_owned(),
    };
    output.list(&nodes, |table| {
        table
            .column("ID", |node| node.id)
            .column("EXPIRES IN", remaining)
    })
}
