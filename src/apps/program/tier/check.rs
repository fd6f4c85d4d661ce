//! `ottla tier check`: compares the objects in the store with `__remote_log_metadata`.
//!
//! An object is *missing* if the metadata lists its segment, but the store does not have it. It is
//! *orphaned* if the store has it, but the metadata does not list its segment. The metadata itself
//! can be incomplete too: a partition then has offsets that are neither in its local log nor in a
//! listed segment.
//!
//! The *store* is the remote storage, such as an S3 bucket, and the *catalog* is the list of
//! segments that results from the metadata records. An object is *undeleted* if brokers have yet to
//! remove it, because the deletion of its segment has started or its topic is no longer tiered.

use std::sync::Arc;

use clap::Args;
use ottla_base::ids::uuid_to_string;
use ottla_client::{Client, Isolation, OffsetSpec, Topic, count, println};
use ottla_commands::{CommandError, Output, Table, fail_if_any};
use ottla_tier::{Comparison, RemoteStore, StoredTopic};
use serde::Serialize;

use super::metadata_topic::MetadataReader;
use super::{StoreOptions, failed, size};

/// Number of keys that the text shows for each kind of finding in a topic.
const KEYS_MAX: usize = 20;
const REMOTE_STORAGE_ENABLE: &str = ottla_config::keys::topic::REMOTE_STORAGE_ENABLE.name();

#[derive(Args)]
pub struct Check {
    /// Default: all topics in the store or in the metadata.
    topics: Vec<String>,
    #[command(flatten)]
    store: StoreOptions,
}

/// Result of the check for one topic.
#[derive(Serialize)]
struct Row {
    topic: String,
    topic_id: String,
    directory: String,
    /// False if the topic is deleted, belongs to another cluster, or is hidden by ACLs.
    is_in_cluster: bool,
    /// The partitions that have offsets in neither the logs nor the metadata.
    without_metadata: Vec<i32>,
    #[serde(flatten)]
    comparison: Comparison,
}

impl Check {
    /// Checks the selected topics and prints the findings. Fails if objects or metadata are
    /// missing.
    pub async fn run(self, client: Arc<Client>, output: Output) -> Result<(), CommandError> {
        let store = self.store.open()?;
        let mut metadata = MetadataReader::load(client.clone()).await?;

        let mut topics = store.topics().await.map_err(failed)?;
        topics.extend(metadata.catalog.topics());
        if !self.topics.is_empty() {
            topics.retain(|topic| self.topics.contains(&topic.name));
        }

        let cluster_topics = client.all_topics().await?;
        let mut rows = Vec::new();
        for topic in &topics {
            let live = cluster_topics.iter().find(|live| live.id == topic.id);
            let row = check_topic(&client, &store, &mut metadata, topic, live).await?;
            // Omit a topic that is gone from both the cluster and the store, and remains only in
            // old metadata records.
            if row.is_in_cluster || row.comparison.segments > 0 {
                rows.push(row);
            }
        }

        output.print(&rows, || print(&rows, &store))?;
        fail_if_any(&self.errors(&rows, &store))
    }

    /// Describes the findings that make the command fail. Orphaned objects do not.
    fn errors(&self, rows: &[Row], store: &RemoteStore) -> Vec<String> {
        let mut errors: Vec<_> = self
            .topics
            .iter()
            .filter(|name| rows.iter().all(|row| row.topic != **name))
            .map(|name| format!("{name} has no remote segments"))
            .collect();

        for row in rows.iter().filter(|row| !row.without_metadata.is_empty()) {
            errors.push(format!(
                "__remote_log_metadata lacks segments of {0}. Keep its objects, and recover them \
                 with: ottla tier restore {0} --as NAME",
                row.topic
            ));
        }

        // If no topic has any object, a wrong store is more likely than a loss of all objects.
        if !rows.is_empty() && rows.iter().all(|row| row.comparison.segments == 0) {
            errors.push(format!(
                "found no objects in {store}. Check that the brokers use this store"
            ));
        } else if rows.iter().any(|row| !row.comparison.missing.is_empty()) {
            errors.push(format!(
                "objects are missing in {store}. Consumers cannot read these offsets. Restore the \
                 objects, or give up their records with 'ottla topic trim'"
            ));
        }

        errors
    }
}

/// Compares the objects of `topic` with its metadata. `live` is the topic with the same id in the
/// cluster, if there is one.
async fn check_topic(
    client: &Client,
    store: &RemoteStore,
    metadata: &mut MetadataReader,
    topic: &StoredTopic,
    live: Option<&Topic>,
) -> Result<Row, CommandError> {
    let is_in_cluster = live.is_some();
    let is_disabled = is_in_cluster && is_tiering_disabled(client, &topic.name).await?;
    let mut comparison = store
        .compare(topic, &metadata.catalog, is_disabled)
        .await
        .map_err(failed)?;

    // Brokers keep copying and deleting segments during the comparison. A segment that was copied
    // after the metadata was read would look orphaned, and a deleted segment would look missing.
    // Ignore all segments that have new metadata records.
    let changed_segments = metadata.read_changes().await?;
    comparison.ignore(&changed_segments);

    let without_metadata = match live {
        Some(live) => partitions_without_metadata(client, live, metadata).await?,
        None => Vec::new(),
    };
    if !without_metadata.is_empty() {
        // The objects that look orphaned may be the segments that the metadata has lost, and thus
        // the only copy of their records. Do not report them, or the operator might delete them.
        comparison.orphaned.clear();
    }
    // The objects of a deleted topic are expected to disappear, even if the metadata still lists
    // them.
    if !is_in_cluster {
        comparison.missing.clear();
    }

    Ok(Row {
        topic: topic.name.clone(),
        topic_id: uuid_to_string(topic.id),
        directory: store.directory_of(topic),
        is_in_cluster,
        without_metadata,
        comparison,
    })
}

/// Returns whether the topic has `remote.storage.enable=false`. Returns false if the user may not
/// describe the settings of the topic.
async fn is_tiering_disabled(client: &Client, topic: &str) -> Result<bool, CommandError> {
    let configs = client
        .topic_configs(&[topic], Some(REMOTE_STORAGE_ENABLE))
        .await?;

    let mut entries = configs.into_values().flatten().flatten();
    Ok(entries.any(|entry| {
        entry.name == REMOTE_STORAGE_ENABLE && entry.value.as_deref() == Some("false")
    }))
}

/// Returns the partitions in which the metadata does not cover all offsets from the log start
/// offset to the local log start offset.
async fn partitions_without_metadata(
    client: &Client,
    topic: &Topic,
    metadata: &mut MetadataReader,
) -> Result<Vec<i32>, CommandError> {
    let list_offsets = async |spec| {
        let specs = topic
            .topic_partitions()
            .map(|partition| (partition, spec))
            .collect();
        client
            .lookup_offsets(&specs, Isolation::ReadUncommitted)
            .await
    };

    // Brokers keep working between these three reads, so the order matters:
    //
    // - A broker records the copy of a segment before it deletes the local file. A catalog that is
    //   read after the local log start offset therefore covers the offsets below it.
    // - A broker advances the log start offset before it deletes a remote segment. A log start
    //   offset that is read after the catalog is therefore past the segments deleted from it.
    let local_starts = list_offsets(OffsetSpec::EarliestLocal).await;
    let catalog = metadata.refresh().await?;
    let log_starts = list_offsets(OffsetSpec::Earliest).await;

    let mut partitions = Vec::new();
    for ((name, log_start), (_, local_start)) in log_starts.into_iter().zip(local_starts) {
        let log_start = log_start?.offset.unwrap_or(0);
        let local_start = local_start?.offset.unwrap_or(0);
        if log_start >= local_start {
            // The local log has all records.
            continue;
        }

        let is_covered = catalog
            .offsets(topic.id, name.partition)
            .iter()
            .any(|range| range.start <= log_start && local_start <= range.end);
        if !is_covered {
            partitions.push(name.partition);
        }
    }

    Ok(partitions)
}

fn print(rows: &[Row], store: &RemoteStore) {
    if rows.is_empty() {
        return println!("Found no remote segments in {store} or in the metadata.");
    }

    Table::new(rows)
        .column("TOPIC", |row| &row.topic)
        .column("ID", |row| &row.topic_id)
        .column("SEGMENTS", |row| row.comparison.segments)
        .column("STORED", |row| size(row.comparison.size_bytes))
        .column("STATE", state)
        .print();

    for row in rows.iter().filter(|row| row.is_in_cluster) {
        print_findings(&row.comparison);
    }

    for row in rows.iter().filter(|row| !row.is_in_cluster) {
        println!("not in this cluster: {}/", row.directory);
    }
    if rows.iter().any(|row| !row.is_in_cluster) {
        println!(
            "Such a topic is deleted, belongs to another cluster, or is hidden by ACLs. 'ottla \
             tier restore' can recover it while its objects exist."
        );
    }
}

/// Prints the keys of the missing, orphaned and undeleted objects of a topic.
fn print_findings(comparison: &Comparison) {
    let kinds = [
        ("missing", &comparison.missing),
        ("orphaned", &comparison.orphaned),
        ("not yet deleted", &comparison.undeleted),
    ];

    for (kind, findings) in kinds {
        for finding in findings.iter().take(KEYS_MAX) {
            // The end offset is exclusive. Only missing objects have one, from the metadata.
            let offsets = match finding.end_offset {
                Some(end) => format!(" (offsets {} to {})", finding.start_offset, end - 1),
                None => String::new(),
            };
            println!("{kind}: {}{offsets}", finding.key);
        }

        if findings.len() > KEYS_MAX {
            let omitted = findings.len() - KEYS_MAX;
            println!("{kind}: {omitted} more, which '-o json' lists");
        }
    }
}

/// Summarizes the findings of a topic for the STATE column.
fn state(row: &Row) -> String {
    if !row.is_in_cluster {
        return "not in this cluster".to_owned();
    }
    if !row.without_metadata.is_empty() {
        return "metadata is missing".to_owned();
    }

    let missing = row.comparison.missing.len();
    let orphaned = row.comparison.orphaned.len();
    let undeleted = row.comparison.undeleted.len();
    match (missing, orphaned) {
        (0, 0) if undeleted > 0 => format!("{} not yet deleted", count(undeleted, "object")),
        (0, 0) => "ok".to_owned(),
        (_, 0) => count(missing, "missing object"),
        (0, _) => count(orphaned, "orphaned object"),
        _ => format!("{missing} missing, {orphaned} orphaned"),
    }
}
