//! Finds the queries of alert rules and dashboards for which Ottla has no series, for
//! `ottla check`.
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
use regex::Regex;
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
/// Labels that Prometheus is not expected to add.
const NODE_LABELS: [&str; 6] = [
    "topic",
    "partition",
    "request",
    "quantile",
    "listener",
    "networkProcessor",
];
const STRING: &str = r#""(?:[^"\\]|\\.)*"|'[^']*'|`[^`]*`"#;
/// Comments, ranges, variables, numbers, lists of labels, keywords, and names of functions.
const OTHER_TOKENS: &str = r"#.*|\[[^\]]*\]|\$\{[^}]*\}|[$\d]\w*|(?i:(?:\w+\s+)?\b(?:by|without)|on|ignoring|group_left|group_right)\s*\([^)]*\)|(?i:and|or|unless|bool|offset|group_left|group_right|inf|nan)\b|\w+\s*\(";

/// All series that a cluster with one configuration can serve.
pub struct Catalog {
    /// Labels of the series, by their name. `*` stands for any text.
    series: BTreeMap<String, Vec<BTreeMap<String, String>>>,
    token: Regex,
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

struct Selector<'a> {
    name: &'a str,
    /// Label, operator and value.
    matchers: Vec<[&'a str; 3]>,
}

impl Catalog {
    /// Fails if the rules of the JMX exporter cannot be loaded. Blocks on disk I/O.
    pub fn of(config: &BrokerConfig) -> Result<Self> {
        let allowlist = ConsoleSettings::of(config).metrics_allowlist;
        Self::of_page(&example_page(
            &mut Exporter::configured(config)?,
            ALL,
            &allowlist,
        ))
    }

    pub(super) fn of_page(page: &str) -> Result<Self> {
        let mut catalog = Self {
            series: BTreeMap::new(),
            token: Regex::new(&format!(
                r"{STRING}|{OTHER_TOKENS}|([\w:$]+)?\s*\{{((?:{STRING}|\$\{{[^}}]*\}}|[^}}])*)\}}|([\w:$]+)"
            ))?,
            matcher: Regex::new(&format!(r"(\w+)\s*(=~?)\s*({STRING})"))?,
        };
        for Selector { name, matchers } in catalog.selectors(page) {
            let labels = matchers
                .iter()
                .map(|[label, _, value]| ((*label).to_owned(), value.replace(ANY, "*")));
            catalog
                .series
                .entry(name.replace(ANY, "*"))
                .or_default()
                .push(labels.collect());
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
        find_queries(&parse(text)?, "", &mut queries)?;
        ensure!(!queries.is_empty(), "the file has no queries (`expr`)");
        let mut report = QueryReport::default();
        for (title, query) in &queries {
            let (mut is_checked, mut missing) = (false, BTreeSet::new());
            let is_recorded = |name| {
                queries
                    .iter()
                    .any(|(title, _)| title.strip_prefix("record ") == Some(name))
            };
            for selector in self
                .selectors(query)
                .into_iter()
                .filter(|selector| !is_recorded(selector.name))
            {
                let (name, unmatched) = (selector.name, self.unmatched(&selector));
                let is_of_node =
                    !name.contains([':', '$']) && NODE_NAMES.iter().any(|part| name.contains(part));
                if !is_of_node && unmatched.as_deref() == Some(name) {
                    report.other_metrics.insert(name.to_owned());
                } else {
                    is_checked = true;
                    missing.extend(unmatched);
                }
            }
            report.checked += usize::from(is_checked);
            if !missing.is_empty() {
                report
                    .without_data
                    .push((title.replace('\n', " "), missing));
            }
        }
        Ok(report)
    }

    fn selectors<'a>(&self, text: &'a str) -> Vec<Selector<'a>> {
        let selectors = self.token.captures_iter(text).filter_map(|token| {
            let list = token.get(2).map(|list| list.as_str());
            let matchers = self
                .matcher
                .captures_iter(list.unwrap_or_default())
                .map(|matcher| {
                    let (_, [label, operator, quoted]) = matcher.extract();
                    [
                        label,
                        operator,
                        quoted.get(1..quoted.len() - 1).unwrap_or_default(),
                    ]
                });
            let matchers: Vec<_> = matchers.collect();
            let in_braces = matchers
                .iter()
                .find(|matcher| matches!(matcher, ["__name__", ..]))
                .map(|[.., name]| *name);
            let name = token
                .get(1)
                .or(token.get(3))
                .map(|name| name.as_str())
                .or(in_braces)
                .or_else(|| list?.trim().strip_prefix('"')?.split('"').next())
                .or(list)?;
            Some(Selector { name, matchers })
        });
        selectors.collect()
    }

    /// Returns the part of a selector that no series matches. A label that the series lack may be
    /// one that Prometheus adds.
    fn unmatched(&self, Selector { name, matchers }: &Selector<'_>) -> Option<String> {
        let is_pattern = matchers
            .iter()
            .any(|matcher| matches!(matcher, ["__name__", "=~", _]));
        let is_named = value_filter(if is_pattern { "=~" } else { "=" }, name);
        let named = self.series.iter().filter(|(own, _)| is_named(own));
        let mut series: Vec<_> = named.flat_map(|(_, series)| series).collect();
        if series.is_empty() {
            return Some((*name).to_owned());
        }
        let has_variable = |value: &str| {
            value.trim_end_matches('$').contains('$')
                || value.contains("[[")
                || value.contains("{{")
        };
        for [label, operator, value] in matchers.iter().filter(|[.., value]| !has_variable(value)) {
            if !NODE_LABELS.contains(label)
                && series.iter().all(|labels| !labels.contains_key(*label))
            {
                continue;
            }
            let is_selected = value_filter(operator, value);
            series.retain(|labels| is_selected(labels.get(*label).map_or("", String::as_str)));
            // Ottla does not count responses without an error.
            if series.is_empty() || [*label, *value] == ["error", "NONE"] {
                return Some(format!("{name}{{{label}{operator}\"{value}\"}}"));
            }
        }
        None
    }
}

/// Returns a filter for the values in the catalog that a matcher can select.
fn value_filter(operator: &str, value: &str) -> impl Fn(&str) -> bool {
    let pattern =
        (operator == "=~").then(|| JavaPattern::whole(&value.replace("\\\\", "\\"), Limits::NAMES));
    move |own| match &pattern {
        None => matches_wildcards(own, value),
        Some(Ok(pattern)) => own.starts_with('*') || pattern.is_match(own) != Ok(false),
        Some(Err(_)) => true,
    }
}

fn parse(text: &str) -> Result<Value> {
    let yaml = |_| serde_saphyr::from_multiple_with_options(text, yaml_options()).map(Value::Array);
    Ok(serde_json::from_str(text).or_else(yaml)?)
}

/// Collects the queries with the name of their alert, recording rule or panel.
fn find_queries(value: &Value, title: &str, queries: &mut Vec<(String, String)>) -> Result<()> {
    for element in value.as_array().into_iter().flatten() {
        find_queries(element, title, queries)?;
    }
    let kinds = [("alert", "alert"), ("record", "record"), ("title", "panel")];
    let own_title = kinds
        .iter()
        .find_map(|(key, kind)| Some(format!("{kind} {}", value.get(key)?.as_str()?)));
    let title = own_title.as_deref().unwrap_or(title);
    for (key, value) in value.as_object().into_iter().flatten() {
        match (key.rsplit('.').next(), value.as_str()) {
            (Some("expr"), Some(query)) => queries.push((title.to_owned(), query.to_owned())),
            // A variable without data empties the panels that use it.
            (Some("query"), Some(query)) => {
                let of_labels = query
                    .strip_prefix("label_values(")
                    .and_then(|rest| Some(rest.rsplit_once(',')?.0));
                let query = of_labels.or(query.strip_prefix("query_result"));
                queries.extend(
                    query.map(|query| ("variable of the dashboard".to_owned(), query.to_owned())),
                );
            }
            // A ConfigMap contains files as strings.
            (_, Some(file)) if file.contains("expr:") || file.contains("\"expr\"") => find_queries(
                &parse(file).map_err(|error| anyhow!("{key}: {error}"))?,
                title,
                queries,
            )?,
            _ => find_queries(value, title, queries)?,
        }
    }
    Ok(())
}

/// Returns a page with a sample for each form that the labels of these families can have.
pub(super) fn example_page(
    exporter: &mut Exporter,
    families: &[&'static Family],
    allowlist: &MetricsAllowlist,
) -> String {
    let mut rates = Rates::default();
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

fn example_labels(family: &Family) -> Vec<Vec<&'static str>> {
    match family.labels {
        ["request"] => request_names().map(|name| vec![name]).collect(),
        ["request", _] => request_names().map(|name| vec![name, ANY]).collect(),
        ["delayedOperation"] => vec![vec!["Produce"], vec!["Fetch"]],
        ["topic"] => vec![vec![ANY], vec![]],
        ["user", _] => vec![vec![ANY, ANY], vec![ANY, ""], vec!["", ANY]],
        labels => vec![
            labels
                .iter()
                .filter(|key| !key.contains('='))
                .map(|_| ANY)
                .collect(),
        ],
    }
}
