//! `ottla check`: shows whether a node would start with its configuration and directories, and whether a running one can be
//! reached and stopped, without changing anything.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use ottla_config::{Address, BrokerConfig, ContainerSettings, Listener};
use ottla_storage::dirs::{MetaProperties, Owner, lock_holder, was_closed_cleanly};

use super::config;

const CONNECT_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(super) struct Check {
    /// Configuration file of the node. Default: Ottla's built-in configuration.
    #[arg(value_name = "server.properties")]
    properties: Option<PathBuf>,
    /// Override a setting from the file. Can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = config::parse_override)]
    overrides: Vec<(String, String)>,
}

/// Collected findings. Only problems make the command fail.
#[derive(Default)]
struct Findings {
    lines: Vec<String>,
    problems: usize,
}

pub(super) fn run(arguments: &Check) -> ExitCode {
    let findings = Findings::of(arguments);
    println!("{}", findings.lines.join("\n"));
    if findings.problems == 0 {
        println!("no problems found");
        ExitCode::SUCCESS
    } else {
        println!(
            "{} of these prevent a start or make the node unreachable",
            findings.problems
        );
        ExitCode::FAILURE
    }
}

impl Findings {
    fn of(arguments: &Check) -> Self {
        let mut findings = Self::default();
        let config = config::load_with(
            arguments.properties.as_deref(),
            &arguments.overrides,
            &ContainerSettings::default(),
        );
        match &config {
            Ok(config) => findings.add_node(config),
            Err(error) => error
                .problems
                .iter()
                .for_each(|problem| findings.problem(problem)),
        }
        findings
    }

    fn good(&mut self, text: impl AsRef<str>) {
        self.lines.push(format!("ok       {}", text.as_ref()));
    }

    fn warning(&mut self, text: impl AsRef<str>) {
        self.lines.push(format!("note     {}", text.as_ref()));
    }

    fn problem(&mut self, text: impl AsRef<str>) {
        self.problems += 1;
        self.lines.push(format!("problem  {}", text.as_ref()));
    }

    fn add_node(&mut self, config: &BrokerConfig) {
        let roles = match (config.is_broker, config.is_controller) {
            (true, true) => "broker and controller",
            (true, false) => "broker",
            _ => "controller",
        };
        self.good(format!(
            "the configuration is valid: node {}, {roles}",
            config.node_id
        ));
        let notices = config.notices().iter().map(String::as_str);
        notices
            .chain(config.ignored_settings_note())
            .for_each(|notice| self.warning(notice));
        let directories = config::directories(config);
        for directory in &directories {
            self.add_directory(directory, config.node_id);
        }
        let holder = directories.iter().find_map(|directory| lock_holder(directory));
        match &holder {
            Some(process) => self.good(format!("the node is running: {process}")),
            None => self.good("the node is not running"),
        }
        for listener in &config.listeners.all {
            self.add_listener(listener, holder.is_some());
        }
    }

    fn add_directory(&mut self, directory: &Path, node_id: i32) {
        let shown = directory.display();
        let owner = match Owner::read(directory) {
            Ok(Some(owner)) => owner,
            Ok(None) => {
                return self.warning(format!(
                    "{shown} is not formatted; a new node formats it if that is safe"
                ));
            }
            Err(error) => return self.problem(error.to_string()),
        };
        if owner.node_id != node_id {
            return self.problem(format!(
                "{shown} belongs to node {}, not to node {node_id}",
                owner.node_id
            ));
        }
        let cluster = MetaProperties::read(directory).ok().flatten();
        let cluster = cluster.map_or_else(String::new, |meta| {
            format!(" of cluster {}", meta.identity.cluster_id)
        });
        let state = if lock_holder(directory).is_some() {
            "in use"
        } else if was_closed_cleanly(directory) {
            "closed cleanly, Ottla and Apache Kafka can both start on it"
        } else {
            "not closed cleanly, the next start checks the newest segments"
        };
        self.good(format!("{shown}: node {node_id}{cluster}, {state}"));
    }

    /// The port of a node that does not run must be free. A running node must be reachable through the address that
    /// clients receive.
    fn add_listener(&mut self, listener: &Listener, is_running: bool) {
        let own = Address {
            host: config::local_host(&listener.host).to_owned(),
            port: listener.port,
        };
        let name = &listener.name;
        if let Err(error) = (own.host.as_str(), own.port).to_socket_addrs() {
            return self.problem(format!("{name}: {} cannot be resolved: {error}", own.host));
        }
        match (is_running, accepts(&own)) {
            (false, Ok(())) => {
                return self.problem(format!("{name}: port {} is in use by another program", own.port));
            }
            (false, Err(_)) => return self.good(format!("{name}: port {} is free", own.port)),
            (true, Err(error)) => return self.problem(format!("{name}: {own} does not respond: {error}")),
            (true, Ok(())) => self.good(format!("{name}: {own} accepts connections")),
        }
        if let Some(advertised) = listener
            .advertised
            .as_ref()
            .filter(|advertised| **advertised != own)
        {
            match accepts(advertised) {
                Ok(()) => self.good(format!("{name}: the advertised address {advertised} accepts connections")),
                Err(error) => self.problem(format!(
                    "{name}: clients are sent to {advertised} (advertised.listeners), which does not respond from here: {error}"
                )),
            }
        }
    }
}

fn accepts(address: &Address) -> std::io::Result<()> {
    let mut last = std::io::Error::from(std::io::ErrorKind::AddrNotAvailable);
    for address in (address.host.as_str(), address.port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_WAIT_MAX) {
            Ok(_) => return Ok(()),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_are_checked() {
        let findings = Findings::of(&Check {
            properties: None,
            overrides: vec![("num.partitions".to_owned(), "many".to_owned())],
        });
        assert_eq!(findings.problems, 1, "{:?}", findings.lines);
    }

    #[test]
    fn directories_of_other_nodes_are_problems() {
        let root = tempfile::tempdir().expect("a directory");
        let text = "version=1\nnode.id=7\ncluster.id=abc\n";
        std::fs::write(root.path().join("meta.properties"), text).expect("written");
        let mut findings = Findings::default();
        findings.add_directory(root.path(), 7);
        assert_eq!(findings.problems, 0);
        findings.add_directory(root.path(), 8);
        assert_eq!(findings.problems, 1);
    }
}
