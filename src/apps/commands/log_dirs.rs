//! `ottla log-dirs`: disk usage of brokers and topics.

use clap::Args;
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::log_dirs::{add_forecasts, by_topic, usage};
use ottla_client_operations::sizes::size;

use super::connection::block_on;
use super::output::Output;
use super::{CommandError, Connection};

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla log-dirs                     # directories with their free space
  ottla log-dirs --by-topic          # size of each topic, largest first
  ottla log-dirs --topic orders      # size of each replica of a topic
  ottla log-dirs --partitions -o json")]
pub struct LogDirs {
    /// Only these brokers.
    #[arg(
        id = "broker_ids",
        long = "broker",
        value_name = "ID",
        value_delimiter = ','
    )]
    brokers: Vec<i32>,
    /// Only replicas of these topics, each with its size.
    #[arg(short, long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    /// List the replicas in each directory.
    #[arg(long)]
    partitions: bool,
    /// List the topics with the total size of their replicas, the largest first.
    #[arg(long, conflicts_with = "partitions")]
    by_topic: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

impl LogDirs {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let client = self.connection.connect().await?;
            let (mut directories, replicas) = usage(&client, &self.brokers, &self.topics).await?;

            if self.by_topic {
                return self.output.list(&by_topic(&replicas), |table| {
                    table
                        .column("TOPIC", |usage| &usage.topic)
                        .column("REPLICAS", |usage| usage.replicas)
                        .column("SIZE", |usage| size(usage.bytes))
                });
            }

            if self.partitions || !self.topics.is_empty() {
                return self.output.list(&replicas, |table| {
                    table
                        .column("TOPIC", |replica| &replica.topic)
                        .column("PARTITION", |replica| replica.partition)
                        .column("BROKER", |replica| replica.broker)
                        .column("SIZE", |replica| size(replica.bytes))
                        .column("LAG", |replica| replica.lag)
                        .column("DIRECTORY", |replica| {
                            let note = if replica.future {
                                " (being moved here)"
                            } else {
                                ""
                            };
                            format!("{}{note}", replica.path)
                        })
                });
            }

            add_forecasts(&client, &mut directories).await;
            self.output.list(&directories, |table| {
                table
                    .column("BROKER", |dir| dir.broker)
                    .column("DIRECTORY", |dir| &dir.path)
                    .column("STATE", |dir| &dir.state)
                    .column("REPLICAS", |dir| dir.replicas)
                    .column("USED", |dir| size(dir.used_bytes))
                    .column("FREE", |dir| dir.free_bytes.map(size).unwrap_or_default())
                    .column("DISK", |dir| dir.total_bytes.map(size).unwrap_or_default())
                    .column("FULL IN", |dir| {
                        dir.full_in_ms.map(duration_text).unwrap_or_default()
                    })
            })
        })
    }
}
