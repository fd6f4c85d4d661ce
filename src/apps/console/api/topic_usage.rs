//! Write rates, producers and groups of topics, for the list of topics.
//!
//! The rates come from the reports that Ottla brokers keep about each application. An *application*
//! is all connections with the same principal and client id, apart from a trailing number or UUID
//! that distinguishes its *instances*. An *omission* tells the user which part of a response is
//! missing and why, so that one failure does not fail the whole request.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ottla_client::Client;
use ottla_client_operations::clients::{self, Query};
use ottla_metadata::image::Topic;
use serde::Serialize;

use super::groups::visible_groups;
use crate::router::{Call, Omission};

/// An application counts as a producer for this long after its last write.
const PRODUCER_IDLE_MS: i64 = 600_000;

#[derive(Clone, Copy, Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Writes {
    pub records_per_second: Option<f64>,
    pub bytes_per_second: Option<f64>,
    /// Number of applications.
    pub producers: Option<usize>,
}

impl Writes {
    /// The figures of a topic without producers.
    const IDLE: Self = Self {
        records_per_second: Some(0.0),
        bytes_per_second: Some(0.0),
        producers: Some(0),
    };

    /// Adds the writes of one application.
    fn add(&mut self, writes: &clients::Writes, now_ms: i64) {
        if let Some(sum) = &mut self.records_per_second {
            *sum += writes.records_per_second;
        }
        if let Some(sum) = &mut self.bytes_per_second {
            *sum += writes.bytes_per_second;
        }

        let is_recent = now_ms.saturating_sub(writes.last_seen_ms) <= PRODUCER_IDLE_MS;
        let is_producer = is_recent && writes.batches > 0;
        if is_producer && let Some(count) = &mut self.producers {
            *count += 1;
        }
    }
}

#[derive(Clone, Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Reads {
    /// Number of groups that the user may describe.
    pub groups: Option<usize>,
    /// Largest lag of one of these groups in the topic. `None` also if no group has committed an
    /// offset.
    pub lag_max: Option<i64>,
    pub lag_max_group: Option<String>,
}

/// Figures by topic name. Those of a missing topic are unknown.
type ByTopic<T> = HashMap<Arc<str>, T>;

/// The writes and reads of some topics.
pub struct Usage {
    writes: ByTopic<Writes>,
    reads: ByTopic<Reads>,
    pub omissions: Vec<Omission>,
}

impl Usage {
    /// Reads the usage of the topics from all brokers. The route must declare Describe on groups,
    /// topics and the cluster. The user must have it on these topics.
    pub async fn of(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Self {
        let ((writes, mut omissions), (reads, group_omissions)) =
            tokio::join!(writes(call, client, topics), reads(call, client, topics));
        omissions.extend(group_omissions);

        Self {
            writes,
            reads,
            omissions,
        }
    }

    pub fn writes(&self, topic: &Topic) -> Writes {
        self.writes.get(&topic.name).copied().unwrap_or_default()
    }

    pub fn reads(&self, topic: &Topic) -> Reads {
        self.reads.get(&topic.name).cloned().unwrap_or_default()
    }
}

/// Sums the writes of all applications by topic. Omits the topics whose figures could be too low.
async fn writes(
    call: &Call,
    client: &Client,
    topics: &[Arc<Topic>],
) -> (ByTopic<Writes>, Vec<Omission>) {
    let query = Query {
        applications: true,
        ..Query::default()
    };
    let (activity, omissions) = call.activity_or_omission(client, &query, "rates").await;

    // A topic has figures only if all its leaders have sent a complete report.
    let complete_brokers: HashSet<i32> = activity
        .brokers
        .iter()
        .filter(|broker| !broker.is_truncated)
        .map(|broker| broker.broker)
        .collect();
    let is_reported = |topic: &Topic| {
        topic
            .partitions
            .values()
            .all(|partition| complete_brokers.contains(&partition.leader))
    };
    let mut by_topic: ByTopic<Writes> = topics
        .iter()
        .filter(|topic| is_reported(topic))
        .map(|topic| (topic.name.clone(), Writes::IDLE))
        .collect();

    let now_ms = call.ctx.node.clock.now_ms();
    for entry in &activity.applications {
        for writes in &entry.application.writes {
            if let Some(name) = writes.topic.as_deref()
                && let Some(usage) = by_topic.get_mut(name)
            {
                usage.add(writes, now_ms);
            }
        }
    }

    // If a broker's table of applications was full, a topic without producers may still be in use.
    if activity.brokers.iter().any(|broker| broker.has_overflowed) {
        by_topic.retain(|_, usage| usage.producers != Some(0));
    }

    (by_topic, omissions)
}

/// Counts the groups of each topic, and finds the one with the largest lag. Omits all topics if
/// groups may be missing.
async fn reads(
    call: &Call,
    client: &Client,
    topics: &[Arc<Topic>],
) -> (ByTopic<Reads>, Vec<Omission>) {
    let without_groups = Reads {
        groups: Some(0),
        ..Reads::default()
    };
    let mut by_topic: ByTopic<Reads> = topics
        .iter()
        .map(|topic| (topic.name.clone(), without_groups.clone()))
        .collect();

    let is_listed = |topic: &str| by_topic.contains_key(topic);
    // `views` has the groups with any id that read one of these topics.
    let views = match visible_groups(call, client, &|_| true, Some(&is_listed)).await {
        Ok((overview, omissions)) if omissions.is_empty() => overview.groups,
        Ok((_, omissions)) => return (ByTopic::new(), omissions),
        Err(error) => {
            let omission = call.omission("groups", None, None, error);
            return (ByTopic::new(), vec![omission]);
        }
    };

    let mut topics_with_unknown_lag = HashSet::new();
    for view in &views {
        // The partitions of a group are sorted by topic, so each chunk is one topic.
        for partitions in view.partitions.chunk_by(|a, b| a.topic == b.topic) {
            let Some(name) = partitions.first().map(|partition| partition.topic.as_str()) else {
                continue;
            };
            let Some(usage) = by_topic.get_mut(name) else {
                continue;
            };

            usage.groups = usage.groups.map(|count| count + 1);

            // If the lag of one group is unknown, so is the largest lag of the topic.
            if partitions.iter().any(|partition| partition.end.is_none()) {
                topics_with_unknown_lag.insert(name);
            }
            let lag = partitions
                .iter()
                .filter_map(|partition| partition.lag)
                .reduce(i64::saturating_add);
            if topics_with_unknown_lag.contains(name) {
                usage.lag_max = None;
                usage.lag_max_group = None;
            } else if lag > usage.lag_max {
                // `None` is less than any `Some`, so the first known lag becomes the maximum.
                usage.lag_max = lag;
                usage.lag_max_group = Some(view.group.clone());
            }
        }
    }

    (by_topic, Vec::new())
}
