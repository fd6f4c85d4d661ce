//! Changes that committed batches made to the metadata image, for the modules that react to them.
//!
//! A delta lists the changed entries, but not the new values, which are in the new image. Deltas of
//! several batches can be accumulated, because listing an item twice has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::Uuid;

use crate::image::{ConfigResource, Image, Topic};

/// The difference between two images.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Delta {
    /// New and changed topics, with the partitions that changed.
    pub topics: BTreeMap<Uuid, TopicDelta>,
    /// Deleted topics with their last state.
    pub deleted_topics: BTreeMap<Uuid, Arc<Topic>>,
    /// Resources whose configs have changed. The `ottla.balancer.*` keys do not count: they store
    /// the state of Ottla's replica balancer, and do not reconfigure a broker.
    pub configs: BTreeSet<ConfigResource>,
    /// Brokers that were registered, changed or unregistered.
    pub brokers: BTreeSet<i32>,

    // For the other parts of the image, a delta records only whether anything has changed.
    pub features: bool,
    pub acls: bool,
    pub scram: bool,
    pub client_quotas: bool,
    pub delegation_tokens: bool,
}

/// The changes of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicDelta {
    pub created: bool,
    /// Indexes of the new and changed partitions.
    pub partitions: BTreeSet<i32>,
}

impl Delta {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the delta from the empty image to this one, for the first publication after a start.
    pub fn from_empty(image: &Image) -> Self {
        let topics = image.topics.iter().map(|topic| {
            let created = TopicDelta {
                created: true,
                partitions: topic.partitions.keys().copied().collect(),
            };
            (topic.id, created)
        });
        let configs = image.configs.iter().map(|(resource, _)| resource.clone());

        Self {
            topics: topics.collect(),
            deleted_topics: BTreeMap::new(),
            configs: configs.collect(),
            brokers: image.brokers.keys().copied().collect(),
            features: true,
            acls: true,
            scram: true,
            client_quotas: true,
            delegation_tokens: true,
        }
    }

    /// Returns the delta between two images if the records between them are unknown because the new
    /// image was loaded from a snapshot. The entries are not compared: everything in `after` counts
    /// as changed, and each of its topics as created.
    pub fn between(before: &Image, after: &Image) -> Self {
        let mut delta = Self::from_empty(after);

        // Entries that only the old image has were deleted, which is a change too.
        for topic in before.topics.iter() {
            if after.topics.by_id(topic.id).is_none() {
                delta.deleted_topics.insert(topic.id, Arc::clone(topic));
            }
        }
        let old_configs = before.configs.iter().map(|(resource, _)| resource.clone());
        delta.configs.extend(old_configs);
        delta.brokers.extend(before.brokers.keys());

        delta
    }

    pub(crate) fn topic_created(&mut self, id: Uuid) {
        self.topics.entry(id).or_default().created = true;
    }

    pub(crate) fn partition_changed(&mut self, id: Uuid, partition: i32) {
        let topic = self.topics.entry(id).or_default();
        topic.partitions.insert(partition);
    }

    /// Records a deletion. A topic that is created and deleted within one delta does not appear in
    /// it.
    pub(crate) fn topic_deleted(&mut self, topic: Arc<Topic>) {
        let earlier_changes = self.topics.remove(&topic.id);
        let is_created_in_delta = earlier_changes.is_some_and(|changes| changes.created);
        if !is_created_in_delta {
            self.deleted_topics.insert(topic.id, topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{ConfigRecord, Record, RegisterBrokerRecord, TopicRecord};

    fn image(records: Vec<Record>) -> Image {
        let mut image = Image::empty();
        for record in records {
            let offset = image.offset + 1;
            image.apply(&record, offset, &mut Delta::default()).unwrap();
        }
        image
    }

    fn topic(id: u128, name: &str) -> Record {
        let topic_id = Uuid::from_u128(id);
        let name = name.to_owned();
        TopicRecord { name, topic_id }.into()
    }

    #[test]
    fn deltas_of_snapshots_contain_deletions() {
        let broker = RegisterBrokerRecord {
            broker_id: 7,
            ..RegisterBrokerRecord::default()
        };
        let config = ConfigRecord {
            resource_type: 2,
            resource_name: "old".to_owned(),
            name: "retention.ms".to_owned(),
            value: Some("1".to_owned()),
        };
        let before = image(vec![
            topic(1, "old"),
            topic(2, "kept"),
            broker.into(),
            config.into(),
        ]);
        let after = image(vec![topic(2, "kept"), topic(3, "old")]);

        let delta = Delta::between(&before, &after);

        assert_eq!(
            delta.deleted_topics.keys().collect::<Vec<_>>(),
            [&Uuid::from_u128(1)]
        );
        assert_eq!(delta.topics.len(), 2);
        assert_eq!(delta.brokers, BTreeSet::from([7]));
        assert_eq!(delta.configs.len(), 1);
    }
}
