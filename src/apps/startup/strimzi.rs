//! `ottla strimzi`: the start script and the probes of the image `ottla:strimzi`
//! (docs/operating/strimzi.md).
//!
//! The operator compares DescribeConfigs with `server.config`, and restarts the pod after any
//! difference. So this module adds only settings that Apache Kafka does not have.

use std::collections::BTreeMap;
use std::fs::{self, File};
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
            load().map(|_| println!("Ottla supports this configuration."))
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

/// The operator checks the ISR and the quorum itself. A dedicated controller must be ready without
/// a quorum, or it could not be repaired.
fn is_ready() -> Result<()> {
    let is_broker = settings()?
        .get(keys::PROCESS_ROLES.name())
        .is_some_and(|roles| roles.contains("broker"));
    Ok(ready::get(
        PROBES,
        if is_broker { "/started" } else { "/live" },
    )?)
}

fn start() -> Result<()> {
    log4j::follow(path("log4j2.properties"));
    let config = load()?;
    if std::env::var_os("STRIMZI_JMX_ENABLED").is_some_and(|value| value == "true") {
        warn!("spec.kafka.jmxOptions has no effect, because Ottla has no JMX port");
    }
    let [cluster_id, version] = ["cluster.id", "metadata.version"].map(read);
    format::format_missing(&config, cluster_id?, version?)?;
    move_metadata_log(&config)
        .map_err(|error| anyhow!("failed to move the metadata log to metadata.log.dir: {error}"))?;
    let agent = Address {
        host: String::new(),
        port: AGENT_PORT,
    };
    serve::run_node(
        config,
        ConfigSource::File(&path("server.config")),
        Some(agent),
    )
}

fn load() -> Result<BrokerConfig> {
    let mut defaults = vec![
        (keys::OTTLA_PROBE_LISTENERS.name(), PROBES.to_owned()),
        // Strimzi formats each empty volume, also one that replaces the lost volume of a voter.
        (
            keys::OTTLA_FIRST_ELECTION_REQUIRES_ALL_VOTERS.name(),
            "true".to_owned(),
        ),
    ];
    let settings = settings()?;
    let reporter = |key: &str| {
        settings
            .get(&format!("prometheus.metrics.reporter.{key}"))
            .map(String::as_str)
    };
    if let (Some("true"), Some(listener)) = (reporter("listener.enable"), reporter("listener")) {
        defaults.push((
            keys::OTTLA_METRICS_LISTENERS.name(),
            listener.trim_start_matches("http://").to_owned(),
        ));
        defaults.push((
            keys::OTTLA_METRICS_NAMES.name(),
            "strimzi_reporter".to_owned(),
        ));
        defaults.extend(
            reporter("allowlist")
                .map(|list| (keys::OTTLA_METRICS_ALLOWLIST.name(), list.to_owned())),
        );
    } else if std::env::var_os("KAFKA_JMX_EXPORTER_ENABLED").is_some_and(|value| value == "true") {
        defaults.push((keys::OTTLA_METRICS_LISTENERS.name(), ":9404".to_owned()));
        defaults.push((
            keys::OTTLA_METRICS_EXPORTER_FILE.name(),
            format!("{CONFIG_DIR}/metrics-config.json"),
        ));
    }
    let container = ContainerSettings {
        defaults: defaults
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
        ..ContainerSettings::default()
    };
    config::load_with(Some(&path("server.config")), &[], &container).map_err(|error| {
        let problems = error.to_string();
        let advice = ADVICE.iter().filter(|(key, _)| problems.contains(key));
        let advice: String = advice.map(|(_, advice)| format!("\n{advice}")).collect();
        anyhow!(
            "{problems}{advice}\nThe volumes are unchanged. To return to Apache Kafka, remove \
             spec.kafka.image."
        )
    })
}

fn path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

fn read(name: &str) -> Result<String> {
    let text = fs::read_to_string(path(name))
        .map_err(|error| anyhow!("cannot read {CONFIG_DIR}/{name}: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Returns the entries of `server.config`, without requests for the Secrets that they refer to.
fn settings() -> Result<BTreeMap<String, String>> {
    let entries = properties::parse(&read("server.config")?)?.into_iter();
    Ok(entries.map(|entry| (entry.key, entry.value)).collect())
}

/// Follows a change of the volume that has `kraftMetadata`. Strimzi's script deletes the log
/// instead, with the vote of this node.
fn move_metadata_log(config: &BrokerConfig) -> Result<()> {
    let target = config.metadata_log_dir.join(METADATA_LOG);
    let others = config.log_dirs.iter().map(|dir| dir.join(METADATA_LOG));
    let Some(source) = others
        .into_iter()
        .find(|other| *other != target && other.exists())
    else {
        return Ok(());
    };
    ensure!(
        !has_records(&target),
        "both {} and {} exist. Delete the outdated one",
        source.display(),
        target.display()
    );
    // The parent of a log directory is the volume, where no node looks for logs.
    let log_dir = source.parent().unwrap_or(&source);
    let [copy, moved] =
        [&config.metadata_log_dir, log_dir].map(|dir| dir.with_extension("moved-metadata"));
    for unused in [&copy, &moved, &target]
        .into_iter()
        .filter(|dir| dir.exists())
    {
        fs::remove_dir_all(unused)?;
    }
    let sync = |path: &Path| File::open(path)?.sync_all();
    fs::create_dir(&copy)?;
    for file in fs::read_dir(&source)? {
        let name = file?.file_name();
        fs::copy(source.join(&name), copy.join(&name))?;
        sync(&copy.join(&name))?;
    }
    sync(&copy)?;
    fs::rename(&copy, &target).and_then(|()| sync(&config.metadata_log_dir))?;
    fs::rename(&source, &moved).and_then(|()| sync(log_dir))?;
    info!(from = %source.display(), to = %target.display(), "moved the metadata log");
    Ok(fs::remove_dir_all(moved)?)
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
