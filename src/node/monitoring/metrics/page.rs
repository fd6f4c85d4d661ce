//! Prometheus text format: the description of each family, followed by its samples. The Prometheus client libraries are
//! not used, because they store the values themselves, while the values here are calculated during the scrape.

use std::fmt::{self, Display, Write};

use ottla_config::MetricsAllowlist;

use super::families::{Family, Kind};
use super::names::Names;

#[derive(Default)]
pub struct Page {
    text: String,
    names: Names,
    allowlist: MetricsAllowlist,
}

/// Writes the samples of one family.
pub struct Samples<'a> {
    /// `None` if the family is not served.
    text: Option<&'a mut String>,
    family: &'static Family,
    name: String,
}

impl Page {
    pub(super) fn new(names: Names, allowlist: MetricsAllowlist) -> Self {
        let text = String::new();
        Self {
            text,
            names,
            allowlist,
        }
    }

    pub fn family(&mut self, family: &'static Family) -> Samples<'_> {
        let Family { kind, help, .. } = family;
        let name = self.names.of(family);
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Summary => "summary",
        };
        let mut samples = Samples {
            text: self.allowlist.allows(&name).then_some(&mut self.text),
            family,
            name,
        };
        if let Some(text) = &mut samples.text {
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "# HELP {name} {help}\n# TYPE {name} {kind}",
                name = samples.name
            );
        }
        samples
    }

    /// Writes a family with a single sample.
    pub fn one(&mut self, family: &'static Family, value: impl Display) {
        self.family(family).add("", value);
    }

    pub fn into_text(self) -> String {
        self.text
    }
}

impl Samples<'_> {
    /// Writes a sample. `labels` is a result of [`Family::labels`], or empty.
    pub fn add(&mut self, labels: &str, value: impl Display) {
        if let Some(text) = &mut self.text {
            let _ = writeln!(text, "{}{labels} {value}", self.name);
        }
    }

    /// Writes a sample. `labels` contains the values of all labels of the family, or only the first ones.
    pub fn with(&mut self, labels: &[&str], value: impl Display) {
        self.add(&self.family.labels(labels), value);
    }

    /// Writes the `_count` sample of a summary.
    pub fn count(&mut self, labels: &str, value: u64) {
        if let Some(text) = &mut self.text {
            let _ = writeln!(text, "{}_count{labels} {value}", self.name);
        }
    }
}

impl Family {
    /// Formats the labels of a sample.
    pub fn labels(&self, values: &[&str]) -> String {
        let mut text = String::with_capacity(64);
        for (at, (name, value)) in self.labels.iter().zip(values).enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            let _ = write!(text, "{before}{name}=\"{}\"", Escaped(value));
        }
        if !text.is_empty() {
            text.push('}');
        }
        text
    }
}

struct Escaped<'a>(&'a str);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.contains(['\\', '"', '\n']) {
            return f.write_str(self.0);
        }
        for c in self.0.chars() {
            match c {
                '\\' => f.write_str("\\\\")?,
                '"' => f.write_str("\\\"")?,
                '\n' => f.write_str("\\n")?,
                c => f.write_char(c)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::families::{GROUP_LAG, REQUEST_TIMES};
    use super::*;

    #[test]
    fn samples_are_written_as_prometheus_reads_them() {
        let mut page = Page::default();
        page.family(&GROUP_LAG).with(&["a\"\\\n", "t", "0"], 7);
        let mut times = page.family(&REQUEST_TIMES);
        times.with(&["Fetch", "0.50"], 1.5);
        times.count(&REQUEST_TIMES.labels(&["Fetch"]), 3);
        let text = page.into_text();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"kafka_consumergroup_lag{consumergroup="a\"\\\n",topic="t",partition="0"} 7"#,
            r#"kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.50"} 1.5"#,
            r#"kafka_network_requestmetrics_totaltimems_count{request="Fetch"} 3"#,
        ];
        assert_eq!(samples, expected);
        assert!(
            text.contains("\n# TYPE kafka_network_requestmetrics_totaltimems summary\n"),
            "{text}"
        );
    }
}
