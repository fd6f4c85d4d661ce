//! `ottla check`: checks whether a node would start with its configuration and directories, and
//! whether a running node can be reached and stopped. It changes nothing in the log directories.
//!
//! It takes the same arguments as startup and runs the same steps: loading the configuration,
//! binding the ports, the decision to format, and [`Preflight`], a dry run of the checks of the
//! directories, the metadata and the security settings.
//!
//! With `--queries`, it checks instead whether the node would export the metrics that existing
//! Prometheus rules and Grafana dashboards use.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{AccessFlags, access};
use ottla_broker::{Listening, Preflight};
use ottla_config::{
    Address, BrokerConfig, ClientConfig, Listener, Settings as _, StartError, keys,
};
use ottla_monitoring::metrics::Catalog;
use ottla_offline::config;
use ottla_offline::system_error::explain;
use ottla_storage::dirs::{MetaProperties, lock_holder, was_closed_cleanly};
use tokio::runtime::Runtime;

use super::directories::{ConfigSource, FormatPlan, plan_format};
use super::log_files::{AUTHORIZER_LOG, SERVER_LOG};
use super::serve::Serve;

const CONNECT_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Check {
    #[command(flatten)]
    node: Serve,
    /// Check these files of Prometheus rules or Grafana dashboards instead of the node. Lists the
    /// queries that will have no data, and fails if there are any.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    queries: Vec<PathBuf>,
}

/// Collected findings. Only problems make the command fail.
#[derive(Default)]
struct Findings {
    lines: Vec<String>,
    problems: usize,
    warnings: usize,
}

impl Findings {
    fn good(&mut self, text: impl AsRef<str>) {
        self.lines.push(format!("ok       {}", text.as_ref()));
    }

    fn note(&mut self, text: impl AsRef<str>) {
        self.lines.push(format!("note     {}", text.as_ref()));
    }

    fn warning(&mut self, text: impl AsRef<str>) {
        self.warnings += 1;
        self.lines.push(format!("warning  {}", text.as_ref()));
    }

    fn problem(&mut self, text: impl AsRef<str>) {
        // Skip duplicates, because several startup checks can fail for the same setting.
        let line = format!("problem  {}", text.as_ref());
        if !self.lines.contains(&line) {
            self.problems += 1;
            self.lines.push(line);
        }
    }
}

pub fn run(Check { node, queries }: &Check) -> ExitCode {
    let checks_node = queries.is_empty();
    let findings = if checks_node {
        Findings::of_node(node)
    } else {
        Findings::of_queries(node, queries)
    };
    println!("{}", findings.lines.join("\n"));

    let problems = findings.problems;
    if problems > 0 {
        // A query without data does not affect the node, so this summary would be wrong for it.
        if checks_node {
            println!(
                "{problems} of these prevent a start or make the node or its metrics unreachable"
            );
        }
        return ExitCode::FAILURE;
    }

    if findings.warnings > 0 {
        println!("the node can start, but check the warnings");
    } else {
        println!("no problems found");
    }
    ExitCode::SUCCESS
}

/// Returns a runtime for the startup checks, which run before the node has its own.
pub fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

// The checks. Each `add_*` method examines one aspect of the node, and records its findings.
impl Findings {
    /// Checks the node that `arguments` describe.
    fn of_node(arguments: &Serve) -> Self {
        let mut findings = Self::default();
        let container = arguments.container();

        let config = match arguments.load(&container) {
            Ok(config) => config,
            Err(error) => {
                findings.add_start_error(&error);
                return findings;
            }
        };

        match runtime() {
            Ok(runtime) => {
                let source = arguments.source(&config, &container);
                findings.add_node(&Arc::new(config), source, &runtime);
                findings.add_log4j(arguments.file());
            }
            Err(error) => findings.problem(format!("failed to start threads: {error}")),
        }
        findings
    }

    /// Checks the queries in `files` against the metrics that the node would have.
    fn of_queries(arguments: &Serve, files: &[PathBuf]) -> Self {
        let mut findings = Self::default();
        let loaded = match metrics_of_zookeeper_broker(arguments) {
            Some(settings) => config::load(None, &settings),
            None => arguments.load(&arguments.container()),
        };

        match loaded {
            Ok(config) => findings.add_query_files(&config, files),
            Err(error) => findings.add_start_error(&error),
        }

        findings
    }

    /// Runs all checks that need a valid configuration.
    fn add_node(
        &mut self,
        config: &Arc<BrokerConfig>,
        source: ConfigSource<'_>,
        runtime: &Runtime,
    ) {
        self.add_configuration(config);
        self.add_exporter_rules(config);

        let preflight = runtime.block_on(Preflight::run(config));
        let directories = config::directories(config);
        match plan_format(config, source) {
            Ok(FormatPlan::Format { .. }) => {
                self.note("the log directories are not formatted; the first start formats them")
            }
            Ok(FormatPlan::AlreadyFormatted) => {
                // If the node would refuse to start, `add_preflight` reports the reasons, and an
                // "ok" line for its directories would contradict them.
                if preflight.refusals.is_empty() {
                    self.add_intact_directories(&directories);
                }
            }
            Err(error) => self.problem(error.to_string()),
        }
        for directory in &directories {
            self.add_access(directory);
        }
        self.add_preflight(preflight);

        // A running node holds the lock of its directories. Its ports must then accept connections;
        // otherwise they must be free.
        let running_process = directories
            .iter()
            .find_map(|directory| lock_holder(directory));
        if let Some(process) = running_process {
            self.good(format!("the node is running: {process}"));
            for listener in &config.listeners.all {
                self.add_listener(listener);
            }
        } else {
            self.good("the node is not running");
            self.add_free_ports(config, runtime);
        }
    }

    /// Reports the roles of the node, and the notices that its start would log.
    fn add_configuration(&mut self, config: &BrokerConfig) {
        let roles = match (config.is_broker, config.is_controller) {
            (true, true) => "broker and controller",
            (true, false) => "broker",
            _ => "controller",
        };
        self.good(format!(
            "the configuration is valid: node {}, {roles}",
            config.node_id
        ));

        for notice in config.notices() {
            if config.security_warnings().contains(notice) {
                self.warning(notice);
            } else {
                self.note(notice);
            }
        }
        if let Some(note) = config.ignored_settings_note() {
            self.note(note);
        }
    }

    /// Explains what replaces log4j, if the variables or a file beside `config` show that it is in
    /// use.
    fn add_log4j(&mut self, config: Option<&Path>) {
        const FILES: [&str; 3] = ["log4j.properties", "log4j2.properties", "log4j2.yaml"];
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());

        let has_file = |config: &Path| {
            FILES
                .iter()
                .any(|name| config.with_file_name(name).exists())
        };
        let log_dir = variable("LOG_DIR");
        if log_dir.is_none()
            && variable("KAFKA_LOG4J_OPTS").is_none()
            && !config.is_some_and(has_file)
        {
            return;
        }

        self.note(
            "the log4j settings have no effect: Ottla logs to standard error, and OTTLA_LOG sets \
             the levels",
        );
        let Some(directory) = log_dir else {
            return self.note(
                "Ottla writes server.log and kafka-authorizer.log only when it is started as \
                 kafka-server-start with LOG_DIR, or with --log-files",
            );
        };

        self.note(format!(
            "when started as kafka-server-start, Ottla also writes server.log and \
             kafka-authorizer.log to {directory} (LOG_DIR). It never deletes old files, even if \
             log4j did"
        ));
        for name in ["", SERVER_LOG, AUTHORIZER_LOG] {
            let path = Path::new(&directory).join(name);
            if path.exists() && access(&path, AccessFlags::W_OK).is_err() {
                self.note(format!("this user cannot write to {}", path.display()));
            }
        }
    }

    fn add_start_error(&mut self, error: &StartError) {
        for problem in &error.problems {
            self.problem(problem);
        }
    }

    /// Checks the rules of the JMX exporter, if a file with such rules is configured.
    fn add_exporter_rules(&mut self, config: &BrokerConfig) {
        if config.get(keys::OTTLA_METRICS_EXPORTER_FILE).is_empty() {
            return;
        }

        match Catalog::of(config) {
            Ok(_) => self.add_metric_names(config),
            Err(error) => self.problem(error.to_string()),
        }
    }

    /// Reports which setting determines the names of the metrics.
    fn add_metric_names(&mut self, config: &BrokerConfig) {
        let exporter_file = config.get(keys::OTTLA_METRICS_EXPORTER_FILE);
        let rules = if exporter_file.is_empty() {
            let names = config.get(keys::OTTLA_METRICS_NAMES);
            format!(
                "ottla.metrics.names={names}, because no file of the JMX exporter is configured"
            )
        } else {
            let version = config.get(keys::OTTLA_METRICS_EXPORTER_VERSION);
            format!("{exporter_file} with version {version}.x of the JMX exporter")
        };
        self.good(format!("the metrics have the names of {rules}"));
    }

    /// Reports each directory, unless its `meta.properties` is damaged. The preflight reports
    /// those.
    fn add_intact_directories(&mut self, directories: &[PathBuf]) {
        for directory in directories {
            if MetaProperties::validate(directory).is_ok() {
                self.add_directory(directory);
            }
        }
    }

    /// Checks that the ports of a stopped node can be bound.
    fn add_free_ports(&mut self, config: &Arc<BrokerConfig>, runtime: &Runtime) {
        match runtime.block_on(Listening::bind(config)) {
            Ok(_) => self.good("the ports of all listeners are free"),
            Err(error) => self.problem(explain(error).to_string()),
        }
    }

    fn add_preflight(&mut self, preflight: Preflight) {
        for refusal in preflight.refusals {
            self.problem(explain(refusal).to_string());
        }
        for problem in preflight.problems {
            self.problem(problem.message);
        }
        for warning in preflight.warnings {
            self.warning(warning);
        }
        for note in preflight.notes {
            self.note(note);
        }
        for confirmation in preflight.confirmations {
            self.good(confirmation);
        }
    }

    /// Checks write access to the directory, or to its nearest existing ancestor, in which startup
    /// would create it.
    fn add_access(&mut self, directory: &Path) {
        let existing = directory
            .ancestors()
            .find(|path| path.exists())
            .unwrap_or(Path::new("."));
        let needed = AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK;

        if existing.is_dir()
            && let Err(errno) = access(existing, needed)
        {
            let why = explain(std::io::Error::from(errno));
            self.problem(format!("cannot write to {}: {why}", existing.display()));
        }
    }

    /// Reports the owner of a formatted directory, and how the node has left it.
    fn add_directory(&mut self, directory: &Path) {
        let shown = directory.display();
        let identity = match MetaProperties::read(directory) {
            Ok(Some(meta)) => meta.identity,
            Ok(None) => return self.problem(format!("{shown} is not formatted")),
            Err(error) => return self.problem(error.to_string()),
        };

        let state = if lock_holder(directory).is_some() {
            "in use"
        } else if was_closed_cleanly(directory) {
            "closed cleanly"
        } else if has_no_segments(directory) {
            "formatted, not used yet"
        } else {
            "not closed cleanly, the next start checks the newest segments"
        };

        self.good(format!(
            "{shown}: node {} of cluster {}, {state}",
            identity.node_id, identity.cluster_id
        ));
    }

    /// Checks that a listener of a running node is reachable at its advertised address.
    fn add_listener(&mut self, listener: &Listener) {
        let name = &listener.name;
        let local = Address {
            host: config::local_host(&listener.host).to_owned(),
            port: listener.port,
        };

        match try_connect(&local) {
            Ok(()) => self.good(format!("{name}: {local} accepts connections")),
            Err(error) => {
                return self.problem(format!("{name}: {local} does not respond: {error}"));
            }
        }

        if let Some(advertised) = &listener.advertised
            && *advertised != local
        {
            match try_connect(advertised) {
                Ok(()) => self.good(format!(
                    "{name}: the advertised address {advertised} accepts connections"
                )),
                Err(error) => self.problem(format!(
                    "{name}: clients are sent to {advertised} (advertised.listeners), which does \
                     not respond from here: {error}"
                )),
            }
        }
    }

    /// Checks the queries in each file, if the metrics of the node can be determined.
    fn add_query_files(&mut self, config: &BrokerConfig, files: &[PathBuf]) {
        match Catalog::of(config) {
            Ok(catalog) => {
                self.add_metric_names(config);
                for file in files {
                    self.add_queries(&catalog, file);
                }
            }
            Err(error) => self.problem(error.to_string()),
        }
    }

    fn add_queries(&mut self, catalog: &Catalog, file: &Path) {
        let shown = file.display();
        let report = match catalog.check_file(file) {
            Ok(report) => report,
            Err(error) => return self.problem(format!("{shown}: {error}")),
        };

        let checked = report.checked;
        let with_data = checked - report.without_data.len();
        self.note(format!(
            "{shown}: {with_data} of {checked} queries for Kafka nodes have all of their metrics"
        ));

        for (title, selectors) in report.without_data {
            self.problem(format!(
                "{title}: no data for {} ({shown})",
                Vec::from_iter(selectors).join(", ")
            ));
        }
        if !report.other_metrics.is_empty() {
            self.note(format!(
                "{shown}: these metrics must come from other targets: {}",
                Vec::from_iter(report.other_metrics).join(", ")
            ));
        }
    }
}

/// If the file belongs to a broker that uses ZooKeeper, returns only its `ottla.metrics.*`
/// settings. Ottla cannot load such a file as a whole, but an operator can check the queries before
/// the import this way.
fn metrics_of_zookeeper_broker(arguments: &Serve) -> Option<Vec<(String, String)>> {
    let environment = |name: &str| std::env::var(name).ok();
    let old =
        ClientConfig::load(Some(arguments.file()?), arguments.overrides(), &environment).ok()?;

    if old.get("zookeeper.connect").is_none() || old.get("process.roles").is_some() {
        return None;
    }

    let names = [
        keys::OTTLA_METRICS_ALLOWLIST.name(),
        keys::OTTLA_METRICS_EXPORTER_FILE.name(),
        keys::OTTLA_METRICS_EXPORTER_VERSION.name(),
        keys::OTTLA_METRICS_NAMES.name(),
    ];
    let setting = |name: &str| Some((name.to_owned(), old.get(name)?.to_owned()));
    Some(names.into_iter().filter_map(setting).collect())
}

/// Returns whether no partition in the directory has a log segment, as is the case directly after
/// formatting.
fn has_no_segments(directory: &Path) -> bool {
    let entries = |directory: &Path| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let mut files = entries(directory)
        .into_iter()
        .flat_map(|partition| entries(&partition));
    !files.any(|file| file.extension().is_some_and(|extension| extension == "log"))
}

/// Succeeds if one of the IP addresses of the host accepts a connection.
fn try_connect(address: &Address) -> std::io::Result<()> {
    let mut last_error = std::io::Error::from(std::io::ErrorKind::AddrNotAvailable);
    for address in (address.host.as_str(), address.port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_WAIT_MAX) {
            Ok(_) => return Ok(()),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_with_segments_need_recovery() {
        let root = tempfile::tempdir().expect("a directory");
        let partition = root.path().join("__cluster_metadata-0");
        std::fs::create_dir(&partition).expect("created");
        let text = "version=1\nnode.id=7\ncluster.id=abc\n";
        std::fs::write(root.path().join("meta.properties"), text).expect("written");

        for (file, state) in [
            ("00000000000000000000-0000000000.checkpoint", "not used yet"),
            ("00000000000000000000.log", "not closed cleanly"),
        ] {
            std::fs::write(partition.join(file), "").expect("written");
            let mut findings = Findings::default();
            findings.add_directory(root.path());
            assert!(
                findings.lines.concat().contains(state),
                "{:?}",
                findings.lines
            );
        }
    }
}
