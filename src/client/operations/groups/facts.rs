//! Facts about a group that the Kafka protocol does not report, and the figures that follow from
//! them.
//!
//! The *delay* of a partition is the time for which its first unread record has waited. The
//! coordinator's *backlog* of the partition limits it from both sides, so that neither old nor
//! missing timestamps mislead.

use std::collections::HashMap;

use ottla_activity::{Backlog, GroupProgress, Refetch};
use ottla_base::TopicPartition;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::{Client, ClientError};
use ottla_config::allowed_delay;
use serde::Serialize;

use super::PartitionView;

/// Shortest period for a trend. Most consumers commit every 5 s, so the rates of a shorter period
/// mostly reflect the times of the commits.
const TREND_MIN_MS: i64 = 15_000;

/// The facts about one group. The default has none, as for a cluster of Apache Kafka.
#[derive(Clone, Debug, Default)]
pub struct Facts<'a> {
    pub allowed_delay: AllowedDelay,
    /// `None` unless the coordinator or the caller has sampled the group.
    pub progress: Option<&'a GroupProgress>,
    /// Whether the coordinator has reported its samples, even if it has none of this group.
    pub is_observed: bool,
    /// Set if the brokers currently throttle a member.
    pub throttle: Option<Throttle>,
    /// The partitions in which a consumer fetches the same offset repeatedly.
    pub refetches: HashMap<TopicPartition, Refetch>,
}

/// The time for which the records of a group may wait before that is a problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum AllowedDelay {
    /// A delay of five minutes is a warning. It is an error only with evidence of a failure.
    #[default]
    Default,
    /// A longer delay is an error, and a shorter one is no problem.
    Ms(i64),
    /// The group is never a problem.
    Muted,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Throttle {
    /// The throttled client, such as `User:alice with client id billing`. Brokers do not record
    /// which quota it has exceeded.
    pub entity: String,
}

/// Rates of a group, in offsets per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Trend {
    /// Period over which the rates are measured.
    pub period_ms: i64,
    pub written_per_second: f64,
    pub read_per_second: f64,
    /// Positive if the lag grows.
    pub lag_change_per_second: f64,
}

impl AllowedDelay {
    /// Converts the value of the config.
    pub fn from_config(value: Option<i64>) -> Self {
        match value {
            None => Self::Default,
            Some(allowed_delay::MUTED) => Self::Muted,
            Some(delay_ms) => Self::Ms(delay_ms),
        }
    }

    /// Returns the value of the config, or `None` if it is not set.
    pub fn to_config(self) -> Option<String> {
        match self {
            Self::Default => None,
            Self::Ms(delay_ms) => Some(delay_ms.to_string()),
            Self::Muted => Some(allowed_delay::MUTED.to_string()),
        }
    }

    /// Stores the allowed delay of a group, which need not exist. Requires AlterConfigs on the
    /// cluster.
    pub async fn store(self, client: &Client, group: &str) -> Result<(), ClientError> {
        let all_brokers = ConfigResource::new(ResourceKind::Broker, "");
        let changes = [(allowed_delay::key(group), self.to_config())];
        let validate_only = false;
        client
            .alter_configs(&all_brokers, &changes, validate_only)
            .await
    }
}

/// The backlogs of a group, by partition.
pub(super) struct Backlogs<'a> {
    progress: Option<&'a GroupProgress>,
    by_partition: HashMap<(&'a str, i32), &'a Backlog>,
    now_ms: i64,
}

impl<'a> Backlogs<'a> {
    pub fn new(progress: Option<&'a GroupProgress>, now_ms: i64) -> Self {
        let backlogs = progress.into_iter().flat_map(|progress| &progress.backlogs);
        let by_partition = backlogs
            .map(|backlog| ((backlog.topic.as_str(), backlog.partition), backlog))
            .collect();
        Self {
            progress,
            by_partition,
            now_ms,
        }
    }

    /// Returns the delay of a partition with lag. Without the age of its first unread record, the
    /// result is a lower bound.
    pub fn delay_ms(&self, partition: &PartitionView) -> i64 {
        match partition.time_lag_ms {
            Some(age_ms) => age_ms.min(self.delay_max_ms(partition)),
            None => self.delay_min_ms(partition),
        }
    }

    /// Returns the time since the group has last caught up, or `i64::MAX` if that is unknown.
    pub fn delay_max_ms(&self, partition: &PartitionView) -> i64 {
        let caught_up_ms = self.caught_up_ms(partition);
        caught_up_ms.map_or(i64::MAX, |time_ms| {
            self.now_ms.saturating_sub(time_ms).max(0)
        })
    }

    /// Returns for how long a partition has had lag without a new committed offset.
    pub fn stalled_ms(&self, partition: &PartitionView) -> Option<i64> {
        let backlog = self.with_same_offset(partition)?;
        Some(self.now_ms.saturating_sub(backlog.since_ms).max(0))
    }

    fn caught_up_ms(&self, partition: &PartitionView) -> Option<i64> {
        let progress = self.progress?;
        let Some(backlog) = self.find(partition) else {
            return (!progress.is_truncated).then_some(progress.sampled_ms);
        };

        let next_offset = partition.first_unread.or(partition.offset)?;
        if next_offset >= backlog.target {
            Some(backlog.target_ms)
        } else if next_offset > backlog.offset {
            backlog.caught_up_ms.max(backlog.marker_ms)
        } else {
            backlog.caught_up_ms
        }
    }

    /// Returns for how long the samples have shown offsets that are still unread. A single offset
    /// does not count, because it may be a transaction marker.
    fn delay_min_ms(&self, partition: &PartitionView) -> i64 {
        let (Some(progress), Some(backlog)) = (self.progress, self.find(partition)) else {
            return 0;
        };

        let since_ms = if self.with_same_offset(partition).is_some() {
            let stalled_since_ms = backlog.marker_ms.unwrap_or(backlog.since_ms);
            let may_be_marker = backlog.target <= backlog.offset.saturating_add(1);
            if may_be_marker {
                stalled_since_ms
            } else {
                stalled_since_ms.min(backlog.target_ms)
            }
        } else if partition.offset < Some(backlog.target.saturating_sub(1)) {
            backlog.target_ms
        } else {
            return 0;
        };
        progress.sampled_ms.saturating_sub(since_ms).max(0)
    }

    fn find(&self, partition: &PartitionView) -> Option<&'a Backlog> {
        let key = (partition.topic.as_str(), partition.partition);
        self.by_partition.get(&key).copied()
    }

    fn with_same_offset(&self, partition: &PartitionView) -> Option<&'a Backlog> {
        let backlog = self.find(partition)?;
        (partition.has_lag() && partition.offset == Some(backlog.offset)).then_some(backlog)
    }
}

/// Returns the rates of about the last minute, or `None` if the samples span too little time.
pub(super) fn trend(progress: &GroupProgress) -> Option<Trend> {
    let last = progress.sums.back()?;

    // Sums from before a change of the partitions or a reset of the offsets are not comparable.
    let comparable = progress.sums.iter().rev().take_while(|sums| {
        sums.partitions == last.partitions
            && sums.committed <= last.committed
            && sums.end <= last.end
    });
    let first = comparable.last()?;
    let period_ms = last.time_ms.saturating_sub(first.time_ms);
    if period_ms < TREND_MIN_MS {
        return None;
    }

    let rate = |now: i64, then: i64| now.saturating_sub(then) as f64 * 1000.0 / period_ms as f64;
    let written_per_second = rate(last.end, first.end);
    let read_per_second = rate(last.committed, first.committed);
    Some(Trend {
        period_ms,
        written_per_second,
        read_per_second,
        lag_change_per_second: written_per_second - read_per_second,
    })
}
