//! Traffic, errors, latency, CPU time and memory of brokers, from two readings of their Prometheus
//! metrics.
//!
//! The rules of the JMX exporter decide on the names of Apache Kafka's metrics. The common rule
//! sets differ only in case and in suffixes, which `Sample::parse` removes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use ottla_config::sasl::oauth::WebLocation;
use ottla_peers::http_client::HttpClient;
use serde::Serialize;
use tokio::time::{Instant, sleep};

/// A broker with many partitions has tens of megabytes of metrics.
const PAGE_BYTES_MAX: usize = 256 << 20;
/// The JMX exporter needs many seconds for such a broker.
const RESPONSE_MS_MAX: u64 = 60_000;

/// The figures of one broker. A field is `None` if the broker lacks the metric.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    pub broker: i32,
    pub produced_bytes_per_s: Option<f64>,
    pub consumed_bytes_per_s: Option<f64>,
    /// From leaders and to followers.
    pub replicated_bytes_per_s: Option<f64>,
    /// Number of each error code in the responses.
    pub errors: Option<BTreeMap<String, u64>>,
    /// The broker calculates it over its last minutes.
    pub produce_p99_ms: Option<f64>,
    /// 100 is one core.
    pub cpu_percent: Option<f64>,
    /// CPU time for each MiB that is produced, consumed or replicated.
    pub cpu_ms_per_mib: Option<f64>,
    pub resident_bytes: Option<f64>,
}

/// Reads each URL twice, `duration` apart. The error of a broker is a sentence for the user.
pub(super) async fn measure(
    urls: &BTreeMap<i32, String>,
    duration: Duration,
) -> Vec<(i32, Result<Usage, String>)> {
    let measurements = urls.iter().map(|(broker, url)| async move {
        let result = if urls.values().filter(|other| *other == url).count() > 1 {
            Err("another broker has the same address for its metrics".to_owned())
        } else {
            measure_one(*broker, url, duration).await
        };
        (*broker, result)
    });
    join_all(measurements).await
}

async fn measure_one(broker: i32, url: &str, duration: Duration) -> Result<Usage, String> {
    let location = WebLocation {
        url: url.to_owned(),
        tls: None,
        connect_ms_max: None,
        read_ms_max: Some(RESPONSE_MS_MAX),
    };
    let http = HttpClient::open("metrics", location).map_err(|error| error.problem)?;

    let first = Reading::fetch(&http).await?;
    let start = Instant::now();
    sleep(duration).await;
    let last = Reading::fetch(&http).await?;

    if last.start_time_s != first.start_time_s {
        return Err("the broker has restarted during the measurement".to_owned());
    }
    Ok(Usage::between(broker, &first, &last, start.elapsed()))
}

impl Usage {
    fn between(broker: i32, first: &Reading, last: &Reading, elapsed: Duration) -> Self {
        // Apache Kafka creates some counters at their first event.
        let rate = |value: fn(&Reading) -> Option<f64>| {
            Some((value(last)? - value(first).unwrap_or(0.0)) / elapsed.as_secs_f64())
        };
        let produced = rate(|reading| reading.produced_bytes);
        let consumed = rate(|reading| reading.consumed_bytes);
        let replicated = rate(|reading| reading.replicated_bytes);
        let cpu_share = rate(|reading| reading.cpu_s);

        let mib_per_s = [produced, consumed, replicated]
            .into_iter()
            .sum::<Option<f64>>()
            .map(|bytes_per_s| bytes_per_s / f64::from(1 << 20))
            .filter(|mib_per_s| *mib_per_s > 0.0);

        Self {
            broker,
            produced_bytes_per_s: produced,
            consumed_bytes_per_s: consumed,
            replicated_bytes_per_s: replicated,
            errors: last.errors_since(first),
            produce_p99_ms: last.produce_p99_ms,
            cpu_percent: cpu_share.map(|share| 100.0 * share),
            cpu_ms_per_mib: cpu_share
                .zip(mib_per_s)
                .map(|(share, mib_per_s)| 1000.0 * share / mib_per_s),
            resident_bytes: last.resident_bytes,
        }
    }

    /// Names the figures without a metric, if there are any.
    pub(super) fn describe_missing(&self) -> Option<String> {
        // A broker that has received no record has no latency.
        let has_producers = self.produced_bytes_per_s != Some(0.0);
        let figures = [
            ("client traffic", self.produced_bytes_per_s.is_none()),
            ("replication", self.replicated_bytes_per_s.is_none()),
            ("errors", self.errors.is_none()),
            ("latency", self.produce_p99_ms.is_none() && has_producers),
            ("CPU time", self.cpu_percent.is_none()),
            ("memory", self.resident_bytes.is_none()),
        ];

        let missing: Vec<&str> = figures
            .into_iter()
            .filter_map(|(name, is_missing)| is_missing.then_some(name))
            .collect();
        (!missing.is_empty()).then(|| format!("it has none for {}", missing.join(", ")))
    }
}

/// The values of one page of metrics. The counters are totals since the start of the broker.
#[derive(Debug, Default)]
struct Reading {
    produced_bytes: Option<f64>,
    consumed_bytes: Option<f64>,
    replicated_bytes: Option<f64>,
    errors: Option<BTreeMap<String, f64>>,
    produce_p99_ms: Option<f64>,
    cpu_s: Option<f64>,
    resident_bytes: Option<f64>,
    start_time_s: Option<f64>,
}

impl Reading {
    async fn fetch(http: &HttpClient) -> Result<Self, String> {
        match http.get_up_to(PAGE_BYTES_MAX).await {
            Ok(page) => Ok(Self::parse(&String::from_utf8_lossy(&page))),
            Err(error) => Err(format!("failed to read {}: {error}", http.shown_url())),
        }
    }

    fn parse(page: &str) -> Self {
        let mut reading = Self::default();
        let mut is_other_process = false;
        for sample in page.lines().filter_map(Sample::parse) {
            is_other_process |= sample.is_of_standalone_exporter();
            reading.add(&sample);
        }

        // An exporter that is not an agent of the broker reports its own process.
        if is_other_process {
            reading.cpu_s = None;
            reading.resident_bytes = None;
        }
        // Ottla has no series of errors before the first one.
        if page.contains("\nottla_build_info") {
            reading.errors.get_or_insert_default();
        }
        reading
    }

    fn add(&mut self, sample: &Sample<'_>) {
        let value = sample.value;
        let is_total = sample.label("topic").is_none_or(str::is_empty);

        match sample.name.as_str() {
            "process_cpu_seconds" => self.cpu_s = Some(value),
            "process_resident_memory_bytes" => self.resident_bytes = Some(value),
            "process_start_time_seconds" => self.start_time_s = Some(value),

            "kafka_server_brokertopicmetrics_bytesin" if is_total => {
                self.produced_bytes = Some(value);
            }
            "kafka_server_brokertopicmetrics_bytesout" if is_total => {
                self.consumed_bytes = Some(value);
            }
            "kafka_server_brokertopicmetrics_replicationbytesin"
            | "kafka_server_brokertopicmetrics_replicationbytesout"
                if is_total =>
            {
                *self.replicated_bytes.get_or_insert_default() += value;
            }

            "kafka_network_requestmetrics_errors" => {
                let errors = self.errors.get_or_insert_default();
                if let Some(error) = sample.label("error").filter(|error| *error != "NONE") {
                    *errors.entry(error.to_owned()).or_default() += value;
                }
            }
            "kafka_network_requestmetrics_totaltimems"
                if sample.label("request") == Some("Produce")
                    && sample.label("quantile") == Some("0.99") =>
            {
                self.produce_p99_ms = Some(value);
            }
            _ => {}
        }
    }

    fn errors_since(&self, earlier: &Self) -> Option<BTreeMap<String, u64>> {
        let mut increases = BTreeMap::new();
        for (error, total) in self.errors.as_ref()? {
            let before = earlier.errors.as_ref().and_then(|errors| errors.get(error));
            let increase = total - before.unwrap_or(&0.0);
            if increase > 0.0 {
                increases.insert(error.clone(), increase as u64);
            }
        }
        Some(increases)
    }
}

/// A line of Prometheus' text format, such as `name{label="text"} 1.5`.
struct Sample<'a> {
    /// In lower case, and without the suffixes that depend on the rules.
    name: String,
    labels: &'a str,
    value: f64,
}

impl<'a> Sample<'a> {
    /// Returns `None` for comments, invalid lines and values that are not finite.
    fn parse(line: &'a str) -> Option<Self> {
        let (name, labels, rest) = match line.split_once('{') {
            Some((name, rest)) => {
                let (labels, rest) = rest.rsplit_once('}')?;
                (name, labels, rest)
            }
            None => line.split_once(' ').map(|(name, rest)| (name, "", rest))?,
        };
        let value: f64 = rest.split_whitespace().next()?.parse().ok()?;

        let name = name.to_ascii_lowercase();
        let name = ["_total", "_count", "persec"]
            .iter()
            .fold(name.as_str(), |name, suffix| name.trim_end_matches(suffix));

        value.is_finite().then(|| Self {
            name: name.to_owned(),
            labels,
            value,
        })
    }

    /// Returns the value of a label. The labels that are read here contain no commas.
    fn label(&self, name: &str) -> Option<&'a str> {
        self.labels.split(',').find_map(|label| {
            let value = label.trim().strip_prefix(name)?.strip_prefix("=\"")?;
            value.strip_suffix('"')
        })
    }

    fn is_of_standalone_exporter(&self) -> bool {
        let program = self.label("name").unwrap_or_default();
        self.name == "jmx_exporter_build_info"
            && (program.ends_with("httpserver") || program.ends_with("standalone"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(first: &str, last: &str) -> Usage {
        let elapsed = Duration::from_secs(2);
        Usage::between(1, &Reading::parse(first), &Reading::parse(last), elapsed)
    }

    #[test]
    fn the_figures_are_differences_of_the_totals() {
        let first = r#"
process_cpu_seconds_total 10.0
kafka_server_brokertopicmetrics_bytesin_total 1048576
kafka_network_requestmetrics_errors_total{request="Fetch",error="FENCED_LEADER_EPOCH",} 3.0
"#;
        let last = r#"
# HELP process_cpu_seconds_total 1
process_cpu_seconds_total 10.5
process_resident_memory_bytes 1.5E8
kafka_server_brokertopicmetrics_bytesin_total 3145728
kafka_server_brokertopicmetrics_bytesin_total{topic="t",} 7
kafka_server_brokertopicmetrics_bytesout_total 0
kafka_server_brokertopicmetrics_replicationbytesin_total 1048576
kafka_server_brokertopicmetrics_replicationbytesout_total 1048576
kafka_network_requestmetrics_errors_total{request="Fetch",error="FENCED_LEADER_EPOCH",} 3.0
kafka_network_requestmetrics_errors_total{request="Produce",error="NONE",} 100.0
kafka_network_requestmetrics_errors_total{request="Produce",error="INVALID_RECORD",} 2.0
kafka_network_requestmetrics_totaltimems{request="Produce",quantile="0.99",} 4.0
kafka_network_requestmetrics_totaltimems{request="Produce",quantile="0.999",} 9.0
kafka_network_requestmetrics_totaltimems_count{request="Produce",} 100.0
"#;

        let expected = Usage {
            broker: 1,
            produced_bytes_per_s: Some(1_048_576.0),
            consumed_bytes_per_s: Some(0.0),
            replicated_bytes_per_s: Some(1_048_576.0),
            errors: Some([("INVALID_RECORD".to_owned(), 2)].into()),
            produce_p99_ms: Some(4.0),
            cpu_percent: Some(25.0),
            cpu_ms_per_mib: Some(125.0),
            resident_bytes: Some(1.5e8),
        };
        assert_eq!(usage(first, last), expected);
        assert_eq!(expected.describe_missing(), None);
    }

    #[tokio::test]
    async fn brokers_on_one_host_do_not_share_their_figures() {
        let urls = [1, 2].map(|id| (id, "http://127.0.0.1:1/metrics".to_owned()));
        for (_, result) in measure(&urls.into(), Duration::ZERO).await {
            assert!(result.unwrap_err().contains("the same address"));
        }
    }

    #[test]
    fn the_names_of_other_rule_sets_are_recognized() {
        for name in [
            "kafka_server_brokertopicmetrics_bytesinpersec",
            "kafka_server_brokertopicmetrics_bytesinpersec_total",
            "kafka_server_BrokerTopicMetrics_BytesInPerSec_Count",
        ] {
            let usage = usage("", &format!("{name} 8"));
            assert_eq!(usage.produced_bytes_per_s, Some(4.0), "{name}");
        }
    }

    #[test]
    fn the_process_of_a_standalone_exporter_is_not_the_broker() {
        let page = "process_cpu_seconds_total 1\n\
                    jmx_exporter_build_info{name=\"jmx_prometheus_httpserver\",} 1.0";
        let usage = usage("", page);

        assert_eq!(usage.cpu_percent, None);
        assert!(usage.describe_missing().unwrap().contains("CPU time"));
    }
}
