//! The options that determine the bytes and the partition of a key, and the warnings for a
//! tombstone that may not delete its key.
//!
//! A tombstone deletes a key only in a compacted topic, and only in its own partition. The Java
//! client and librdkafka hash keys differently, so the right partition depends on which client has
//! written the key.

use clap::ValueEnum;
use ottla_client::Client;
use ottla_client_operations::records::{BinaryForm, Partitioner};

use super::Produce;
use crate::CommandError;

/// Bit for DescribeConfigs in the authorized operations of a topic. 10 is its ACL operation code.
const DESCRIBE_CONFIGS: i32 = 1 << 10;
/// Value of the authorized operations if the broker does not report them.
const OPERATIONS_UNKNOWN: i32 = i32::MIN;
/// Page size of DescribeTopicPartitions: the default of `max.request.partition.size.limit`.
const PARTITIONS_PER_RESPONSE: i32 = 2000;

#[derive(Clone, Copy, ValueEnum)]
pub enum PartitionerName {
    /// The default of the Java client.
    Murmur2,
    /// The default of librdkafka and kcat.
    Crc32,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum KeyEncoding {
    Text,
    Int32,
    Int64,
    Uuid,
}

impl KeyEncoding {
    /// Returns `None` for text, which is written as it is.
    pub fn binary_form(self) -> Option<BinaryForm> {
        match self {
            Self::Text => None,
            Self::Int32 => Some(BinaryForm::Int32),
            Self::Int64 => Some(BinaryForm::Int64),
            Self::Uuid => Some(BinaryForm::Uuid),
        }
    }
}

/// Warns if `--tombstone` may not delete the key.
pub async fn check_tombstone(
    client: &Client,
    options: &Produce,
    key: &[u8],
) -> Result<(), CommandError> {
    // Only the partition count and the authorized operations of the response are used.
    let name = options.topic.as_str();
    let mut topics = client
        .topics_with_elr(&[name], PARTITIONS_PER_RESPONSE)
        .await?;
    // The topic may have just been created.
    let Some((_, Ok(topic))) = topics.pop() else {
        return Ok(());
    };

    // Request the cleanup policy only if the user may read it, because a denied request would
    // appear in the broker's log. Old brokers do not report the authorized operations, so the
    // request is sent to them anyway.
    let may_describe = topic.authorized_operations == OPERATIONS_UNKNOWN
        || topic.authorized_operations & DESCRIBE_CONFIGS != 0;
    if may_describe && is_compacted(client, name).await == Some(false) {
        eprintln!("warning: {name} is not compacted, so the tombstone deletes nothing");
        return Ok(());
    }

    let is_partition_chosen = options.partition.is_some() || options.partitioner.is_some();
    if !is_partition_chosen
        && let Some(explanation) = Partitioner::disagreement(key, topic.partitions.len())
    {
        eprintln!(
            "warning: the tombstone follows the Java client. {explanation} Choose with \
             --partitioner or --partition."
        );
    }
    Ok(())
}

/// Returns whether a topic is compacted, or `None` if its cleanup policy cannot be read.
async fn is_compacted(client: &Client, topic: &str) -> Option<bool> {
    let configs_by_topic = client
        .topic_configs(&[topic], Some("cleanup.policy"))
        .await
        .ok()?;

    // The response has one topic with one config.
    let configs = configs_by_topic.into_values().find_map(Result::ok)?;
    let policy = configs.first()?.value.as_deref()?;
    Some(policy.contains("compact"))
}
