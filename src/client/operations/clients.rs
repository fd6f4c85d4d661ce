//! Applications, refusals and history of a whole cluster, merged from the reports of its brokers.
//!
//! Each Ottla broker keeps statistics about its clients, and returns them as a *report*. An
//! *application* is the set of clients with the same principal and client id, apart from a trailing
//! number or UUID. A *refusal* counts how often a broker has rejected or throttled a client for the
//! same cause, and a *hint* is advice that follows from the figures of an application. The history
//! consists of *series*, each with the values of one metric at fixed time *steps*.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{self, join_all};
pub use ottla_activity::{
    Application, Cause, ClientInstance, Hint, HintKind, Metric, Query, Range, Reads, Rebalance,
    Refusal, Report, Series, SeriesName, Telemetry, Writes,
};
use ottla_activity::{GroupProgress, Subject, hints};
use ottla_base::ErrorCode;
use ottla_client::{Client, Node};
use serde::Serialize;

use crate::OperationError;

/// Client ids of the command line, the console, and the check for the metric of problems.
pub const OWN_CLIENT_IDS: [&str; 3] = ["ottla", CONSOLE_CLIENT_ID, MONITOR_CLIENT_ID];
pub const CONSOLE_CLIENT_ID: &str = "ottla-console";
pub const MONITOR_CLIENT_ID: &str = "ottla-monitor";

/// A broker that takes longer is reported as missing.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Activity of all brokers. The figures do not include the brokers in `missing`.
#[derive(Debug, Default, Serialize)]
pub struct ClusterActivity {
    /// Ordered by principal and client id.
    pub applications: Vec<ApplicationWithHints>,
    /// The latest first.
    pub refusals: Vec<BrokerRefusal>,
    /// The latest first.
    pub rebalances: Vec<Rebalance>,
    /// A group appears twice if its coordinator has just changed.
    #[serde(skip)]
    pub progress: Vec<GroupProgress>,
    /// The allowed delays in the metadata, by group id.
    #[serde(skip)]
    pub allowed_delays_ms: BTreeMap<String, i64>,
    /// Number of dead-lettered records of each share group, since the start of the brokers.
    #[serde(skip)]
    pub dead_letters: BTreeMap<String, u64>,
    /// The brokers that have responded.
    pub brokers: Vec<BrokerActivity>,
    pub missing: Vec<MissingBroker>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct ApplicationWithHints {
    #[serde(flatten)]
    pub application: Application,
    pub hints: Vec<Hint>,
}

/// A refusal, merged over the brokers on which it occurred.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct BrokerRefusal {
    #[serde(flatten)]
    pub refusal: Refusal,
    pub brokers: Vec<i32>,
}

/// The parts of a broker's report that are not merged with those of the other brokers.
#[derive(Debug, Serialize)]
pub struct BrokerActivity {
    pub broker: i32,
    /// Version of Ottla.
    pub version: String,
    /// The broker has no data from before this time.
    pub started_ms: i64,
    /// Whether the broker has omitted rows because its report was too large.
    pub is_truncated: bool,
    /// Whether the table of applications was full, so that a topic without rows may still be in
    /// use.
    pub has_overflowed: bool,
    pub series: Vec<Series>,
}

/// A broker without data.
#[derive(Debug, Serialize)]
pub struct MissingBroker {
    pub broker: i32,
    /// Why the request failed. `None` if the broker is not an Ottla broker.
    pub error: Option<String>,
}

impl ClusterActivity {
    /// Queries all running brokers concurrently. Fenced brokers are reported as missing.
    ///
    /// `filter` is called for each report before the reports are merged. A caller that uses more
    /// privileged credentials than its user must remove the rows that the user may not see; others
    /// pass `|_| {}`.
    ///
    /// # Errors
    /// Fails if the brokers cannot be listed, or if no broker returns data and one denies the
    /// permission.
    pub async fn read(
        client: &Client,
        query: &Query,
        filter: impl Fn(&mut Report) + Send,
    ) -> Result<Self, OperationError> {
        let cluster = client.current_cluster().await;
        let brokers: Vec<i32> = cluster.nodes.keys().copied().collect();

        let mut requests = Vec::new();
        for broker in &brokers {
            requests.push(client.activity(*broker, query, RESPONSE_WAIT_MAX));
        }
        let with_fenced = true;
        let (responses, registered) =
            future::join(join_all(requests), client.describe_nodes(with_fenced)).await;

        let mut missing = fenced_brokers(&registered?, &brokers);
        let mut reports = Vec::new();
        let mut denial = None;
        for (broker, response) in brokers.into_iter().zip(responses) {
            match response {
                Ok(Some(mut report)) => {
                    filter(&mut report);
                    if let Some(topic) = &query.topic {
                        report.retain_topic(topic);
                    }
                    reports.push((broker, report));
                }
                Ok(None) => missing.push(MissingBroker {
                    broker,
                    error: None,
                }),
                Err(error) => {
                    missing.push(MissingBroker {
                        broker,
                        error: Some(error.to_string()),
                    });
                    if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) {
                        denial = Some(error);
                    }
                }
            }
        }

        // A denial only fails the query if no other broker has returned data.
        if let Some(error) = denial
            && reports.is_empty()
        {
            return Err(OperationError::Client(error));
        }

        let is_for_topic = query.topic.is_some();
        let mut activity = Self::merge(reports, is_for_topic);
        activity.missing = missing;
        Ok(activity)
    }

    /// Merges the reports, each of which comes with the id of its broker. With `is_for_topic`,
    /// omits the applications that have neither writes nor reads.
    fn merge(reports: Vec<(i32, Report)>, is_for_topic: bool) -> Self {
        let mut merged = Self::default();
        let mut applications = Vec::new();
        let mut refusals = Vec::new();
        let mut now_ms = 0;

        for (broker, report) in reports {
            now_ms = report.now_ms.max(now_ms);

            applications.extend(report.applications);
            refusals.extend(report.refusals.into_iter().map(|refusal| (broker, refusal)));
            merged.rebalances.extend(report.rebalances);
            merged.progress.extend(report.progress);
            merged.allowed_delays_ms.extend(report.allowed_delays_ms);
            for (group, records) in report.dead_letters {
                let sum = merged.dead_letters.entry(group).or_default();
                *sum = sum.saturating_add(records);
            }

            merged.brokers.push(BrokerActivity {
                broker,
                version: report.version,
                started_ms: report.started_ms,
                is_truncated: report.is_truncated,
                has_overflowed: report.has_overflowed,
                series: report.series,
            });
        }

        merged
            .rebalances
            .sort_by_key(|rebalance| Reverse(rebalance.time_ms));
        merged.refusals = merge_refusals(refusals);

        for application in merge_applications(applications) {
            if is_for_topic && application.writes.is_empty() && application.reads.is_empty() {
                continue;
            }
            let hints = hints(&application, &merged.rebalances, now_ms);
            merged
                .applications
                .push(ApplicationWithHints { application, hints });
        }

        merged
    }

    /// Combines the series of all brokers that have responded. A step is unknown if it is unknown
    /// on any of them; for a group, the value of its coordinator is enough. Returns `None` if the
    /// series was not queried, and for latencies and disks, which cannot be added.
    pub fn series(&self, name: &SeriesName) -> Option<Series> {
        let subject = name.metric.subject();
        let is_of_one_broker = matches!(subject, Subject::Node | Subject::Disk);
        let can_be_combined = name.metric.is_counter() || !is_of_one_broker;
        if !can_be_combined {
            return None;
        }

        let parts: Vec<&Series> = self
            .brokers
            .iter()
            .flat_map(|broker| &broker.series)
            .filter(|series| series.name == *name)
            .collect();
        let longest = parts.iter().max_by_key(|series| series.values.len())?;

        // The series can start at different times, so their values are matched by time, not by
        // index.
        let mut combined = Series::clone(longest);
        for (step, value) in (0_i64..).zip(&mut combined.values) {
            let time_ms = longest
                .start_ms
                .saturating_add(step.saturating_mul(longest.step_ms));
            let values = parts.iter().map(|series| series.value_at(time_ms));
            *value = if subject == Subject::Group {
                // Only the coordinator has a value. The maximum avoids counting the group twice if
                // two brokers have one because the coordinator has changed.
                values.flatten().reduce(f64::max)
            } else {
                // The sum is `None` if any broker has no value for this time.
                values.sum()
            };
        }

        Some(combined)
    }
}

/// Merges the applications with the same principal and client id, and orders them by these.
fn merge_applications(applications: Vec<Application>) -> impl Iterator<Item = Application> {
    let mut merged: BTreeMap<_, Application> = BTreeMap::new();
    for application in applications {
        let key = (application.principal.clone(), application.client_id.clone());
        if let Some(existing) = merged.get_mut(&key) {
            existing.merge(application);
        } else {
            merged.insert(key, application);
        }
    }
    merged.into_values()
}

/// Merges the refusals with the same client and cause, each of which comes with its broker. The
/// latest comes first.
fn merge_refusals(refusals: Vec<(i32, Refusal)>) -> Vec<BrokerRefusal> {
    let mut by_key: BTreeMap<_, BrokerRefusal> = BTreeMap::new();
    for (broker, refusal) in refusals {
        let key = (refusal.client.clone(), refusal.cause.clone());
        if let Some(existing) = by_key.get_mut(&key) {
            existing.add(broker, &refusal);
        } else {
            let brokers = vec![broker];
            by_key.insert(key, BrokerRefusal { refusal, brokers });
        }
    }

    let mut merged: Vec<BrokerRefusal> = by_key.into_values().collect();
    merged.sort_by_key(|entry| Reverse(entry.refusal.last_ms));
    merged
}

/// Returns the registered brokers that are fenced and have not been queried. `registered` has each
/// broker and whether it is fenced.
fn fenced_brokers(registered: &[(Node, bool)], queried: &[i32]) -> Vec<MissingBroker> {
    registered
        .iter()
        .filter(|(node, is_fenced)| *is_fenced && !queried.contains(&node.id))
        .map(|(node, _)| MissingBroker {
            broker: node.id,
            error: Some("it is fenced".to_owned()),
        })
        .collect()
}

impl BrokerRefusal {
    /// Adds the occurrences of the same refusal on another broker.
    fn add(&mut self, broker: i32, other: &Refusal) {
        self.brokers.push(broker);
        self.refusal.count = self.refusal.count.saturating_add(other.count);
        self.refusal.first_ms = self.refusal.first_ms.min(other.first_ms);
        self.refusal.last_ms = self.refusal.last_ms.max(other.last_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_aligned_by_time() {
        let combined = |metric| {
            let name = SeriesName {
                metric,
                subject: Some("a".to_owned()),
            };
            let report = |start_ms, values: &[Option<f64>]| Report {
                series: vec![Series {
                    name: name.clone(),
                    start_ms,
                    step_ms: 10,
                    values: values.to_vec(),
                }],
                ..Report::default()
            };
            let reports = vec![
                (1, report(110, &[Some(10.0), None])),
                (2, report(100, &[Some(1.0), Some(2.0), Some(3.0)])),
            ];

            ClusterActivity::merge(reports, false)
                .series(&name)
                .map(|series| series.values)
        };

        assert_eq!(
            combined(Metric::TopicBytesIn),
            Some(vec![None, Some(12.0), None])
        );
        assert_eq!(
            combined(Metric::GroupLag),
            Some(vec![Some(1.0), Some(10.0), Some(3.0)])
        );
        assert_eq!(combined(Metric::NodeProduceP99Ms), None);
    }
}
