//! Follows the keys of a compacted topic, so that a new value or a tombstone replaces the old value.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::Client;
use ottla_client_operations::records::{KeyEvidence, KeyLocations, Partitioner, ScanOptions};

use crate::CommandError;

/// Limits of the lookup for `--tombstone`, and for other records.
const TOMBSTONE_LIMITS: (usize, Duration) = (1 << 30, Duration::from_secs(30));
const LIMITS: (usize, Duration) = (8 << 20, Duration::from_secs(5));
/// Bits in the authorized operations of a topic.
const READ: i32 = 1 << 3;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const PARTITIONS_PER_RESPONSE: i32 = 2000;

pub struct Placement {
    pub locations: KeyLocations,
    /// The value of `--key`, if the topic has it as a binary integer or UUID.
    pub binary_key: Option<Bytes>,
}

impl Placement {
    /// Returns `None` if the default partitioner applies. Fails if the partition for `--tombstone` is unknown.
    pub async fn read(
        client: Arc<Client>,
        name: &str,
        key: Option<Bytes>,
        is_tombstone: bool,
    ) -> Result<Option<Self>, CommandError> {
        let Some((_, Ok(topic))) = client
            .topics_with_elr(&[name], PARTITIONS_PER_RESPONSE)
            .await?
            .pop()
        else {
            // The topic has just been created.
            return Ok(None);
        };
        // A denied request would appear in the broker's log. Old brokers do not report the operations.
        let allows =
            |bit: i32| topic.authorized_operations == i32::MIN || topic.authorized_operations & bit != 0;
        if !(is_tombstone || (allows(DESCRIBE_CONFIGS) && is_compacted(&client, name).await)) {
            return Ok(None);
        }
        let mut locations = KeyLocations::new(topic.partitions.len(), key.clone());
        if allows(READ) {
            let (bytes_max, time_max) = if is_tombstone { TOMBSTONE_LIMITS } else { LIMITS };
            locations
                .read(client, name, ScanOptions::default(), bytes_max, time_max)
                .await?;
        }
        let binary = key.as_ref().and_then(|key| locations.binary_form(key));
        let binary_key = binary.map(|(form, key)| {
            eprintln!("The key is written as a {form}, because {name} has such keys.");
            key
        });
        match binary_key.as_ref().or(key.as_ref()) {
            Some(key) if is_tombstone => check_tombstone(&locations, key)?,
            Some(key) if locations.evidence(key) == KeyEvidence::Found => {}
            _ if topic.partitions.len() == 1 || locations.has_no_keys() => {}
            _ => match locations.partitioner() {
                Some(Partitioner::Murmur2) => {}
                Some(other) => eprintln!("Using {other}, which the keys of {name} follow."),
                None => eprintln!(
                    "warning: the partitioner of {name} is unknown, so records may not replace the values of their keys. Use --partition or --keep-partitions."
                ),
            },
        }
        Ok(Some(Self {
            locations,
            binary_key,
        }))
    }
}

async fn is_compacted(client: &Client, topic: &str) -> bool {
    let topics = client.topic_configs(&[topic], Some("cleanup.policy")).await;
    let mut configs = topics.unwrap_or_default().into_values().flatten().flatten();
    configs.any(|config| config.value.is_some_and(|policy| policy.contains("compact")))
}

fn check_tombstone(locations: &KeyLocations, key: &[u8]) -> Result<(), CommandError> {
    let warning = match locations.evidence(key) {
        KeyEvidence::Found if locations.is_complete() => return Ok(()),
        KeyEvidence::Found => "not all records were searched, so other partitions may have the key too",
        KeyEvidence::Absent => "the topic has no value with this key, so the tombstone deletes nothing",
        KeyEvidence::Inferred => "the key was not found, but not all records were searched",
        KeyEvidence::Unknown => {
            return Err(CommandError::Failed(format!(
                "the partition of the key is unknown, because the topic is too large or cannot be read. {} Choose one with --partition.",
                locations.describe_defaults(key)
            )));
        }
    };
    eprintln!("warning: {warning}");
    Ok(())
}
