//! `ottla tier check`: compares the objects in the store with `__remote_log_metadata`.

use std::sync::Arc;

use clap::Args;
use ottla_base::ids::uuid_to_string;
use ottla_client::{Client, Isolation, OffsetSpec, Topic, count, println};
use ottla_commands::{CommandError, Output, Table, fail_if_any};
use ottla_tier::{Comparison, RemoteStore};
use serde::Serialize;

use super::metadata_topic::MetadataReader;
use super::{StoreOptions, failed, size};

/// Number of keys that the text shows for each kind of finding in a topic.
const KEYS_MAX: usize = 20;
const ENABLE: &str = ottla_config::keys::topic::REMOTE_STORAGE_ENABLE.name();

#[derive(Args)]
pub struct Check {
    /// Default: all topics in the store or in the metadata.
    topics: Vec<String>,
    #[command(flatten)]
    store: StoreOptions,
}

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
    pub async fn run(self, client: Arc<Client>, output: Output) -> Result<(), CommandError> {
        let store = self.store.open()?;
        let mut metadata = MetadataReader::load(client.clone()).await?;
        let mut topics = store.topics().await.map_err(failed)?;
        topics.extend(metadata.catalog.topics());
        topics.retain(|topic| self.topics.is_empty() || self.topics.contains(&topic.name));
        let existing = client.all_topics().await?;
        let mut rows = Vec::new();
        for topic in &topics {
            let live = existing.iter().find(|live| live.id == topic.id);
            let is_disabled = live.is_some() && is_disabled(&client, &topic.name).await?;
            let comparison = store.compare(topic, &metadata.catalog, is_disabled).await;
            let mut comparison = comparison.map_err(failed)?;
            comparison.ignore(&metadata.changes().await?);
            let (is_in_cluster, mut without_metadata) = (live.is_some(), Vec::new());
            match live {
                Some(live) => {
                    without_metadata =
                        partitions_without_metadata(&client, live, &mut metadata).await?
                }
                None => comparison.missing.clear(),
            }
            if !without_metadata.is_empty() {
                // These objects may be the only copy of the records.
                comparison.orphaned.clear();
            }
            if is_in_cluster || comparison.segments > 0 {
                rows.push(Row {
                    topic: topic.name.clone(),
                    topic_id: uuid_to_string(topic.id),
                    directory: store.directory_of(topic),
                    is_in_cluster,
                    without_metadata,
                    comparison,
                });
            }
        }
        output.print(&rows, || print(&rows, &store))?;
        let unknown = self
            .topics
            .iter()
            .filter(|name| rows.iter().all(|row| row.topic != **name));
        let mut errors: Vec<_> = unknown
            .map(|name| format!("{name} has no remote segments"))
            .collect();
        for row in rows.iter().filter(|row| !row.without_metadata.is_empty()) {
            errors.push(format!(
                "__remote_log_metadata lacks segments of {0}. Keep its objects, and recover them \
                 with: ottla tier restore {0} --as NAME",
                row.topic
            ));
        }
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
        fail_if_any(&errors)
    }
}

/// Returns false also if the user may not describe the settings of the topic.
async fn is_disabled(client: &Client, topic: &str) -> Result<bool, CommandError> {
    let configs = client.topic_configs(&[topic], Some(ENABLE)).await?;
    let mut entries = configs.into_values().flatten().flatten();
    Ok(entries
        .any(|entry| entry.name == ENABLE && entry.value.is_some_and(|value| value == "false")))
}

async fn partitions_without_metadata(
    client: &Client,
    topic: &Topic,
    metadata: &mut MetadataReader,
) -> Result<Vec<i32>, CommandError> {
    let offsets = async |spec| {
        let specs = topic
            .topic_partitions()
            .map(|partition| (partition, spec))
            .collect();
        client
            .lookup_offsets(&specs, Isolation::ReadUncommitted)
            .await
    };
    // In this order, neither a copy nor a deletion in the meantime looks like a gap.
    let local_starts = offsets(OffsetSpec::EarliestLocal).await;
    let catalog = metadata.current().await?;
    let mut partitions = Vec::new();
    for ((name, start), (_, local_start)) in offsets(OffsetSpec::Earliest)
        .await
        .into_iter()
        .zip(local_starts)
    {
        let (start, end) = (start?.offset.unwrap_or(0), local_start?.offset.unwrap_or(0));
        if start < end
            && !catalog
                .offsets(topic.id, name.partition)
                .iter()
                .any(|range| range.start <= start && end <= range.end)
        {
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
        for (kind, findings) in [
            ("missing", &row.comparison.missing),
            ("orphaned", &row.comparison.orphaned),
            ("not yet deleted", &row.comparison.undeleted),
        ] {
            for found in findings.iter().take(KEYS_MAX) {
                let offsets = found
                    .end_offset
                    .map(|end| format!(" (offsets {} to {})", found.start_offset, end - 1));
                println!("{kind}: {}{}", found.key, offsets.unwrap_or_default());
            }
            if findings.len() > KEYS_MAX {
                println!(
                    "{kind}: {} more, which '-o json' lists",
                    findings.len() - KEYS_MAX
                );
            }
        }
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

fn state(row: &Row) -> String {
    match (row.comparison.missing.len(), row.comparison.orphaned.len()) {
        _ if !row.is_in_cluster => "not in this cluster".to_owned(),
        _ if !row.without_metadata.is_empty() => "metadata is missing".to_owned(),
        (0, 0) if !row.comparison.undeleted.is_empty() => {
            format!(
                "{} not yet deleted",
                count(row.comparison.undeleted.len(), "object")
            )
        }
        (0, 0) => "ok".to_owned(),
        (missing, 0) => count(missing, "missing object"),
        (0, orphaned) => count(orphaned, "orphaned object"),
        (missing, orphaned) => format!("{missing} missing, {orphaned} orphaned"),
    }
}
