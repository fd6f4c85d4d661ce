//! Startup warnings for settings that have no effect or are deprecated.

use std::collections::BTreeMap;

use super::balancer;
use super::broker::{OriginalValue, ValueLocation, definition};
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

#[derive(Clone, Debug, Default)]
pub(super) struct StartupWarnings {
    /// Settings whose missing effect can matter to the operator, one line each.
    pub warnings: Vec<String>,
    /// Settings that are irrelevant in Ottla, in one line.
    pub remark: Option<String>,
    /// The `warnings` about authentication and encryption.
    pub security: Vec<String>,
    pub unknown: Vec<String>,
}

impl StartupWarnings {
    pub fn add_security(&mut self, warnings: Vec<String>) {
        self.warnings.extend_from_slice(&warnings);
        self.security.extend(warnings);
    }
}

pub(super) fn of(originals: &BTreeMap<String, OriginalValue>) -> StartupWarnings {
    let mut warnings = Vec::new();
    let (mut unknown, mut not_applicable) = (Vec::new(), Vec::new());
    let is_served = [CONSOLE, METRICS].iter().any(|key| {
        originals
            .get(key.name())
            .is_some_and(|entry| !entry.value.is_empty())
    });
    for (key, entry) in originals
        .iter()
        .filter(|(_, entry)| entry.location != ValueLocation::BuiltIn)
    {
        let name = || format!("{} ({})", shown_key(key, &entry.value), entry.location);
        if let Some(warning) = about_balancing(key, &entry.value) {
            warnings.push(format!("{}: {warning}", entry.location));
            if !REPORTERS.contains(&key.as_str()) {
                continue;
            }
        }
        if let Some(warning) = removal_warning(key, &entry.value, |key| originals.contains_key(key))
        {
            warnings.push(format!("{}: {warning}", entry.location));
            continue;
        }
        match definition(key) {
            Some(def) if def.support == Support::Used || !differs(def, &entry.value) => {}
            Some(def) if def.support == Support::NotApplicable => not_applicable.push(name()),
            // No warning is needed if the metrics are already served or no reporter is configured.
            Some(_)
                if REPORTERS.contains(&key.as_str()) && (is_served || entry.value.is_empty()) => {}
            Some(_) if REPORTERS.contains(&key.as_str()) => warnings.push(format!(
                "{}: {key} has no effect without a JVM; {METRICS}=host:port serves metrics for \
                 Prometheus",
                entry.location
            )),
            Some(def) => warnings.push(without_effect(def, key, entry)),
            None if is_undefined_but_read(key, originals) => {}
            None => unknown.push(match suggestions::similar_key(key) {
                Some(similar) => format!("{key} ({}; did you mean {similar}?)", entry.location),
                None => name(),
            }),
        }
    }
    if !unknown.is_empty() {
        warnings.push(format!(
            "unknown settings are ignored: {}",
            unknown.join(", ")
        ));
    }
    let remark = (!not_applicable.is_empty()).then(|| {
        format!(
            "settings without effect, because Ottla has no JVM and no thread pools: {}",
            not_applicable.join(", ")
        )
    });
    StartupWarnings {
        warnings,
        remark,
        security: Vec::new(),
        unknown,
    }
}

/// Warns about the settings of other balancers, and about those of Ottla's balancer, which are only
/// dynamic.
fn about_balancing(key: &str, value: &str) -> Option<String> {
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
pub(super) fn of_broker_id(originals: &BTreeMap<String, OriginalValue>) -> Option<String> {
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

fn differs(def: &ConfigDef, text: &str) -> bool {
    let default = def
        .default
        .value()
        .and_then(|default| parse_value(def, default).ok());
    parse_value(def, text).ok() != default
}

/// Returns whether Kafka reads the key although it does not define it.
pub(super) fn is_undefined_but_read(
    key: &str,
    originals: &BTreeMap<String, OriginalValue>,
) -> bool {
    let without_prefix = |prefix_key: Key<String>, default: &str| {
        let prefix = originals.get(prefix_key.name());
        key.strip_prefix(prefix.map_or(default, |entry| entry.value.trim()))
    };
    key.starts_with("config.providers.")
        || without_prefix(
            keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX,
            "rlmm.config.",
        )
        .is_some()
        || without_prefix(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX, "rsm.config.")
            .is_some_and(tiered::is_plugin_key)
        || matches!(key, "super.users" | "allow.everyone.if.no.acl.found")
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
