//! `kafka-features`: describe, upgrade and downgrade the feature levels of a cluster.

use std::collections::BTreeMap;

use ottla_client::Client;
use ottla_client::features::FeatureChange;
use ottla_metadata::MetadataVersion;
use ottla_metadata::features::{
    ELR_VERSION, KRAFT_VERSION, METADATA_VERSION, SUPPORTED, TRANSACTION_VERSION,
};

use super::connect::{CONTROLLER, SERVER, block_on, connect};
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

/// The next metadata version, which brokers with unstable versions support.
const UNSTABLE_VERSION: (i16, &str) = (34, "4.5-IV0");

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let (command, options) = Options::parse_command(
        "Manages the feature levels of a cluster.",
        COMMANDS,
        &[SERVER, CONTROLLER],
        arguments,
    )?;
    match command {
        "version-mapping" => return print_release(&options),
        "feature-dependencies" => return print_dependencies(&options),
        _ => {}
    }
    block_on(async {
        if command == "describe" {
            let node = options.number("node-id")?;
            return describe(&connect(&options).await?, node).await;
        }
        let levels = levels(command, &options)?;
        if levels.is_empty() {
            let message = format!("You must specify at least one feature to {command}");
            return Err(Stop::failed(message));
        }
        update(&connect(&options).await?, command, &options, &levels).await
    })
}

async fn describe(client: &Client, node: Option<i32>) -> Result<(), Stop> {
    let features = client.features(node).await?;
    let epoch = features
        .epoch
        .map_or("-".to_owned(), |epoch| epoch.to_string());
    for (name, range) in &features.supported {
        let level = features.finalized.get(name).copied().unwrap_or(0);
        let [min, max, level] =
            [*range.start(), *range.end(), level].map(|level| level_text(name, level));
        println!(
            "Feature: {name:<40}  SupportedMinVersion: {min:<15}  SupportedMaxVersion: {max:<15}  \
             FinalizedVersionLevel: {level:<15}  Epoch: {epoch}"
        );
    }
    Ok(())
}

/// Returns the requested levels by feature.
fn levels(command: &str, options: &Options) -> Result<BTreeMap<String, i16>, Stop> {
    let mut levels = BTreeMap::new();
    if let Some(release) = options.value("release-version") {
        if options.has("metadata") || options.has("feature") {
            let message = "--release-version cannot be used with --feature or --metadata.";
            return Err(Stop::failed(message));
        }
        let version = parse_version(release)?;
        levels.insert(METADATA_VERSION.to_owned(), version);
        // An upgrade to level 0 is invalid.
        let others =
            release_levels(version).filter(|(_, level)| command != "upgrade" || *level > 0);
        levels.extend(others.map(|(name, level)| (name.to_owned(), level)));
        return Ok(levels);
    }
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
        if levels.insert(name.to_owned(), level).is_some() {
            let message = format!("Feature {name} was specified more than once.");
            return Err(Stop::failed(message));
        }
    }
    Ok(levels)
}

async fn update(
    client: &Client,
    command: &str,
    options: &Options,
    levels: &BTreeMap<String, i16>,
) -> Result<(), Stop> {
    let change = match command {
        "upgrade" => FeatureChange::Upgrade,
        _ if options.has("unsafe") => FeatureChange::UnsafeDowngrade,
        _ => FeatureChange::SafeDowngrade,
    };
    let dry_run = options.has("dry-run");
    let results = client.update_features(levels, change, dry_run).await?;
    let mut failures = 0;
    for (name, result) in &results {
        let level = levels.get(name).copied().unwrap_or(0);
        match result {
            Ok(()) => {
                let verb = if dry_run { "can be" } else { "was" };
                match command {
                    "disable" => println!("{name} {verb} disabled."),
                    _ => println!("{name} {verb} {command}d to {level}."),
                }
            }
            Err(error) => {
                failures += 1;
                let verb = if dry_run { "Can not" } else { "Could not" };
                match command {
                    "disable" => println!("{verb} disable {name}. {error}"),
                    _ => println!("{verb} {command} {name} to {level}. {error}"),
                }
            }
        }
    }
    if failures > 0 {
        let message = format!("{failures} out of {} operation(s) failed.", levels.len());
        return Err(Stop::failed(message));
    }
    Ok(())
}

fn print_release(options: &Options) -> Result<(), Stop> {
    let latest = MetadataVersion::LATEST.to_string();
    let release = options.value("release-version").unwrap_or(&latest);
    let version = parse_version(release)?;
    println!("{METADATA_VERSION}={version} ({release})");
    for (name, level) in release_levels(version) {
        println!("{name}={level}");
    }
    Ok(())
}

fn print_dependencies(options: &Options) -> Result<(), Stop> {
    options.required("feature")?;
    for feature in options.values("feature") {
        let (name, level) = parse_level(feature)?;
        if name == METADATA_VERSION {
            let version = version_name(level);
            let version = version
                .ok_or_else(|| Stop::failed(format!("Unknown {METADATA_VERSION} {level}")))?;
            println!("{name}={level} ({version}) has no dependencies.");
            continue;
        }
        let supported = ottla_metadata::features::find(name);
        let supported =
            supported.ok_or_else(|| Stop::failed(format!("Unknown feature: {name}")))?;
        if !(supported.min..=supported.max).contains(&level) {
            bail!("Feature {name} has no level {level}.");
        }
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
fn release_levels(version: i16) -> impl Iterator<Item = (&'static str, i16)> {
    let first = [KRAFT_VERSION, TRANSACTION_VERSION, "group.version"];
    let rank = move |name: &str| {
        first
            .iter()
            .position(|first| *first == name)
            .unwrap_or(first.len())
    };
    let mut features: Vec<_> = SUPPORTED
        .iter()
        .filter(|feature| feature.name != METADATA_VERSION)
        .collect();
    features.sort_by_key(|feature| rank(feature.name));
    features.into_iter().map(move |feature| {
        (
            feature.name,
            feature.default_level(MetadataVersion(version)),
        )
    })
}

fn level_text(feature: &str, level: i16) -> String {
    if feature == METADATA_VERSION {
        version_name(level).unwrap_or_else(|| format!("UNKNOWN {level}"))
    } else {
        level.to_string()
    }
}

fn version_name(level: i16) -> Option<String> {
    if MetadataVersion::RANGE.contains(&level) {
        return Some(MetadataVersion(level).to_string());
    }
    (level == UNSTABLE_VERSION.0).then(|| UNSTABLE_VERSION.1.to_owned())
}

/// Parses a metadata version or release, such as `4.4-IV2`, `4.4` or `4.4.0`.
fn parse_version(text: &str) -> Result<i16, Stop> {
    let (unstable_level, unstable_name) = UNSTABLE_VERSION;
    if text == unstable_name {
        return Ok(unstable_level);
    }
    // Require a dot, so that a plain feature level such as `21` is rejected.
    let version = MetadataVersion::parse(text).filter(|_| text.contains('.'));
    version.map(|version| version.0).ok_or_else(|| {
        let first = MetadataVersion::MIN;
        Stop::failed(format!(
            "Unknown {METADATA_VERSION} '{text}'. Supported versions are {first} to \
             {unstable_name}."
        ))
    })
}

fn parse_level(feature: &str) -> Result<(&str, i16), Stop> {
    let parts = feature.split_once('=');
    let level = parts.and_then(|(name, level)| Some((name.trim(), level.trim().parse().ok()?)));
    level.ok_or_else(|| {
        Stop::failed(format!(
            "Can't parse {feature}: expected NAME=LEVEL, such as group.version=1"
        ))
    })
}
