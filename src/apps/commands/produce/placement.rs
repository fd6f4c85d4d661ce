//! Follows the keys of a compacted topic, so that a new value or a tombstone replaces the old value.

use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use ottla_client::{Client, join};
use ottla_client_operations::records::{BinaryForm, KeyEvidence, KeyLocations, Partitioner, ScanOptions};

use super::Produce;
use crate::CommandError;

/// Limits of the lookup for `--tombstone`, and for other records.
const TOMBSTONE_LIMITS: (usize, Duration) = (1 << 30, Duration::from_secs(30));
const LIMITS: (usize, Duration) = (8 << 20, Duration::from_secs(5));
/// Bits in the authorized operations of a topic.
const READ: i32 = 1 << 3;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const PARTITIONS_PER_RESPONSE: i32 = 2000;

#[derive(Clone, Copy, ValueEnum)]
pub enum KeyEncoding {
    Text,
    Int32,
    Int64,
    Uuid,
}

impl KeyEncoding {
    pub fn binary_form(self) -> Option<BinaryForm> {
        match self {
            Self::Text => None,
            Self::Int32 => Some(BinaryForm::Int32),
            Self::Int64 => Some(BinaryForm::Int64),
            Self::Uuid => Some(BinaryForm::Uuid),
        }
    }
}

/// The default leaves the partitions to the options and the producer.
#[derive(Default)]
pub struct Placement {
    pub locations: Option<KeyLocations>,
    /// Set if a tombstone in the input may miss its key.
    tombstone_warning: Option<Once>,
}

impl Placement {
    /// Fails if the key or the partition for `--tombstone` is ambiguous.
    pub async fn read(
        client: Arc<Client>,
        options: &Produce,
        key: Option<Bytes>,
    ) -> Result<Self, CommandError> {
        let name = options.topic.as_str();
        let topics = client.topics_with_elr(&[name], PARTITIONS_PER_RESPONSE).await;
        let topic = match topics.map(|mut topics| topics.pop()) {
            Ok(Some((_, Ok(topic)))) => topic,
            Err(error) if options.tombstone => return Err(error.into()),
            // The topic may have just been created.
            _ => return Ok(Self::default()),
        };
        // A denied request would appear in the broker's log. Old brokers do not report the operations.
        let allows =
            |bit: i32| topic.authorized_operations == i32::MIN || topic.authorized_operations & bit != 0;
        let is_compacted = if allows(DESCRIBE_CONFIGS) {
            is_compacted(&client, name).await
        } else {
            None
        };
        if is_compacted == Some(false) {
            if options.tombstone {
                eprintln!("warning: {name} is not compacted, so the tombstone deletes nothing");
            }
            return Ok(Self::default());
        }
        let mut placement = Self {
            locations: None,
            tombstone_warning: (!options.tombstone).then(Once::new),
        };
        if is_compacted.is_none() && !options.tombstone {
            return Ok(placement);
        }
        let mut locations = KeyLocations::new(topic.partitions.len(), key.clone());
        if allows(READ) {
            let (bytes_max, time_max) = if options.tombstone {
                TOMBSTONE_LIMITS
            } else {
                LIMITS
            };
            locations
                .read(client, name, ScanOptions::default(), bytes_max, time_max)
                .await;
        }
        if options.key_encoding.is_none()
            && let Some((form, _)) = key.as_ref().and_then(|key| locations.binary_form(key))
        {
            let problem = format!(
                "the key is text, but a key of {name} is a {form}. Choose with --key-encoding text, int32, int64 or uuid."
            );
            if options.tombstone {
                return Err(CommandError::Failed(problem));
            }
            eprintln!("warning: {problem}");
        }
        match &key {
            Some(key) if options.tombstone => check_tombstone(&locations, key, options)?,
            Some(key) if locations.evidence(key) == KeyEvidence::Found => {
                warn_of_others(&locations, key, locations.partition(key))
            }
            _ if topic.partitions.len() <= 1 || locations.has_no_keys() => {}
            Some(key) if locations.evidence(key) == KeyEvidence::Inferred => {
                eprintln!("warning: the key was not found, but not all records were searched");
            }
            _ => report_partitioner(&locations, name),
        }
        placement.locations = options.partition.is_none().then_some(locations);
        Ok(placement)
    }

    /// Warns at the first tombstone in the input.
    pub fn warn_of_tombstone(&self) {
        const WARNING: &str = "tombstones in the input miss keys with another partition or encoding. --key with --tombstone checks both.";
        if let Some(once) = &self.tombstone_warning {
            once.call_once(|| eprintln!("warning: {WARNING}"));
        }
    }
}

/// Returns `None` if the cleanup policy cannot be read.
async fn is_compacted(client: &Client, topic: &str) -> Option<bool> {
    let topics = client.topic_configs(&[topic], Some("cleanup.policy")).await;
    let mut configs = topics.ok()?.into_values().flatten().flatten();
    Some(configs.next()?.value?.contains("compact"))
}

fn warn_of_others(locations: &KeyLocations, key: &[u8], partition: i32) {
    let mut others = locations.found_partitions(key);
    others.retain(|index| *index != partition);
    if !others.is_empty() {
        eprintln!(
            "warning: the record does not replace the values of this key in other partitions: {}",
            join(&others, ", ")
        );
    }
}

fn check_tombstone(locations: &KeyLocations, key: &[u8], options: &Produce) -> Result<(), CommandError> {
    let partitions = locations.tombstone_partitions(key);
    if let Some(partition) = options.partition {
        warn_of_others(locations, key, partition);
    } else if partitions.len() > 1 {
        let partitions = join(&partitions, ", ");
        if !options.yes {
            return Err(CommandError::Failed(format!(
                "the key needs tombstones in partitions {partitions}. Choose one with --partition, or all with --yes."
            )));
        }
        eprintln!("Writing tombstones to partitions {partitions}.");
    }
    let warning = match locations.evidence(key) {
        KeyEvidence::Found if locations.is_complete() => return Ok(()),
        KeyEvidence::Found => "not all records were searched, so other partitions may have the key too",
        KeyEvidence::Absent => "the topic has no value with this key, so the tombstone deletes nothing",
        KeyEvidence::Inferred => "the key was not found, but not all records were searched",
        KeyEvidence::Unknown if options.partition.is_some() => return Ok(()),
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

fn report_partitioner(locations: &KeyLocations, name: &str) {
    match locations.partitioner() {
        Some(Partitioner::Murmur2) => {}
        Some(other) => eprintln!("Using {other}, which the keys of {name} follow."),
        None => eprintln!(
            "warning: the partitioner of {name} is unknown, so records may not replace the values of their keys. Use --partition or --keep-partitions."
        ),
    }
}
