//! `ottla tier check`: compares the objects in the store with `__remote_log_metadata`.

use std::collections::HashSet;
use std::sync::Arc;

use clap::Args;
use ottla_base::ids::uuid_to_string;
use ottla_client::{Client, count, println};
use ottla_client_commands::{CommandError, Output, Table, fail_if_any};
use ottla_tier::{Comparison, RemoteStore};
use serde::Serialize;

use super::metadata_topic::MetadataReader;
use super::{StoreOptions, failed, size};

/// Number of keys that the text shows for each kind of finding in a topic.
const KEYS_MAX: usize = 20;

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
    #[serde(flatten)]
    comparison: Comparison,
}

impl Check {
    pub async fn run(self, client: Arc<Client>, output: Output) -> Result<(), CommandError> {
        let store = self.store.open(RemoteStore::open)?;
        let mut metadata = MetadataReader::load(client.clone()).await?;
        let mut topics = store.topics().await.map_err(failed)?;
        topics.extend(metadata.catalog.topics());
        topics.retain(|topic| self.topics.is_empty() || self.topics.contains(&topic.name));
        let existing: HashSet<_> = client.all_topics().await?.iter().map(|topic| topic.id).collect();
        let mut rows = Vec::new();
        for topic in &topics {
            let mut comparison = store.compare(topic, &metadata.catalog).await.map_err(failed)?;
            comparison.ignore(&metadata.changes().await?);
            let is_in_cluster = existing.contains(&topic.id);
            if !is_in_cluster {
                comparison.missing.clear();
            }
            if is_in_cluster || comparison.segments > 0 {
                rows.push(Row {
                    topic: topic.name.clone(),
                    topic_id: uuid_to_string(topic.id),
                    directory: store.directory_of(topic),
                    is_in_cluster,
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
        if rows.iter().any(|row| !row.comparison.missing.is_empty()) {
            errors.push(format!(
                "objects are missing in {store}. Consumers cannot read these offsets. Restore the objects, or give up their records with 'ottla topic trim'"
            ));
        }
        fail_if_any(&errors)
    }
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
            "Such a topic is deleted, belongs to another cluster, or is hidden by ACLs. Keep its objects if they may be needed for a restore."
        );
    }
}

fn state(row: &Row) -> String {
    match (row.comparison.missing.len(), row.comparison.orphaned.len()) {
        _ if !row.is_in_cluster => "not in this cluster".to_owned(),
        (0, 0) => "ok".to_owned(),
        (missing, 0) => count(missing, "missing object"),
        (0, orphaned) => count(orphaned, "orphaned object"),
        (missing, orphaned) => format!("{missing} missing, {orphaned} orphaned"),
    }
}
