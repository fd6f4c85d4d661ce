//! Write rates, producers and groups of topics, for the list of topics.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ottla_client::Client;
use ottla_client_operations::clients::Query;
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
    /// The route must declare Describe on groups, topics and the cluster. The user must have it on
    /// these topics.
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

/// Omits the topics that have a leader without a complete report, and those whose producers may not
/// have fit into a table.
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
    let complete = activity
        .brokers
        .iter()
        .filter(|broker| !broker.is_truncated);
    let complete: HashSet<i32> = complete.map(|broker| broker.broker).collect();
    let is_known = |topic: &&Arc<Topic>| {
        topic
            .partitions
            .values()
            .all(|partition| complete.contains(&partition.leader))
    };
    let idle = Writes {
        records_per_second: Some(0.0),
        bytes_per_second: Some(0.0),
        producers: Some(0),
    };
    let known = topics.iter().filter(is_known);
    let mut by_topic: ByTopic<Writes> = known.map(|topic| (topic.name.clone(), idle)).collect();
    let now_ms = call.ctx.node.clock.now_ms();
    for writes in activity
        .applications
        .iter()
        .flat_map(|one| &one.application.writes)
    {
        let is_recent = now_ms.saturating_sub(writes.last_seen_ms) <= PRODUCER_IDLE_MS;
        if let Some(usage) = writes
            .topic
            .as_deref()
            .and_then(|name| by_topic.get_mut(name))
        {
            usage.records_per_second = usage
                .records_per_second
                .map(|sum| sum + writes.records_per_second);
            usage.bytes_per_second = usage
                .bytes_per_second
                .map(|sum| sum + writes.bytes_per_second);
            usage.producers = usage
                .producers
                .map(|count| count + usize::from(is_recent && writes.batches > 0));
        }
    }
    if activity.brokers.iter().any(|broker| broker.has_overflowed) {
        by_topic.retain(|_, usage| usage.producers != Some(0));
    }
    (by_topic, omissions)
}

/// Omits all topics if groups may be missing.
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
    let views = match visible_groups(call, client, &|_| true, Some(&is_listed)).await {
        Ok((overview, omissions)) if omissions.is_empty() => overview.groups,
        Ok((_, omissions)) => return (ByTopic::new(), omissions),
        Err(error) => {
            return (
                ByTopic::new(),
                vec![call.omission("groups", None, None, error)],
            );
        }
    };
    let mut with_unknown_lag = HashSet::new();
    for view in &views {
        for partitions in view.partitions.chunk_by(|a, b| a.topic == b.topic) {
            let Some(name) = partitions.first().map(|partition| partition.topic.as_str()) else {
                continue;
            };
            let Some(usage) = by_topic.get_mut(name) else {
                continue;
            };
            usage.groups = usage.groups.map(|count| count + 1);
            if partitions.iter().any(|partition| partition.end.is_none()) {
                with_unknown_lag.insert(name);
            }
            let lag = partitions
                .iter()
                .filter_map(|partition| partition.lag)
                .reduce(i64::saturating_add);
            if with_unknown_lag.contains(name) {
                (usage.lag_max, usage.lag_max_group) = (None, None);
            } else if lag > usage.lag_max {
                (usage.lag_max, usage.lag_max_group) = (lag, Some(view.group.clone()));
            }
        }
    }
    (by_topic, Vec::new())
}
