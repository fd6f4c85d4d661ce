//! The rules of Prometheus' JMX exporter, which turn the attributes of MBeans into series (decision
//! 47).
//!
//! A rule matches the text `domain<key=value, key=value><>attribute: value`, and the first matching
//! rule applies.

mod config;
mod object_name;

use std::collections::HashMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use ottla_config::{BrokerConfig, Settings as _, keys};
use serde::Deserialize;

use self::config::{Config, Rule};
pub use self::config::{Type, yaml_options};
pub use self::object_name::{ObjectName, matches_wildcards};

/// Attributes with longer names are omitted. Clients choose their ids, and matching takes time for
/// each byte.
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The rules do not see the tags of a metric, which become labels. The cache then does not grow
    /// with the number of partitions.
    BuiltIn,
    /// The exporter before version 1.0.
    Version0,
    Version1,
}

#[derive(Clone, Copy)]
pub enum Value<'a> {
    Number(f64),
    Text(&'a str),
}

/// Result of a rule for one attribute.
pub struct Series {
    /// In version 1, a counter gets its suffix only when the page is written.
    pub name: Box<str>,
    pub metric_type: Type,
    /// In the text format, without braces.
    pub labels: Box<str>,
    /// The object name and the attribute, in the form that rules match.
    pub source: Arc<str>,
    value: Option<f64>,
    value_factor: f64,
}

impl Series {
    /// Returns the value of the sample, or `None` for a string that the rule does not replace.
    pub fn value(&self, of_attribute: Value<'_>) -> Option<f64> {
        match (self.value, of_attribute) {
            (Some(number), _) | (None, Value::Number(number)) => Some(number * self.value_factor),
            (None, Value::Text(_)) => None,
        }
    }
}

/// A configuration file with the cache of its results.
pub struct Exporter {
    pub dialect: Dialect,
    config: Config,
    /// By [`Series::source`].
    cache: HashMap<Arc<str>, Cached>,
}

/// Result of the rules that do not read the value.
struct Cached {
    series: Option<Arc<Series>>,
    /// Number of rules before the matching one. Those that read the value are tried in each scrape.
    preceding_rules: usize,
    is_used: bool,
}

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
            return Self::built_in(serde_json::from_value(
                config.get(keys::OTTLA_METRICS_NAMES).into(),
            )?);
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

    /// Returns the series of an attribute, or `None` if it is not exported.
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
        let (config, dialect) = (&self.config, self.dialect);
        let cached = match (self.cache.get_mut(source), value) {
            (Some(cached), Value::Number(_)) => cached,
            _ => {
                let cached = attribute.first_match(config, dialect);
                let key = cached
                    .series
                    .as_ref()
                    .map_or_else(|| source.into(), |series| series.source.clone());
                self.cache.entry(key).insert_entry(cached).into_mut()
            }
        };
        cached.is_used = true;
        let mut preceding = config.rules().iter().take(cached.preceding_rules);
        match preceding.find(|rule| rule.reads_value && attribute.matches(rule)) {
            Some(rule) => attribute.apply(rule, config, dialect),
            None => cached.series.clone(),
        }
    }

    /// Returns the name of the label for a key of an MBean.
    pub fn label_name(&self, key: &str) -> String {
        label_name(key, &self.config)
    }

    /// Removes the results that were not used since the previous call.
    pub fn evict_unused(&mut self) {
        self.cache
            .retain(|_, cached| std::mem::take(&mut cached.is_used));
    }
}

impl Attribute<'_> {
    fn first_match(self, config: &Config, dialect: Dialect) -> Cached {
        let rules = if config.includes(self.object, self.name) {
            config.rules()
        } else {
            &[]
        };
        let preceding_rules = rules
            .iter()
            .take_while(|rule| rule.reads_value || !self.matches(rule))
            .count();
        let series = rules
            .get(preceding_rules)
            .and_then(|rule| self.apply(rule, config, dialect));
        Cached {
            series,
            preceding_rules,
            is_used: true,
        }
    }

    /// Returns the input of the pattern.
    fn text(self, rule: &Rule) -> String {
        let value = match (self.value, self.name) {
            _ if rule.hides_value => "<cache>",
            (Value::Text(text), _) => text,
            (Value::Number(number), "Count" | "Value") => &number.to_string(),
            // Java prints a double with a decimal point.
            (Value::Number(number), _) => &format!("{number:?}"),
        };
        if rule.is_snake_case {
            format!("{}<>{}: {value}", self.object, snake_case(self.name))
        } else {
            format!("{}: {value}", self.source)
        }
    }

    fn matches(self, rule: &Rule) -> bool {
        rule.pattern.is_match(&self.text(rule)).unwrap_or_else(|error| {
            tracing::warn!(attribute = self.source, %error, "skipped a rule of the JMX exporter");
            false
        })
    }

    fn apply(self, rule: &Rule, config: &Config, dialect: Dialect) -> Option<Arc<Series>> {
        let text = self.text(rule);
        let found = rule.pattern.find_all(&text, 1).ok()?.pop()?;
        let value = rule
            .value
            .as_ref()
            .map(|value| value.expand(&text, &found).trim().parse())
            .transpose()
            .ok()?;
        let (name, pairs): (_, Vec<_>) = if let Some(name) = &rule.name {
            let labels = rule
                .labels
                .iter()
                .map(|(name, value)| (name.expand(&text, &found), value.expand(&text, &found)));
            (name.expand(&text, &found), labels.collect())
        } else {
            let ((_, first), others) = self.object.properties.split_first()?;
            let attribute = if rule.is_snake_case {
                &snake_case(self.name)
            } else {
                self.name
            };
            let labels = others
                .iter()
                .map(|(key, value)| ((*key).to_owned(), value.to_string()));
            (
                format!("{}_{first}_{attribute}", self.object.domain),
                labels.collect(),
            )
        };
        // The order makes equal sets of labels comparable.
        let mut pairs: Vec<_> = pairs
            .into_iter()
            .map(|(name, value)| (label_name(&name, config), value))
            .collect();
        pairs.retain(|(name, value)| !name.is_empty() && !value.is_empty());
        pairs.sort();
        pairs.dedup_by(|a, b| a.0 == b.0);
        let (mut name, mut metric_type) = (
            safe_name(&name, config.lowercase_output_name),
            rule.metric_type,
        );
        if dialect == Dialect::Version1 {
            if config.infer_counter_type_from_name && name.ends_with("_total") {
                metric_type = Type::Counter;
            } else if metric_type == Type::Summary {
                metric_type = Type::Untyped;
            }
            while let Some((stem, "total" | "created" | "bucket" | "info")) = name.rsplit_once('_')
            {
                name.truncate(stem.len());
            }
        }
        let labels = format_labels(
            pairs
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
        )
        .into();
        let series = Series {
            name: name.into(),
            metric_type,
            labels,
            source: self.source.into(),
            value,
            value_factor: rule.value_factor,
        };
        (!series.name.is_empty()).then(|| Arc::new(series))
    }
}

/// Reads a file whose comments may have another encoding than UTF-8.
pub fn read_text(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

fn label_name(text: &str, config: &Config) -> String {
    safe_name(&text.replace(':', "_"), config.lowercase_output_label_names)
}

/// Replaces each run of underscores and invalid characters by one underscore.
fn safe_name(text: &str, is_lowercase: bool) -> String {
    let mut name = String::with_capacity(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        name.push('_');
    }
    for c in text.chars() {
        if c.is_ascii_alphanumeric() || c == ':' {
            name.push(if is_lowercase {
                c.to_ascii_lowercase()
            } else {
                c
            });
        } else if !name.ends_with('_') {
            name.push('_');
        }
    }
    name
}

fn snake_case(attribute: &str) -> String {
    let (mut name, mut previous) = (String::new(), '_');
    for c in attribute.chars() {
        if c.is_ascii_uppercase() && !previous.is_ascii_uppercase() && previous != '_' {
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

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
