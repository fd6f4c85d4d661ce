//! `ottla strimzi`: the start script and the probes of the image `ottla:strimzi`
//! (docs/operating/strimzi.md).
//!
//! Strimzi is a Kubernetes operator for Apache Kafka. Users describe a cluster in a `Kafka`
//! resource, from which the operator generates the configuration file `server.config` of each pod.
//!
//! The operator compares DescribeConfigs with `server.config`, and restarts the pod after any
//! difference. So this module adds only settings that Apache Kafka does not have.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use ottla_config::{Address, BrokerConfig, ContainerSettings, keys, properties};
use ottla_offline::{config, format};
use tracing::{info, warn};

use super::directories::ConfigSource;
use super::logging::LogFormat;
use super::{log4j, ready, serve};

const CONFIG_DIR: &str = "/opt/kafka/custom-config";
/// Strimzi reserves this port for the probes.
const PROBES: &str = "localhost:8080";
/// Port of the Kafka Agent, an HTTPS endpoint from which the operator reads the state of a node.
const AGENT_PORT: u16 = 8443;
const METADATA_LOG: &str = "__cluster_metadata-0";

/// Parts of the error messages, and the advice in the terms of the `Kafka` resource.
const ADVICE: [(&str, &str); 6] = [
    (
        "oauthbearer.sasl.jaas.config",
        "The OAuth options are in authentication.listenerConfig of spec.kafka.listeners.",
    ),
    (
        "client.quota.callback.class",
        "spec.kafka.quotas must have the type kafka.",
    ),
    (
        "authorizer.class.name",
        "spec.kafka.authorization must have the type simple.",
    ),
    (
        "sasl.server.callback.handler.class",
        "The authentication in spec.kafka.listeners must be tls, scram-sha-512, or custom with \
         Apache Kafka's classes or Strimzi's OAUTHBEARER validator.",
    ),
    (
        "principal.builder.class",
        "spec.kafka.config must not name a principal builder other than that of Strimzi's OAuth \
         library.",
    ),
    (
        "remote.log.storage.manager.class.name",
        "spec.kafka.tieredStorage must name Aiven's plugin.",
    ),
];

#[derive(clap::Subcommand)]
pub enum Strimzi {
    /// Format the volumes if they are new, and run the node.
    Run,
    /// Check whether Ottla supports the configuration of the pod. Writes nothing.
    Check,
    /// Check whether the node is ready, as Strimzi defines it.
    Ready,
}

pub fn run(command: &Strimzi) -> ExitCode {
    match command {
        Strimzi::Run => serve::run_with(LogFormat::Text, start),
        Strimzi::Check => serve::run_with(LogFormat::Text, || {
            load_config().map(|_| println!("Ottla supports this configuration."))
        }),
        Strimzi::Ready => match is_ready() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("the node is not ready: {error}");
                ExitCode::FAILURE
            }
        },
    }
}

/// The readiness probe of the pod.
///
/// The operator checks the ISR and the quorum itself, so a broker only has to serve requests
/// (`/started`). A dedicated controller only has to run (`/live`): it must be ready without a
/// quorum, or it could not be repaired.
fn is_ready() -> Result<()> {
    let settings = unresolved_settings()?;
    let roles = settings.get(keys::PROCESS_ROLES.name());
    let is_broker = roles.is_some_and(|roles| roles.contains("broker"));

    let probe = if is_broker { "/started" } else { "/live" };
    Ok(ready::get(PROBES, probe)?)
}

fn start() -> Result<()> {
    log4j::follow(config_map_path("log4j2.properties"));
    let config = load_config()?;
    if is_enabled("STRIMZI_JMX_ENABLED") {
        warn!("spec.kafka.jmxOptions has no effect, because Ottla has no JMX port");
    }

    let cluster_id = read_config_map_file("cluster.id")?;
    let metadata_version = read_config_map_file("metadata.version")?;
    format::format_missing(&config, cluster_id, metadata_version)?;
    move_metadata_log(&config)
        .map_err(|error| anyhow!("failed to move the metadata log to metadata.log.dir: {error}"))?;

    let agent = Address {
        host: String::new(),
        port: AGENT_PORT,
    };
    let file = config_map_path("server.config");
    serve::run_node(config, ConfigSource::File(&file), Some(agent))
}

/// Loads `server.config`, with defaults for the settings that only Ottla has.
fn load_config() -> Result<BrokerConfig> {
    let mut defaults = vec![
        (keys::OTTLA_PROBE_LISTENERS.name(), PROBES.to_owned()),
        // Strimzi formats each empty volume, even one that replaces the lost volume of a voter.
        // This setting prevents such voters from electing a leader with an empty metadata log.
        (
            keys::OTTLA_FIRST_ELECTION_REQUIRES_ALL_VOTERS.name(),
            "true".to_owned(),
        ),
    ];
    defaults.extend(metrics_defaults(&unresolved_settings()?));

    let container = ContainerSettings {
        defaults: defaults
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
        ..ContainerSettings::default()
    };
    config::load_with(Some(&config_map_path("server.config")), &[], &container)
        .map_err(|error| with_advice(&error.to_string()))
}

/// Returns the settings that replace Strimzi's metrics reporter or the JMX exporter, whichever is
/// enabled.
fn metrics_defaults(settings: &BTreeMap<String, String>) -> Vec<(&'static str, String)> {
    let reporter = |key: &str| {
        settings
            .get(&format!("prometheus.metrics.reporter.{key}"))
            .map(String::as_str)
    };
    let mut defaults = Vec::new();
    let mut set = |key: &'static str, value: &str| defaults.push((key, value.to_owned()));

    if reporter("listener.enable") == Some("true")
        && let Some(listener) = reporter("listener")
    {
        let address = listener.trim_start_matches("http://");
        set(keys::OTTLA_METRICS_LISTENERS.name(), address);
        set(keys::OTTLA_METRICS_NAMES.name(), "strimzi_reporter");
        if let Some(allowlist) = reporter("allowlist") {
            set(keys::OTTLA_METRICS_ALLOWLIST.name(), allowlist);
        }
    } else if is_enabled("KAFKA_JMX_EXPORTER_ENABLED") {
        let rules_file = format!("{CONFIG_DIR}/metrics-config.json");
        // Strimzi exposes the JMX exporter on this port.
        set(keys::OTTLA_METRICS_LISTENERS.name(), ":9404");
        set(keys::OTTLA_METRICS_EXPORTER_FILE.name(), &rules_file);
    }

    defaults
}

/// Returns the error for an unsupported configuration, with the matching entries of [`ADVICE`].
fn with_advice(problems: &str) -> anyhow::Error {
    let advice: String = ADVICE
        .iter()
        .filter(|(key, _)| problems.contains(key))
        .map(|(_, advice)| format!("\n{advice}"))
        .collect();
    anyhow!(
        "{problems}{advice}\nThe volumes are unchanged. To return to Apache Kafka, remove \
         spec.kafka.image."
    )
}

fn is_enabled(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| value == "true")
}

/// Returns the path of a file in the ConfigMap of the pod.
fn config_map_path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

fn read_config_map_file(name: &str) -> Result<String> {
    let text = fs::read_to_string(config_map_path(name))
        .map_err(|error| anyhow!("cannot read {CONFIG_DIR}/{name}: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Returns the entries of `server.config`, without requests for the Secrets that they refer to.
fn unresolved_settings() -> Result<BTreeMap<String, String>> {
    let entries = properties::parse(&read_config_map_file("server.config")?)?.into_iter();
    Ok(entries.map(|entry| (entry.key, entry.value)).collect())
}

/// Moves the metadata log to `metadata.log.dir`, if it is in another log directory.
///
/// This happens after a user has set `kraftMetadata` on another volume. Strimzi's own start script
/// deletes the old log in this case, and so loses the vote that this node has cast.
///
/// A rename cannot cross volumes. The log is therefore copied to a staging directory on the new
/// volume, which is then renamed to the target. The source is renamed before it is deleted, so that
/// a later start cannot find a partly deleted log.
fn move_metadata_log(config: &BrokerConfig) -> Result<()> {
    let target = config.metadata_log_dir.join(METADATA_LOG);
    let mut candidates = config.log_dirs.iter().map(|dir| dir.join(METADATA_LOG));
    let Some(source) = candidates.find(|other| *other != target && other.exists()) else {
        return Ok(());
    };

    ensure!(
        !has_records(&target),
        "both {} and {} exist. Delete the outdated one",
        source.display(),
        target.display()
    );

    let source_log_dir = source.parent().unwrap_or(&source);
    let staging_dir = temporary_dir_beside(&config.metadata_log_dir);
    let trash_dir = temporary_dir_beside(source_log_dir);

    // Remove the remains of an interrupted move, and a target that was only formatted.
    for leftover in [&staging_dir, &trash_dir, &target] {
        if leftover.exists() {
            fs::remove_dir_all(leftover)?;
        }
    }

    // Each step is durable before the next one begins, so a crash always leaves a complete log.
    copy_durably(&source, &staging_dir)?;
    fs::rename(&staging_dir, &target)?;
    sync(&config.metadata_log_dir)?;

    fs::rename(&source, &trash_dir)?;
    sync(source_log_dir)?;
    info!(from = %source.display(), to = %target.display(), "moved the metadata log");

    Ok(fs::remove_dir_all(trash_dir)?)
}

/// Returns a path next to a log directory. It is on the same volume, but not inside the log
/// directory, where a node would take it for a partition.
fn temporary_dir_beside(log_dir: &Path) -> PathBuf {
    log_dir.with_extension("moved-metadata")
}

/// Copies the files of `source` to the new directory `target`, and syncs them and the directory.
fn copy_durably(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(target)?;
    for file in fs::read_dir(source)? {
        let name = file?.file_name();
        fs::copy(source.join(&name), target.join(&name))?;
        sync(&target.join(&name))?;
    }
    sync(target)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns false for a metadata log that is missing, or that was only formatted.
fn has_records(metadata_log: &Path) -> bool {
    let mut files = fs::read_dir(metadata_log).into_iter().flatten().flatten();
    files.any(|file| {
        file.path()
            .extension()
            .is_some_and(|extension| extension == "log")
    })
}
