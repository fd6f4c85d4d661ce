//! Checks that a blackout keeps the records that all replicas of a stream have synced.
//!
//! A stream is a topic without compaction and transactions, whose name starts with `stream`.

use std::collections::BTreeSet;

use anyhow::Result;
use ottla_metadata::image::ConfigResource;

use super::replicas::{Content, read_topic};
use crate::guarantees::require;
use crate::kernel::Kernel;
use crate::observer::{self, Log, World};

/// The synced records of each partition. They are the same on all of its replicas.
pub struct SyncedRecords(Vec<Content>);

impl SyncedRecords {
    /// Reads the streams that have no retention. The clients must have finished.
    pub async fn read() -> Self {
        let mut partitions = Vec::new();
        for name in observer::inspect(retained_streams) {
            partitions.extend(read_topic(&name).await);
        }
        partitions.dedup_by(|first, second| first.partition == second.partition);

        for content in &mut partitions {
            let id = &content.partition;
            let end = observer::inspect(|world| {
                let logs = world.logs.iter();
                logs.filter(|log| log.topic == *id.topic && log.partition == id.partition)
                    .map(|log| durable_end(world.kernel, log))
                    .min()
            });
            content.records.retain(|offset, _| Some(*offset) < end);
        }
        Self(partitions)
    }

    /// Checks that each replica still serves the records.
    pub async fn check(&self) -> Result<()> {
        let names: BTreeSet<_> = self.0.iter().map(|it| &it.partition.topic).collect();
        let mut replicas = Vec::new();
        for name in names {
            replicas.extend(read_topic(name).await);
        }

        for replica in replicas {
            let before = self.0.iter().filter(|it| it.partition == replica.partition);
            let mut records = before.flat_map(|it| &it.records);
            let lost = records.find(|(offset, record)| replica.records.get(offset) != Some(record));
            require!(
                SYNCED_RECORDS_SURVIVE_BLACKOUT,
                lost.is_none(),
                "{} on broker {} starts at offset {}, and lacks {lost:?}",
                replica.partition,
                replica.broker,
                replica.start
            );
        }
        Ok(())
    }
}

fn retained_streams(world: &World<'_>) -> Vec<String> {
    let image = world.metadata.image();
    let has_retention = |name: &str| {
        let topic = ConfigResource::topic(name);
        let mut keys = ["retention.ms", "retention.bytes"].into_iter();
        keys.any(|key| image.configs.value(&topic, key).is_some())
    };

    let names = image.topics.iter().map(|topic| topic.name.to_string());
    names
        .filter(|name| name.starts_with("stream") && !has_retention(name))
        .collect()
}

/// Returns the synced end of a log, or 0 if a power loss can remove its whole directory.
fn durable_end(kernel: &Kernel, log: &Log) -> i64 {
    let (volume, directory) = log.id;
    let synced_entries = &kernel.volumes[volume].root().synced_entries;
    let name = format!("{}-{}", log.topic, log.partition);

    if synced_entries.get(&name) == Some(&directory) {
        log.synced_end_offset(kernel)
    } else {
        0
    }
}
