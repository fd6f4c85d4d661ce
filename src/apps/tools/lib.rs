//! Apache Kafka's command line tools, with the same names, options, output and exit codes, so that
//! scripts run without a JVM.
//!
//! Each tool has its own file with a table of its options and a `run` function. `options` parses
//! the command line, `connect` opens the connection to the cluster, [`ottla_client`] sends the
//! requests, and `table` formats the result. `groups` contains the group tools, and `records` the
//! tools that produce and consume.
//!
//! Standard output and exit codes match Kafka's, because scripts may depend on them. Help texts and
//! error messages differ.

// The print macros of the client escape control characters, and replace those of the standard
// library.
#[macro_use]
extern crate ottla_client;

mod acls;
mod broker_api_versions;
mod client_metrics;
mod cluster;
mod configs;
mod connect;
mod date_format;
mod delegation_tokens;
mod delete_records;
mod features;
mod get_offsets;
mod groups;
mod json_file;
mod leader_election;
mod log_dirs;
mod metadata_quorum;
mod options;
mod reassign_partitions;
mod records;
mod replica_verification;
mod stop;
mod table;
mod topic_filter;
mod topics;
mod transactions;

use std::process::ExitCode;

use options::Options;
use stop::{Stop, bail};

/// Entry point of a tool. It receives the arguments without the program name.
type Run = fn(&[String]) -> Result<(), Stop>;

/// Name (without `.sh`) and entry point of each tool.
const TOOLS: &[(&str, Run)] = &[
    ("kafka-acls", acls::run),
    ("kafka-broker-api-versions", broker_api_versions::run),
    ("kafka-client-metrics", client_metrics::run),
    ("kafka-cluster", cluster::run),
    ("kafka-configs", configs::run),
    ("kafka-console-consumer", records::console_consumer::run),
    ("kafka-console-producer", records::console_producer::run),
    (
        "kafka-console-share-consumer",
        records::console_share_consumer::run,
    ),
    ("kafka-consumer-groups", groups::consumer::run),
    ("kafka-consumer-perf-test", records::consumer_perf_test::run),
    ("kafka-delegation-tokens", delegation_tokens::run),
    ("kafka-delete-records", delete_records::run),
    ("kafka-e2e-latency", records::e2e_latency::run),
    ("kafka-features", features::run),
    ("kafka-get-offsets", get_offsets::run),
    ("kafka-groups", groups::list::run),
    ("kafka-leader-election", leader_election::run),
    ("kafka-log-dirs", log_dirs::run),
    ("kafka-metadata-quorum", metadata_quorum::run),
    ("kafka-producer-perf-test", records::producer_perf_test::run),
    ("kafka-reassign-partitions", reassign_partitions::run),
    ("kafka-replica-verification", replica_verification::run),
    (
        "kafka-share-consumer-perf-test",
        records::share_consumer_perf_test::run,
    ),
    ("kafka-share-groups", groups::share::run),
    (
        "kafka-streams-application-reset",
        groups::streams_application_reset::run,
    ),
    ("kafka-streams-groups", groups::streams::run),
    ("kafka-topics", topics::run),
    ("kafka-transactions", transactions::run),
    (
        "kafka-verifiable-consumer",
        records::verifiable_consumer::run,
    ),
    (
        "kafka-verifiable-producer",
        records::verifiable_producer::run,
    ),
];

/// Runs the tool with this name, such as `kafka-topics` or `/opt/kafka/bin/kafka-topics.sh`.
/// Returns `None` if there is no such tool.
pub fn run(program: &str, arguments: &[String]) -> Option<ExitCode> {
    let name = program.rsplit('/').next()?;
    let name = name.strip_suffix(".sh").unwrap_or(name);
    let (_, run) = TOOLS.iter().find(|(tool, _)| *tool == name)?;

    ottla_client::terminal::escape_only_for_terminal();
    match run(arguments) {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(stop) => Some(stop.report()),
    }
}

/// Names of all tools.
pub fn names() -> impl Iterator<Item = &'static str> {
    TOOLS.iter().map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_tools_have_a_usage_text() {
        for (name, run) in TOOLS {
            let help = run(&["--help".to_owned()]);
            assert!(
                matches!(help, Err(Stop::Usage { .. } | Stop::Help(_))),
                "{name}"
            );
        }
    }
}
