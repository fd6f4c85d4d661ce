//! JMX options in the environment of Apache Kafka.
//!
//! Many installations load Prometheus' JMX exporter into the broker with `-javaagent`. Ottla has no
//! JVM, but reads that option and serves its metrics at the same address and by the same rules, so
//! existing dashboards continue to work (decision 47). JMX ports and other agents cause a warning.

use super::broker::{Originals, ValueLocation, insert};
use super::java_options::JavaOption;
use super::keys;
use super::providers::Environment;

/// The option `-javaagent:JAR=[HOST:]PORT:FILE`.
struct Exporter<'a> {
    jar: &'a str,
    /// `host:port`. The host is empty if the option has none.
    address: String,
    /// The exporter's configuration file, with the rules that name the metrics.
    file: &'a str,
}

impl<'a> Exporter<'a> {
    /// Recognizes the exporter by its arguments, because its jar is often renamed.
    fn parse(agent: &'a str) -> Option<Self> {
        let (jar, arguments) = agent.split_once('=')?;
        let (address, file) = arguments.rsplit_once(':')?;
        let (host, port) = address.rsplit_once(':').unwrap_or(("", address));
        let port: u16 = port.parse().ok()?;

        // With these characters, the arguments belong to another agent, as in
        // `url=http://host:80:x`.
        if host.contains(['=', '/', ',']) {
            return None;
        }

        let address = format!("{host}:{port}");
        Some(Self { jar, address, file })
    }

    /// Returns whether the exporter is older than 1.0, which changed the `_total` suffixes of
    /// metrics.
    fn is_version_0(&self) -> bool {
        const PACKAGE_OF_VERSION_1: &str = "io/prometheus/metrics/";

        // A jar stores the names of its files uncompressed, so a text search finds the package. If
        // the jar cannot be read, its name decides, as in `jmx_prometheus_javaagent-0.20.0.jar`.
        match std::fs::read(self.jar) {
            Ok(jar) => !String::from_utf8_lossy(&jar).contains(PACKAGE_OF_VERSION_1),
            Err(_) => {
                let file_name = self.jar.rsplit('/').next().unwrap_or_default();
                file_name.contains("-0.")
            }
        }
    }
}

/// Returns the values of all `-javaagent` options, with their variables.
fn agents(environment: Environment<'_>) -> Vec<(&'static str, String)> {
    let agent = |option: JavaOption| {
        let agent = option.text.strip_prefix("-javaagent:")?;
        Some((option.variable, agent.to_owned()))
    };
    JavaOption::all(environment)
        .into_iter()
        .filter_map(agent)
        .collect()
}

/// Adds the address, the file and the version of the exporter, unless these keys are set.
pub(super) fn add_defaults(originals: &mut Originals, environment: Environment<'_>) {
    let agents = agents(environment);
    let Some(exporter) = agents.iter().find_map(|(_, agent)| Exporter::parse(agent)) else {
        return;
    };

    let version = if exporter.is_version_0() { "0" } else { "1" };
    let defaults = [
        (
            keys::OTTLA_METRICS_LISTENERS.name(),
            exporter.address.as_str(),
        ),
        (keys::OTTLA_METRICS_EXPORTER_FILE.name(), exporter.file),
        (keys::OTTLA_METRICS_EXPORTER_VERSION.name(), version),
    ];
    for (key, value) in defaults {
        if !originals.contains_key(key) {
            insert(originals, key, value, ValueLocation::BuiltIn);
        }
    }
}

/// Returns a warning for each JMX port, and for each agent other than the exporter.
pub(super) fn warnings(environment: Environment<'_>) -> Vec<String> {
    let mut ignored = Vec::new();
    for variable in ["JMX_PORT", "KAFKA_JMX_PORT"] {
        if environment(variable).is_some_and(|port| !port.is_empty()) {
            ignored.push(variable.to_owned());
        }
    }

    for (variable, agent) in agents(environment) {
        if Exporter::parse(&agent).is_none() {
            // The arguments of an agent may contain a password.
            let jar = agent.split('=').next().unwrap_or_default();
            ignored.push(format!("{variable}: -javaagent:{jar}"));
        }
    }

    let listeners = keys::OTTLA_METRICS_LISTENERS;
    ignored
        .iter()
        .map(|option| {
            format!(
                "{option} has no effect without a JVM; {listeners}=host:port serves metrics for \
                 Prometheus"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exporter_configures_the_metrics() {
        for (agents, settings, warning_count) in [
            ("/none/agent-0.20.0.jar=7071:/k.yml", "/k.yml 0 :7071", 0),
            (
                "/none-0.1/agent-1.0.1.jar=[::1]:7071:k.yml",
                "k.yml 1 [::1]:7071",
                0,
            ),
            (
                "/none/jolokia.jar=port=8778 -javaagent:/none/e.jar=host:1:k.yml",
                "k.yml 1 host:1",
                1,
            ),
            ("/none/other.jar=url=http://host:80:secret", "", 1),
        ] {
            let environment =
                |name: &str| (name == "EXTRA_ARGS").then(|| format!("-Xmx1g -javaagent:{agents}"));
            let mut originals = Originals::new();
            add_defaults(&mut originals, &environment);

            let values: Vec<_> = originals
                .into_values()
                .map(|original| original.value)
                .collect();
            assert_eq!(values.join(" "), settings);
            assert_eq!(warnings(&environment).len(), warning_count);
            assert!(!warnings(&environment).concat().contains("secret"));
        }
    }
}
