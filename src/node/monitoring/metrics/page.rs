//! One scrape in Prometheus' text format. The Prometheus client libraries are not used, because
//! they store the values themselves, while the values here are calculated during the scrape.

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
const RATES: [&str; 4] = [
    "MeanRate",
    "OneMinuteRate",
    "FiveMinuteRate",
    "FifteenMinuteRate",
];

pub struct Page<'a> {
    exporter: &'a mut Exporter,
    rates: &'a mut Rates,
    /// By the name for Prometheus. Rules can give several MBeans the same name.
    metrics: BTreeMap<String, Metric>,
}

struct Metric {
    metric_type: Type,
    help: &'static str,
    /// Samples that are known to be unique.
    lines: String,
    /// Samples from the rules of a file, which may have equal labels.
    samples: Vec<(Arc<Series>, f64)>,
}

/// Writes the samples of one family.
pub struct Samples<'p, 'a> {
    page: &'p mut Page<'a>,
    family: &'static Family,
    /// The MBean without its tags, if the family has one.
    object: Option<ObjectName<'static>>,
    attribute: &'static str,
    label_names: Vec<String>,
    /// Results of built-in rules, which are the same for all samples, in the order of the
    /// attributes.
    built_in: Vec<Option<Arc<Series>>>,
}

impl<'a> Page<'a> {
    pub fn new(exporter: &'a mut Exporter, rates: &'a mut Rates) -> Self {
        Self {
            exporter,
            rates,
            metrics: BTreeMap::new(),
        }
    }

    /// Returns whether the rules are those of an operator's file, so that the page replaces that of
    /// the JMX exporter.
    pub fn has_rule_file(&self) -> bool {
        self.exporter.dialect != Dialect::BuiltIn
    }

    pub fn family(&mut self, family: &'static Family) -> Samples<'_, 'a> {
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
            built_in: Vec::new(),
        }
    }

    /// Writes a family with a single sample.
    pub fn one(&mut self, family: &'static Family, value: impl AsPrimitive<f64>) {
        self.family(family).with(&[], value);
    }

    /// Writes a family of the kind [`Kind::Text`].
    pub fn text(&mut self, family: &'static Family, value: &str) {
        let mut samples = self.family(family);
        samples.attributes(&[], [(samples.attribute, Value::Text(value))]);
    }

    fn add(
        &mut self,
        name: &str,
        metric_type: Type,
        help: &'static str,
        add: impl FnOnce(&mut Metric),
    ) {
        let name = match (metric_type, name.rsplit_once('_')) {
            (Type::Summary, Some((stem, "count" | "sum"))) if !self.has_rule_file() => stem,
            _ => name,
        };
        let metric = match self.metrics.get_mut(name) {
            Some(metric) => metric,
            None => self.metrics.entry(name.to_owned()).or_insert(Metric {
                metric_type,
                help,
                lines: String::new(),
                samples: Vec::new(),
            }),
        };
        if metric.metric_type != metric_type {
            metric.metric_type = Type::Untyped;
        }
        add(metric);
    }

    pub fn into_text(self, allowlist: &MetricsAllowlist) -> String {
        self.exporter.evict_unused();
        let mut text = String::new();
        for (name, metric) in self
            .metrics
            .into_iter()
            .filter(|(name, _)| allowlist.allows(name))
        {
            metric.write(&mut text, &name, self.exporter.dialect);
        }
        text
    }
}

impl Metric {
    fn write(self, text: &mut String, name: &str, dialect: Dialect) {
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
        let mut remaining: HashSet<_> = self
            .samples
            .iter()
            .map(|(series, _)| &series.labels)
            .collect();
        let has_duplicates = remaining.len() < self.samples.len();
        for (series, value) in &self.samples {
            if dialect == Dialect::Version1 {
                let source =
                    format_labels(has_duplicates.then_some(("_objectname", &*series.source)));
                write_sample(text, declared, [&source, &series.labels], *value);
            } else if remaining.remove(&series.labels) {
                // Version 0 keeps one of the duplicates, and adds the suffix only in the
                // declaration.
                write_sample(text, name, ["", &series.labels], *value);
            }
        }
    }
}

fn write_sample(text: &mut String, name: &str, labels: [&str; 2], value: f64) {
    // Writing to a string cannot fail.
    let _ = match labels {
        ["", ""] => writeln!(text, "{name} {value}"),
        [labels, ""] | ["", labels] => writeln!(text, "{name}{{{labels}}} {value}"),
        [first, second] => writeln!(text, "{name}{{{first},{second}}} {value}"),
    };
}

impl Samples<'_, '_> {
    /// Writes the value of a gauge, or the count of a meter. `labels` has the values of the labels
    /// of the family, or of the first ones.
    pub fn with(&mut self, labels: &[&str], value: impl AsPrimitive<f64>) {
        let (family, value, attribute) = (self.family, value.as_(), self.attribute);
        match family.kind {
            _ if self.object.is_none() => self.without_mbean(labels, value),
            Kind::Meter | Kind::TimeMeter => {
                let unit = if family.kind == Kind::Meter { 1.0 } else { 1e9 };
                let rates = self.page.rates.update(family.name, labels, value / unit);
                self.numbers(
                    labels,
                    [("Count", value)]
                        .into_iter()
                        .chain(RATES.into_iter().zip(rates)),
                );
            }
            Kind::Total => {
                let [_, rate, ..] = self.page.rates.update(family.name, labels, value);
                self.numbers(
                    labels,
                    [
                        (&*format!("{attribute}-total"), value),
                        (&*format!("{attribute}-rate"), rate),
                    ],
                );
            }
            _ => self.numbers(labels, [(attribute, value)]),
        }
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
        // Kafka's MBean has no sum.
        let sum = (!self.page.has_rule_file()).then_some(("Sum", values.sum));
        let scaled = percentiles
            .chain(statistics)
            .chain(sum)
            .map(|(name, value)| (name, value / unit));
        self.numbers(
            labels,
            [("Count", values.count as f64)].into_iter().chain(scaled),
        );
    }

    fn without_mbean(&mut self, labels: &[&str], value: f64) {
        let Family {
            name, kind, help, ..
        } = *self.family;
        // An existing setup gets these from kafka-exporter, and its sums would count them twice.
        if self.page.has_rule_file() && name.starts_with("kafka_") {
            return;
        }
        let metric_type = if kind == Kind::Counter {
            Type::Counter
        } else {
            Type::Gauge
        };
        let labels = self.format(labels);
        self.page.add(name, metric_type, help, |metric| {
            write_sample(&mut metric.lines, name, [&labels, ""], value)
        });
    }

    fn numbers<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, f64)>,
    ) {
        self.attributes(
            labels,
            attributes
                .into_iter()
                .map(|(name, value)| (name, Value::Number(value))),
        );
    }

    fn attributes<'v>(
        &mut self,
        labels: &[&str],
        attributes: impl IntoIterator<Item = (&'v str, Value<'v>)>,
    ) {
        let (Some(object), help) = (&self.object, self.family.help) else {
            return;
        };
        if self.page.has_rule_file() {
            let (mut object, keys) = (object.clone(), self.family.labels.iter().copied());
            let constants = keys.clone().filter_map(|key| key.split_once('='));
            keys.zip(labels.iter().copied())
                .chain(constants)
                .for_each(|(key, value)| object.add_tag(key, value));
            for (name, value) in attributes {
                if let Some(series) = self.page.exporter.series(&object, name, value)
                    && let Some(value) = series.value(value)
                {
                    self.page
                        .add(&series.name, series.metric_type, help, |metric| {
                            metric.samples.push((series.clone(), value))
                        });
                }
            }
            return;
        }
        let labels = self.format(labels);
        for (at, (name, value)) in attributes.into_iter().enumerate() {
            if at == self.built_in.len() {
                self.built_in
                    .push(self.page.exporter.series(object, name, value));
            }
            if let Some(Some(series)) = self.built_in.get(at)
                && let Some(value) = series.value(value)
            {
                self.page
                    .add(&series.name, series.metric_type, help, |metric| {
                        write_sample(
                            &mut metric.lines,
                            &series.name,
                            [&labels, &series.labels],
                            value,
                        )
                    });
            }
        }
    }

    fn format(&self, labels: &[&str]) -> String {
        format_labels(
            self.label_names
                .iter()
                .map(String::as_str)
                .zip(labels.iter().copied()),
        )
    }
}
