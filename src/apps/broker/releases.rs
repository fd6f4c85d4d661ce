//! The notes of `ottla check` about the switch from an older release of Apache Kafka, and about the
//! way back.

use std::collections::BTreeMap;

use ottla_config::releases::{
    OLD_DEFAULTS, Replacement, first_release_of_topic_key, removal_warning,
};
use ottla_config::{BrokerConfig, Scope, find, parse_value};
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_metadata::{Image, MetadataVersion};

const TOPICS_SHOWN_MAX: usize = 10;

/// Describes the releases that can use the directories. No file records the release that has
/// written them.
pub(super) fn compatible_releases(image: &Image) -> String {
    let version = image.features.metadata_version();
    let (release, oldest) = (version.release(), image.features.oldest_release());
    format!(
        "metadata.version is {version}, from Apache Kafka {release}. Ottla and Apache Kafka \
         {oldest} or later can start on these directories"
    )
}

/// Returns what changes for a cluster whose nodes still run the release of its `metadata.version`.
pub(super) fn changes(config: &BrokerConfig, image: &Image) -> Vec<String> {
    let version = image.features.metadata_version();
    let dynamic = [
        ConfigResource::broker(config.node_id),
        ConfigResource::cluster_default(),
    ]
    .map(|resource| image.configs.get(&resource));
    let is_set =
        |key: &str| config.is_set(key) || dynamic.iter().any(|values| values.contains_key(key));
    let is_replacement = |new: &str| {
        let mut keys = config.raw_values().map(|(key, _)| key).chain(
            dynamic
                .iter()
                .flat_map(|values| values.keys().map(String::as_str)),
        );
        keys.any(
            |key| matches!(Replacement::of(key, ""), Some(Replacement::Keys(keys)) if keys.contains(&new)),
        )
    };
    let mut notes = Vec::new();
    for old in OLD_DEFAULTS.iter().filter(|old| {
        Some(version) <= MetadataVersion::parse(old.until)
            && !is_set(old.key)
            && !is_replacement(old.key)
    }) {
        notes.push(format!(
            "a default has changed after Apache Kafka {}: {}. To keep the old one, set {}={}",
            old.until, old.effect, old.key, old.value
        ));
    }
    for (key, value) in dynamic.iter().copied().flatten() {
        notes.extend(
            removal_warning(key, value, is_set)
                .map(|warning| format!("dynamic setting of the brokers: {warning}")),
        );
    }
    if version.is_of_release_3() {
        notes.push(
            "clients older than Apache Kafka 2.1 stop working (KIP-896). On brokers of 3.7 to \
             3.9, the metric DeprecatedRequestsPerSec shows them"
                .to_owned(),
        );
    }
    if Some(version) <= MetadataVersion::parse("3.6") {
        if config
            .log_dirs
            .iter()
            .any(|dir| *dir != config.metadata_log_dir)
        {
            notes.push(
                "before a return to a release older than 3.6.2, remove directory.id from each \
                 meta.properties"
                    .to_owned(),
            );
        }
        let entries = config
            .log_dirs
            .iter()
            .filter_map(|dir| dir.read_dir().ok())
            .flatten()
            .flatten();
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().ends_with("-stray"))
        {
            notes.push(format!(
                "before a return to a release older than 3.6.2, move {} out of the log directory",
                entry.path().display()
            ));
        }
    }
    notes.extend(topic_changes(image));
    notes
}

fn topic_changes(image: &Image) -> impl Iterator<Item = String> {
    let mut topics: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (topic, values) in image.configs.removed() {
        for (key, value) in values {
            if let Some(warning) =
                removal_warning(key, value, |key| image.configs.value(topic, key).is_some())
            {
                topics.entry(warning).or_default().push(&topic.name);
            }
        }
    }
    for (topic, values) in image.configs.of_kind(ConfigKind::Topic) {
        for key in values.keys() {
            let is_later = |release: &&str| {
                MetadataVersion::parse(&format!("{release}-IV0"))
                    > Some(image.features.metadata_version())
            };
            if let Some(release) = first_release_of_topic_key(key).filter(is_later) {
                topics
                    .entry(format!(
                        "delete {key} before a return to a release older than {release}"
                    ))
                    .or_default()
                    .push(topic);
            }
        }
        for error in values
            .iter()
            .filter_map(|(key, value)| parse_value(find(Scope::Topic, key)?, value).err())
        {
            topics
                .entry(format!(
                    "{error}. Ottla ignores this value, and Apache Kafka 4 may not start"
                ))
                .or_default()
                .push(topic);
        }
    }
    topics.into_iter().map(
        |(warning, names)| match names.split_at_checked(TOPICS_SHOWN_MAX) {
            Some((shown, more @ [_, ..])) => {
                format!(
                    "topics {} and {} more: {warning}",
                    shown.join(", "),
                    more.len()
                )
            }
            _ => format!("topic {}: {warning}", names.join(", ")),
        },
    )
}
