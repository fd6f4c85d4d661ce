//! The report on a canary: its replicas, its time in the ISRs, the clients that it has refused, and
//! its resource usage beside that of the other brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_activity::{Cause, Query, Refusal};
use ottla_client::{Client, Topic, count};
use serde::Serialize;

use super::usage::{self, Usage};
use super::{RESPONSE_WAIT_MAX, not_ottla};
use crate::groups::duration_text;
use crate::replica_comparison::{self, Comparison};
use crate::{OperationError, lookup};

/// Selects the checks of a [`Report`].
pub struct Options {
    pub canary: i32,
    /// How far back ISR removals and refusals count. `None` stands for the start of the canary.
    pub period: Option<Duration>,
    /// The topics whose replicas are compared. An empty list selects all, and `None` none.
    pub compared_topics: Option<Vec<String>>,
    /// URLs of the Prometheus metrics, by broker id.
    pub metrics: BTreeMap<i32, String>,
    /// Time between the two readings of the metrics.
    pub measurement: Duration,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub broker: i32,
    /// Version of Ottla.
    pub version: String,
    pub uptime_ms: i64,
    pub replicas: usize,
    pub leaders: usize,
    /// The partitions whose replica on the canary is not in the ISR now.
    pub out_of_sync: Vec<String>,
    /// How often a replica of the canary was removed from an ISR since its start.
    pub isr_removals: u64,
    /// `None` if the comparison was not selected.
    pub comparison: Option<Comparison>,
    /// The refusals of the canary within the period, without those of quotas. The latest first.
    pub refusals: Vec<Refusal>,
    pub usage: Vec<Usage>,
    /// Everything that was not compared, with the reason.
    pub not_compared: Vec<String>,
    /// The reasons not to go on to the next stage. Empty if the canary has passed.
    pub problems: Vec<String>,
}

impl Report {
    /// Runs the checks. Fails if the canary does not respond.
    ///
    /// Requires Describe on the cluster, and Read and DescribeConfigs on the compared topics.
    pub async fn read(client: &Client, options: &Options) -> Result<Self, OperationError> {
        let canary = options.canary;
        let cluster = client.current_cluster().await;
        lookup::check_broker(&cluster, canary)?;

        let query = Query {
            refusals: true,
            ..Query::default()
        };
        let activity = client.activity(canary, &query, RESPONSE_WAIT_MAX).await?;
        let activity = activity.ok_or_else(|| not_ottla(canary))?;
        let topics = topics_on(canary, client.all_topics().await?);

        let mut report = Self::of_replicas(canary, &topics);
        report.add_activity(activity, options.period);

        // The measurement comes first, because the comparison is traffic too.
        let brokers = cluster.nodes.keys().copied();
        report.add_usage(brokers, options).await;
        report.add_comparison(client, topics, options).await?;
        Ok(report)
    }

    fn of_replicas(canary: i32, topics: &[Topic]) -> Self {
        let partitions = || topics.iter().flat_map(Topic::named_partitions);
        let replicas = partitions().count();
        let leaders = partitions().filter(|(_, state)| state.leader == Some(canary));
        let out_of_sync: Vec<String> = partitions()
            .filter(|(_, state)| !state.isr.contains(&canary))
            .map(|(name, _)| name.to_string())
            .collect();

        let mut problems = Vec::new();
        if replicas == 0 {
            problems.push("the canary has no replica, so nothing has been tried".to_owned());
        }
        if let Some(example) = out_of_sync.first() {
            let partitions = count(out_of_sync.len(), "partition");
            problems.push(format!(
                "the canary is not in the ISR of {partitions}, such as {example}"
            ));
        }

        // After a restart, the controller returns the leaderships only within minutes.
        let mut not_compared = Vec::new();
        let unled = partitions().filter(|(_, state)| {
            state.replicas.first() == Some(&canary) && state.leader != Some(canary)
        });
        if let unled @ 1.. = unled.count() {
            not_compared.push(format!(
                "{} that it should lead, but does not. Run 'ottla topic elect-leaders'",
                count(unled, "partition")
            ));
        }

        Self {
            broker: canary,
            version: String::new(),
            uptime_ms: 0,
            replicas,
            leaders: leaders.count(),
            out_of_sync,
            isr_removals: 0,
            comparison: None,
            refusals: Vec::new(),
            usage: Vec::new(),
            not_compared,
            problems,
        }
    }

    /// Adds the events that the canary has recorded. All times are by its clock.
    fn add_activity(&mut self, activity: ottla_activity::Report, period: Option<Duration>) {
        let age_ms = |time_ms: i64| activity.now_ms.saturating_sub(time_ms);
        let period_ms = period.map(|period| i64::try_from(period.as_millis()).unwrap_or(i64::MAX));
        let is_recent = |time_ms| period_ms.is_none_or(|period_ms| age_ms(time_ms) < period_ms);

        self.version = activity.version;
        self.uptime_ms = age_ms(activity.started_ms);
        self.isr_removals = activity.isr_removals;

        // The events are only in memory, so a crash must not look like a quiet period.
        let uptime = duration_text(self.uptime_ms);
        if activity.has_crashed && is_recent(activity.started_ms) {
            self.problems.push(format!(
                "the canary has crashed, and was restarted {uptime} ago"
            ));
        } else if period.is_some() && is_recent(activity.started_ms) {
            self.problems.push(format!(
                "the canary was started only {uptime} ago, and has no data from before"
            ));
        } else if period.is_none() {
            self.not_compared.push(format!(
                "the ISRs and the refusals before its start, {uptime} ago"
            ));
        }

        if let Some(last_ms) = activity.last_isr_removal_ms.filter(|ms| is_recent(*ms)) {
            self.problems.push(format!(
                "the canary was removed from an ISR {} ago",
                duration_text(age_ms(last_ms))
            ));
        }

        self.refusals = activity.refusals;
        self.refusals.retain(|refusal| {
            is_recent(refusal.last_ms) && !matches!(refusal.cause, Cause::Quota { .. })
        });
        if !self.refusals.is_empty() {
            let refusals = count(self.refusals.len(), "refusal");
            self.problems
                .push(format!("the canary lists {refusals} of clients"));
        }
    }

    async fn add_usage(&mut self, brokers: impl Iterator<Item = i32>, options: &Options) {
        let without_url: Vec<i32> = brokers
            .filter(|id| !options.metrics.contains_key(id))
            .collect();
        if !without_url.is_empty() {
            self.not_compared.push(format!(
                "the metrics of brokers {}: their addresses were not given",
                ottla_client::join(without_url, ",")
            ));
        }

        for (broker, result) in usage::measure(&options.metrics, options.measurement).await {
            let gap = match result {
                Ok(usage) => {
                    let gap = usage.describe_missing();
                    self.usage.push(usage);
                    gap
                }
                Err(reason) => Some(reason),
            };
            self.not_compared
                .extend(gap.map(|gap| format!("the metrics of broker {broker}: {gap}")));
        }
    }

    async fn add_comparison(
        &mut self,
        client: &Client,
        mut topics: Vec<Topic>,
        options: &Options,
    ) -> Result<(), OperationError> {
        let Some(selected) = &options.compared_topics else {
            let skipped = "the records: the comparison was skipped";
            self.not_compared.push(skipped.to_owned());
            return Ok(());
        };

        if !selected.is_empty() {
            let is_hosted = |name: &&String| topics.iter().any(|topic| topic.name == **name);
            if let Some(name) = selected.iter().find(|name| !is_hosted(name)) {
                let message = format!("broker {} has no replica of {name}", self.broker);
                return Err(OperationError::Invalid(message));
            }

            let others = topics.extract_if(.., |topic| !selected.contains(&topic.name));
            let others = others.count();
            if others > 0 {
                let others = count(others, "other topic");
                self.not_compared.push(format!("the records of {others}"));
            }
        }

        let comparison = replica_comparison::compare(client, &topics).await?;
        let selected_replicas: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        if comparison.partitions < selected_replicas {
            let single = count(selected_replicas - comparison.partitions, "partition");
            self.not_compared
                .push(format!("the records of {single} without another replica"));
        }

        if !comparison.differences.is_empty() {
            let differences = count(comparison.differences.len(), "difference");
            self.problems
                .push(format!("the replicas have {differences}"));
        }
        if !comparison.unchecked.is_empty() {
            self.problems
                .push("some replicas could not be compared".to_owned());
            self.not_compared.extend_from_slice(&comparison.unchecked);
        }

        self.comparison = Some(comparison);
        Ok(())
    }
}

/// Restricts the topics to the partitions with a replica on `broker`.
fn topics_on(broker: i32, mut topics: Vec<Topic>) -> Vec<Topic> {
    for topic in &mut topics {
        topic
            .partitions
            .retain(|partition| partition.replicas.contains(&broker));
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    topics
}
