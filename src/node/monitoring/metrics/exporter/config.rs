//! The configuration file of Prometheus' JMX exporter. Unknown keys are ignored, as they are by the
//! exporter.
//!
//! Apache Kafka publishes its metrics as *MBeans*, Java objects with an *object name* and
//! *attributes*. The file selects attributes, and has *rules* that name them for Prometheus. The
//! pattern of a rule is matched against `domain<key=value, key=value><>attribute: value`.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use ottla_pattern::{JavaPattern, Limits, MissingGroup, Template};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::{DuplicateKeyPolicy, Options};

use super::Dialect;
use super::object_name::{ObjectName, ObjectNamePattern};

/// Names of attributes by MBean.
type Attributes = BTreeMap<ObjectNamePattern, Vec<String>>;

/// The keys of the file that affect the metrics.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Config {
    pub lowercase_output_name: bool,
    pub lowercase_output_label_names: bool,
    pub infer_counter_type_from_name: bool,

    // `whitelist` and `blacklist` are the older names of `include` and `exclude`.
    include_object_names: Option<Vec<ObjectNamePattern>>,
    whitelist_object_names: Option<Vec<ObjectNamePattern>>,
    exclude_object_names: Option<Vec<ObjectNamePattern>>,
    blacklist_object_names: Option<Vec<ObjectNamePattern>>,
    include_object_name_attributes: Attributes,
    exclude_object_name_attributes: Attributes,

    rules: Option<Vec<Rule>>,

    // These are read only to reject the settings that are not supported.
    http_server: Option<BTreeMap<String, IgnoredAny>>,
    metric_customizers: Vec<IgnoredAny>,
}

/// Returns the options for files of other programs. Errors do not quote the file, because it may
/// contain passwords.
pub fn yaml_options() -> Options {
    serde_saphyr::options! { with_snippet: false, duplicate_keys: DuplicateKeyPolicy::LastWins }
}

impl Config {
    /// Parses YAML or JSON. A syntax error has the line.
    pub fn parse(text: &str, dialect: Dialect) -> Result<Self> {
        // An empty file is the YAML value null, and has the default settings.
        let config: Option<Self> = serde_saphyr::from_str_with_options(text, yaml_options())?;
        let mut config = config.unwrap_or_default();

        // Ignoring these keys would serve the metrics without the protection that the operator
        // expects.
        for key in ["authentication", "ssl"] {
            let is_set = config.http_server.iter().any(|keys| keys.contains_key(key));
            ensure!(
                !is_set,
                "httpServer.{key} is not supported; remove it, and protect the port with a proxy"
            );
        }
        ensure!(
            config.metric_customizers.is_empty(),
            "metricCustomizers is not supported"
        );

        // The exporter before version 1.0 does not know this key, and therefore ignores it.
        if dialect == Dialect::Version0 {
            config.include_object_name_attributes.clear();
        }
        if config.rules.is_none() {
            // The empty rule matches all attributes, and exports them in the default format.
            let rule = Rule::try_from(RuleText::default()).map_err(anyhow::Error::msg)?;
            config.rules = Some(vec![rule]);
        }
        Ok(config)
    }

    pub fn rules(&self) -> &[Rule] {
        self.rules.as_deref().unwrap_or_default()
    }

    /// Returns whether the include and exclude lists permit an attribute.
    pub fn includes(&self, name: &ObjectName<'_>, attribute: &str) -> bool {
        self.includes_object(name) && self.includes_attribute(name, attribute)
    }

    fn includes_object(&self, name: &ObjectName<'_>) -> bool {
        let included = self
            .include_object_names
            .as_ref()
            .or(self.whitelist_object_names.as_ref());
        let excluded = self
            .exclude_object_names
            .as_ref()
            .or(self.blacklist_object_names.as_ref());

        let is_listed = |patterns: &Vec<ObjectNamePattern>| {
            patterns.iter().any(|pattern| pattern.matches(name))
        };
        included.is_none_or(is_listed) && !excluded.is_some_and(is_listed)
    }

    fn includes_attribute(&self, name: &ObjectName<'_>, attribute: &str) -> bool {
        let included = &self.include_object_name_attributes;
        let excluded = &self.exclude_object_name_attributes;

        let is_listed = |lists: &Attributes| {
            lists.iter().any(|(pattern, list)| {
                list.iter().any(|listed| listed == attribute) && pattern.equals(name)
            })
        };
        (included.is_empty() || is_listed(included)) && !is_listed(excluded)
    }
}

/// Type of a metric in Prometheus' text format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Counter,
    Gauge,
    Summary,
    Untyped,
}

/// A rule as it is written in the file.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RuleText {
    pattern: String,
    name: Option<String>,
    value: Option<String>,
    value_factor: Option<String>,
    attr_name_snake_case: bool,
    cache: bool,
    r#type: String,
    labels: BTreeMap<String, Option<String>>,
}

/// A rule with its compiled pattern and replacements.
#[derive(Deserialize)]
#[serde(try_from = "RuleText")]
pub struct Rule {
    pub pattern: JavaPattern,
    /// `None` selects the default format, which derives the name from the MBean and the attribute.
    pub name: Option<Template>,
    pub labels: Vec<(Template, Template)>,
    pub value: Option<Template>,
    pub value_factor: f64,
    pub metric_type: Type,
    pub is_snake_case: bool,
    /// Whether the pattern sees `<cache>` instead of the value.
    pub hides_value: bool,
    /// Whether the result may depend on the value, so that it cannot be cached.
    pub reads_value: bool,
}

impl TryFrom<RuleText> for Rule {
    type Error = String;

    fn try_from(rule: RuleText) -> Result<Self, String> {
        // As in the exporter, the pattern is not anchored.
        let pattern = JavaPattern::whole(&format!(".*(?:{}).*", rule.pattern), Limits::NAMES)
            .map_err(|error| format!("invalid pattern {}: {error}", rule.pattern))?;

        // The exporter accepts an invalid replacement as long as its rule matches nothing.
        let template = |text: &str| {
            Template::parse(text, &pattern, MissingGroup::Invalid).unwrap_or_else(|expected| {
                tracing::warn!(
                    text,
                    expected,
                    "ignored an invalid replacement in a rule of the JMX exporter"
                );
                Template::default()
            })
        };

        let name = rule.name.as_deref().map(template);
        let labels = rule
            .labels
            .iter()
            .filter_map(|(name, value)| Some((template(name), template(value.as_ref()?))))
            .collect();
        let value_text = rule.value.as_deref().filter(|value| !value.is_empty());
        let value = value_text.map(template);

        let value_factor = parse_factor(rule.value_factor.as_deref().unwrap_or("1"))?;
        let metric_type = match rule.r#type.as_str() {
            "COUNTER" => Type::Counter,
            "GAUGE" => Type::Gauge,
            "SUMMARY" => Type::Summary,
            _ => Type::Untyped,
        };

        // The result can depend on the value in two ways: the pattern matches the text after the
        // colon, or the rule computes its value from a captured group such as `$1`. With
        // `cache: true`, the pattern never sees the value.
        let value_uses_groups = value_text.is_some_and(|value| value.contains('$'));
        let reads_value =
            !rule.cache && (continues_after_colon(&rule.pattern) || value_uses_groups);

        Ok(Self {
            pattern,
            name,
            labels,
            value,
            value_factor,
            metric_type,
            is_snake_case: rule.attr_name_snake_case,
            hides_value: rule.cache,
            reads_value,
        })
    }
}

/// Returns whether a pattern continues after a colon, which separates the attribute from its value.
fn continues_after_colon(pattern: &str) -> bool {
    // The colon of a non-capturing group matches nothing.
    let pattern = pattern.replace("(?:", "(");
    pattern.trim_end_matches([':', ' ']).contains(':')
}

/// Parses a number that may have underscores, and Java's suffix for a double or a float.
fn parse_factor(factor: &str) -> Result<f64, String> {
    factor
        .replace('_', "")
        .trim_end_matches(['d', 'f'])
        .parse()
        .map_err(|_| format!("valueFactor {factor} is not a number"))
}
