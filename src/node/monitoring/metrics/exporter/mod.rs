//! The rules of Prometheus' JMX exporter, which give the metrics their names and labels.
//!
//! Apache Kafka publishes its metrics as *MBeans*: Java objects with a domain, `key=value`
//! properties and *attributes* that have the values. The exporter turns each attribute into a
//! *series*, a Prometheus name with labels. Ottla applies the same rules, so that existing alerts
//! and dashboards continue to work (decision 47).
//!
//! A rule matches the text `domain<key=value, key=value><>attribute: value`, and the first matching
//! rule applies.
//!
//! Matching every rule against every attribute in each scrape would be slow, so results are cached.
//! That is only correct for rules whose result does not depend on the value at the end of the text.
//! The other rules are *value rules* (`Rule::reads_value`). For each attribute:
//!
//! 1. The cache holds the result of the first matching rule that is not a value rule.
//! 2. Each scrape tries the value rules that precede that rule in the file. The first one that
//!    matches the current value takes precedence over the cached result.

mod config;
mod object_name;

use std::collections::HashMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_pattern::Match;
use serde::Deserialize;

use self::config::{Config, Rule};
pub use self::config::{Type, yaml_options};
pub use self::object_name::{ObjectName, matches_wildcards};

/// An attribute is omitted if its `Series::source` is longer than this. The text can contain a
/// client id, so a client could otherwise slow down each scrape with a very long id.
const NAME_BYTES_MAX: usize = 1024;

/// The built-in rule files.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Names {
    #[default]
    JmxExporter,
    Confluent,
    StrimziReporter,
}

/// The origin of a set of rules, which determines how they are applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The rules do not see the tags of a metric, which become labels. The cache then does not grow
    /// with the number of partitions.
    BuiltIn,
    /// The exporter before version 1.0.
    Version0,
    /// The exporter from version 1.0 on.
    Version1,
}

/// Value of an attribute of an MBean.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Number(f64),
    Text(&'a str),
}

/// Result of a rule for one attribute.
pub struct Series {
    /// The name for Prometheus. In version 1 it lacks the suffix `_total` of a counter, which is
    /// added when the page is written.
    pub name: Box<str>,
    pub metric_type: Type,
    /// In the text format, without braces.
    pub labels: Box<str>,
    /// The object name and the attribute, in the form that rules match.
    pub source: Arc<str>,
    /// The value with which the rule replaces that of the attribute.
    value: Option<f64>,
    value_factor: f64,
}

impl Series {
    /// Returns the value of the sample, or `None` for a string that the rule does not replace.
    pub fn value(&self, attribute_value: Value<'_>) -> Option<f64> {
        let number = match attribute_value {
            Value::Number(number) => self.value.unwrap_or(number),
            Value::Text(_) => self.value?,
        };
        Some(number * self.value_factor)
    }
}

/// A configuration file with the cache of its results.
pub struct Exporter {
    pub dialect: Dialect,
    config: Config,
    /// By [`Series::source`].
    cache: HashMap<Arc<str>, Cached>,
}

/// The cached result for one attribute, which ignores the value rules.
struct Cached {
    series: Option<Arc<Series>>,
    /// Number of rules before the matching one, or of all rules if none matches. The value rules
    /// among them are tried in each scrape.
    preceding_rules: usize,
    /// Whether the current scrape has used the result.
    is_used: bool,
}

impl Cached {
    /// Returns `source` as a key of the cache. It shares the memory of the series, if there is one.
    fn cache_key(&self, source: &str) -> Arc<str> {
        match &self.series {
            Some(series) => series.source.clone(),
            None => source.into(),
        }
    }
}

/// An attribute of an MBean, to which rules are applied.
#[derive(Clone, Copy)]
struct Attribute<'a> {
    object: &'a ObjectName<'a>,
    name: &'a str,
    value: Value<'a>,
    /// See [`Series::source`].
    source: &'a str,
}

impl Exporter {
    pub fn parse(text: &str, dialect: Dialect) -> Result<Self> {
        Ok(Self {
            dialect,
            config: Config::parse(text, dialect)?,
            cache: HashMap::new(),
        })
    }

    pub fn built_in(names: Names) -> Result<Self> {
        let text = match names {
            Names::JmxExporter => include_str!("names/jmx_exporter.yml"),
            Names::Confluent => include_str!("names/confluent.yml"),
            Names::StrimziReporter => include_str!("names/strimzi_reporter.yml"),
        };
        Self::parse(text, Dialect::BuiltIn)
    }

    /// Loads `ottla.metrics.exporter.file`, or else `ottla.metrics.names`. Blocks on disk I/O.
    pub fn configured(config: &BrokerConfig) -> Result<Self> {
        let path = config.get(keys::OTTLA_METRICS_EXPORTER_FILE);
        if path.is_empty() {
            let names = serde_json::from_value(config.get(keys::OTTLA_METRICS_NAMES).into())?;
            return Self::built_in(names);
        }

        let dialect = match config.get(keys::OTTLA_METRICS_EXPORTER_VERSION).as_str() {
            "0" => Dialect::Version0,
            _ => Dialect::Version1,
        };
        read_text(Path::new(&path))
            .and_then(|text| Self::parse(&text, dialect))
            .map_err(|error| {
                anyhow!("cannot load the rules of the JMX exporter from {path}: {error}")
            })
    }

    /// Returns the series of an attribute, or `None` if it is not exported. Caches the result,
    /// which stays until a scrape no longer uses it.
    pub fn series(
        &mut self,
        object: &ObjectName<'_>,
        name: &str,
        value: Value<'_>,
    ) -> Option<Arc<Series>> {
        let source = &*format!("{object}<>{name}");
        if source.len() > NAME_BYTES_MAX {
            return None;
        }

        let attribute = Attribute {
            object,
            name,
            value,
            source,
        };
        let config = &self.config;
        let dialect = self.dialect;

        // The result for a string attribute is computed anew each time, because a rule can copy the
        // string into a name or a label, and the string can change.
        let reusable = match value {
            Value::Number(_) => self.cache.get_mut(source),
            Value::Text(_) => None,
        };
        let cached = match reusable {
            Some(cached) => cached,
            None => {
                let result = attribute.cacheable_result(config, dialect);
                let key = result.cache_key(source);
                self.cache.entry(key).insert_entry(result).into_mut()
            }
        };
        cached.is_used = true;

        // An earlier rule that reads the value takes precedence if it matches the current value.
        let value_rule = config
            .rules()
            .iter()
            .take(cached.preceding_rules)
            .find(|rule| rule.reads_value && attribute.matches(rule));
        match value_rule {
            Some(rule) => attribute.apply(rule, config, dialect),
            None => cached.series.clone(),
        }
    }

    /// Returns the name of the label for a key of an MBean.
    pub fn label_name(&self, key: &str) -> String {
        label_name(key, &self.config)
    }

    /// Removes the results that the ending scrape has not used, such as those of deleted topics.
    pub fn evict_unused(&mut self) {
        self.cache.retain(|_, cached| cached.is_used);
        for cached in self.cache.values_mut() {
            cached.is_used = false;
        }
    }
}

impl Attribute<'_> {
    /// Applies the first matching rule among those that do not read the value.
    fn cacheable_result(self, config: &Config, dialect: Dialect) -> Cached {
        // An attribute that the file excludes gets no rules, so that no value rule can export it
        // either.
        let rules = if config.includes(self.object, self.name) {
            config.rules()
        } else {
            &[]
        };

        let first_match = rules
            .iter()
            .enumerate()
            .find(|(_, rule)| !rule.reads_value && self.matches(rule));
        let (preceding_rules, series) = match first_match {
            Some((index, rule)) => (index, self.apply(rule, config, dialect)),
            None => (rules.len(), None),
        };

        Cached {
            series,
            preceding_rules,
            is_used: true,
        }
    }

    /// Returns the text that the pattern of the rule is matched against.
    fn text(self, rule: &Rule) -> String {
        // These attributes are usually integers in Kafka. Java prints an integer without a decimal
        // point, and a double always with one.
        let is_integer = matches!(self.name, "Count" | "Value");
        let value = match self.value {
            // The exporter shows this placeholder to rules with `cache: true`.
            _ if rule.hides_value => "<cache>",
            Value::Text(text) => text,
            Value::Number(number) if is_integer => &number.to_string(),
            Value::Number(number) => &format!("{number:?}"),
        };

        if rule.is_snake_case {
            format!("{}<>{}: {value}", self.object, snake_case(self.name))
        } else {
            format!("{}: {value}", self.source)
        }
    }

    fn matches(self, rule: &Rule) -> bool {
        match rule.pattern.is_match(&self.text(rule)) {
            Ok(is_match) => is_match,
            Err(error) => {
                tracing::warn!(
                    attribute = self.source,
                    %error,
                    "skipped a rule of the JMX exporter"
                );
                false
            }
        }
    }

    /// Returns the series that a matching rule creates, or `None` if its name is empty or its value
    /// is not a number.
    fn apply(self, rule: &Rule, config: &Config, dialect: Dialect) -> Option<Arc<Series>> {
        let text = self.text(rule);
        let mut matches = rule.pattern.find_all(&text, 1).ok()?;
        let captures = matches.pop()?;

        let value = match &rule.value {
            Some(template) => {
                let value_text = template.expand(&text, &captures);
                let number: f64 = value_text.trim().parse().ok()?;
                Some(number)
            }
            None => None,
        };
        let (name, labels) = match &rule.name {
            Some(template) => (
                template.expand(&text, &captures),
                expand_labels(rule, &text, &captures),
            ),
            None => self.default_format(rule)?,
        };

        let mut name = safe_name(&name, config.lowercase_output_name);
        let mut metric_type = rule.metric_type;
        // Version 1 of the exporter has no summaries, and removes suffixes such as `_total`. The
        // type must be inferred from that suffix before it is removed.
        if dialect == Dialect::Version1 {
            metric_type = version_1_type(metric_type, &name, config);
            strip_reserved_suffixes(&mut name);
        }
        if name.is_empty() {
            return None;
        }

        Some(Arc::new(Series {
            name: name.into(),
            metric_type,
            labels: canonical_labels(labels, config).into(),
            source: self.source.into(),
            value,
            value_factor: rule.value_factor,
        }))
    }

    /// Returns the name and the labels for a rule without a name. The name consists of the domain,
    /// the value of the first property and the attribute. The other properties become labels.
    fn default_format(self, rule: &Rule) -> Option<(String, Labels)> {
        let ((_, first_value), other_properties) = self.object.properties.split_first()?;
        let attribute = if rule.is_snake_case {
            &snake_case(self.name)
        } else {
            self.name
        };

        let name = format!("{}_{first_value}_{attribute}", self.object.domain);
        let labels = other_properties
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.to_string()))
            .collect();
        Some((name, labels))
    }
}

/// Names and values of labels.
type Labels = Vec<(String, String)>;

fn expand_labels(rule: &Rule, text: &str, captures: &Match) -> Labels {
    rule.labels
        .iter()
        .map(|(name, value)| (name.expand(text, captures), value.expand(text, captures)))
        .collect()
}

/// Formats labels so that equal sets have the same text: sorted, with valid names, and without
/// empty or repeated labels.
fn canonical_labels(mut labels: Labels, config: &Config) -> String {
    for (name, _) in &mut labels {
        *name = label_name(name, config);
    }
    labels.retain(|(name, value)| !name.is_empty() && !value.is_empty());
    labels.sort();
    labels.dedup_by(|(name, _), (previous_name, _)| name == previous_name);

    format_labels(
        labels
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str())),
    )
}

/// Returns the type that version 1 of the exporter gives to a series of a rule with `rule_type`.
fn version_1_type(rule_type: Type, name: &str, config: &Config) -> Type {
    if config.infer_counter_type_from_name && name.ends_with("_total") {
        Type::Counter
    } else if rule_type == Type::Summary {
        Type::Untyped
    } else {
        rule_type
    }
}

/// Removes the suffixes that have a meaning in Prometheus' formats, as version 1 of the exporter
/// does.
fn strip_reserved_suffixes(name: &mut String) {
    while let Some((stem, "total" | "created" | "bucket" | "info")) = name.rsplit_once('_') {
        name.truncate(stem.len());
    }
}

/// Reads a file whose comments may have another encoding than UTF-8.
pub fn read_text(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

fn label_name(text: &str, config: &Config) -> String {
    safe_name(&text.replace(':', "_"), config.lowercase_output_label_names)
}

/// Returns a valid name for Prometheus. Each run of underscores and invalid characters becomes one
/// underscore, and an underscore is put before a leading digit.
fn safe_name(text: &str, is_lowercase: bool) -> String {
    let mut name = String::with_capacity(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        name.push('_');
    }

    for c in text.chars() {
        if c.is_ascii_alphanumeric() || c == ':' {
            let c = if is_lowercase {
                c.to_ascii_lowercase()
            } else {
                c
            };
            name.push(c);
        } else if !name.ends_with('_') {
            name.push('_');
        }
    }
    name
}

/// Converts `OneMinuteRate` to `one_minute_rate`. Consecutive capitals stay in one word.
fn snake_case(attribute: &str) -> String {
    let mut name = String::new();
    let mut previous = '_';

    for c in attribute.chars() {
        let starts_word = c.is_ascii_uppercase() && !previous.is_ascii_uppercase();
        if starts_word && previous != '_' {
            name.push('_');
        }
        name.push(c.to_ascii_lowercase());
        previous = c;
    }
    name
}

/// Returns labels in the text format, without braces.
pub fn format_labels<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::with_capacity(64);
    for (name, value) in labels {
        let separator = if text.is_empty() { "" } else { "," };
        let value = if value.contains(['\\', '"', '\n']) {
            &escape(value)
        } else {
            value
        };
        // Writing to a string cannot fail.
        let _ = write!(text, "{separator}{name}=\"{value}\"");
    }
    text
}

/// Escapes the value of a label for the text format.
fn escape(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
