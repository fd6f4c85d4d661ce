//! The observations of Ottla's brokers about groups, as input for a *verdict*: whether a group
//! keeps up with its topics, and if not, why.
//!
//! Coordinators periodically *sample* the offsets of their groups, so the caller need not watch a
//! group over time itself. They also record *stalls*: partitions with lag whose committed offset
//! does not advance. A *hold* is a period of a stall in which an open transaction hid records.
//!
//! Brokers count fetches by *application*, which is a principal with a client id, and record each
//! delay by a quota as a *refusal*.

use std::collections::HashMap;

use ottla_activity::{
    Application, Cause, GroupProgress, Query, Rebalance, Refusal, Stall, application_id,
};
use ottla_base::TopicPartition;

use super::{
    BrokerFacts, Diagnosis, GroupView, MemberView, Offsets, PartitionView, Rebalances, Sample,
    Throttle, diagnose,
};
use crate::clients::ClusterActivity;

/// Period in which rebalances count for the verdict.
const REBALANCES_PERIOD_MS: i64 = 300_000;
/// Rebalances within this time count as one, because the members of an application start and stop
/// together.
const BURST_MS: i64 = 10_000;
/// A client counts as throttled for this long after its last delayed request.
const THROTTLED_MS: i64 = 60_000;
/// A fetch or an open transaction counts as current for this long. Brokers sample every 10 s.
const RECENT_MS: i64 = 30_000;
/// Client ids of the command line and the console. They fetch the first unread record each time
/// they describe a group, which must not be mistaken for a consumer that retries the record.
const OWN_CLIENT_IDS: [&str; 2] = ["ottla", "ottla-console"];

/// Progress, rebalances and fetches. Empty for the groups of Apache Kafka's coordinators.
#[derive(Debug, Default)]
pub struct Observations {
    progress: HashMap<String, GroupProgress>,
    /// The latest first.
    rebalances: HashMap<String, Vec<Rebalance>>,
    throttled_fetches: Vec<Refusal>,
    applications: Vec<Application>,
    /// Indexes into `applications`.
    applications_by_group: HashMap<String, Vec<usize>>,
    /// The brokers that have reported.
    brokers: Vec<i32>,
    /// Whether every broker has reported all its applications.
    has_all_fetches: bool,
}

impl From<ClusterActivity> for Observations {
    fn from(mut activity: ClusterActivity) -> Self {
        let are_reports_complete = activity
            .brokers
            .iter()
            .all(|report| !report.is_truncated && !report.has_overflowed);
        let mut observations = Self {
            brokers: activity
                .brokers
                .iter()
                .map(|report| report.broker)
                .collect(),
            has_all_fetches: activity.missing.is_empty() && are_reports_complete,
            ..Self::default()
        };

        for entry in activity.applications {
            observations.add_application(entry.application);
        }

        // After a change of the coordinator, the newer samples replace the older ones.
        activity.progress.sort_by_key(GroupProgress::sampled_ms);
        for progress in activity.progress {
            let group = progress.group.clone();
            observations.progress.insert(group, progress);
        }

        for rebalance in activity.rebalances {
            let of_group = observations.rebalances.entry(rebalance.group.clone());
            of_group.or_default().push(rebalance);
        }

        observations.throttled_fetches = activity
            .refusals
            .into_iter()
            .map(|merged| merged.refusal)
            .filter(is_throttled_fetch)
            .collect();
        observations
    }
}

impl Observations {
    /// Returns the query whose result converts to observations.
    pub fn query() -> Query {
        Query {
            applications: true,
            progress: true,
            rebalances: true,
            refusals: true,
            ..Query::default()
        }
    }

    /// Returns the latest rebalances of a group, the latest first.
    pub fn rebalances(&self, group: &str) -> &[Rebalance] {
        self.rebalances.get(group).map_or(&[], Vec::as_slice)
    }

    /// Returns the lag of the last 10 minutes, the oldest first. Only groups with members have it.
    pub fn recent_lags(&self, group: &str) -> Vec<i64> {
        match self.progress.get(group) {
            Some(progress) => progress.lags.iter().copied().collect(),
            None => Vec::new(),
        }
    }

    /// Sets `stalled_ms` of the partitions, and returns the verdict as [`diagnose`] does. Uses the
    /// samples of the coordinator if `own_samples` is empty.
    pub fn diagnose(&self, group: &mut GroupView, own_samples: &[Sample]) -> Diagnosis {
        let progress = self.progress.get(&group.group);

        // Coordinators do not sample share groups.
        let is_observed = progress.is_some()
            || (self.brokers.contains(&group.coordinator_id) && group.r#type != "share");
        let commits = progress.into_iter().flat_map(|progress| &progress.commits);
        let mut facts = BrokerFacts {
            rebalances: self.recent_rebalances(group),
            throttle: self.throttle(group),
            commits: is_observed.then(|| commits.copied().collect()),
            ..BrokerFacts::default()
        };
        self.add_fetches(group, &mut facts);
        add_stalls(progress, group, &mut facts);

        match progress {
            Some(progress) if own_samples.is_empty() => diagnose(group, &samples(progress), &facts),
            _ => diagnose(group, own_samples, &facts),
        }
    }

    fn add_application(&mut self, application: Application) {
        let index = self.applications.len();
        for group in &application.groups {
            let indexes = self.applications_by_group.entry(group.clone()).or_default();
            indexes.push(index);
        }
        self.applications.push(application);
    }

    /// Adds the fetches of the group's applications. A Fetch request names no group, so the client
    /// id must connect them.
    fn add_fetches(&self, group: &GroupView, facts: &mut BrokerFacts) {
        let Some(indexes) = self.applications_by_group.get(&group.group) else {
            return;
        };

        let applications = indexes
            .iter()
            .filter_map(|index| self.applications.get(*index));
        for application in applications {
            if !fetches_for_group(application, group) {
                continue;
            }

            // Missing fetches are evidence only if the group's application is known.
            facts.has_all_fetches = self.has_all_fetches;
            add_application_fetches(application, group.time_ms, facts);
        }
    }

    /// Counts the rebalances of the last [`REBALANCES_PERIOD_MS`]. Returns `None` if the
    /// coordinator has reported none at all.
    fn recent_rebalances(&self, group: &GroupView) -> Option<Rebalances> {
        let rebalances = self.rebalances(&group.group);
        let latest = rebalances.first()?;

        // Each burst is represented by the age of its latest rebalance, which comes first.
        let mut burst_ages_ms: Vec<i64> = Vec::new();
        for rebalance in rebalances {
            let age_ms = group.time_ms.saturating_sub(rebalance.time_ms);
            let is_same_burst = burst_ages_ms
                .last()
                .is_some_and(|burst_age_ms| age_ms.saturating_sub(*burst_age_ms) < BURST_MS);
            if age_ms <= REBALANCES_PERIOD_MS && !is_same_burst {
                burst_ages_ms.push(age_ms);
            }
        }

        Some(Rebalances {
            count: burst_ages_ms.len(),
            period_ms: REBALANCES_PERIOD_MS,
            last_reason: Some(latest.reason.clone()),
        })
    }

    /// Returns the throttle of a member whose fetches a quota has recently delayed.
    fn throttle(&self, group: &GroupView) -> Option<Throttle> {
        let refusal = self
            .throttled_fetches
            .iter()
            .filter(|refusal| group.time_ms.saturating_sub(refusal.last_ms) <= THROTTLED_MS)
            .find(|refusal| {
                group
                    .members
                    .iter()
                    .any(|member| is_refusal_of_member(refusal, member))
            })?;

        let principal = refusal.client.principal.as_ref()?;
        let client_id = refusal.client.client_id.as_ref()?;
        Some(Throttle {
            entity: format!("{principal} with client id {client_id}"),
        })
    }
}

/// Returns whether the fetches of an application that has used the group can be attributed to it.
fn fetches_for_group(application: &Application, group: &GroupView) -> bool {
    let Some(client_id) = &application.client_id else {
        return false;
    };
    // The fetches of a shared client id, such as `rdkafka`, may belong to another group.
    if application.groups.len() != 1 {
        return false;
    }

    // Without members, there are no client ids to compare. The fetches still count, because a
    // consumer that keeps crashing on a record leaves its group empty.
    let has_client_id = |member: &MemberView| application_id(&member.client_id) == client_id;
    group.members.is_empty() || group.members.iter().any(has_client_id)
}

/// Adds the recent fetches and the repeated fetches of one application.
fn add_application_fetches(application: &Application, now_ms: i64, facts: &mut BrokerFacts) {
    let client_id = application.client_id.as_deref();
    let is_own_client = client_id.is_some_and(|id| OWN_CLIENT_IDS.contains(&id));

    for reads in &application.reads {
        let Some(topic) = &reads.topic else { continue };

        let is_recent = now_ms.saturating_sub(reads.last_seen_ms) <= RECENT_MS;
        if is_recent && let Some(lag) = reads.lag_max {
            let lag_max = facts.fetch_lags.entry(topic.clone()).or_default();
            *lag_max = lag.max(*lag_max);
        }

        if !is_own_client {
            for refetch in &reads.refetches {
                let partition = TopicPartition::new(topic.as_str(), refetch.partition);
                facts.refetches.insert(partition, *refetch);
            }
        }
    }
}

/// Sets `stalled_ms` of the partitions, and adds those that a transaction has recently held back to
/// `facts`.
fn add_stalls(progress: Option<&GroupProgress>, group: &mut GroupView, facts: &mut BrokerFacts) {
    let stalls: HashMap<(&str, i32), &Stall> = progress
        .into_iter()
        .flat_map(|progress| &progress.stalls)
        .map(|stall| ((stall.topic.as_str(), stall.partition), stall))
        .collect();

    for partition in &mut group.partitions {
        let key = (partition.topic.as_str(), partition.partition);
        let Some(stall) = stalls.get(&key).copied() else {
            partition.stalled_ms = None;
            continue;
        };
        let mut duration_ms = stalled_ms(stall, partition, group.time_ms);

        // While a transaction was open, the consumer could not read the record. After the end of
        // the transaction, only the time since then counts as a stall of the consumer.
        if let Some(hold_end_ms) = last_hold_end_ms(stall, partition) {
            let readable_ms = group.time_ms.saturating_sub(hold_end_ms);
            duration_ms = duration_ms.map(|duration_ms| duration_ms.min(readable_ms));
            if readable_ms <= RECENT_MS {
                facts.held.insert(partition.name());
            }
        }
        partition.stalled_ms = duration_ms;
    }
}

fn is_throttled_fetch(refusal: &Refusal) -> bool {
    matches!(&refusal.cause, Cause::Quota { api } if api == "Fetch" || api == "ShareFetch")
}

/// Returns whether the refused client has the client id and the host of a member.
fn is_refusal_of_member(refusal: &Refusal, member: &MemberView) -> bool {
    refusal.client.client_id.as_deref() == Some(application_id(&member.client_id))
        && member.host.parse() == Ok(refusal.client.host)
}

/// Returns for how long a partition has had unread records without commit progress. Returns `None`
/// if the stall that the coordinator has observed is over.
fn stalled_ms(stall: &Stall, partition: &PartitionView, now_ms: i64) -> Option<i64> {
    // The stall has the committed offset and the high watermark of the time at which it began.
    let has_committed_since = partition.offset != Some(stall.offset);
    if has_committed_since || !partition.has_lag() {
        return None;
    }
    let duration_ms = now_ms.saturating_sub(stall.since_ms);

    // If the log has not been read, a single offset of lag may be a transaction marker.
    let Some(first_unread) = partition.first_unread else {
        let initial_lag = stall.end.saturating_sub(stall.offset);
        return (initial_lag > 1).then_some(duration_ms);
    };
    if first_unread < stall.end {
        return Some(duration_ms);
    }

    // The first unread record was written after the stall began. Until then, the group had only
    // transaction markers and aborted records to read, so it has been stalled for at most the age
    // of the record.
    let record_age_ms = partition.time_lag_ms?;
    Some(duration_ms.min(record_age_ms))
}

/// Returns the last time at which a transaction has held back the first unread record. Returns
/// `None` if none has, if one still does, or if the stall is over.
fn last_hold_end_ms(stall: &Stall, partition: &PartitionView) -> Option<i64> {
    if partition.open_transaction.is_some() || partition.offset != Some(stall.offset) {
        return None;
    }

    // If the log has not been read, the entry at the committed offset may be a transaction marker.
    // A transaction that starts just after it then also counts.
    let first_unread = partition
        .first_unread
        .unwrap_or(stall.offset.saturating_add(1));
    stall
        .holds
        .iter()
        .filter(|hold| hold.offset <= first_unread)
        .map(|hold| hold.until_ms)
        .max()
}

/// Converts the samples of the coordinator, which have only sums over the partitions.
fn samples(progress: &GroupProgress) -> Vec<Sample> {
    let samples = progress.sums.iter().map(|sums| Sample {
        time_ms: sums.time_ms,
        sums: Offsets {
            committed: sums.committed,
            end: sums.end,
        },
        partition_count: sums.partitions,
        ..Sample::default()
    });
    samples.collect()
}

#[cfg(test)]
mod tests {
    use ottla_activity::{Position, Progress, RefusedClient};

    use super::*;
    use crate::clients::BrokerRefusal;

    const NOW_MS: i64 = 1_000_000;

    /// Returns the verdict of a group that is stuck at offset 5 of one partition since `since_s`,
    /// and current in another.
    fn verdict(since_s: i64, mut activity: ClusterActivity) -> String {
        let positions = |time_s: i64| {
            [(0, 5, 50), (1, time_s, time_s)].map(|(partition, offset, end)| Position {
                topic: "t",
                partition,
                offset,
                end,
                stable: None,
            })
        };

        let mut progress = Progress::default();
        for time_s in (since_s..NOW_MS / 1000).step_by(10) {
            progress.record("g", &positions(time_s), time_s * 1000);
        }
        activity.progress = progress.latest(None);

        let partitions = positions(NOW_MS / 1000).map(|position| PartitionView {
            topic: "t".to_owned(),
            partition: position.partition,
            offset: Some(position.offset),
            end: Some(position.end),
            lag: Some(position.end - position.offset),
            ..PartitionView::default()
        });

        let mut group = GroupView {
            group: "g".to_owned(),
            state: "Stable",
            time_ms: NOW_MS,
            members: vec![MemberView {
                client_id: "billing-7".to_owned(),
                host: "10.0.0.1".to_owned(),
                ..MemberView::default()
            }],
            partitions: partitions.into(),
            ..GroupView::default()
        };

        Observations::from(activity)
            .diagnose(&mut group, &[])
            .explanation
    }

    const STUCK: &str = "The group has been at offset 5 of t-0 for at least 10 min.";

    #[test]
    fn one_stuck_partition_is_found_although_the_sums_advance() {
        assert_eq!(verdict(400, ClusterActivity::default()), STUCK);
        assert!(!verdict(960, ClusterActivity::default()).contains("offset 5"));
    }

    #[test]
    fn members_that_start_together_cause_one_rebalance() {
        let with = |ages_s: [i64; 3]| {
            let rebalances = ages_s.map(|age_s| Rebalance {
                group: "g".to_owned(),
                time_ms: NOW_MS - age_s * 1000,
                reason: "a member has joined".to_owned(),
            });
            let activity = ClusterActivity {
                rebalances: rebalances.into(),
                ..ClusterActivity::default()
            };
            verdict(400, activity)
        };

        assert_eq!(with([100, 101, 103]), STUCK);
        assert_eq!(with([10, 100, 400]), STUCK);
        assert!(with([10, 100, 200]).starts_with("The group has had 3 rebalances in 5 min"));
    }

    #[test]
    fn only_a_recent_throttle_of_a_member_counts() {
        let with = |client_id: &str, age_s: i64| {
            let refusal = Refusal {
                client: RefusedClient {
                    host: [10, 0, 0, 1].into(),
                    listener: String::new(),
                    principal: Some("User:a".to_owned()),
                    client_id: Some(client_id.to_owned()),
                },
                cause: Cause::Quota {
                    api: "Fetch".to_owned(),
                },
                count: 1,
                first_ms: 0,
                last_ms: NOW_MS - age_s * 1000,
            };
            let refusals = vec![BrokerRefusal {
                refusal,
                brokers: vec![1],
            }];
            let activity = ClusterActivity {
                refusals,
                ..ClusterActivity::default()
            };
            verdict(400, activity)
        };

        assert!(
            with("billing", 5)
                .starts_with("The quota for fetches of User:a with client id billing throttles")
        );
        assert_eq!(with("billing", 500), STUCK);
        assert_eq!(with("bill", 5), STUCK);
    }
}
