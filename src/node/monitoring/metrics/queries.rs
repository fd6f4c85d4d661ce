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
//! 2. `find_queries` collects the PromQL expressions of a file.
//! 3. Each *selector* of an expression, such as `name{label="value"}`, is looked up in the catalog.
//!    The conditions between its braces are its *matchers*.
//!
//! A PromQL parser would reject the variables of Grafana and the templates of Helm, so only the
//! selectors are extracted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use ottla_api::request_metrics::{Distribution, request_names};
use ottla_config::{BrokerConfig, ConsoleSettings, MetricsAllowlist};
use ottla_pattern::{JavaPattern, Limits};
use regex::{Captures, Regex};
use serde_json::Value;

use super::exporter::{Exporter, matches_wildcards, read_text, yaml_options};
use super::families::{ALL, Family, Kind};
use super::page::{PERCENTILES, Page};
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
/// A string literal of PromQL, in any of its three quotes.
const STRING: &str = r#""(?:[^"\\]|\\.)*"|'[^']*'|`[^`]*`"#;
/// Tokens that are not selectors. They are matched so that no word in them is taken for the name of
/// a metric.
const OTHER_TOKENS: &str = concat!(
    // Comments and ranges
    r"#.*|\[[^\]]*\]",
    // Variables and numbers
    r"|\$\{[^}]*\}|[$\d]\w*",
    // Lists of labels
    r"|(?i:(?:\w+\s+)?\b(?:by|without)|on|ignoring|group_left|group_right)\s*\([^)]*\)",
    // Keywords
    r"|(?i:and|or|unless|bool|offset|group_left|group_right|inf|nan)\b",
    // Names of functions
    r"|\w+\s*\(",
);
/// The label that holds the name of a metric.
const NAME_LABEL: &str = "__name__";

/// The labels of one series, by their name.
type Labels = BTreeMap<String, String>;

/// All series that a cluster with one configuration can serve.
pub struct Catalog {
    /// Labels of the series, by their name. `*` stands for any text.
    series: BTreeMap<String, Vec<Labels>>,
    /// Matches one token of a query. Only selectors have captures.
    token: Regex,
    /// Matches one label matcher, and captures its label, operator and quoted value.
    matcher: Regex,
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

/// A series selector of PromQL, such as `name{label="value"}`.
struct Selector<'a> {
    name: &'a str,
    matchers: Vec<Matcher<'a>>,
}

/// A condition on a label. Negative conditions are not extracted.
#[derive(Clone, Copy)]
struct Matcher<'a> {
    label: &'a str,
    /// `=` or `=~`.
    operator: &'a str,
    value: &'a str,
}

/// The reason why no series matches a selector.
enum Mismatch<'a> {
    UnknownName,
    /// The first matcher after which no series remains.
    Matcher(Matcher<'a>),
}

/// A PromQL expression in a file.
struct Query {
    origin: Origin,
    expression: String,
}

/// The part of a file that contains a query, with its name.
#[derive(Clone)]
enum Origin {
    Unnamed,
    Alert(String),
    RecordingRule(String),
    Panel(String),
    Variable,
}

impl Origin {
    /// Returns `None` unless the value is an alert, a recording rule or a panel.
    fn of(value: &Value) -> Option<Self> {
        let text = |key: &str| value.get(key).and_then(Value::as_str).map(str::to_owned);

        if let Some(name) = text("alert") {
            Some(Self::Alert(name))
        } else if let Some(name) = text("record") {
            Some(Self::RecordingRule(name))
        } else {
            text("title").map(Self::Panel)
        }
    }

    /// Returns one line that identifies the origin in a report.
    fn title(&self) -> String {
        let title = match self {
            Self::Unnamed => String::new(),
            Self::Alert(name) => format!("alert {name}"),
            Self::RecordingRule(name) => format!("record {name}"),
            Self::Panel(name) => format!("panel {name}"),
            Self::Variable => "variable of the dashboard".to_owned(),
        };
        title.replace('\n', " ")
    }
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
        // The braces of a selector end at the first `}` outside of a string and of a variable
        // `${...}`. A selector has braces with an optional name, or only a name. `token` tries
        // strings and the other tokens first, so that only the remaining words are taken for
        // selectors.
        let braces = format!(r"\{{(?<in_braces>(?:{STRING}|\$\{{[^}}]*\}}|[^}}])*)\}}");
        let selector = format!(r"(?<name>[\w:$]+)?\s*{braces}|(?<bare_name>[\w:$]+)");
        let mut catalog = Self {
            series: BTreeMap::new(),
            token: Regex::new(&format!("{STRING}|{OTHER_TOKENS}|{selector}"))?,
            matcher: Regex::new(&format!(r"(\w+)\s*(=~?)\s*({STRING})"))?,
        };

        for Selector { name, matchers } in catalog.selectors(page) {
            let labels = matchers
                .iter()
                .map(|matcher| (matcher.label.to_owned(), matcher.value.replace(ANY, "*")))
                .collect();
            let series = catalog.series.entry(name.replace(ANY, "*")).or_default();
            series.push(labels);
        }
        Ok(catalog)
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
        let mut queries = Vec::new();
        find_queries(&parse(text)?, &Origin::Unnamed, &mut queries)?;
        ensure!(!queries.is_empty(), "the file has no queries (`expr`)");

        let recorded_metrics = recorded_metrics(&queries);
        let mut report = QueryReport::default();
        for query in &queries {
            // A metric that a recording rule of the same file defines does not come from a node.
            let mut selectors = self.selectors(&query.expression);
            selectors.retain(|selector| !recorded_metrics.contains(selector.name));

            self.add_to_report(&mut report, &query.origin, &selectors);
        }
        Ok(report)
    }

    /// Looks up the selectors of one query, and adds the findings to the report.
    fn add_to_report(&self, report: &mut QueryReport, origin: &Origin, selectors: &[Selector<'_>]) {
        let mut uses_node_metrics = false;
        let mut without_series = BTreeSet::new();

        for selector in selectors {
            let name = selector.name;
            match self.mismatch(selector) {
                // An unknown metric is only a finding if its name shows that it should come from a
                // Kafka node.
                Some(Mismatch::UnknownName) if !is_node_metric(name) => {
                    report.other_metrics.insert(name.to_owned());
                    continue;
                }
                Some(Mismatch::UnknownName) => {
                    without_series.insert(name.to_owned());
                }
                Some(Mismatch::Matcher(Matcher {
                    label,
                    operator,
                    value,
                })) => {
                    without_series.insert(format!("{name}{{{label}{operator}\"{value}\"}}"));
                }
                None => {}
            }
            uses_node_metrics = true;
        }

        if uses_node_metrics {
            report.checked += 1;
        }
        if !without_series.is_empty() {
            report.without_data.push((origin.title(), without_series));
        }
    }

    fn selectors<'a>(&self, text: &'a str) -> Vec<Selector<'a>> {
        self.token
            .captures_iter(text)
            .filter_map(|token| self.selector(&token))
            .collect()
    }

    /// Returns `None` if the token is not a selector.
    fn selector<'a>(&self, token: &Captures<'a>) -> Option<Selector<'a>> {
        let group = |name| token.name(name).map(|group| group.as_str());
        let in_braces = group("in_braces");
        let matchers = self.matchers(in_braces.unwrap_or_default());

        let name = match group("name").or(group("bare_name")) {
            Some(name) => name,
            None => name_in_braces(in_braces?, &matchers),
        };
        Some(Selector { name, matchers })
    }

    fn matchers<'a>(&self, in_braces: &'a str) -> Vec<Matcher<'a>> {
        let mut matchers = Vec::new();
        for captures in self.matcher.captures_iter(in_braces) {
            let (_, [label, operator, quoted]) = captures.extract();
            let value = quoted.get(1..quoted.len() - 1).unwrap_or_default();
            matchers.push(Matcher {
                label,
                operator,
                value,
            });
        }
        matchers
    }

    /// Returns the labels of each series that has the name of the selector.
    fn series_named_by(&self, selector: &Selector<'_>) -> Vec<&Labels> {
        let is_pattern = selector
            .matchers
            .iter()
            .any(|matcher| matcher.label == NAME_LABEL && matcher.operator == "=~");
        let operator = if is_pattern { "=~" } else { "=" };
        let matches_name = value_filter(operator, selector.name);

        self.series
            .iter()
            .filter(|(name, _)| matches_name(name))
            .flat_map(|(_, series)| series)
            .collect()
    }

    /// Returns why no series matches the selector, or `None` if it can have data.
    fn mismatch<'a>(&self, selector: &Selector<'a>) -> Option<Mismatch<'a>> {
        let mut series = self.series_named_by(selector);
        if series.is_empty() {
            return Some(Mismatch::UnknownName);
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

            let matches_value = value_filter(operator, value);
            series.retain(|labels| matches_value(labels.get(label).map_or("", String::as_str)));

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

/// Returns the name of a selector that starts with its braces: `{__name__="name"}` or `{"name"}`.
/// If it has none, the contents of the braces stand for it.
fn name_in_braces<'a>(in_braces: &'a str, matchers: &[Matcher<'a>]) -> &'a str {
    if let Some(matcher) = matchers.iter().find(|matcher| matcher.label == NAME_LABEL) {
        return matcher.value;
    }

    match in_braces.trim().strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').map_or(quoted, |(name, _)| name),
        None => in_braces,
    }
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

/// Returns a filter for the values in the catalog that a matcher can select.
///
/// In case of doubt the filter accepts a value, so that a working query is not reported.
fn value_filter(operator: &str, value: &str) -> impl Fn(&str) -> bool {
    let pattern = if operator == "=~" {
        // The value is still the text of a string literal, in which backslashes are doubled.
        let unescaped = value.replace("\\\\", "\\");
        Some(JavaPattern::whole(&unescaped, Limits::NAMES))
    } else {
        None
    };

    move |candidate| match &pattern {
        None => matches_wildcards(candidate, value),
        // A candidate that starts with a wildcard stands for values that are unknown here. An
        // aborted match also counts as a match.
        Some(Ok(pattern)) => candidate.starts_with('*') || pattern.is_match(candidate) != Ok(false),
        // The regular expression cannot be compiled here.
        Some(Err(_)) => true,
    }
}

/// Parses JSON, or else YAML, whose documents become the elements of an array.
fn parse(text: &str) -> Result<Value> {
    if let Ok(json) = serde_json::from_str(text) {
        return Ok(json);
    }

    let documents = serde_saphyr::from_multiple_with_options(text, yaml_options())?;
    Ok(Value::Array(documents))
}

/// Collects the queries in a value. `enclosing` is their origin, unless the value has its own.
fn find_queries(value: &Value, enclosing: &Origin, queries: &mut Vec<Query>) -> Result<()> {
    for element in value.as_array().into_iter().flatten() {
        find_queries(element, enclosing, queries)?;
    }

    let own_origin = Origin::of(value);
    let origin = own_origin.as_ref().unwrap_or(enclosing);
    for (key, field) in value.as_object().into_iter().flatten() {
        // A key can be a path with dots, of which only the last part counts.
        match (key.rsplit('.').next(), field.as_str()) {
            (Some("expr"), Some(expression)) => queries.push(Query {
                origin: origin.clone(),
                expression: expression.to_owned(),
            }),

            // A variable without data empties the panels that use it.
            (Some("query"), Some(definition)) => {
                if let Some(expression) = variable_expression(definition) {
                    queries.push(Query {
                        origin: Origin::Variable,
                        expression: expression.to_owned(),
                    });
                }
            }

            // A ConfigMap contains files as strings.
            (_, Some(file)) if file.contains("expr:") || file.contains("\"expr\"") => {
                let contents = parse(file).map_err(|error| anyhow!("{key}: {error}"))?;
                find_queries(&contents, origin, queries)?;
            }

            _ => find_queries(field, origin, queries)?,
        }
    }

    Ok(())
}

/// Returns the PromQL in the definition of a Grafana variable, which is
/// `label_values(expression, label)` or `query_result(expression)`.
fn variable_expression(definition: &str) -> Option<&str> {
    match definition.strip_prefix("label_values(") {
        Some(arguments) => {
            let (expression, _label) = arguments.rsplit_once(',')?;
            Some(expression)
        }
        // The parentheses remain, which is still a valid expression.
        None => definition.strip_prefix("query_result"),
    }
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
        if family.kind == Kind::Text {
            page.text(family, ANY);
            continue;
        }

        let mut samples = page.family(family);
        for labels in example_labels(family) {
            match family.kind {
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
