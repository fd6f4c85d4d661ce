//! Startup warnings for settings that have no effect or are deprecated.

use super::balancer;
use super::broker::{OriginalValue, Originals, ValueLocation, definition};
use super::def::{ConfigDef, Support};
use super::keys::{self, Key};
use super::releases::removal_warning;
use super::secrets::{shown_key, without_secrets};
use super::suggestions;
use super::tiered;
use super::value::parse_value;

const CONSOLE: Key<Vec<String>> = keys::OTTLA_CONSOLE_LISTENERS;
const METRICS: Key<Vec<String>> = keys::OTTLA_METRICS_LISTENERS;
const REPORTERS: [&str; 2] = ["metric.reporters", "kafka.metrics.reporters"];

/// The messages about its settings that a node logs at startup.
#[derive(Clone, Debug, Default)]
pub(super) struct StartupWarnings {
    /// Settings whose missing effect can matter to the operator, one line each.
    pub all: Vec<String>,
    /// The subset of `all` about authentication and encryption.
    pub security: Vec<String>,
    /// The unknown settings, each with its location. `all` lists them in one line.
    pub unknown: Vec<String>,
    /// Settings that are irrelevant in Ottla, in one line.
    pub ignored_settings_note: Option<String>,
}

impl StartupWarnings {
    pub fn add_security(&mut self, warnings: Vec<String>) {
        self.all.extend_from_slice(&warnings);
        self.security.extend(warnings);
    }
}

/// A way to report one setting.
enum Report {
    /// The setting gets a line of its own.
    Warning(String),
    /// The setting is listed with the other unknown ones.
    Unknown,
    /// The setting is listed with the others that concern only parts of Apache Kafka.
    NotApplicable,
}

/// Collects the warnings about all settings that the user has set.
pub(super) fn of(originals: &Originals) -> StartupWarnings {
    let mut warnings = StartupWarnings::default();
    let mut not_applicable = Vec::new();

    for (key, entry) in originals {
        for report in reports(key, entry, originals) {
            match report {
                Report::Warning(line) => warnings.all.push(line),
                Report::Unknown => warnings.unknown.push(describe_unknown(key, entry)),
                Report::NotApplicable => not_applicable.push(describe(key, entry)),
            }
        }
    }

    if !warnings.unknown.is_empty() {
        let list = warnings.unknown.join(", ");
        warnings
            .all
            .push(format!("unknown settings are ignored: {list}"));
    }
    if !not_applicable.is_empty() {
        let list = not_applicable.join(", ");
        warnings.ignored_settings_note = Some(format!(
            "settings without effect, because Ottla has no JVM and no thread pools: {list}"
        ));
    }

    warnings
}

/// Returns how to report a setting. Most settings need no report.
fn reports(key: &str, entry: &OriginalValue, originals: &Originals) -> Vec<Report> {
    let OriginalValue { value, location } = entry;
    if *location == ValueLocation::BuiltIn {
        return Vec::new();
    }

    let mut reports = Vec::new();
    if let Some(warning) = balancer_warning(key, value) {
        reports.push(Report::Warning(format!("{location}: {warning}")));

        // This warning replaces the general report, except for a list of metrics reporters. Such a
        // list can also need the advice on how to serve metrics.
        if !REPORTERS.contains(&key) {
            return reports;
        }
    }

    reports.extend(support_report(key, entry, originals));
    reports
}

/// Reports a setting that is removed, unknown, or without effect in Ottla.
fn support_report(key: &str, entry: &OriginalValue, originals: &Originals) -> Option<Report> {
    let OriginalValue { value, location } = entry;
    if let Some(warning) = removal_warning(key, value, |key| originals.contains_key(key)) {
        return Some(Report::Warning(format!("{location}: {warning}")));
    }

    let def = match definition(key) {
        Some(def) => def,
        None if is_undefined_but_read(key, originals) => return None,
        None => return Some(Report::Unknown),
    };
    // A setting that only repeats the default is not worth a warning.
    if is_default(def, value) {
        return None;
    }

    match def.support {
        Support::Used => None,
        Support::NotApplicable => Some(Report::NotApplicable),
        Support::Accepted if REPORTERS.contains(&key) => {
            reporter_warning(key, entry, originals).map(Report::Warning)
        }
        Support::Accepted => Some(Report::Warning(without_effect(def, key, entry))),
    }
}

/// Formats a key with its location.
fn describe(key: &str, entry: &OriginalValue) -> String {
    format!("{} ({})", shown_key(key, &entry.value), entry.location)
}

/// Like [`describe`], with a similar key if there is one.
fn describe_unknown(key: &str, entry: &OriginalValue) -> String {
    match suggestions::similar_key(key) {
        Some(similar) => format!("{key} ({}; did you mean {similar}?)", entry.location),
        None => describe(key, entry),
    }
}

/// Warns about a list of metrics reporters, unless it is empty or the metrics are already served.
fn reporter_warning(key: &str, entry: &OriginalValue, originals: &Originals) -> Option<String> {
    let serves_metrics = [CONSOLE, METRICS].iter().any(|key| {
        originals
            .get(key.name())
            .is_some_and(|entry| !entry.value.is_empty())
    });
    if serves_metrics || entry.value.is_empty() {
        return None;
    }

    Some(format!(
        "{}: {key} has no effect without a JVM; {METRICS}=host:port serves metrics for Prometheus",
        entry.location
    ))
}

/// Warns about the settings of other tools that move replicas between brokers, and about those of
/// Ottla's own balancer, which take effect only as dynamic configs.
fn balancer_warning(key: &str, value: &str) -> Option<String> {
    const REPLACEMENT: &str = "Ottla has its own balancer: see 'ottla balance --help'";

    let value = value.trim().to_lowercase();
    match key {
        "metric.reporters" if value.contains("cruisecontrol") => Some(format!(
            "Cruise Control gets no metrics from this node, because its reporter needs a JVM. \
             {REPLACEMENT}"
        )),
        "confluent.balancer.enable" if value == "true" => {
            Some(format!("{key} has no effect. {REPLACEMENT}"))
        }
        _ if balancer::is_key(key) => Some(format!(
            "{key} has no effect here. Set it for the running cluster: ottla config set \
             broker/default {key}=VALUE"
        )),
        _ => None,
    }
}

/// Warns if `broker.id` is set (KIP-1232). `originals` must not yet contain the value that is
/// copied from `node.id`.
pub(super) fn of_broker_id(originals: &Originals) -> Option<String> {
    let location = &originals.get("broker.id")?.location;
    Some(format!(
        "{location}: broker.id is deprecated; use node.id instead"
    ))
}

fn without_effect(def: &ConfigDef, key: &str, entry: &OriginalValue) -> String {
    let shown = if def.is_sensitive() {
        "[hidden]".to_owned()
    } else {
        without_secrets(entry.value.trim())
    };
    format!(
        "{}: {key}={shown} is accepted but has no effect yet",
        entry.location
    )
}

fn is_default(def: &ConfigDef, text: &str) -> bool {
    let default = def
        .default
        .value()
        .and_then(|default| parse_value(def, default).ok());
    parse_value(def, text).ok() == default
}

/// Returns whether Kafka reads the key although it does not define it: the settings of config
/// providers, of the two plugins for tiered storage, and of the authorizer. They are not reported
/// as unknown.
pub(super) fn is_undefined_but_read(key: &str, originals: &Originals) -> bool {
    let metadata_prefix = plugin_prefix(keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX, originals);
    let storage_prefix = plugin_prefix(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX, originals);

    key.starts_with("config.providers.")
        || key.starts_with(metadata_prefix)
        || key
            .strip_prefix(storage_prefix)
            .is_some_and(tiered::is_plugin_key)
        || matches!(key, "super.users" | "allow.everyone.if.no.acl.found")
}

/// Returns the configured or the default prefix of the settings of a plugin, such as `rsm.config.`.
fn plugin_prefix(prefix_key: Key<String>, originals: &Originals) -> &str {
    match originals.get(prefix_key.name()) {
        Some(entry) => entry.value.trim(),
        None => prefix_key.def.default.value().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use crate::test_config;

    #[test]
    fn settings_of_balancers_name_the_replacement() {
        let reporter =
            "com.linkedin.kafka.cruisecontrol.metricsreporter.CruiseControlMetricsReporter";
        for (key, value, expected) in [
            ("metric.reporters", reporter, "ottla balance"),
            ("confluent.balancer.enable", "true", "ottla balance"),
            ("confluent.balancer.enable", "false", "unknown settings"),
            (
                "ottla.balancer.auto",
                "disks",
                "ottla config set broker/default ottla.balancer.auto=",
            ),
        ] {
            let config = test_config::load(
                &[("ottla.metrics.listeners", ":7071")],
                &[(key, value)],
                None,
            )
            .unwrap();

            let about_key = |notice: &&String| notice.contains(key) || notice.contains("Cruise");
            let notices: Vec<_> = config.notices().iter().filter(about_key).collect();
            assert!(
                matches!(notices[..], [only] if only.contains(expected)),
                "{notices:?}"
            );
        }
    }

    #[test]
    fn broker_id_is_deprecated() {
        let notices = |more| {
            let config = test_config::load(&[("node.id", "4")], more, None).unwrap();
            config.notices().join("\n")
        };
        assert_eq!(notices(&[]), "");
        assert_eq!(
            notices(&[("broker.id", "4")]),
            "--override: broker.id is deprecated; use node.id instead"
        );
    }
}
