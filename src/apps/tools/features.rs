//! `kafka-features`: describe, upgrade and downgrade the feature levels of a cluster.
//!
//! A feature, such as `group.version`, has numbered levels, and level 0 means disabled. Each node
//! supports a range of levels. The *finalized* level is the one in effect in the cluster.
//!
//! The levels of the feature `metadata.version` also have names, such as `4.4-IV2`. Each of them
//! implies a default level for all other features, which `--release-version` selects.

use std::collections::BTreeMap;
use std::fmt::Display;

use ottla_client::features::FeatureChange;
use ottla_metadata::MetadataVersion;
use ottla_metadata::features::{
    ELR_VERSION, KRAFT_VERSION, METADATA_VERSION, SUPPORTED, TRANSACTION_VERSION,
};

use super::connect::{CONTROLLER, SERVER, block_on, connect};
use super::table::or_dash;
use super::{Options, Stop, bail};

const COMMANDS: &str = "\
describe                     List the features and their levels.
--node-id <ID>               Send the request to this node.
upgrade                      Raise feature levels.
--feature <NAME=LEVEL>       A feature and its level. Can be repeated.
--release-version <VERSION>  Set all features to the levels of this release, such as 4.4.
--metadata <VERSION>         Deprecated: the metadata version, such as 4.4-IV2.
--dry-run                    Only check whether the change is possible.
downgrade                    Lower feature levels.
--feature <NAME=LEVEL>       A feature and its level. Can be repeated.
--release-version <VERSION>  Set all features to the levels of this release, such as 4.4.
--metadata <VERSION>         Deprecated: the metadata version, such as 4.4-IV2.
--unsafe                     Downgrade even if metadata is lost that the lower level does not \
                        support.
--dry-run                    Only check whether the change is possible.
disable                      Set features to level 0.
--feature <NAME>             The feature. Can be repeated.
--unsafe                     Downgrade even if metadata is lost that the lower level does not \
                        support.
--dry-run                    Only check whether the change is possible.
version-mapping              Print the feature levels of a release.
--release-version <VERSION>  The release, such as 4.4.
feature-dependencies         Print which features a level of another feature requires.
--feature <NAME=LEVEL>       A feature and its level. Can be repeated.";

/// Feature level of the next metadata version, which brokers with unstable versions support.
const UNSTABLE_LEVEL: i16 = 34;
/// Name of the metadata version [`UNSTABLE_LEVEL`].
const UNSTABLE_NAME: &str = "4.5-IV0";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let (command, options) = Options::parse_command(
        "Manages the feature levels of a cluster.",
        COMMANDS,
        &[SERVER, CONTROLLER],
        arguments,
    )?;

    match command {
        "version-mapping" => print_release(&options),
        "feature-dependencies" => print_dependencies(&options),
        "describe" => block_on(describe(&options)),
        _ => block_on(update(command, &options)),
    }
}

async fn describe(options: &Options) -> Result<(), Stop> {
    let node = options.number("node-id")?;
    let client = connect(options).await?;
    let features = client.features(node).await?;

    let epoch = or_dash(features.epoch);
    for (name, range) in &features.supported {
        let min = level_text(name, *range.start());
        let max = level_text(name, *range.end());
        // A feature without a finalized level is disabled.
        let level = level_text(name, features.finalized.get(name).copied().unwrap_or(0));
        println!(
            "Feature: {name:<40}  SupportedMinVersion: {min:<15}  SupportedMaxVersion: {max:<15}  \
             FinalizedVersionLevel: {level:<15}  Epoch: {epoch}"
        );
    }
    Ok(())
}

/// Returns the requested levels by feature.
fn requested_levels(command: &str, options: &Options) -> Result<BTreeMap<String, i16>, Stop> {
    if let Some(release) = options.value("release-version") {
        if options.has("metadata") || options.has("feature") {
            bail!("--release-version cannot be used with --feature or --metadata.");
        }
        return release_levels(command, release);
    }

    let mut levels = BTreeMap::new();
    if let Some(version) = options.value("metadata") {
        println!(" `metadata` flag is deprecated and may be removed in a future release.");
        levels.insert(METADATA_VERSION.to_owned(), parse_version(version)?);
    }

    for feature in options.values("feature") {
        let (name, level) = if command == "disable" {
            (feature, 0)
        } else {
            parse_level(feature)?
        };
        if levels.contains_key(name) {
            bail!("Feature {name} was specified more than once.");
        }
        levels.insert(name.to_owned(), level);
    }
    Ok(levels)
}

/// Returns the levels that `command` sets for `--release-version`.
fn release_levels(command: &str, release: &str) -> Result<BTreeMap<String, i16>, Stop> {
    let version = parse_version(release)?;

    let mut levels = BTreeMap::from([(METADATA_VERSION.to_owned(), version)]);
    for (name, level) in default_levels(version) {
        // An upgrade to level 0 is invalid.
        if command != "upgrade" || level > 0 {
            levels.insert(name.to_owned(), level);
        }
    }
    Ok(levels)
}

/// Runs `upgrade`, `downgrade` or `disable`, and prints the result for each feature.
async fn update(command: &str, options: &Options) -> Result<(), Stop> {
    let levels = requested_levels(command, options)?;
    if levels.is_empty() {
        bail!("You must specify at least one feature to {command}");
    }

    let change = match command {
        "upgrade" => FeatureChange::Upgrade,
        _ if options.has("unsafe") => FeatureChange::UnsafeDowngrade,
        _ => FeatureChange::SafeDowngrade,
    };

    let dry_run = options.has("dry-run");
    let client = connect(options).await?;
    let results = client.update_features(&levels, change, dry_run).await?;

    for (name, result) in &results {
        let level = levels.get(name).copied().unwrap_or(0);
        match result {
            Ok(()) => print_success(command, name, level, dry_run),
            Err(error) => print_failure(command, name, level, dry_run, error),
        }
    }

    let failures = results.iter().filter(|(_, result)| result.is_err()).count();
    if failures > 0 {
        bail!("{failures} out of {} operation(s) failed.", levels.len());
    }
    Ok(())
}

fn print_success(command: &str, name: &str, level: i16, dry_run: bool) {
    let verb = if dry_run { "can be" } else { "was" };
    match command {
        "upgrade" => println!("{name} {verb} upgraded to {level}."),
        "downgrade" => println!("{name} {verb} downgraded to {level}."),
        _ => println!("{name} {verb} disabled."),
    }
}

fn print_failure(command: &str, name: &str, level: i16, dry_run: bool, error: impl Display) {
    let verb = if dry_run { "Can not" } else { "Could not" };
    match command {
        "disable" => println!("{verb} disable {name}. {error}"),
        _ => println!("{verb} {command} {name} to {level}. {error}"),
    }
}

fn print_release(options: &Options) -> Result<(), Stop> {
    let latest = MetadataVersion::LATEST.to_string();
    let release = options.value("release-version").unwrap_or(&latest);
    let version = parse_version(release)?;

    println!("{METADATA_VERSION}={version} ({release})");
    for (name, level) in default_levels(version) {
        println!("{name}={level}");
    }
    Ok(())
}

fn print_dependencies(options: &Options) -> Result<(), Stop> {
    options.required("feature")?;
    for feature in options.values("feature") {
        let (name, level) = parse_level(feature)?;
        if name == METADATA_VERSION {
            let Some(version) = version_name(level) else {
                bail!("Unknown {METADATA_VERSION} {level}");
            };
            println!("{name}={level} ({version}) has no dependencies.");
            continue;
        }

        let Some(supported) = ottla_metadata::features::find(name) else {
            bail!("Unknown feature: {name}");
        };
        if !(supported.min..=supported.max).contains(&level) {
            bail!("Feature {name} has no level {level}.");
        }

        // Eligible leader replicas (ELR, KIP-966) are the only feature with a dependency.
        if name == ELR_VERSION && level > 0 {
            let required = MetadataVersion::ELR;
            println!(
                "{name}={level} requires:\n    {METADATA_VERSION}={} ({required})",
                required.0
            );
        } else {
            println!("{name}={level} has no dependencies.");
        }
    }
    Ok(())
}

/// Default levels of all features except `metadata.version`, in Kafka's order.
fn default_levels(version: i16) -> impl Iterator<Item = (&'static str, i16)> {
    let listed_first = [KRAFT_VERSION, TRANSACTION_VERSION, "group.version"];
    let rank = |name: &str| {
        let position = listed_first.iter().position(|listed| *listed == name);
        position.unwrap_or(listed_first.len())
    };

    let mut features: Vec<_> = SUPPORTED
        .iter()
        .filter(|feature| feature.name != METADATA_VERSION)
        .collect();
    features.sort_by_key(|feature| rank(feature.name));

    let version = MetadataVersion(version);
    features
        .into_iter()
        .map(move |feature| (feature.name, feature.default_level(version)))
}

/// Formats a feature level. The levels of `metadata.version` have names, such as `4.4-IV2`.
fn level_text(feature: &str, level: i16) -> String {
    if feature == METADATA_VERSION {
        version_name(level).unwrap_or_else(|| format!("UNKNOWN {level}"))
    } else {
        level.to_string()
    }
}

fn version_name(level: i16) -> Option<String> {
    if MetadataVersion::RANGE.contains(&level) {
        Some(MetadataVersion(level).to_string())
    } else if level == UNSTABLE_LEVEL {
        Some(UNSTABLE_NAME.to_owned())
    } else {
        None
    }
}

/// Parses a metadata version or release, such as `4.4-IV2`, `4.4` or `4.4.0`.
fn parse_version(text: &str) -> Result<i16, Stop> {
    if text == UNSTABLE_NAME {
        return Ok(UNSTABLE_LEVEL);
    }

    // Require a dot, so that a plain feature level such as `21` is rejected.
    if let Some(version) = MetadataVersion::parse(text)
        && text.contains('.')
    {
        return Ok(version.0);
    }

    let first = MetadataVersion::MIN;
    bail!(
        "Unknown {METADATA_VERSION} '{text}'. Supported versions are {first} to {UNSTABLE_NAME}."
    );
}

/// Parses `NAME=LEVEL`.
fn parse_level(feature: &str) -> Result<(&str, i16), Stop> {
    if let Some((name, level)) = feature.split_once('=')
        && let Ok(level) = level.trim().parse()
    {
        return Ok((name.trim(), level));
    }
    bail!("Can't parse {feature}: expected NAME=LEVEL, such as group.version=1");
}
