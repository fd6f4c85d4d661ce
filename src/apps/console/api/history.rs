//! Time series of the last hour or day, from the history of all brokers.
//!
//! Each broker samples its own metrics and keeps their history. A series has one value for each
//! *step*, a fixed interval that depends on the requested range. The *subject* of a metric is the
//! topic, group or log directory that it measures. An *omission* tells the user which part of a
//! response is missing and why, so that one failure does not fail the whole request.

use ottla_activity::{Metric, Query, Range, SAMPLE_INTERVAL_MS, Series, SeriesName, Subject};
use ottla_api::authorizer::Operation::Describe;
use ottla_api::authorizer::Resource;
use ottla_client_operations::clients::ClusterActivity;
use ottla_security::acls::CLUSTER;
use serde::de::value::{Error as ValueError, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::router::{Access, Call, Omission, Route};

/// Maximum number of metrics in one request.
const METRICS_MAX: usize = 8;
/// Number of steps in a day, the longer of the two ranges.
const STEPS_MAX: i64 = 720;

/// Time that the brokers get to sample a step after its end.
const SAMPLE_DELAY_MS: i64 = SAMPLE_INTERVAL_MS / 5;

pub fn routes() -> Vec<Route> {
    let access = Access::requires(Describe, Resource::Cluster, |_| CLUSTER)
        .and(Access::filtered_by(Describe, Resource::Topic))
        .and(Access::filtered_by(Describe, Resource::Group));
    let summary = "Return time series of the cluster, a topic or a group";
    vec![Route::get("history", summary, access, history)]
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct HistoryQuery {
    /// Names of metrics, separated by commas.
    metrics: String,
    /// The topic or group.
    subject: Option<String>,
    broker: Option<i32>,
    #[serde(default)]
    range: Range,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct History {
    /// Start of each step.
    times_ms: Vec<i64>,
    step_ms: i64,
    series: Vec<Line>,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "HistoryLine"))]
struct Line {
    metric: Metric,
    /// `None` for the combination of all brokers.
    broker: Option<i32>,
    directory: Option<String>,
    values: Vec<Option<f64>>,
}

async fn history(call: Call, query: HistoryQuery) -> Result<History, Error> {
    let activity_query = Query {
        series: series_names(&call, &query)?,
        range: query.range,
        ..Query::default()
    };
    let (mut activity, mut omissions) = call
        .activity(&call.client().await?, &activity_query)
        .await?;

    if let Some(id) = query.broker {
        activity.brokers.retain(|broker| broker.broker == id);
        omissions.retain(|omission| omission.broker == Some(id));
    }
    let all_series: Vec<_> = activity_query
        .series
        .iter()
        .flat_map(|name| combined_or_by_broker(&activity, name))
        .collect();

    let step_ms = query.range.step_ms();
    let oldest_ms = all_series.iter().map(|(_, series)| series.start_ms).min();
    let times_ms = step_times(oldest_ms, call.ctx.node.clock.now_ms(), step_ms);

    let lines = all_series
        .into_iter()
        .map(|(broker, series)| Line::new(broker, series, &times_ms, step_ms))
        .collect();
    Ok(History {
        times_ms,
        step_ms,
        series: lines,
        omissions,
    })
}

impl Line {
    /// Reads a series at the given times, in the unit that the page shows.
    fn new(broker: Option<i32>, mut series: Series, times_ms: &[i64], step_ms: i64) -> Self {
        let metric = series.name.metric;

        // These metrics are sums of offsets. The page shows how fast they grow.
        if matches!(
            metric,
            Metric::GroupCommittedOffsets | Metric::GroupEndOffsets
        ) {
            series.values = rates(&series);
        }

        let divisor = unit_divisor(metric, step_ms);
        let values = times_ms
            .iter()
            .map(|time_ms| Some(series.value_at(*time_ms)? / divisor))
            .collect();

        let directory = match metric.subject() {
            Subject::Disk => series.name.subject,
            Subject::Node | Subject::Topic | Subject::Group => None,
        };
        Self {
            metric,
            broker,
            directory,
            values,
        }
    }
}

/// Returns the number by which the values of a metric are divided for the page.
fn unit_divisor(metric: Metric, step_ms: i64) -> f64 {
    match metric {
        // Rebalances are rare events, so they remain a count per step.
        Metric::GroupRebalances => 1.0,
        // Other counters become rates per second.
        _ if metric.is_counter() => step_ms as f64 / 1000.0,
        _ => 1.0,
    }
}

/// Returns the start of each step of the response. `oldest_ms` is the time of the oldest sample, if
/// there is one.
fn step_times(oldest_ms: Option<i64>, now_ms: i64, step_ms: i64) -> Vec<i64> {
    let Some(oldest_ms) = oldest_ms else {
        return Vec::new();
    };

    // The lines end with the latest step that all brokers have sampled completely. A later one
    // would look like a drop in traffic.
    let end_step = (now_ms - SAMPLE_DELAY_MS) / step_ms;
    // They start with the oldest sample, so that a new cluster has no long empty stretch.
    let start_step = (oldest_ms / step_ms).max(end_step - STEPS_MAX);

    (start_step..end_step).map(|step| step * step_ms).collect()
}

/// Parses the metrics, and checks the permission on their subject.
fn series_names(call: &Call, query: &HistoryQuery) -> Result<Vec<SeriesName>, Error> {
    let mut names = Vec::new();
    for text in query.metrics.split(',') {
        if names.len() == METRICS_MAX {
            return Err(Error::invalid(format!(
                "Request at most {METRICS_MAX} metrics."
            )));
        }

        names.push(series_name(call, text, query.subject.as_deref())?);
    }

    Ok(names)
}

/// Parses one metric. A metric of a topic or group needs a subject that the user may describe; the
/// others ignore the subject.
fn series_name(call: &Call, text: &str, subject: Option<&str>) -> Result<SeriesName, Error> {
    let metric = Metric::deserialize(StrDeserializer::<ValueError>::new(text))
        .map_err(|_| Error::invalid(format!("There is no metric {text}.")))?;

    let resource = match metric.subject() {
        Subject::Topic => Resource::Topic,
        Subject::Group => Resource::Group,
        Subject::Node | Subject::Disk => {
            return Ok(SeriesName {
                metric,
                subject: None,
            });
        }
    };
    let Some(subject) = subject else {
        return Err(Error::invalid(format!(
            "The metric {text} needs a subject."
        )));
    };
    call.require(Describe, resource, subject)?;

    Ok(SeriesName {
        metric,
        subject: Some(subject.to_owned()),
    })
}

/// Returns one series for the cluster, without a broker id. Latencies and disks cannot be added, so
/// for them it returns the series of each broker with its id.
fn combined_or_by_broker(
    activity: &ClusterActivity,
    name: &SeriesName,
) -> Vec<(Option<i32>, Series)> {
    if let Some(combined) = activity.series(name) {
        return vec![(None, combined)];
    }

    let mut by_broker = Vec::new();
    for broker in &activity.brokers {
        for series in &broker.series {
            if series.name.metric == name.metric {
                by_broker.push((Some(broker.broker), series.clone()));
            }
        }
    }
    by_broker
}

/// Returns the growth per second of a sum of offsets since its previous sample. A reset to earlier
/// offsets has no rate.
fn rates(sums: &Series) -> Vec<Option<f64>> {
    let mut rates = vec![None; sums.values.len()];
    let mut previous: Option<(usize, f64)> = None;

    for (step, sum) in sums.values.iter().enumerate() {
        let Some(sum) = *sum else {
            continue;
        };

        if let Some((previous_step, previous_sum)) = previous
            && sum >= previous_sum
        {
            let seconds = (step - previous_step) as f64 * sums.step_ms as f64 / 1000.0;
            rates[step] = Some((sum - previous_sum) / seconds);
        }
        previous = Some((step, sum));
    }

    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_span_missing_samples_and_omit_resets() {
        let sums = Series {
            name: SeriesName {
                metric: Metric::GroupCommittedOffsets,
                subject: None,
            },
            start_ms: 0,
            step_ms: 10_000,
            values: vec![
                Some(100.0),
                Some(150.0),
                None,
                Some(190.0),
                Some(0.0),
                Some(0.0),
            ],
        };

        assert_eq!(
            rates(&sums),
            [None, Some(5.0), None, Some(2.0), None, Some(0.0)]
        );
    }
}
