//! `ottla tier`: shows, checks and restores tiered storage.
//!
//! The *store* is the remote storage to which brokers copy segments, such as an S3 bucket. `status`
//! queries the brokers. `check` and `restore` access the store directly, with the settings of a
//! broker.
//!
//! A topic is *closed* if it has `max.message.bytes=0` and so rejects all records, as it does
//! during a restore. A *wait* is work of the brokers that is held up by the store or by an open
//! transaction.

mod check;
mod metadata_topic;
mod restore;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};
use ottla_client::{Client, println};
use ottla_client_operations::tiering::{self, TierStatus};
use ottla_commands::{CommandError, Connection, Output, Table, block_on, fail_if_any};
use ottla_offline::config;
use ottla_startup::container::Container;
use ottla_tier::{RemoteStore, TierError};

pub(super) const EXAMPLES: &str = "\
Tiered storage needs ottla.tiered.url on all brokers, and remote.storage.enable=true on a topic.

Examples:
  ottla tier status
  ottla tier check --server-config server.properties
  ottla tier restore --override ottla.tiered.url=s3://bucket/prefix
  ottla tier restore orders --server-config server.properties";

#[derive(Args)]
pub(super) struct Tier {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Show the local and the remote size of the tiered topics, and the work that waits for the
    /// store or a transaction.
    Status {
        /// Default: all tiered topics.
        topics: Vec<String>,
    },
    /// Find missing and orphaned objects in the store. Changes nothing.
    Check(check::Check),
    /// Create a topic from the segments in the store, or list the topics that are there.
    Restore(restore::Restore),
}

/// The options that select the store.
#[derive(Args)]
#[command(next_help_heading = "Store")]
struct StoreOptions {
    /// Configuration file of a broker. In a container, the default is its environment.
    #[arg(short = 's', long, value_name = "server.properties")]
    server_config: Option<std::path::PathBuf>,
    /// Set or override a setting of the broker, such as ottla.tiered.url. Can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = config::parse_override)]
    overrides: Vec<(String, String)>,
}

impl StoreOptions {
    /// Opens the store that a broker with this configuration uses.
    fn open(&self) -> Result<RemoteStore, CommandError> {
        // In Ottla's container image, the environment configures the broker. Use it unless a file
        // is given.
        let container = if self.server_config.is_none() && Container::is_image() {
            Container::of_process()
        } else {
            Container::default()
        };
        let file = self.server_config.as_deref().or(container.file.as_deref());
        let config = config::load_with(file, &self.overrides, &container.settings)
            .map_err(|error| CommandError::Usage(error.to_string()))?;

        let store = RemoteStore::open_for_tool(&config)
            .map_err(|error| CommandError::Usage(error.to_string()))?;
        store.ok_or_else(|| {
            CommandError::Usage(
                "select the store with --server-config FILE of a broker, or with --override \
                 ottla.tiered.url=URL"
                    .to_owned(),
            )
        })
    }
}

pub(super) fn run(arguments: Tier) -> ExitCode {
    let Tier {
        output,
        connection,
        verb,
    } = arguments;
    let required_permissions = match verb {
        Verb::Status { .. } => "describe on cluster",
        Verb::Check(_) => "read on topic:__remote_log_metadata; describe on the topics",
        Verb::Restore(_) => {
            "read and write on topic:__remote_log_metadata; create, read, describe-configs and \
             alter-configs on the topic; describe and alter on cluster"
        }
    };

    let result = block_on(async {
        match verb {
            Verb::Status { topics } => {
                let client = connection.connect().await?;
                status(&client, &topics, output).await
            }
            Verb::Check(check) => {
                let client = connection.connect().await?;
                check.run(Arc::new(client), output).await
            }
            Verb::Restore(restore) => restore.run(&connection, output).await,
        }
    });
    CommandError::report(result, required_permissions)
}

/// Prints the state of `topics`, or of all tiered topics if none is given. Fails if a topic is
/// unknown or has a problem.
async fn status(client: &Client, topics: &[String], output: Output) -> Result<(), CommandError> {
    let mut status = tiering::status(client).await?;
    if !topics.is_empty() {
        status.topics.retain(|row| topics.contains(&row.topic));
    }

    let mut errors: Vec<_> = topics
        .iter()
        .filter(|name| status.topics.iter().all(|row| row.topic != **name))
        .map(|name| format!("no broker reports a tiered topic {name}"))
        .collect();

    // If none of the named topics is tiered, print only the errors. `print_status` would claim that
    // no topic at all uses tiered storage.
    let are_all_unknown = !errors.is_empty() && status.topics.is_empty();
    if !are_all_unknown {
        output.print(&status, || print_status(&status))?;
    }

    errors.extend(status.topics.iter().filter_map(|row| row.error.clone()));
    for row in status.topics.iter().filter(|row| row.is_closed) {
        errors.push(format!(
            "{} rejects all records. If its restore was interrupted, run 'ottla tier restore' \
             again",
            row.topic
        ));
    }
    for (broker, why) in &status.unchecked {
        errors.push(format!(
            "the partitions of broker {broker} are missing: {why}"
        ));
    }

    fail_if_any(&errors)
}

fn print_status(status: &TierStatus) {
    if status.topics.is_empty() && status.unchecked.is_empty() {
        return println!(
            "No topic uses tiered storage. With ottla.tiered.url on all brokers, enable it with: \
             ottla config set topic/NAME remote.storage.enable=true"
        );
    }

    Table::new(&status.topics)
        .column("TOPIC", |row| &row.topic)
        .column("PARTITIONS", |row| row.partitions)
        .column("LOCAL", |row| size(row.local_bytes))
        .column("REMOTE", |row| size(row.remote_bytes))
        .column("REMOTE SEGMENTS", |row| row.remote_segments)
        .column("COPY LAG", |row| size(row.copy_lag_bytes))
        .column("STATE", |row| match row.error {
            Some(_) => "failing",
            None if row.is_closed => "closed",
            None if !row.waits.is_empty() => "waiting",
            None => "ok",
        })
        .print();

    for topic in &status.topics {
        for wait in &topic.waits {
            // `status` reports this message as an error.
            if topic.error.as_ref() == Some(&wait.message) {
                continue;
            }

            match wait.partitions {
                0 | 1 => println!("{}", wait.message),
                partitions => println!("{} ({partitions} partitions wait)", wait.message),
            }
        }
    }
}

fn size(bytes: u64) -> String {
    ottla_commands::size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

fn failed(error: TierError) -> CommandError {
    CommandError::Failed(error.to_string())
}
