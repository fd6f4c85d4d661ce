//! Finds the queries of alert rules and dashboards for which Ottla has no series, for
//! `ottla check`.
//!
//! Ottla lacks some metrics of Apache Kafka, and an alert on such a metric would silently never
//! fire. Queries are in *PromQL*, the language of Prometheus. A *series* is a metric name with one
//! set of labels, and a *recording rule* stores the result of a query as a new metric.
//!
//! The check needs no running cluster:
//!
//! 1. `example_page` renders each metric family with the configured rules, with the placeholder
//!    `ANY` for values such as topic names. The series of that page form the `Catalog`.
//! 2. `query_files` collects the PromQL expressions of a file.
//! 3. `promql` extracts the *selectors* of each expression, such as `name{label="value"}`. The
//!    conditions between the braces are the *matchers* of a selector.
//! 4. Each selector is looked up in the catalog. In case of doubt it counts as having data, so that
//!    a working query is not reported.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_api::request_metrics::{Distribution, request_names};
use ottla_config::{BrokerConfig, ConsoleSettings, MetricsAllowlist};
use ottla_pattern::{JavaPattern, Limits};

use super::exporter::{Exporter, matches_wildcards, read_text};
use super::families::{ALL, Family, Kind};
use super::page::{PERCENTILES, Page};
use super::promql::{Matcher, NAME_LABEL, Operator, Selector, SelectorScanner};
use super::query_files::{Origin, Query, queries_of_file};
use super::rates::Rates;

/// Stands for any topic, partition or other value of a label. It consists of digits, so that `\d+`
/// and `\w+` match it.
const ANY: &str = "8675309";
/// Substrings that identify the metrics of a Kafka node. Other metrics may come from other targets.
const NODE_NAMES: [&str; 12] = [
    "kafka_cluster_",
    "kafka_controller_",
    "kafka_coordinator_",
    "kafka_log_",
    "kafka_network_",
    "kafka_server_",
    "kafka_tier_",
    "kafka_utils_",
    "java_",
    "jmx_",
    "jvm_",
    "ottla_",
];
/// Labels that only the node can set. If a series lacks one, a matcher for it finds no data. Any
/// other missing label may be one that Prometheus adds, such as `instance`.
const NODE_LABELS: [&str; 6] = [
    "topic",
    "partition",
    "request",
    "quantile",
    "listener",
    "networkProcessor",
];

/// The labels of one series, by their name.
type Labels = BTreeMap<String, String>;

/// All series that a cluster with one configuration can serve.
pub struct Catalog {
    /// The series of each metric name. In names and label values, `*` stands for any text.
    series: BTreeMap<String, Vec<Labels>>,
    scanner: SelectorScanner,
}

/// Result for one file.
#[derive(Debug, Default)]
pub struct QueryReport {
    /// Number of queries that use metrics of a Kafka node.
    pub checked: usize,
    /// The name of the alert or the panel of each query that lacks data, and its selectors without
    /// series.
    pub without_data: Vec<(String, BTreeSet<String>)>,
    /// Metrics that Ottla does not serve, and that may come from other targets.
    pub other_metrics: BTreeSet<String>,
}

/// The reason why no series matches a selector.
enum Mismatch<'a> {
    /// The name is unknown, although it has the form of a metric of a Kafka node.
    UnknownNodeMetric,
    /// The name is unknown, and the metric may come from another target.
    OtherMetric,
    /// The first matcher after which no series remains.
    Matcher(Matcher<'a>),
}

impl Catalog {
    /// Fails if the rules of the JMX exporter cannot be loaded. Blocks on disk I/O.
    pub fn of(config: &BrokerConfig) -> Result<Self> {
        let allowlist = ConsoleSettings::of(config).metrics_allowlist;
        let mut exporter = Exporter::configured(config)?;
        let page = example_page(&mut exporter, ALL, &allowlist);
        Self::of_page(&page)
    }

    /// Collects the series of a page in the text format, whose samples have the syntax of
    /// selectors.
    pub(super) fn of_page(page: &str) -> Result<Self> {
        let scanner = SelectorScanner::new()?;

        let mut series: BTreeMap<String, Vec<Labels>> = BTreeMap::new();
        for sample in scanner.selectors(page) {
            let mut labels = Labels::new();
            for matcher in &sample.matchers {
                labels.insert(matcher.label.to_owned(), matcher.value.replace(ANY, "*"));
            }

            let name = sample.name.replace(ANY, "*");
            series.entry(name).or_default().push(labels);
        }
        Ok(Self { series, scanner })
    }

    /// Returns the names of all series.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.series.keys().map(String::as_str)
    }

    /// Checks each `expr` in a JSON or YAML file. Fails if the file is invalid or has no queries.
    /// Blocks on disk I/O.
    pub fn check_file(&self, path: &Path) -> Result<QueryReport> {
        self.check(&read_text(path)?)
    }

    pub(super) fn check(&self, text: &str) -> Result<QueryReport> {
        let queries = queries_of_file(text)?;
        ensure!(!queries.is_empty(), "the file has no queries (`expr`)");

        let recorded_metrics = recorded_metrics(&queries);
        let mut report = QueryReport::default();
        for query in &queries {
            // A metric that a recording rule of the same file defines does not come from a node.
            let mut selectors = self.scanner.selectors(&query.expression);
            selectors.retain(|selector| !recorded_metrics.contains(selector.name));

            self.add_to_report(&mut report, &query.origin, &selectors);
        }
        Ok(report)
    }

    /// Looks up the selectors of one query, and adds the findings to the report.
    fn add_to_report(&self, report: &mut QueryReport, origin: &Origin, selectors: &[Selector<'_>]) {
        let mut node_selector_count: usize = 0;
        let mut without_series = BTreeSet::new();

        for selector in selectors {
            let name = selector.name;
            match self.mismatch(selector) {
                None => node_selector_count += 1,
                Some(Mismatch::Matcher(matcher)) => {
                    node_selector_count += 1;
                    without_series.insert(matcher.selector_text(name));
                }
                Some(Mismatch::UnknownNodeMetric) => {
                    node_selector_count += 1;
                    without_series.insert(name.to_owned());
                }
                Some(Mismatch::OtherMetric) => {
                    report.other_metrics.insert(name.to_owned());
                }
            }
        }

        if node_selector_count > 0 {
            report.checked += 1;
        }
        if !without_series.is_empty() {
            report.without_data.push((origin.title(), without_series));
        }
    }

    /// Returns the labels of each series that has the name of the selector.
    fn series_named_by(&self, selector: &Selector<'_>) -> Vec<&Labels> {
        let is_pattern = selector
            .matchers
            .iter()
            .any(|matcher| matcher.label == NAME_LABEL && matcher.operator == Operator::Regex);
        let operator = if is_pattern {
            Operator::Regex
        } else {
            Operator::Equal
        };
        let filter = ValueFilter::new(operator, selector.name);

        self.series
            .iter()
            .filter(|(name, _)| filter.accepts(name))
            .flat_map(|(_, series)| series)
            .collect()
    }

    /// Returns why no series matches the selector, or `None` if it can have data.
    fn mismatch<'a>(&self, selector: &Selector<'a>) -> Option<Mismatch<'a>> {
        let mut series = self.series_named_by(selector);
        if series.is_empty() {
            return Some(if is_node_metric(selector.name) {
                Mismatch::UnknownNodeMetric
            } else {
                Mismatch::OtherMetric
            });
        }

        for &matcher in &selector.matchers {
            let Matcher {
                label,
                operator,
                value,
            } = matcher;

            // Skip the matchers that cannot be judged here: Prometheus may add the label, or the
            // value is only known when the query runs.
            let is_node_label = NODE_LABELS.contains(&label)
                || series.iter().any(|labels| labels.contains_key(label));
            if !is_node_label || has_variable(value) {
                continue;
            }

            // As in Prometheus, a missing label has the empty value.
            let filter = ValueFilter::new(operator, value);
            series.retain(|labels| filter.accepts(labels.get(label).map_or("", String::as_str)));

            // The catalog has a wildcard for the label `error`, which also matches NONE. But Ottla
            // does not count responses without an error, so that series never exists.
            let selects_successes = label == "error" && value == "NONE";
            if series.is_empty() || selects_successes {
                return Some(Mismatch::Matcher(matcher));
            }
        }

        None
    }
}

/// The condition of a matcher, for the names and label values of the catalog.
enum ValueFilter<'a> {
    Equal(&'a str),
    Regex(Box<JavaPattern>),
    /// A regular expression that cannot be compiled here. It accepts all values.
    UnsupportedRegex,
}

impl<'a> ValueFilter<'a> {
    fn new(operator: Operator, value: &'a str) -> Self {
        if operator == Operator::Equal {
            return Self::Equal(value);
        }

        // The value is still the text of a string literal, in which backslashes are doubled.
        let unescaped = value.replace(r"\\", r"\");
        match JavaPattern::whole(&unescaped, Limits::NAMES) {
            Ok(regex) => Self::Regex(Box::new(regex)),
            Err(_) => Self::UnsupportedRegex,
        }
    }

    /// Returns whether the matcher may select a series that has `catalog_value`.
    fn accepts(&self, catalog_value: &str) -> bool {
        match self {
            // The wildcards are in the catalog, so its value is the pattern.
            Self::Equal(value) => matches_wildcards(catalog_value, value),
            Self::Regex(regex) => {
                // The result is unknown for a wildcard, and for a match that exceeds its limits.
                // Both count as a match.
                let is_wildcard = catalog_value.starts_with('*');
                is_wildcard || regex.is_match(catalog_value).unwrap_or(true)
            }
            Self::UnsupportedRegex => true,
        }
    }
}

/// Returns the names of the metrics that the recording rules among these queries define.
fn recorded_metrics(queries: &[Query]) -> BTreeSet<&str> {
    queries
        .iter()
        .filter_map(|query| match &query.origin {
            Origin::RecordingRule(name) => Some(name.as_str()),
            _ => None,
        })
        .collect()
}

/// Returns whether a name is that of a metric of a Kafka node. A colon marks the result of a
/// recording rule, and `$` a variable.
fn is_node_metric(name: &str) -> bool {
    !name.contains([':', '$']) && NODE_NAMES.iter().any(|part| name.contains(part))
}

/// Returns whether a value contains a variable of Grafana or a template of Helm. A trailing `$` is
/// the anchor of a regular expression.
fn has_variable(value: &str) -> bool {
    value.trim_end_matches('$').contains('$') || value.contains("[[") || value.contains("{{")
}

/// Returns a page with a sample for each form that the labels of these families can have.
pub(super) fn example_page(
    exporter: &mut Exporter,
    families: &[&'static Family],
    allowlist: &MetricsAllowlist,
) -> String {
    let mut rates = Rates::default();
    // Only the names and labels of the page are used, so the uptime and all values are arbitrary.
    rates.start_scrape(Duration::from_secs(1));
    let mut page = Page::new(exporter, &mut rates);
    let distribution = Distribution {
        quantiles: vec![0.0; PERCENTILES.len()],
        ..Distribution::default()
    };

    for family in families {
        let mut samples = page.family(family);
        for labels in example_labels(family) {
            match family.kind {
                Kind::Text => samples.text(&labels, ANY),
                Kind::Histogram => samples.histogram(&labels, &distribution, 1.0),
                _ => samples.with(&labels, 0),
            }
        }
    }

    page.into_text(allowlist)
}

/// Returns the lists of label values with which a family can be written.
fn example_labels(family: &Family) -> Vec<Vec<&'static str>> {
    match family.labels {
        // Labels with a fixed set of values.
        ["request"] => request_names().map(|name| vec![name]).collect(),
        ["request", _] => request_names().map(|name| vec![name, ANY]).collect(),
        ["delayedOperation"] => vec![vec!["Produce"], vec!["Fetch"]],

        // One topic, and the total over all topics.
        ["topic"] => vec![vec![ANY], vec![]],
        // A quota applies to a user and a client id, or to only one of them.
        ["user", _] => vec![vec![ANY, ANY], vec![ANY, ""], vec!["", ANY]],
        keys => {
            let variable_keys = keys.iter().filter(|key| !key.contains('='));
            vec![vec![ANY; variable_keys.count()]]
        }
    }
}
