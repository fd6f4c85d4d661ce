//! Finds and checks the topic that a share group uses as its dead-letter queue. As in Kafka, the
//! checks run before every write and not when the group is configured.

use ottla_base::TopicPartition;
use ottla_config::{EffectiveConfig, Key, Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::controller::CreateTopic;
use ottla_metadata::image::{ConfigKind, ConfigResource};

const TOPIC_NAME: Key<String, keys::Group> = keys::group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME;
const COPY_RECORD: Key<bool, keys::Group> = keys::group::ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE;
const GROUP_ENABLE: Key<bool, keys::Topic> = keys::topic::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE;
const PREFIX: Key<String> = keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX;
const AUTO_CREATE: Key<bool> = keys::ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE;

/// The partition of a dead-letter queue that receives the records of one source partition.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Queue {
    pub partition: TopicPartition,
    pub leader: i32,
    /// `max.message.bytes` of the topic.
    pub batch_bytes_max: usize,
    pub copies_records: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum QueueError {
    #[error("the group no longer sets {TOPIC_NAME}")]
    NotConfigured,
    #[error("the topic name {0} starts with __, which is reserved for internal topics")]
    Internal(String),
    #[error("the topic name {name} does not start with {prefix} ({PREFIX})")]
    Prefix { name: String, prefix: String },
    #[error("topic {0} does not set {GROUP_ENABLE}=true")]
    NotEnabled(String),
    #[error("topic {0} does not exist; create it, or set {AUTO_CREATE}=true")]
    Missing(String),
    /// The broker may create the topic.
    #[error("topic {0} does not exist yet")]
    NotCreated(String),
    #[error("partition {0} has no leader")]
    NoLeader(TopicPartition),
}

impl Queue {
    /// Returns the queue partition for a source partition, if the group and the topic are
    /// configured correctly.
    pub fn find(
        broker: &EffectiveConfig,
        image: &Image,
        group_id: &str,
        source_partition: i32,
    ) -> Result<Self, QueueError> {
        let group = broker.group(overrides(image, ConfigKind::Group, group_id));

        let name = group.get(TOPIC_NAME);
        if name.is_empty() {
            return Err(QueueError::NotConfigured);
        }
        if name.starts_with("__") {
            return Err(QueueError::Internal(name));
        }
        let prefix = broker.get(PREFIX);
        if !name.starts_with(&prefix) {
            return Err(QueueError::Prefix { name, prefix });
        }

        let Some(topic) = image.topics.by_name(&name) else {
            return Err(if broker.get(AUTO_CREATE) {
                QueueError::NotCreated(name)
            } else {
                QueueError::Missing(name)
            });
        };
        let settings = broker.topic(overrides(image, ConfigKind::Topic, &name));
        if !settings.get(GROUP_ENABLE) {
            return Err(QueueError::NotEnabled(name));
        }

        // The queue may have fewer partitions than the source topic. The `max` only prevents a
        // division by zero.
        let partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let partition = TopicPartition {
            topic: topic.name.clone(),
            partition: source_partition % partition_count.max(1),
        };
        let state = image.partition(&name, partition.partition);
        let Some(state) = state.filter(|state| state.has_leader()) else {
            return Err(QueueError::NoLeader(partition));
        };

        let message_bytes_max = settings.get(keys::topic::MAX_MESSAGE_BYTES);
        Ok(Self {
            partition,
            leader: state.leader,
            batch_bytes_max: usize::try_from(message_bytes_max).unwrap_or(0),
            copies_records: group.get(COPY_RECORD),
        })
    }
}

/// Returns the settings that a group or a topic overrides.
fn overrides<'a>(
    image: &'a Image,
    kind: ConfigKind,
    name: &str,
) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let configs = image.configs.get(&ConfigResource::new(kind, name));
    configs
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
}

/// Returns whether the group names a dead-letter queue.
pub(super) fn is_configured(image: &Image, group_id: &str) -> bool {
    let resource = ConfigResource::new(ConfigKind::Group, group_id);
    image.configs.get(&resource).contains_key(TOPIC_NAME.name())
}

/// Returns the request that creates a queue, with the same settings as in Kafka.
pub(super) fn create(name: String) -> CreateTopic {
    let configs = [
        (GROUP_ENABLE.name(), "true"),
        ("message.timestamp.type", "CreateTime"),
    ];

    CreateTopic {
        name,
        // -1 selects the defaults of the cluster.
        partitions: -1,
        replication_factor: -1,
        configs: configs
            .map(|(key, value)| (key.to_owned(), Some(value.to_owned())))
            .into(),
        ..CreateTopic::default()
    }
}
