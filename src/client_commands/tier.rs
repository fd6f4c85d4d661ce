//! `ottla tier`: tiered storage.

use clap::Subcommand;
use ottla_client::Client;
use ottla_client_operations::tiering::{self, TierStatus};

use super::CommandError;
use super::connection::Verbs;
use super::error::fail_if_any;
use super::log_dirs::size;
use super::output::{Output, Table};

#[derive(Subcommand)]
pub enum Verb {
    /// Show the local and the remote size of the tiered topics, and the segments that wait for their copy.
    Status,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let status = tiering::status(client).await?;
        output.print(&status, || print_status(&status))?;
        let errors = status.topics.iter().filter_map(|topic| topic.error.clone());
        let unchecked = status.unchecked.iter();
        let unchecked =
            unchecked.map(|(broker, why)| format!("the partitions of broker {broker} are missing: {why}"));
        fail_if_any(&errors.chain(unchecked).collect::<Vec<_>>())
    }
}

fn print_status(status: &TierStatus) {
    if status.topics.is_empty() && status.unchecked.is_empty() {
        return println!(
            "No topic uses tiered storage. Enable it with: ottla config set topic/NAME remote.storage.enable=true"
        );
    }
    let size = |bytes: u64| size(i64::try_from(bytes).unwrap_or(i64::MAX));
    Table::new(&status.topics)
        .column("TOPIC", |row| &row.topic)
        .column("PARTITIONS", |row| row.partitions)
        .column("LOCAL", |row| size(row.local_bytes))
        .column("REMOTE", |row| size(row.remote_bytes))
        .column("REMOTE SEGMENTS", |row| row.remote_segments)
        .column("COPY LAG", |row| size(row.copy_lag_bytes))
        .column("STATE", |row| if row.error.is_some() { "failing" } else { "ok" })
        .print();
}
