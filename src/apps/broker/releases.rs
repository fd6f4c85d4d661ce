//! The notes of `ottla check` about the switch from an older release of Apache Kafka, and about the
//! way back.
//!
//! No file records which release has written the log directories, so `metadata.version` stands in
//! for it.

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
    let release = version.release();
    let oldest = image.features.oldest_release();

    format!(
        "metadata.version is {version}, from Apache Kafka {release}. Ottla and Apache Kafka \
         {oldest} or later can start on these directories"
    )
}

/// Returns what changes for a cluster whose nodes still run the release of its `metadata.version`.
pub(super) fn changes(config: &BrokerConfig, image: &Image) -> Vec<String> {
    let version = image.features.metadata_version();
    let mut notes = setting_changes(config, image);

    if version.is_of_release_3() {
        notes.push(
            "clients older than Apache Kafka 2.1 stop working (KIP-896). On brokers of 3.7 to \
             3.9, the metric DeprecatedRequestsPerSec shows them"
                .to_owned(),
        );
    }
    if is_at_most_release(version, "3.6") {
        notes.extend(steps_before_return_to_3_6(config));
    }
    notes.extend(topic_changes(image));

    notes
}

/// Returns whether `version` belongs to this release of Apache Kafka or to an older one.
fn is_at_most_release(version: MetadataVersion, release: &str) -> bool {
    MetadataVersion::parse(release).is_some_and(|last_of_release| version <= last_of_release)
}

/// Returns whether `version` is older than this release, whose first metadata version is `IV0`.
fn is_before_release(version: MetadataVersion, release: &str) -> bool {
    let first_of_release = MetadataVersion::parse(&format!("{release}-IV0"));
    first_of_release.is_some_and(|first| version < first)
}

/// Returns notes about the broker settings whose default has changed, and about dynamic settings
/// that were removed.
fn setting_changes(config: &BrokerConfig, image: &Image) -> Vec<String> {
    let version = image.features.metadata_version();
    let dynamic = [
        image.configs.get(&ConfigResource::broker(config.node_id)),
        image.configs.get(&ConfigResource::cluster_default()),
    ];

    let is_set =
        |key: &str| config.is_set(key) || dynamic.iter().any(|values| values.contains_key(key));
    let is_set_by_old_key = |new_key: &str| {
        let static_keys = config.raw_values().map(|(key, _)| key);
        let dynamic_keys = dynamic
            .iter()
            .flat_map(|values| values.keys().map(String::as_str));
        static_keys
            .chain(dynamic_keys)
            .any(|key| is_replaced_by(key, new_key))
    };

    let mut notes = Vec::new();
    for old in OLD_DEFAULTS.iter() {
        let had_old_default = is_at_most_release(version, old.until);
        if had_old_default && !is_set(old.key) && !is_set_by_old_key(old.key) {
            notes.push(format!(
                "a default has changed after Apache Kafka {}: {}. To keep the old one, set {}={}",
                old.until, old.effect, old.key, old.value
            ));
        }
    }

    for (key, value) in dynamic.iter().copied().flatten() {
        if let Some(warning) = removal_warning(key, value, is_set) {
            notes.push(format!("dynamic setting of the brokers: {warning}"));
        }
    }

    notes
}

/// Returns whether `old_key` is a removed setting, and `new_key` is one of its successors.
fn is_replaced_by(old_key: &str, new_key: &str) -> bool {
    // The successors of a key do not depend on its value.
    match Replacement::of(old_key, "") {
        Some(Replacement::Keys(keys)) => keys.contains(&new_key),
        _ => false,
    }
}

/// Returns the changes to the log directories that a release older than 3.6.2 needs. Blocks.
fn steps_before_return_to_3_6(config: &BrokerConfig) -> Vec<String> {
    let mut notes = Vec::new();

    let has_other_dirs = config
        .log_dirs
        .iter()
        .any(|dir| *dir != config.metadata_log_dir);
    if has_other_dirs {
        notes.push(
            "before a return to a release older than 3.6.2, remove directory.id from each \
             meta.properties"
                .to_owned(),
        );
    }

    let readable_dirs = config.log_dirs.iter().filter_map(|dir| dir.read_dir().ok());
    let readable_entries = readable_dirs.flatten().filter_map(Result::ok);
    for entry in readable_entries {
        // A broker appends `-stray` to a partition directory that is not assigned to it.
        if entry.file_name().to_string_lossy().ends_with("-stray") {
            notes.push(format!(
                "before a return to a release older than 3.6.2, move {} out of the log directory",
                entry.path().display()
            ));
        }
    }

    notes
}

/// Returns notes about topic configs that were removed, that the release of the cluster does not
/// know yet, or that are invalid. Topics with the same warning share one note.
fn topic_changes(image: &Image) -> impl Iterator<Item = String> {
    let version = image.features.metadata_version();
    let mut topics_by_warning: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut add = |warning, topic| topics_by_warning.entry(warning).or_default().push(topic);

    // The image keeps the configs that Kafka 4.0 has removed apart from the others.
    for (topic, values) in image.configs.removed() {
        let is_set = |key: &str| image.configs.value(topic, key).is_some();
        for (key, value) in values {
            if let Some(warning) = removal_warning(key, value, is_set) {
                add(warning, topic.name.as_str());
            }
        }
    }

    for (topic, values) in image.configs.of_kind(ConfigKind::Topic) {
        for (key, value) in values {
            if let Some(release) = first_release_of_topic_key(key)
                && is_before_release(version, release)
            {
                let warning =
                    format!("delete {key} before a return to a release older than {release}");
                add(warning, topic);
            }

            if let Some(definition) = find(Scope::Topic, key)
                && let Err(error) = parse_value(definition, value)
            {
                let warning =
                    format!("{error}. Ottla ignores this value, and Apache Kafka 4 may not start");
                add(warning, topic);
            }
        }
    }

    topics_by_warning
        .into_iter()
        .map(|(warning, topics)| topic_note(&topics, &warning))
}

fn topic_note(topics: &[&str], warning: &str) -> String {
    if topics.len() <= TOPICS_SHOWN_MAX {
        return format!("topic {}: {warning}", topics.join(", "));
    }

    let (shown, hidden) = topics.split_at(TOPICS_SHOWN_MAX);
    format!(
        "topics {} and {} more: {warning}",
        shown.join(", "),
        hidden.len()
    )
}
