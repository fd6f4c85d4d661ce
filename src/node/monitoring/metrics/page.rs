//! One scrape in Prometheus' text format. The Prometheus client libraries are not used, because
//! they store the values themselves, while the values here are calculated during the scrape.
//!
//! Apache Kafka publishes its metrics as *MBeans*: Java objects whose names contain *tags*, such as
//! `topic=orders`, and whose *attributes*, such as `Count`, have the values. Its meters and
//! histograms come from the Yammer library. Prometheus' *JMX exporter* converts the attributes with
//! *rules*. The `Dialect` says whether the rules are built in, or come from a file for version 0 or
//! 1 of that exporter.
//!
//! A `Family` is a metric as Kafka defines it, usually an MBean with several attributes. The rules
//! of the `Exporter` give each attribute a name for Prometheus, and a `Metric` collects all samples
//! with the same name. A family takes one of three paths:
//!
//! - Without an MBean, it is written under its own name.
//! - With built-in rules, the rules run once for each attribute of the family. Tags, such as the
//!   topic, bypass the rules and become labels.
//! - With the rule file of an operator, the rules see each MBean with its tags, as in the JMX
//!   exporter. Such rules can drop a tag, so several samples can end up with equal labels.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;
use std::sync::Arc;

use num_traits::AsPrimitive;
use ottla_api::request_metrics::Distribution;
use ottla_config::MetricsAllowlist;

use super::exporter::{Dialect, Exporter, ObjectName, Series, Type, Value, format_labels};
use super::families::{Family, Kind};
use super::rates::Rates;

/// The percentiles of Yammer's histogram, with their attributes.
pub const PERCENTILES: [(f64, &str); 6] = [
    (0.5, "50thPercentile"),
    (0.75, "75thPercentile"),
    (0.95, "95thPercentile"),
    (0.98, "98thPercentile"),
    (0.99, "99thPercentile"),
    (0.999, "999thPercentile"),
];
/// The attributes of Yammer's meter, in the order of the result of [`Rates::update`].
const RATES: [&str; 4] = [
    "MeanRate",
    "OneMinuteRate",
    "FiveMinuteRate",
    "FifteenMinuteRate",
];
const NANOS_PER_SECOND: f64 = 1e9;

/// Collects the samples of one scrape, and groups them by their name for Prometheus.
pub struct Page<'a> {
    exporter: &'a mut Exporter,
    rates: &'a mut Rates,
    /// By the name for Prometheus. Rules can give several MBeans the same name.
    metrics: BTreeMap<String, Metric>,
}

/// All samples with one name for Prometheus.
struct Metric {
    metric_type: Type,
    help: &'static str,
    /// Samples that are known to be unique, already in the text format.
    lines: String,
    /// Samples from the rules of a file, which may have equal labels.
    file_samples: Vec<(Arc<Series>, f64)>,
}

/// One sample for a [`Metric`].
enum Sample<'a> {
    /// No other sample has these labels. They are two formatted lists, as for `write_sample`.
    Unique { labels: [&'a str; 2], value: f64 },
    /// The result of a rule of an operator's file.
    FromFile { series: Arc<Series>, value: f64 },
}

/// Writes the samples of one family.
pub struct Samples<'p, 'a> {
    page: &'p mut Page<'a>,
    family: &'static Family,
    /// The MBean without its tags, if the family has one.
    object: Option<ObjectName<'static>>,
    /// The attribute of the MBean, for the kinds that have a single one.
    attribute: &'static str,
    label_names: Vec<String>,
    /// The series that the built-in rules return for each attribute, by the position of the
    /// attribute. `None` if the attribute is not exported. The first sample fills the list, and
    /// later ones reuse it.
    built_in_series: Vec<Option<Arc<Series>>>,
}

impl<'a> Page<'a> {
    pub fn new(exporter: &'a mut Exporter, rates: &'a mut Rates) -> Self {
        Self {
            exporter,
            rates,
            metrics: BTreeMap::new(),
        }
    }

    /// Returns whether the rules come from an operator's file. The page then replaces an existing
    /// JMX exporter, and imitates its output.
    pub fn has_rule_file(&self) -> bool {
        self.exporter.dialect != Dialect::BuiltIn
    }

    /// Returns a writer for the samples of a family.
    pub fn family(&mut self, family: &'static Family) -> Samples<'_, 'a> {
        // A name has the form `MBEAN/ATTRIBUTE`, or omits the attribute if it is `Value`, as for
        // Yammer's gauges. A plain Prometheus name has no colon, so `object` is `None` for it.
        let (name, attribute) = family
            .name
            .split_once('/')
            .unwrap_or((family.name, "Value"));
        let object = ObjectName::parse(name);

        let label_name = |key: &&str| {
            if object.is_some() {
                self.exporter.label_name(key)
            } else {
                (*key).to_owned()
            }
        };
        let label_names = family.labels.iter().map(label_name).collect();

        Samples {
            page: self,
            family,
            object,
            attribute,
            label_names,
            built_in_series: Vec::new(),
        }
    }

    /// Writes a family with a single sample.
    pub fn one(&mut self, family: &'static Family, value: impl AsPrimitive<f64>) {
        self.family(family).with(&[], value);
    }

    /// Writes a family of the kind [`Kind::Text`].
    pub fn text(&mut self, family: &'static Family, value: &str) {
        self.family(family).text(&[], value);
    }

    /// Adds a sample with this name to its metric. The metric is created if it is new.
    fn add(&mut self, name: &str, metric_type: Type, help: &'static str, sample: Sample<'_>) {
        let is_built_in_summary = metric_type == Type::Summary && !self.has_rule_file();
        let metric_name = if is_built_in_summary {
            summary_name(name)
        } else {
            name
        };

        // The name is only copied for the first sample.
        let metric = match self.metrics.get_mut(metric_name) {
            Some(metric) => metric,
            None => self
                .metrics
                .entry(metric_name.to_owned())
                .or_insert(Metric {
                    metric_type,
                    help,
                    lines: String::new(),
                    file_samples: Vec::new(),
                }),
        };

        // Rules can give one name several types.
        if metric.metric_type != metric_type {
            metric.metric_type = Type::Untyped;
        }

        match sample {
            Sample::Unique { labels, value } => {
                write_sample(&mut metric.lines, name, labels, value)
            }
            Sample::FromFile { series, value } => metric.file_samples.push((series, value)),
        }
    }

    /// Ends the scrape, and returns the metrics that the allowlist permits in the text format.
    pub fn into_text(self, allowlist: &MetricsAllowlist) -> String {
        self.exporter.evict_unused();

        let mut text = String::new();
        for (name, metric) in self.metrics {
            if allowlist.allows(&name) {
                metric.write(&mut text, &name, self.exporter.dialect);
            }
        }
        text
    }
}

impl Samples<'_, '_> {
    /// Writes the value of a gauge, or the count of a meter.
    ///
    /// `labels` has the label values in the order of `Family::labels`. Trailing values can be
    /// omitted, as for the total over all topics.
    pub fn with(&mut self, labels: &[&str], value: impl AsPrimitive<f64>) {
        let value = value.as_();
        if self.object.is_none() {
            self.write_without_mbean(labels, value);
            return;
        }

        match self.family.kind {
            Kind::Meter => self.write_meter(labels, value, 1.0),
            Kind::TimeMeter => self.write_meter(labels, value, NANOS_PER_SECOND),
            Kind::Total => self.write_total(labels, value),
            _ => self.write_numbers(labels, [(self.attribute, value)]),
        }
    }

    /// Writes a sample of the kind [`Kind::Text`].
    pub fn text(&mut self, labels: &[&str], value: &str) {
        self.write_attributes(labels, [(self.attribute, Value::Text(value))]);
    }

    /// Writes the count of a meter, and its rates in multiples of `unit` per second.
    fn write_meter(&mut self, labels: &[&str], count: f64, unit: f64) {
        let rates = self
            .page
            .rates
            .update(self.family.name, labels, count / unit);

        let attributes = [("Count", count)]
            .into_iter()
            .chain(RATES.into_iter().zip(rates));
        self.write_numbers(labels, attributes);
    }

    /// Writes the two attributes of the kind [`Kind::Total`].
    fn write_total(&mut self, labels: &[&str], total: f64) {
        let [_, one_minute_rate, ..] = self.page.rates.update(self.family.name, labels, total);

        let total_name = format!("{}-total", self.attribute);
        let rate_name = format!("{}-rate", self.attribute);
        self.write_numbers(
            labels,
            [(&*total_name, total), (&*rate_name, one_minute_rate)],
        );
    }

    /// Writes a histogram in multiples of `unit`. Its quantiles are those of [`PERCENTILES`].
    pub fn histogram(&mut self, labels: &[&str], values: &Distribution, unit: f64) {
        let percentiles = PERCENTILES
            .iter()
            .zip(&values.quantiles)
            .map(|((_, name), value)| (*name, *value));
        let statistics = [
            ("Min", values.min),
            ("Max", values.max),
            ("Mean", values.mean),
            ("StdDev", values.standard_deviation),
        ];

        // Kafka's MBean has no sum, so only the built-in rules get one.
        let sum = if self.page.has_rule_file() {
            None
        } else {
            Some(("Sum", values.sum))
        };

        let scaled = percentiles
            .chain(statistics)
            .chain(sum)
            .map(|(name, value)| (name, value / unit));
        let attributes = [("Count", values.count as f64)].into_iter().chain(scaled);
        self.write_numbers(labels, attributes);
    }

    /// Writes a sample under the name of its family, without applying any rule.
    fn write_without_mbean(&mut self, labels: &[&str], value: f64) {
        let Family {
            name, kind, help, ..
        } = *self.family;
        // Families named `kafka_*` without an MBean imitate kafka-exporter. A setup with its own
        // rule file already gets them from kafka-exporter itself, so its sums would count them
        // twice.
        if self.page.has_rule_file() && name.starts_with("kafka_") {
            return;
        }

        let metric_type = if kind == Kind::Counter {
            Type::Counter
        } else {
            Type::Gauge
        };
        let labels = self.label_text(labels);
        let sample = Sample::Unique {
            labels: [&labels, ""],
            value,
        };
        self.page.add(name, metric_type, help, sample);
    }

    fn write_numbers<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, f64)>,
    ) {
        let attributes = attributes
            .into_iter()
            .map(|(name, value)| (name, Value::Number(value)));
        self.write_attributes(labels, attributes);
    }

    /// Writes the attributes of one MBean under the names that the rules give them.
    fn write_attributes<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, Value<'v>)>,
    ) {
        if self.page.has_rule_file() {
            self.apply_file_rules(labels, attributes);
        } else {
            self.apply_built_in_rules(labels, attributes);
        }
    }

    /// Applies the built-in rules, which see the MBean without its tags.
    fn apply_built_in_rules<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, Value<'v>)>,
    ) {
        let help = self.family.help;
        let labels = self.label_text(labels);

        for (position, (name, value)) in attributes.into_iter().enumerate() {
            let Some(series) = self.built_in_series_at(position, name, value) else {
                continue;
            };
            let Some(value) = series.value(value) else {
                continue;
            };

            let sample = Sample::Unique {
                labels: [&labels, &series.labels],
                value,
            };
            self.page
                .add(&series.name, series.metric_type, help, sample);
        }
    }

    /// Returns the series of the attribute at `position`, or `None` if it is not exported.
    ///
    /// All samples of a family have the same attributes in the same order. So the rules run for the
    /// first sample, and later samples find the result by its position.
    fn built_in_series_at(
        &mut self,
        position: usize,
        name: &str,
        value: Value<'_>,
    ) -> Option<Arc<Series>> {
        if let Some(known_series) = self.built_in_series.get(position) {
            return known_series.clone();
        }

        let object = self.object.as_ref()?;
        let series = self.page.exporter.series(object, name, value);
        self.built_in_series.push(series.clone());
        series
    }

    /// Applies the rules of an operator's file, which see the complete name of the MBean as Kafka
    /// registers it.
    fn apply_file_rules<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, Value<'v>)>,
    ) {
        let Some(mut object) = self.object.clone() else {
            return;
        };
        let help = self.family.help;

        let keys = self.family.labels;
        for (key, value) in keys.iter().zip(labels) {
            object.add_tag(key, value);
        }
        // A label of the form `key=value` is constant, so the caller passes no value for it.
        for (key, constant) in keys.iter().filter_map(|key| key.split_once('=')) {
            object.add_tag(key, constant);
        }

        for (name, value) in attributes {
            if let Some(series) = self.page.exporter.series(&object, name, value)
                && let Some(value) = series.value(value)
            {
                let sample = Sample::FromFile {
                    series: series.clone(),
                    value,
                };
                self.page
                    .add(&series.name, series.metric_type, help, sample);
            }
        }
    }

    /// Formats these values with the label names of the family.
    fn label_text(&self, labels: &[&str]) -> String {
        let names = self.label_names.iter().map(String::as_str);
        format_labels(names.zip(labels.iter().copied()))
    }
}

impl Metric {
    /// Appends the declaration and the samples. Samples with equal labels are treated as the JMX
    /// exporter of this dialect does.
    fn write(self, text: &mut String, name: &str, dialect: Dialect) {
        // The JMX exporter declares each counter with `_total`. Built-in rules return the final
        // name.
        let needs_suffix = dialect != Dialect::BuiltIn
            && self.metric_type == Type::Counter
            && !name.ends_with("_total");
        let declared = if needs_suffix {
            &format!("{name}_total")
        } else {
            name
        };
        let metric_type = format!("{:?}", self.metric_type).to_lowercase();
        let _ = write!(
            text,
            "# HELP {declared} {}\n# TYPE {declared} {metric_type}\n{}",
            self.help, self.lines
        );

        match dialect {
            Dialect::BuiltIn => {}
            // Version 0 adds `_total` only in the declaration.
            Dialect::Version0 => self.write_distinct_file_samples(text, name),
            Dialect::Version1 => self.write_all_file_samples(text, declared),
        }
    }

    /// Appends the first sample of each set of labels, as version 0 of the exporter does.
    fn write_distinct_file_samples(&self, text: &mut String, name: &str) {
        let mut written_labels = HashSet::with_capacity(self.file_samples.len());
        for (series, value) in &self.file_samples {
            let is_first = written_labels.insert(&series.labels);
            if is_first {
                write_sample(text, name, ["", &series.labels], *value);
            }
        }
    }

    /// Appends all samples, as version 1 of the exporter does. If any two have equal labels, each
    /// sample gets a further label with its MBean.
    fn write_all_file_samples(&self, text: &mut String, name: &str) {
        let distinct_labels: HashSet<_> = self
            .file_samples
            .iter()
            .map(|(series, _)| &series.labels)
            .collect();
        let has_duplicates = distinct_labels.len() < self.file_samples.len();

        for (series, value) in &self.file_samples {
            let source_label = if has_duplicates {
                format_labels([("_objectname", &*series.source)])
            } else {
                String::new()
            };
            write_sample(text, name, [&source_label, &series.labels], *value);
        }
    }
}

/// Returns the name of the summary to which a sample belongs. `NAME_count` and `NAME_sum` belong to
/// the summary `NAME`, and have no `# TYPE` line of their own.
fn summary_name(sample_name: &str) -> &str {
    match sample_name.rsplit_once('_') {
        Some((stem, "count" | "sum")) => stem,
        _ => sample_name,
    }
}

/// Appends one line. `labels` has two formatted lists, of which each can be empty.
fn write_sample(text: &mut String, name: &str, labels: [&str; 2], value: f64) {
    // Writing to a string cannot fail.
    let _ = match labels {
        ["", ""] => writeln!(text, "{name} {value}"),
        [labels, ""] | ["", labels] => writeln!(text, "{name}{{{labels}}} {value}"),
        [first, second] => writeln!(text, "{name}{{{first},{second}}} {value}"),
    };
}
