//! Query and response of the private request for the activity of a broker.
//!
//! Nodes of different versions exchange these types as JSON. Unknown fields are ignored, and a new
//! field needs a default.
//!
//! The request is *private* in that only Ottla implements it. An *application* is the set of
//! connections with the same principal and the same client id, apart from a trailing number or
//! UUID. It has one *row* for each topic that it writes or reads. The *progress* of a group is its
//! recent offsets and lags, with a *backlog* for each partition that has lag.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Application, GroupProgress, Range, Rebalance, Refusal, Series, SeriesName, Subject, shorten,
};

/// Selects the parts of a [`Report`]. By default, it has only the fields that describe the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    pub applications: bool,
    pub refusals: bool,
    pub rebalances: bool,
    /// Selects the progress, the allowed delays and the dead letters of groups.
    /// The applications then have only their groups and their reads.
    pub progress: bool,
    /// Selects the traffic of the partitions that the broker leads.
    pub traffic: bool,
    /// Selects the state of the built-in balancer.
    pub balancer: bool,
    /// Restricts the progress to this group.
    pub group: Option<String>,
    /// Restricts the applications, the refusals and the traffic to this topic.
    pub topic: Option<String>,
    /// At most [`Self::SERIES_MAX`] series. For a disk metric without a subject, the report has one
    /// for each log directory.
    pub series: Vec<SeriesName>,
    pub range: Range,
}

impl Query {
    pub const SERIES_MAX: usize = 200;
}

/// Activity of one broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Version of Ottla.
    pub version: String,
    pub started_ms: i64,
    /// Whether the previous process has crashed. A failure of the machine is not detected.
    pub has_crashed: bool,
    /// Time of the report, by the clock of the broker.
    pub now_ms: i64,
    /// How often a replica of the broker has left its ISR since the start, apart from
    /// reassignments.
    pub isr_removals: u64,
    pub last_isr_removal_ms: Option<i64>,
    pub certificates: Vec<Certificate>,
    pub applications: Vec<Application>,
    /// The latest first.
    pub refusals: Vec<Refusal>,
    pub rebalances: Vec<Rebalance>,
    pub progress: Vec<GroupProgress>,
    /// The allowed delays in the metadata, by group id. -1 stands for a muted group.
    pub allowed_delays_ms: BTreeMap<String, i64>,
    /// Number of records that the broker has written to the dead-letter queue of each share group
    /// since its start.
    pub dead_letters: BTreeMap<String, u64>,
    pub series: Vec<Series>,
    /// The partitions that the broker leads, the busiest first. Idle ones are omitted.
    pub traffic: Vec<PartitionTraffic>,
    /// Whether the broker has filled in `traffic`. Older versions do not, and their partitions are
    /// not known to be idle.
    pub has_traffic: bool,
    /// `None` unless the built-in balancer runs on this broker.
    pub balancer: Option<BalancerActivity>,
    /// Whether rows are missing because the report was too large.
    pub is_truncated: bool,
    /// Whether the table of applications was full, so that a topic without rows may still be in
    /// use.
    pub has_overflowed: bool,
}

/// Client traffic of a partition, averaged over about 15 minutes.
///
/// A new leader knows the write rate from its time as a follower. During its first 10 seconds, it
/// assumes that consumers read each record once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionTraffic {
    pub topic: String,
    pub partition: i32,
    pub produced_bytes_per_s: u64,
    /// Without the bytes that consumers fetch from followers.
    pub consumed_bytes_per_s: u64,
}

/// State of the built-in balancer that is not in the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalancerActivity {
    /// The last error.
    pub error: Option<String>,
    /// Work that waits for a delay to expire.
    pub obstacles: Vec<Obstacle>,
}

/// Something that delays the work of the balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// The planner's name for the reason, such as `write-rate`. `None` if the obstacle is not part
    /// of a plan, like a broker that does not respond.
    pub reason: Option<String>,
    pub message: String,
}

impl Obstacle {
    pub fn without_reason(message: String) -> Self {
        Self {
            reason: None,
            message,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Some(reason) => write!(f, "{reason}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// A certificate in the key store of a listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Certificate {
    pub listener: String,
    pub subject: String,
    pub expiry_ms: i64,
}

/// Resource type of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ResourceKind {
    Topic,
    Group,
    Cluster,
    TransactionalId,
    DelegationToken,
    User,
}

impl Report {
    /// Removes everything that names a resource for which `may_describe` returns false.
    pub fn retain_visible(&mut self, may_describe: impl Fn(ResourceKind, &str) -> bool) {
        let may_describe_topic = |topic: &str| may_describe(ResourceKind::Topic, topic);
        let may_describe_group = |group: &str| may_describe(ResourceKind::Group, group);
        // A row or series without a name is a sum, which names no resource.
        let is_topic_visible =
            |topic: &Option<String>| topic.as_deref().is_none_or(may_describe_topic);
        let is_group_visible =
            |group: &Option<String>| group.as_deref().is_none_or(may_describe_group);

        for application in &mut self.applications {
            application.groups.retain(|group| may_describe_group(group));
            application
                .writes
                .retain(|row| is_topic_visible(&row.topic));
            application.reads.retain(|row| is_topic_visible(&row.topic));
        }

        self.refusals
            .retain(|refusal| match refusal.cause.resource() {
                Some((kind, name)) => may_describe(kind, name),
                None => true,
            });

        self.rebalances
            .retain(|rebalance| may_describe_group(&rebalance.group));
        self.progress.retain_mut(|progress| {
            progress
                .backlogs
                .retain(|backlog| may_describe_topic(&backlog.topic));
            progress
                .former_topics
                .retain(|topic| may_describe_topic(topic));
            may_describe_group(&progress.group)
        });
        self.allowed_delays_ms
            .retain(|group, _| may_describe_group(group));
        self.dead_letters
            .retain(|group, _| may_describe_group(group));

        self.traffic.retain(|row| may_describe_topic(&row.topic));
        self.series
            .retain(|Series { name, .. }| match name.metric.subject() {
                Subject::Node | Subject::Disk => true,
                Subject::Topic => is_topic_visible(&name.subject),
                Subject::Group => is_group_visible(&name.subject),
            });
    }

    /// Removes the rows, refusals and traffic of other topics, and the applications that then have
    /// neither rows nor groups. Groups are kept because a consumer may read the topic from another
    /// broker than its coordinator.
    pub fn retain_topic(&mut self, topic: &str) {
        let is_topic = |name: &Option<String>| name.as_deref() == Some(topic);
        self.applications.retain_mut(|application| {
            application.writes.retain(|row| is_topic(&row.topic));
            application.reads.retain(|row| is_topic(&row.topic));

            let has_rows = !application.writes.is_empty() || !application.reads.is_empty();
            has_rows || !application.groups.is_empty()
        });

        self.refusals
            .retain(|refusal| refusal.cause.resource() == Some((ResourceKind::Topic, topic)));
        self.traffic.retain(|row| row.topic == topic);
    }

    /// Shrinks a report that is too large for a response, by removing the older half of the
    /// applications. The caller repeats it until the report fits. Repeated calls empty the report.
    pub fn halve(&mut self) {
        self.applications
            .sort_by_key(|application| Reverse(application.last_seen_ms));
        self.applications.truncate(self.applications.len() / 2);

        // The other lists have at most a few megabytes together, so they are shortened last.
        if self.applications.is_empty() {
            self.refusals.truncate(self.refusals.len() / 2);
            self.rebalances.truncate(self.rebalances.len() / 2);
            self.progress.truncate(self.progress.len() / 2);
            self.allowed_delays_ms.clear();
            self.dead_letters.clear();
            self.series.truncate(self.series.len() / 2);
            self.traffic.truncate(self.traffic.len() / 2);
            if let Some(balancer) = &mut self.balancer {
                balancer.obstacles.truncate(balancer.obstacles.len() / 2);
                if let Some(error) = &mut balancer.error {
                    shorten(error);
                }
            }
        }

        self.is_truncated = true;
    }
}
