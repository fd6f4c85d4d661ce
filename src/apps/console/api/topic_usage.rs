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
use ottla_client_operations::groups::{GroupView, PartitionView};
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

/// Accumulates the [`Reads`] of one topic.
#[derive(Default)]
struct ReadsTally {
    groups: usize,
    lag_max: Option<i64>,
    lag_max_group: Option<String>,
    has_unknown_lag: bool,
}

impl ReadsTally {
    /// Adds a group with its partitions of the topic.
    fn add(&mut self, group: &str, partitions: &[PartitionView]) {
        self.groups += 1;
        self.has_unknown_lag |= partitions.iter().any(|partition| partition.end.is_none());

        let lag = partitions
            .iter()
            .filter_map(|partition| partition.lag)
            .reduce(i64::saturating_add);
        // `None` is less than any `Some`, so the first known lag becomes the maximum.
        if lag > self.lag_max {
            self.lag_max = lag;
            self.lag_max_group = Some(group.to_owned());
        }
    }

    fn to_reads(&self) -> Reads {
        let groups = Some(self.groups);

        // If the lag of one group is unknown, so is the largest lag of the topic.
        if self.has_unknown_lag {
            return Reads {
                groups,
                ..Reads::default()
            };
        }
        Reads {
            groups,
            lag_max: self.lag_max,
            lag_max_group: self.lag_max_group.clone(),
        }
    }
}

/// Figures by topic name. Those of a missing topic are unknown.
type ByTopic<T> = HashMap<Arc<str>, T>;

/// The writes and reads of some topics.
pub struct Usage {
    writes: ByTopic<Writes>,
    reads: ByTopic<ReadsTally>,
    pub omissions: Vec<Omission>,
}

impl Usage {
    /// Reads the usage of the topics from all brokers. The route must declare Describe on groups,
    /// topics and the cluster. The user must have it on these topics.
    pub async fn of(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Self {
        let ((writes, mut omissions), (reads, group_omissions)) = tokio::join!(
            sum_writes(call, client, topics),
            tally_reads(call, client, topics)
        );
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
        self.reads
            .get(&topic.name)
            .map(ReadsTally::to_reads)
            .unwrap_or_default()
    }
}

/// Sums the writes of all applications by topic. Omits the topics whose figures could be too low.
async fn sum_writes(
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
async fn tally_reads(
    call: &Call,
    client: &Client,
    topics: &[Arc<Topic>],
) -> (ByTopic<ReadsTally>, Vec<Omission>) {
    let mut tallies: ByTopic<ReadsTally> = topics
        .iter()
        .map(|topic| (topic.name.clone(), ReadsTally::default()))
        .collect();

    let any_group = |_: &str| true;
    let is_listed = |topic: &str| tallies.contains_key(topic);
    let groups = match visible_groups(call, client, &any_group, Some(&is_listed)).await {
        Ok((overview, omissions)) if omissions.is_empty() => overview.groups,
        Ok((_, omissions)) => return (ByTopic::new(), omissions),
        Err(error) => {
            let omission = call.omission("groups", None, None, error);
            return (ByTopic::new(), vec![omission]);
        }
    };

    for group in &groups {
        add_group(&mut tallies, group);
    }
    (tallies, Vec::new())
}

/// Adds a group to the tally of each topic that it reads.
fn add_group(tallies: &mut ByTopic<ReadsTally>, view: &GroupView) {
    // The partitions of a group are sorted by topic, so each chunk is one topic.
    for partitions in view.partitions.chunk_by(|a, b| a.topic == b.topic) {
        if let Some(first) = partitions.first()
            && let Some(tally) = tallies.get_mut(first.topic.as_str())
        {
            tally.add(&view.group, partitions);
        }
    }
}
