//! The names that other exporters give to the same metrics. A scrape selects one set, so that no series exists twice.

use ottla_config::{BrokerConfig, Settings as _, keys};
use serde::Deserialize;

use super::families::*;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Names {
    /// The JMX exporter with its example rules, or with those of Strimzi.
    #[default]
    JmxExporter,
    /// The JMX exporter with the rules of Confluent's jmx-monitoring-stacks.
    Confluent,
    /// The Strimzi Metrics Reporter.
    StrimziReporter,
}

/// Families whose MBeans are meters with names that end in `PerSec`. Only the default rules remove that suffix.
static METERS: [&Family; 19] = [
    &MESSAGES_IN,
    &BYTES_IN,
    &BYTES_OUT,
    &PRODUCE_REQUESTS,
    &PRODUCE_FAILURES,
    &FETCH_REQUESTS,
    &FETCH_FAILURES,
    &REPLICATION_BYTES_IN,
    &REPLICATION_BYTES_OUT,
    &ISR_SHRINKS,
    &ISR_EXPANDS,
    &ISR_FAILURES,
    &UNCLEAN_ELECTIONS,
    &REQUESTS,
    &REQUEST_ERRORS,
    &INVALID_CHECKSUMS,
    &INVALID_OFFSETS,
    &MISSING_KEYS,
    &ACKNOWLEDGEMENTS,
];

impl Names {
    pub fn configured(config: &BrokerConfig) -> Self {
        serde_json::from_value(config.get(keys::OTTLA_METRICS_NAMES).into()).unwrap_or_default()
    }

    pub fn of(self, family: &Family) -> String {
        let name = family.name;
        let is_meter = METERS.iter().any(|meter| meter.name == name);
        match (self, name.strip_suffix("_total").filter(|_| is_meter)) {
            (Self::StrimziReporter, Some(stem)) => format!("{stem}persec_total"),
            (Self::StrimziReporter, None) if name == RAFT_STATE.name => {
                "kafka_server_raft_metrics_current_state_info".to_owned()
            }
            (Self::StrimziReporter, None) => match name.strip_prefix("kafka_server_raftchannelmetrics_") {
                Some(rest) => format!(
                    "kafka_server_raft_channel_metrics_{}",
                    rest.trim_end_matches("_total")
                ),
                None => name.replace("_raftmetrics_", "_raft_metrics_"),
            },
            (Self::Confluent, Some(stem)) => format!("{stem}persec"),
            (Self::Confluent, None) if name == HANDLER_IDLE.name => format!("{name}_oneminuterate"),
            (Self::Confluent, None) => name
                .replace("_raftmetrics_", "_raft_metrics_")
                .replace("_socket_server_metrics_", "_socketservermetrics_"),
            _ => name.to_owned(),
        }
    }
}
