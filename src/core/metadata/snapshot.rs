//! Converts an image to snapshot records, in Kafka's order.

use crate::features::METADATA_VERSION;
use crate::image::Image;
use crate::records::{
    ConfigRecord, FeatureLevelRecord, ProducerIdsRecord, Record, TopicRecord, UserScramCredentialRecord,
    ZkMigrationStateRecord,
};

impl Image {
    /// Returns the records of a snapshot. The iterator is lazy, so that the records of a million partitions are never
    /// in memory together.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.feature_records()
            .chain(self.migration_record())
            .chain(self.node_records())
            .chain(self.topic_records())
            .chain(self.setting_records())
            .chain(self.security_records())
    }

    /// `metadata.version` comes first, because it determines how the following records are read.
    fn feature_records(&self) -> impl Iterator<Item = Record> {
        let (version, others): (Vec<_>, Vec<_>) = self
            .features
            .iter()
            .partition(|(name, _)| *name == METADATA_VERSION);
        version.into_iter().chain(others).map(|(name, feature_level)| {
            let name = name.to_owned();
            FeatureLevelRecord { name, feature_level }.into()
        })
    }

    fn migration_record(&self) -> Option<Record> {
        let zk_migration_state = self.zk_migration_state;
        (zk_migration_state != 0 && self.features.metadata_version().is_of_release_3())
            .then(|| ZkMigrationStateRecord { zk_migration_state }.into())
    }

    fn node_records(&self) -> impl Iterator<Item = Record> {
        let version = self.features.metadata_version();
        let brokers = self.brokers.values().map(move |b| b.to_record(version).into());
        let controllers = self
            .controllers
            .values()
            .filter(move |_| version.has_controller_registration());
        brokers.chain(controllers.map(|c| c.to_record().into()))
    }

    fn topic_records(&self) -> impl Iterator<Item = Record> {
        let version = self.features.metadata_version();
        self.topics.iter().flat_map(move |topic| {
            let name = topic.name.to_string();
            let head = Record::from(TopicRecord {
                name,
                topic_id: topic.id,
            });
            let partitions = topic
                .partitions
                .iter()
                .map(move |(index, partition)| partition.to_record(topic.id, *index, version).into());
            std::iter::once(head).chain(partitions)
        })
    }

    fn setting_records(&self) -> impl Iterator<Item = Record> {
        let removed = self
            .configs
            .removed()
            .filter(|_| self.features.metadata_version().is_of_release_3());
        let resources = self
            .configs
            .iter()
            .chain(removed)
            .chain(self.configs.of_vendors());
        let configs = resources.flat_map(|(resource, values)| {
            values.iter().map(|(name, value)| {
                Record::from(ConfigRecord {
                    resource_type: resource.kind.code(),
                    resource_name: resource.name.clone(),
                    name: name.clone(),
                    value: Some(value.clone()),
                })
            })
        });
        let quotas = self.client_quotas.iter().flat_map(|(entity, quotas)| {
            quotas
                .iter()
                .map(|(key, value)| Record::from(entity.to_record(key, Some(*value))))
        });
        let producer_ids = self.next_producer_id.map(|next_producer_id| {
            Record::from(ProducerIdsRecord {
                broker_id: -1,
                broker_epoch: -1,
                next_producer_id,
            })
        });
        configs.chain(quotas).chain(producer_ids)
    }

    /// Omits data that the metadata version does not support, because older nodes could not read the snapshot.
    fn security_records(&self) -> impl Iterator<Item = Record> {
        let version = self.features.metadata_version();
        let acls = self.acls.iter().map(|(id, acl)| acl.to_record(*id).into());
        let scram = self.scram.iter().map(|(mechanism, user, credential)| {
            Record::from(UserScramCredentialRecord {
                name: user.to_owned(),
                mechanism: mechanism.code(),
                salt: credential.salt.clone(),
                stored_key: credential.stored_key.clone(),
                server_key: credential.server_key.clone(),
                iterations: credential.iterations,
            })
        });
        let tokens = self
            .delegation_tokens
            .values()
            .map(|token| Record::from(token.as_ref().clone()));
        acls.chain(scram.filter(move |_| version.has_scram()))
            .chain(tokens.filter(move |_| version.has_delegation_tokens()))
    }
}

#[cfg(test)]
mod tests;
