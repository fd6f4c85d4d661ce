//! `ottla cluster fingerprint`: saves the state of a cluster, or compares it with a saved one.

use std::path::{Path, PathBuf};

use clap::Args;
use ottla_client::{Client, terminal};
use ottla_client_operations::fingerprint::{Comparison, Fingerprint};

use super::CommandError;
use super::error::fail_if_any;
use super::output::{Output, Table, count, or_dash};

pub const PERMISSIONS: &str =
    "describe and describe-configs on cluster and on all topics; describe on all groups";

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla cluster fingerprint > before.json
  ottla cluster fingerprint --compare before.json

A fingerprint has the topics with their replicas, configs and offsets, the dynamic configs of the \
brokers, the offsets
of groups, the ACLs, the quotas and the SCRAM users. It has no records and no passwords, and lacks \
the topics and groups
that you may not describe. The exit code is 1 if there is a difference, or if something cannot be \
read.")]
pub struct FingerprintOptions {
    /// Compare the cluster with this saved fingerprint.
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
    /// Also report offsets that have advanced. Use it if no client has run in between.
    #[arg(long, requires = "compare")]
    exact: bool,
}

impl FingerprintOptions {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let Some(path) = &self.compare else {
            return save(client).await;
        };

        let before = read_file(path)?;
        let now = Fingerprint::read(client).await?;
        let comparison = before.compare(&now, self.exact);
        output.print(&comparison, || {
            print_comparison(&comparison);
            if before.cluster_id != now.cluster_id {
                let id = terminal::name(or_dash(before.cluster_id.as_ref()));
                println!("The fingerprint is from a cluster with another id, {id}.");
            }
        })?;

        let mut failures = Vec::new();
        if !comparison.differences.is_empty() {
            let differences = count(comparison.differences.len(), "difference");
            failures.push(format!("found {differences}"));
        }
        if !comparison.is_complete {
            failures.push("the comparison is incomplete".to_owned());
        }
        fail_if_any(&failures)
    }
}

/// Prints the fingerprint as JSON, even if it is incomplete.
async fn save(client: &Client) -> Result<(), CommandError> {
    let fingerprint = Fingerprint::read(client).await?;
    let json = serde_json::to_string_pretty(&fingerprint)
        .map_err(|error| CommandError::Failed(error.to_string()))?;
    println!("{json}");

    let gaps = fingerprint.gaps();
    if fingerprint.is_complete() {
        for gap in gaps {
            eprintln!("warning: the fingerprint lacks the {gap}");
        }
        return Ok(());
    }

    let failures = gaps.iter().map(|gap| format!("failed to read the {gap}"));
    fail_if_any(&failures.collect::<Vec<_>>())
}

fn read_file(path: &Path) -> Result<Fingerprint, CommandError> {
    let name = path.display();
    let bytes =
        std::fs::read(path).map_err(|error| CommandError::Usage(format!("{name}: {error}")))?;

    serde_json::from_slice(&bytes)
        .map_err(|error| CommandError::Usage(format!("{name} is not a fingerprint: {error}")))
}

fn print_comparison(comparison: &Comparison) {
    if !comparison.differences.is_empty() {
        Table::new(&comparison.differences)
            .column("KIND", |row| row.kind)
            .column("NAME", |row| &row.name)
            .column("BEFORE", |row| or_dash(row.before.as_ref()))
            .column("NOW", |row| or_dash(row.after.as_ref()))
            .print();
    }

    println!(
        "Equal: {}. Offsets that have advanced: {}. Different: {}.",
        comparison.equal,
        comparison.advanced,
        comparison.differences.len()
    );
    if !comparison.emptied.is_empty() {
        let partitions = terminal::name(comparison.emptied.join(", "));
        println!("These partitions have deleted all records that they had: {partitions}.");
    }
    for gap in &comparison.not_compared {
        println!("Not compared, {}", terminal::name(gap));
    }
}
