//! `ottla format`: formats the log directories of a new node, with the options and output of
//! `kafka-storage.sh format`.
//!
//! A *static* quorum has its voters in `controller.quorum.voters` (`config.voters`). A *dynamic*
//! quorum leaves that setting empty, and stores its voters in the metadata log (KIP-853).
//! Formatting writes the first of them, the *initial voters*.
//!
//! [`run`] is the command. [`format_new`] and [`format_missing`] format directories for a node that
//! is starting.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ottla_base::ids::uuid_from_string;
use ottla_config::BrokerConfig;
use ottla_kraft::format::{FormatOptions, Formatted, InitialVoter, format};

use super::config;
use super::system_error::explain;

#[derive(clap::Args)]
pub struct Format {
    /// Configuration file of the node. Default: Ottla's built-in configuration.
    #[arg(long, short)]
    config: Option<PathBuf>,
    /// Cluster id, 22 characters as printed by `ottla random-uuid`.
    #[arg(long, short = 't')]
    cluster_id: String,
    #[command(flatten)]
    arguments: FormatArguments,
    /// Print the initial metadata records, as `kafka-storage.sh` does.
    #[arg(long, hide = true)]
    print_bootstrap_metadata: bool,
}

// The optional arguments, which a container takes from variables. Clap would show a doc comment as
// the description of the command.
#[derive(clap::Parser, Default)]
pub struct FormatArguments {
    /// Make this controller the only voter of a new quorum. More voters can be added later.
    #[arg(long, short, group = "quorum")]
    pub standalone: bool,
    /// Initial voters of a new quorum, as a comma-separated list of `id@host:port:directory-id`.
    /// Must be the same on every node.
    #[arg(long, short = 'I', group = "quorum")]
    pub initial_controllers: Option<String>,
    /// Do not specify voters. Use this if the node joins an existing quorum.
    #[arg(long, short = 'N', group = "quorum")]
    no_initial_controllers: bool,
    /// Skip directories that are already formatted instead of failing.
    #[arg(long, short = 'g')]
    ignore_formatted: bool,
    /// Kafka release that determines the initial feature levels of the cluster.
    #[arg(long, short)]
    release_version: Option<String>,
    /// Initial level of a feature, as `name=level`. Can be repeated.
    #[arg(long, short)]
    feature: Vec<String>,
    /// Initial SCRAM credential, as `SCRAM-SHA-256=[name=alice,password=secret]`. Can be repeated.
    /// Only takes effect on the initial controllers of a new cluster.
    #[arg(long, short = 'S')]
    pub add_scram: Vec<String>,
}

impl FormatArguments {
    /// Returns whether the arguments state how a controller becomes part of a dynamic quorum.
    pub fn has_quorum_option(&self) -> bool {
        self.standalone || self.initial_controllers.is_some() || self.no_initial_controllers
    }

    /// Returns the options without initial voters.
    fn to_options(&self, config: &BrokerConfig, cluster_id: String) -> Result<FormatOptions> {
        let features = self.feature.iter().map(|text| parse_feature(text));
        let features = features.collect::<Result<_, _>>()?;

        Ok(FormatOptions {
            release_version: self.release_version.clone(),
            features,
            scram: self.add_scram.clone(),
            ignore_formatted: self.ignore_formatted,
            ..base_options(config, cluster_id)
        })
    }
}

pub fn run(command: &Format) -> ExitCode {
    match try_run(command) {
        Ok(lines) => {
            for line in lines {
                println!("{line}");
            }
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// Formats the directories, and returns the lines to print.
fn try_run(command: &Format) -> Result<Vec<String>> {
    // Do not validate credentials and key stores here: their passwords may be available only to the
    // service that runs the node. Startup validates them.
    let (config, _) = config::load_for_tool(command.config.as_deref())?;

    let arguments = &command.arguments;
    let options = FormatOptions {
        initial_voters: initial_voters(arguments, &config)?,
        ..arguments.to_options(&config, command.cluster_id.clone())?
    };

    let formatted = format(&options).map_err(explain)?;

    if !arguments.add_scram.is_empty() && !is_initial_controller(&config, arguments) {
        eprintln!(
            "Warning: --add-scram has no effect on this node. Use it for the initial controllers \
             of a new cluster, or run 'ottla user create' in an existing one."
        );
    }

    Ok(report(&formatted, command.print_bootstrap_metadata))
}

/// Returns whether this node is one of the first controllers of a new cluster. Only they write the
/// initial metadata, including credentials. Other nodes fetch the metadata log from the quorum.
fn is_initial_controller(config: &BrokerConfig, arguments: &FormatArguments) -> bool {
    let joins_dynamic_quorum = config.voters.is_empty() && arguments.no_initial_controllers;
    config.is_controller && !joins_dynamic_quorum
}

/// Formats the directories of a node that starts for the first time.
pub fn format_new(
    config: &BrokerConfig,
    cluster_id: String,
    arguments: &FormatArguments,
) -> Result<Formatted> {
    let initial_voters = if arguments.has_quorum_option() {
        initial_voters(arguments, config)?
    } else if config.voters.is_empty() {
        // By default, a controller without static voters starts a quorum of its own.
        standalone_voter(config).into_iter().collect()
    } else {
        Vec::new()
    };

    let options = FormatOptions {
        initial_voters,
        ignore_formatted: true,
        ..arguments.to_options(config, cluster_id)?
    };
    format(&options).map_err(explain)
}

/// Formats the directories that are not formatted yet, for a static quorum.
pub fn format_missing(
    config: &BrokerConfig,
    cluster_id: String,
    release_version: String,
) -> Result<()> {
    let options = FormatOptions {
        release_version: Some(release_version),
        ignore_formatted: true,
        ..base_options(config, cluster_id)
    };
    let formatted = format(&options).map_err(explain)?;

    for (directory, _) in formatted.directories {
        tracing::info!(directory = %directory.display(), "formatted an empty log directory");
    }
    Ok(())
}

/// Returns the options that depend only on the configuration of the node.
fn base_options(config: &BrokerConfig, cluster_id: String) -> FormatOptions {
    let controller_listener = config.listeners.controller_names.first();
    FormatOptions {
        cluster_id,
        node_id: config.node_id,
        log_dirs: config::directories(config),
        metadata_log_dir: config.metadata_log_dir.clone(),
        controller_listener: controller_listener.cloned().unwrap_or_default(),
        is_dynamic_quorum: config.voters.is_empty(),
        ..FormatOptions::default()
    }
}

/// Returns the output of the command, as `kafka-storage.sh` prints it.
fn report(formatted: &Formatted, with_bootstrap_metadata: bool) -> Vec<String> {
    if formatted.directories.is_empty() {
        return vec!["All of the log directories are already formatted.".to_owned()];
    }

    let mut lines = Vec::new();
    if with_bootstrap_metadata {
        lines.push(bootstrap_metadata(formatted));
    }
    for (directory, kind) in &formatted.directories {
        lines.push(format!(
            "Formatting {} {} with metadata.version {}.",
            kind.description(),
            directory.display(),
            formatted.release_version
        ));
    }
    lines
}

/// Formats the initial feature levels as Kafka's tool prints its `BootstrapMetadata`.
fn bootstrap_metadata(formatted: &Formatted) -> String {
    let records: Vec<String> = formatted
        .features
        .iter()
        // The level of `kraft.version` is stored in a control record of the first snapshot.
        .filter(|(name, _)| name != "kraft.version")
        .map(|(name, level)| feature_record(name, *level))
        .collect();
    let version = formatted
        .features
        .iter()
        .find(|(name, _)| name == "metadata.version")
        .map_or(0, |(_, level)| *level);

    format!(
        "Bootstrap metadata: BootstrapMetadata(records=[{}], metadataVersionLevel={version}, \
         source=format command)",
        records.join(", ")
    )
}

fn feature_record(name: &str, level: i16) -> String {
    format!(
        "ApiMessageAndVersion(FeatureLevelRecord(name='{name}', featureLevel={level}) at version \
         0)"
    )
}

/// Returns the voters that the quorum option names. Fails if the option contradicts the
/// configuration, or if a controller of a dynamic quorum is formatted without a quorum option.
fn initial_voters(arguments: &FormatArguments, config: &BrokerConfig) -> Result<Vec<InitialVoter>> {
    let is_static_quorum = !config.voters.is_empty();
    let names_voters = arguments.standalone || arguments.initial_controllers.is_some();
    if is_static_quorum && names_voters {
        bail!(
            "You cannot specify controller.quorum.voters and format the node with \
             --initial-controllers or --standalone. If you want to use dynamic quorum, please \
             remove controller.quorum.voters and specify controller.quorum.bootstrap.servers \
             instead."
        );
    }

    if let Some(text) = &arguments.initial_controllers {
        return parse_voters(text);
    }
    if arguments.standalone {
        let voter =
            standalone_voter(config).context("You can only use --standalone on a controller.")?;
        return Ok(vec![voter]);
    }

    if config.is_controller && !is_static_quorum && !arguments.no_initial_controllers {
        bail!(
            "Because controller.quorum.voters is not set on this controller, you must specify one \
             of the following: --standalone, --initial-controllers, or --no-initial-controllers."
        );
    }
    Ok(Vec::new())
}

/// Returns this node as the only voter, with the advertised address of its controller listener.
fn standalone_voter(config: &BrokerConfig) -> Option<InitialVoter> {
    let listener = config.listeners.controller().next()?;
    let (host, port) = match &listener.advertised {
        Some(address) => (address.host.as_str(), address.port),
        None => (listener.host.as_str(), listener.port),
    };

    Some(InitialVoter {
        id: config.node_id,
        host: config::local_host(host).to_owned(),
        port,
        directory_id: ottla_base::ids::random_id(),
    })
}

fn parse_voters(text: &str) -> Result<Vec<InitialVoter>> {
    let entries = text.trim().split(',').filter(|entry| !entry.is_empty());
    let voters = entries.map(parse_voter).collect::<Result<Vec<_>, _>>()?;
    ensure!(!voters.is_empty(), "No voters given.");

    let mut ids = BTreeSet::new();
    for voter in &voters {
        let is_new = ids.insert(voter.id);
        ensure!(is_new, "Node id {} was specified more than once.", voter.id);
    }

    Ok(voters)
}

/// Parses `id@host:port:directory-id`. IPv6 addresses are in brackets.
fn parse_voter(text: &str) -> Result<InitialVoter> {
    let (id, rest) = text
        .trim()
        .split_once('@')
        .context("No @ found in dynamic voter string.")?;
    let id: i32 = id
        .parse()
        .context("Failed to parse node id in dynamic voter string.")?;
    ensure!(
        id >= 0,
        "Invalid negative node id {id} in dynamic voter string."
    );

    let (host, rest) = match rest.strip_prefix('[') {
        Some(rest) => rest
            .split_once("]:")
            .context("Hostname began with left bracket, but no right bracket was found.")?,
        None => rest
            .split_once(':')
            .context("No colon following hostname could be found.")?,
    };

    let (port, directory) = rest
        .split_once(':')
        .context("No colon following port could be found.")?;
    let port = port
        .parse()
        .context("Failed to parse port in dynamic voter string.")?;
    let directory_id = uuid_from_string(directory)
        .context("Failed to parse directory ID in dynamic voter string.")?;

    Ok(InitialVoter {
        id,
        host: host.to_owned(),
        port,
        directory_id,
    })
}

/// Parses `name=level`.
fn parse_feature(text: &str) -> Result<(String, i16)> {
    let fail = |why: &str| anyhow!("Can't parse feature=level string {text}: {why}");
    let (name, level) = text
        .split_once('=')
        .ok_or_else(|| fail("equals sign not found."))?;

    let level = level.trim();
    let level = level
        .parse()
        .map_err(|_| fail(&format!("unable to parse {level} as a short.")))?;
    Ok((name.trim().to_owned(), level))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters() {
        let voters =
            parse_voters("1@host:9093:JEXY6aqzQY-32P5TStzaFg,2@[::1]:9094:MvDxzVmcRsaTz33bUuRU6A");
        let voters = voters.expect("two voters");
        let addresses: Vec<_> = voters
            .iter()
            .map(|voter| (voter.id, voter.host.as_str(), voter.port))
            .collect();
        assert_eq!(addresses, [(1, "host", 9093), (2, "::1", 9094)]);

        for (text, why) in [
            ("", "No voters given."),
            ("1:a", "No @ found in dynamic voter string."),
            (
                "1@h:1:JEXY6aqzQY-32P5TStzaFg,1@h:1:JEXY6aqzQY-32P5TStzaFg",
                "Node id 1 was specified more than once.",
            ),
            (
                "1@h:x:JEXY6aqzQY-32P5TStzaFg",
                "Failed to parse port in dynamic voter string.",
            ),
            (
                "1@h:1:short",
                "Failed to parse directory ID in dynamic voter string.",
            ),
        ] {
            assert_eq!(parse_voters(text).expect_err("a refusal").to_string(), why);
        }
    }

    #[test]
    fn features() {
        assert_eq!(
            parse_feature("group.version = 1").expect("a feature"),
            ("group.version".to_owned(), 1)
        );
        assert_eq!(
            parse_feature("group.version")
                .expect_err("a refusal")
                .to_string(),
            "Can't parse feature=level string group.version: equals sign not found."
        );
    }

    #[test]
    fn a_node_without_a_file_is_its_own_voter() {
        let config = config::load(None, &[]).expect("the defaults");
        let voter = standalone_voter(&config).expect("a controller");
        assert_eq!(
            (voter.id, voter.host.as_str(), voter.port),
            (1, "localhost", 9093)
        );
    }
}
