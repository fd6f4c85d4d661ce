//! Disk usage of brokers and topics, and forecasts of when the disks are full.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_activity::{Metric, Query, Range, Series, SeriesName};
use ottla_client::partitions::log_dirs::DescribeLogDirsResult;
use ottla_client::{Client, check};
use serde::Serialize;

use crate::OperationError;
use crate::lookup::{check_broker, find_topic};

/// A shorter history gives no reliable trend, because retention deletes whole segments.
const TREND_SPAN_MIN_MS: f64 = 30.0 * 60_000.0;
const HISTORY_WAIT_MAX: Duration = Duration::from_secs(3);
/// A disk that lasts longer than a year counts as not filling up.
const FORECAST_MAX_MS: f64 = 365.0 * 86_400_000.0;

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Directory {
    pub broker: i32,
    pub path: String,
    pub state: String,
    pub replicas: usize,
    pub used_bytes: i64,
    /// Free space on the disk. `None` before Kafka 3.3.
    pub free_bytes: Option<i64>,
    pub total_bytes: Option<i64>,
    /// Estimated time until the disk is full. `None` unless the history of an Ottla broker shows
    /// that it is filling up.
    pub full_in_ms: Option<i64>,
}

impl Directory {
    /// Summarizes a log directory. Only `replicas` count towards its usage.
    fn new(broker: i32, dir: DescribeLogDirsResult, replicas: &[Replica]) -> Self {
        let state = match check(dir.error_code, None) {
            Err(error) => format!("failed: {error}"),
            Ok(()) if dir.is_cordoned => "cordoned".to_owned(),
            Ok(()) => "online".to_owned(),
        };
        // DescribeLogDirs reports an unknown size as -1.
        let if_known = |bytes: i64| (bytes >= 0).then_some(bytes);

        Self {
            broker,
            path: dir.log_dir,
            state,
            replicas: replicas.len(),
            used_bytes: replicas.iter().map(|replica| replica.bytes).sum(),
            free_bytes: if_known(dir.usable_bytes),
            total_bytes: if_known(dir.total_bytes),
            full_in_ms: None,
        }
    }

    /// Sets `full_in_ms` from the series that the directory's broker has returned for
    /// [`history_query`].
    pub fn forecast(&mut self, history: &[Series]) {
        let usable_bytes = history
            .iter()
            .find(|series| series.name.subject.as_ref() == Some(&self.path));
        self.full_in_ms = usable_bytes.and_then(time_until_full_ms);
    }
}

/// The log of a partition in one log directory.
#[derive(Debug, Serialize)]
pub struct Replica {
    pub broker: i32,
    pub path: String,
    pub topic: String,
    pub partition: i32,
    pub bytes: i64,
    pub lag: i64,
    /// Whether the replica is being copied into this directory.
    pub future: bool,
}

/// Sums over all replicas of a topic.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct TopicUsage {
    pub topic: String,
    pub replicas: usize,
    pub bytes: i64,
}

/// Returns the log directories of brokers, and the replicas of topics in them. An empty list
/// selects all brokers or topics.
pub async fn usage(
    client: &Client,
    brokers: &[i32],
    topics: &[String],
) -> Result<(Vec<Directory>, Vec<Replica>), OperationError> {
    let cluster = client.current_cluster().await;
    let mut brokers: BTreeSet<i32> = brokers.iter().copied().collect();
    if brokers.is_empty() {
        brokers = cluster.nodes.keys().copied().collect();
    }
    for broker in &brokers {
        check_broker(&cluster, *broker)?;
    }

    let mut directories = Vec::new();
    let mut replicas = Vec::new();
    for broker in brokers {
        for dir in client.log_dirs(broker).await? {
            let replicas_in_dir = selected_replicas(broker, &dir, topics);
            directories.push(Directory::new(broker, dir, &replicas_in_dir));
            replicas.extend(replicas_in_dir);
        }
    }

    // A topic without replicas on these brokers is an error only if it does not exist.
    for name in topics {
        if !replicas.iter().any(|replica| replica.topic == *name) {
            find_topic(client, name).await?;
        }
    }

    directories.sort_by(|a, b| (a.broker, &a.path).cmp(&(b.broker, &b.path)));
    replicas.sort_by(|a, b| {
        (&a.topic, a.partition, a.broker, &a.path).cmp(&(&b.topic, b.partition, b.broker, &b.path))
    });
    Ok((directories, replicas))
}

/// Returns the replicas of `topics` in a log directory. An empty list selects all topics.
fn selected_replicas(broker: i32, dir: &DescribeLogDirsResult, topics: &[String]) -> Vec<Replica> {
    dir.topics
        .iter()
        .filter(|topic| topics.is_empty() || topics.contains(&topic.name))
        .flat_map(|topic| {
            topic.partitions.iter().map(|partition| Replica {
                broker,
                path: dir.log_dir.clone(),
                topic: topic.name.clone(),
                partition: partition.partition_index,
                bytes: partition.partition_size,
                lag: partition.offset_lag,
                future: partition.is_future_key,
            })
        })
        .collect()
}

/// Sums the replicas of each topic. The largest topic comes first.
pub fn by_topic(replicas: &[Replica]) -> Vec<TopicUsage> {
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

/// Returns the query for the free space of all log directories during the last day.
pub fn history_query() -> Query {
    Query {
        series: vec![SeriesName {
            metric: Metric::DiskUsableBytes,
            subject: None,
        }],
        range: Range::Day,
        ..Query::default()
    }
}

/// Sets `full_in_ms` of the directories whose brokers return their history.
pub async fn add_forecasts(client: &Client, directories: &mut [Directory]) {
    let query = &history_query();

    let mut requests = Vec::new();
    for of_one_broker in directories.chunk_by_mut(|a, b| a.broker == b.broker) {
        requests.push(add_broker_forecasts(client, query, of_one_broker));
    }
    join_all(requests).await;
}

/// Like [`add_forecasts`], for directories that belong to the same broker.
async fn add_broker_forecasts(client: &Client, query: &Query, directories: &mut [Directory]) {
    let Some(first) = directories.first() else {
        return;
    };
    let Ok(Some(report)) = client.activity(first.broker, query, HISTORY_WAIT_MAX).await else {
        return;
    };

    for directory in directories {
        directory.forecast(&report.series);
    }
}

/// Estimates when a disk is full, from a least-squares line through the history of its usable
/// bytes. Returns `None` if the history is too short, or if the free space does not shrink.
fn time_until_full_ms(usable_bytes: &Series) -> Option<i64> {
    let step_ms = usable_bytes.step_ms as f64;
    let points: Vec<(f64, f64)> = usable_bytes
        .values
        .iter()
        .enumerate()
        .filter_map(|(step, bytes)| Some((step as f64 * step_ms, (*bytes)?)))
        .collect();

    let &(first_ms, _) = points.first()?;
    let &(last_ms, free_bytes) = points.last()?;
    if last_ms - first_ms < TREND_SPAN_MIN_MS {
        return None;
    }

    // The slope is the covariance divided by the variance. The deviations of the times add up to 0,
    // so the sizes can be relative to the last size instead of their mean.
    let mean_ms = points.iter().map(|(ms, _)| ms).sum::<f64>() / points.len() as f64;
    let covariance: f64 = points
        .iter()
        .map(|(ms, bytes)| (ms - mean_ms) * (bytes - free_bytes))
        .sum();
    let variance: f64 = points.iter().map(|(ms, _)| (ms - mean_ms).powi(2)).sum();

    let growth_per_ms = -covariance / variance;
    let left_ms = free_bytes / growth_per_ms;
    (growth_per_ms > 0.0 && left_ms < FORECAST_MAX_MS).then_some(left_ms.round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_with_a_falling_trend_fills_up() {
        const HOUR_MS: i64 = 3_600_000;
        let hours_left = |values: &[Option<f64>]| {
            let series = Series {
                name: SeriesName {
                    metric: Metric::DiskUsableBytes,
                    subject: None,
                },
                start_ms: 0,
                step_ms: HOUR_MS,
                values: values.to_vec(),
            };
            time_until_full_ms(&series).map(|ms| ms / HOUR_MS)
        };

        assert_eq!(
            hours_left(&[Some(100.0), None, Some(80.0), Some(70.0), None]),
            Some(7)
        );
        assert_eq!(
            hours_left(&[Some(90.0), Some(70.0), Some(70.0), Some(90.0)]),
            None
        );
        assert_eq!(hours_left(&[Some(70.0), Some(80.0)]), None);
        assert_eq!(hours_left(&[None, Some(70.0)]), None);
    }
}
