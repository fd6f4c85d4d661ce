//! Internal topics that store the records of the coordinators: the partition of a key, and the
//! creation of a topic when it is first needed.

use ottla_base::ErrorCode;
use ottla_base::key_hash::java_hash_code;
use ottla_config::{Key, Settings, keys};
use ottla_kraft::ControllerLink;
use ottla_metadata::controller::{CreateTopic, unlimited};
use tracing::{info, warn};

pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";
pub const TRANSACTION_STATE: &str = "__transaction_state";
pub const SHARE_GROUP_STATE: &str = "__share_group_state";

/// An internal topic of the brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InternalTopic {
    ConsumerOffsets,
    TransactionState,
    ShareGroupState,
}

impl InternalTopic {
    const ALL: [Self; 3] = [
        Self::ConsumerOffsets,
        Self::TransactionState,
        Self::ShareGroupState,
    ];

    /// Returns the internal topic with this name, if there is one.
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::ConsumerOffsets => CONSUMER_OFFSETS,
            Self::TransactionState => TRANSACTION_STATE,
            Self::ShareGroupState => SHARE_GROUP_STATE,
        }
    }

    /// Returns the partition count with which the topic is created.
    pub fn partitions(self, config: &impl Settings) -> i32 {
        config.get(match self {
            Self::ConsumerOffsets => keys::OFFSETS_TOPIC_NUM_PARTITIONS,
            Self::TransactionState => keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
            Self::ShareGroupState => keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS,
        })
    }

    fn replication_key(self) -> Key<i16> {
        match self {
            Self::ConsumerOffsets => keys::OFFSETS_TOPIC_REPLICATION_FACTOR,
            Self::TransactionState => keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR,
            Self::ShareGroupState => keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR,
        }
    }

    /// Returns the request that creates the topic, with the same settings as in Kafka.
    pub fn create(self, config: &impl Settings) -> CreateTopic {
        let setting = |key: &str, value: &str| (key.to_owned(), Some(value.to_owned()));
        let from_broker =
            |key: &str, source: Key<i32>| setting(key, &config.get(source).to_string());

        let configs = match self {
            Self::ConsumerOffsets => vec![
                setting("cleanup.policy", "compact"),
                setting("compression.type", "producer"),
                from_broker("segment.bytes", keys::OFFSETS_TOPIC_SEGMENT_BYTES),
            ],
            Self::TransactionState => vec![
                setting("cleanup.policy", "compact"),
                setting("compression.type", "uncompressed"),
                from_broker("min.insync.replicas", keys::TRANSACTION_STATE_LOG_MIN_ISR),
                from_broker("segment.bytes", keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES),
                setting("unclean.leader.election.enable", "false"),
            ],
            Self::ShareGroupState => {
                let min_isr = config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR);
                vec![
                    // The share coordinator deletes obsolete records itself, so the topic is not
                    // compacted.
                    setting("cleanup.policy", "delete"),
                    setting("compression.type", "producer"),
                    setting("min.insync.replicas", &min_isr.to_string()),
                    setting("retention.ms", "-1"),
                    from_broker(
                        "segment.bytes",
                        keys::SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES,
                    ),
                ]
            }
        };

        CreateTopic {
            name: self.name().to_owned(),
            partitions: self.partitions(config),
            replication_factor: config.get(self.replication_key()),
            configs,
            ..CreateTopic::default()
        }
    }

    /// Creates the topic unless it exists. When this returns, the metadata of this node contains
    /// the topic and its leaders.
    pub async fn ensure(
        self,
        config: &impl Settings,
        controller: &ControllerLink,
    ) -> Result<(), ErrorCode> {
        let topic = self.create(config);
        // `unlimited`: no controller mutation quota applies to internal topics.
        let results = controller
            .create_topics(vec![topic], None, unlimited)
            .await?;

        for (name, result) in results {
            match result {
                Ok(topic) => info!(
                    topic = name,
                    partitions = topic.partitions,
                    "created internal topic"
                ),
                Err(problem) if problem.code == ErrorCode::TopicAlreadyExists => {}
                Err(problem) => {
                    // The message names the replication factor, because a cluster with fewer
                    // brokers than that cannot create the topic.
                    let key = self.replication_key();
                    let replicas = config.get(key);
                    warn!(
                        topic = name,
                        %problem,
                        "cannot create internal topic with {key}={replicas}; its groups or \
                         transactions are unavailable"
                    );
                    return Err(problem.code);
                }
            }
        }
        Ok(())
    }
}

/// Returns the partition of a key: the absolute value of its Java hash code, modulo the number of
/// partitions.
pub fn partition_for(key: &str, partitions: i32) -> i32 {
    partition_for_hash(java_hash_code(key), partitions)
}

pub(crate) fn partition_for_hash(hash: i32, partitions: i32) -> i32 {
    // The minimum int has no absolute value; Kafka uses 0 for it.
    let magnitude = hash.checked_abs().unwrap_or(0);
    magnitude.checked_rem(partitions).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::partition_for;

    #[test]
    fn keys_belong_where_java_puts_them() {
        for (key, partition) in [
            ("", 0),
            ("g", 3),
            ("g-classic", 18),
            ("console-consumer-12345", 6),
            ("größe-😀", 21),
            // This string has the minimum int as its hash code.
            ("polygenelubricants", 0),
        ] {
            assert_eq!(partition_for(key, 50), partition, "{key}");
        }
    }
}
