//! Loads the configuration of a node for a subcommand.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use ottla_config::{BrokerConfig, ContainerSettings, Source, StartError};

/// Loads the configuration from `file`, or the built-in one, and applies `overrides`.
pub fn load(
    file: Option<&Path>,
    overrides: &[(String, String)],
) -> Result<BrokerConfig, StartError> {
    load_with(file, overrides, &ContainerSettings::default())
}

/// Loads the configuration for a subcommand that does not start the node. Also returns the problems
/// that prevent a start but do not affect the subcommand.
pub fn load_for_tool(file: Option<&Path>) -> Result<(BrokerConfig, StartError), StartError> {
    BrokerConfig::load_for_tool(&Source {
        file,
        overrides: &[],
        environment: &|name| std::env::var(name).ok(),
    })
}

/// Like [`load`], with the settings from the environment of a container.
pub fn load_with(
    file: Option<&Path>,
    overrides: &[(String, String)],
    container: &ContainerSettings,
) -> Result<BrokerConfig, StartError> {
    let environment = |name: &str| std::env::var(name).ok();
    let source = Source {
        file,
        overrides,
        environment: &environment,
    };
    BrokerConfig::load_with(&source, container)
}

/// Returns all data directories of a node, sorted and without duplicates.
pub fn directories(config: &BrokerConfig) -> Vec<PathBuf> {
    let mut directories = config.log_dirs.clone();
    directories.push(config.metadata_log_dir.clone());
    directories.sort();
    directories.dedup();
    directories
}

/// Replaces the address of a listener on all interfaces by one to which clients on this machine can
/// connect.
pub fn local_host(host: &str) -> &str {
    match host {
        "" | "0.0.0.0" | "::" => "localhost",
        host => host,
    }
}

/// Parses the `key=value` of an `--override`.
pub fn parse_override(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => bail!("an override must have the form key=value"),
    }
}
