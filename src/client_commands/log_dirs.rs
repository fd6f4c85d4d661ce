//! `ottla log-dirs`: disk usage of brokers and topics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ottla_client::check;
use serde::Serialize;

use super::connection::block_on;
use super::consume::find_topic;
use super::error::check_broker;
use super::output::Output;
use super::{CommandError, Connection};

const UNITS: &[&str] = &["KiB", "MiB", "GiB", "TiB", "PiB"];

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla log-dirs                     # directories with their free space
  ottla log-dirs --by-topic          # size of each topic, largest first
  ottla log-dirs --topic orders      # size of each replica of a topic
  ottla log-dirs --partitions -o json")]
pub struct LogDirs {
    /// Only these brokers.
    #[arg(id = "broker_ids", long = "broker", value_name = "ID", value_delimiter = ',')]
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

#[derive(Serialize)]
struct Directory {
    broker: i32,
    path: String,
    state: String,
    replicas: usize,
    used_bytes: i64,
    /// Of the disk. `None` before Kafka 3.3.
    free_bytes: Option<i64>,
    total_bytes: Option<i64>,
}

#[derive(Serialize)]
struct Replica {
    broker: i32,
    path: String,
    topic: String,
    partition: i32,
    bytes: i64,
    lag: i64,
    /// Whether the replica is being copied into this directory.
    future: bool,
}

/// Sums over all replicas of a topic.
#[derive(Default, Serialize)]
struct TopicUsage {
    topic: String,
    replicas: usize,
    bytes: i64,
}

impl LogDirs {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let (mut directories, replicas) = self.read().await?;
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
                            let note = if replica.future { " (being moved here)" } else { "" };
                            format!("{}{note}", replica.path)
                        })
                });
            }
            directories.sort_by(|a, b| (a.broker, &a.path).cmp(&(b.broker, &b.path)));
            self.output.list(&directories, |table| {
                table
                    .column("BROKER", |dir| dir.broker)
                    .column("DIRECTORY", |dir| &dir.path)
                    .column("STATE", |dir| &dir.state)
                    .column("REPLICAS", |dir| dir.replicas)
                    .column("USED", |dir| size(dir.used_bytes))
                    .column("FREE", |dir| dir.free_bytes.map(size).unwrap_or_default())
                    .column("DISK", |dir| dir.total_bytes.map(size).unwrap_or_default())
            })
        })
    }

    async fn read(&self) -> Result<(Vec<Directory>, Vec<Replica>), CommandError> {
        let client = self.connection.connect().await?;
        let mut brokers: BTreeSet<i32> = self.brokers.iter().copied().collect();
        if brokers.is_empty() {
            brokers = client.cluster().nodes.keys().copied().collect();
        }
        let is_wanted = |name: &String| self.topics.is_empty() || self.topics.contains(name);
        let (mut directories, mut replicas) = (Vec::new(), Vec::new());
        for broker in &brokers {
            check_broker(&client, *broker)?;
        }
        for broker in brokers {
            for dir in client.log_dirs(broker).await? {
                let found = dir.topics.iter().filter(|topic| is_wanted(&topic.name));
                let before = replicas.len();
                replicas.extend(found.flat_map(|topic| {
                    topic.partitions.iter().map(|partition| Replica {
                        broker,
                        path: dir.log_dir.clone(),
                        topic: topic.name.clone(),
                        partition: partition.partition_index,
                        bytes: partition.partition_size,
                        lag: partition.offset_lag,
                        future: partition.is_future_key,
                    })
                }));
                let found = replicas.get(before..).unwrap_or_default();
                let known = |bytes: i64| Some(bytes).filter(|bytes| *bytes >= 0);
                directories.push(Directory {
                    broker,
                    state: match check(dir.error_code, None) {
                        Err(error) => format!("failed: {error}"),
                        Ok(()) if dir.is_cordoned => "cordoned".to_owned(),
                        Ok(()) => "online".to_owned(),
                    },
                    replicas: found.len(),
                    used_bytes: found.iter().map(|replica| replica.bytes).sum(),
                    free_bytes: known(dir.usable_bytes),
                    total_bytes: known(dir.total_bytes),
                    path: dir.log_dir,
                });
            }
        }
        for name in &self.topics {
            if !replicas.iter().any(|replica| replica.topic == *name) {
                find_topic(&client, name).await?;
            }
        }
        replicas.sort_by(|a, b| {
            (&a.topic, a.partition, a.broker, &a.path).cmp(&(&b.topic, b.partition, b.broker, &b.path))
        });
        Ok((directories, replicas))
    }
}

fn by_topic(replicas: &[Replica]) -> Vec<TopicUsage> {
    let mut topics: BTreeMap<&str, TopicUsage> = BTreeMap::new();
    for replica in replicas {
        let usage = topics.entry(&replica.topic).or_default();
        usage.topic.clone_from(&replica.topic);
        usage.replicas += 1;
        usage.bytes += replica.bytes;
    }
    let mut topics: Vec<TopicUsage> = topics.into_values().collect();
    topics.sort_by_key(|usage| Reverse(usage.bytes));
    topics
}

/// Formats a number of bytes with a binary unit.
pub fn size(bytes: i64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for next in UNITS {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = next;
    }
    let digits = if unit == "B" || value >= 100.0 { 0 } else { 1 };
    format!("{value:.digits$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_have_a_unit() {
        assert_eq!(size(1000), "1000 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(300 << 30), "300 GiB");
    }
}
