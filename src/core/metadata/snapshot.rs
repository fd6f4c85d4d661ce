//! Converts an image to snapshot records, in Kafka's order.

use crate::features::METADATA_VERSION;
use crate::image::Image;
use crate::records::{
    ConfigRecord, FeatureLevelRecord, ProducerIdsRecord, Record, TopicRecord,
    UserScramCredentialRecord, ZkMigrationStateRecord,
};

impl Image {
    /// Returns the records of a snapshot. The iterator is lazy, so that the records of a million
    /// partitions are never in memory together.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.feature_records()
            .chain(self.migration_record())
            .chain(self.node_records())
            .chain(self.topic_records())
            .chain(self.config_records())
            .chain(self.quota_records())
            .chain(self.producer_ids_record())
            .chain(self.security_records())
    }

    /// `metadata.version` comes first, because it determines how the following records are read.
    fn feature_records(&self) -> impl Iterator<Item = Record> {
        let (metadata_version, others): (Vec<_>, Vec<_>) = self
            .features
            .iter()
            .partition(|(name, _)| *name == METADATA_VERSION);

        let features = metadata_version.into_iter().chain(others);
        features.map(|(name, feature_level)| {
            Record::from(FeatureLevelRecord {
                name: name.to_owned(),
                feature_level,
            })
        })
    }

    /// Returns the state of a migration from ZooKeeper, unless it is 0, which means that there was
    /// none. Only Apache Kafka 3 can migrate, so later metadata versions omit the state.
    fn migration_record(&self) -> Option<Record> {
        let zk_migration_state = self.zk_migration_state;
        if zk_migration_state == 0 || !self.features.metadata_version().is_of_release_3() {
            return None;
        }
        Some(ZkMigrationStateRecord { zk_migration_state }.into())
    }

    fn node_records(&self) -> impl Iterator<Item = Record> {
        let version = self.features.metadata_version();

        let brokers = self
            .brokers
            .values()
            .map(move |broker| broker.to_record(version).into());
        let controllers = self
            .controllers
            .values()
            .filter(move |_| version.has_controller_registration())
            .map(|controller| controller.to_record().into());

        brokers.chain(controllers)
    }

    /// Returns the record of each topic, followed by those of its partitions.
    fn topic_records(&self) -> impl Iterator<Item = Record> {
        let version = self.features.metadata_version();

        self.topics.iter().flat_map(move |topic| {
            let topic_record = Record::from(TopicRecord {
                name: topic.name.to_string(),
                topic_id: topic.id,
            });
            let partition_records = topic.partitions.iter().map(move |(index, partition)| {
                partition.to_record(topic.id, *index, version).into()
            });
            std::iter::once(topic_record).chain(partition_records)
        })
    }

    fn config_records(&self) -> impl Iterator<Item = Record> {
        // Besides the effective configs, the image has two kinds of topic configs without effect.
        // Those that Apache Kafka 4.0 has removed are written while a return to release 3 is
        // possible. Those of other Kafka distributions (`of_vendors`) are always written.
        let is_of_release_3 = self.features.metadata_version().is_of_release_3();
        let removed = self.configs.removed().filter(move |_| is_of_release_3);
        let resources = self
            .configs
            .iter()
            .chain(removed)
            .chain(self.configs.of_vendors());

        resources.flat_map(|(resource, values)| {
            values.iter().map(|(name, value)| {
                Record::from(ConfigRecord {
                    resource_type: resource.kind.code(),
                    resource_name: resource.name.clone(),
                    name: name.clone(),
                    value: Some(value.clone()),
                })
            })
        })
    }

    fn quota_records(&self) -> impl Iterator<Item = Record> {
        self.client_quotas.iter().flat_map(|(entity, quotas)| {
            quotas
                .iter()
                .map(|(key, value)| Record::from(entity.to_record(key, Some(*value))))
        })
    }

    /// The image does not know which broker got the last block, so the record names none.
    fn producer_ids_record(&self) -> Option<Record> {
        let record = ProducerIdsRecord {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: self.next_producer_id?,
        };
        Some(record.into())
    }

    /// Omits data that the metadata version does not support, because older nodes could not read
    /// the snapshot.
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
mod tests {
    //! Checks that a snapshot restores the original image.

    use ottla_base::Uuid;

    use crate::image::ConfigKind;
    use crate::records::*;
    use crate::{Image, Replay};

    // Levels of `metadata.version`.
    const IBP_3_9_IV0: i16 = 21;
    const IBP_4_0_IV0: i16 = 22;

    // Resource types of configs.
    const UNKNOWN_RESOURCE: i8 = 0;
    const TOPIC: i8 = 2;
    const BROKER: i8 = 4;

    fn sample() -> Image {
        let mut records = nodes();
        records.extend(topics());
        records.extend(settings());
        records.extend(security());
        replayed(&records)
    }

    fn nodes() -> Vec<Record> {
        vec![
            FeatureLevelRecord {
                name: "group.version".into(),
                feature_level: 1,
            }
            .into(),
            FeatureLevelRecord {
                name: "metadata.version".into(),
                feature_level: 30,
            }
            .into(),
            RegisterBrokerRecord {
                broker_id: 1,
                log_dirs: vec![Uuid::from_u128(1 << 100)],
                cordoned_log_dirs: Some(vec![]),
                ..RegisterBrokerRecord::default()
            }
            .into(),
            BrokerRegistrationChangeRecord {
                broker_id: 1,
                fenced: -1,
                ..Default::default()
            }
            .into(),
            RegisterControllerRecord {
                controller_id: 1,
                ..Default::default()
            }
            .into(),
        ]
    }

    fn topics() -> Vec<Record> {
        let topic_id = Uuid::from_u128(77);
        vec![
            TopicRecord {
                name: "orders".into(),
                topic_id,
            }
            .into(),
            PartitionRecord {
                partition_id: 0,
                topic_id,
                replicas: vec![1],
                isr: vec![1],
                directories: vec![Uuid::from_u128(1 << 100)],
                leader: 1,
                leader_epoch: 0,
                partition_epoch: 0,
                ..Default::default()
            }
            .into(),
            PartitionChangeRecord {
                partition_id: 0,
                topic_id,
                isr: Some(vec![]),
                leader: -1,
                eligible_leader_replicas: Some(vec![1]),
                ..Default::default()
            }
            .into(),
        ]
    }

    fn settings() -> Vec<Record> {
        vec![
            config(TOPIC, "orders", "retention.ms", Some("5")),
            config(BROKER, "", "min.insync.replicas", Some("1")),
            ClientQuotaRecord {
                entity: vec![QuotaEntityRecord {
                    entity_type: "user".into(),
                    entity_name: None,
                }],
                key: "producer_byte_rate".into(),
                value: 2.5,
                remove: false,
            }
            .into(),
            ProducerIdsRecord {
                broker_id: 1,
                broker_epoch: 5,
                next_producer_id: 1000,
            }
            .into(),
        ]
    }

    fn security() -> Vec<Record> {
        vec![
            AccessControlEntryRecord {
                id: Uuid::from_u128(9),
                host: "*".into(),
                ..Default::default()
            }
            .into(),
            UserScramCredentialRecord {
                name: "alice".into(),
                mechanism: 2,
                ..Default::default()
            }
            .into(),
            DelegationTokenRecord {
                token_id: "t".into(),
                ..Default::default()
            }
            .into(),
        ]
    }

    fn config(resource_type: i8, resource: &str, name: &str, value: Option<&str>) -> Record {
        ConfigRecord {
            resource_type,
            resource_name: resource.into(),
            name: name.into(),
            value: value.map(Into::into),
        }
        .into()
    }

    fn replayed(records: &[Record]) -> Image {
        let mut replay = Replay::new(Image::empty());
        for (offset, record) in (0i64..).zip(records) {
            replay.apply(record, offset, 1).unwrap();
        }
        replay.image().clone()
    }

    /// Returns a metadata version, followed by three records that only Apache Kafka 3 writes.
    fn records_of_release_3(feature_level: i16) -> [Record; 4] {
        let metadata_version = FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level,
        };
        let migration = ZkMigrationStateRecord {
            zk_migration_state: ZkMigrationStateRecord::IN_PROGRESS,
        };

        [
            metadata_version.into(),
            migration.into(),
            config(TOPIC, "t", "message.timestamp.difference.max.ms", Some("1")),
            config(
                UNKNOWN_RESOURCE,
                "t",
                "consumer.session.timeout.ms",
                Some("1"),
            ),
        ]
    }

    #[test]
    fn a_snapshot_keeps_what_release_3_needs() {
        let records = records_of_release_3(IBP_3_9_IV0);
        let image = replayed(&records);

        // Only the config of the unknown resource type is dropped.
        assert_eq!(Vec::from_iter(image.records()), records[..3]);
        assert!(image.check_for_controller().is_err());
        assert!(!image.features.has_configs_of(ConfigKind::Group));
    }

    #[test]
    fn a_snapshot_of_release_4_omits_the_migration_and_removed_configs() {
        let records = records_of_release_3(IBP_4_0_IV0);
        let image = replayed(&records);

        // Only the metadata version remains.
        assert_eq!(Vec::from_iter(image.records()), records[..1]);
        assert!(image.check_for_controller().is_ok());
        assert!(image.features.has_configs_of(ConfigKind::Group));
    }

    #[test]
    fn an_image_is_rebuilt_from_its_records() {
        let image = sample();
        let records: Vec<Record> = image.records().collect();
        assert!(matches!(&records[0], Record::FeatureLevel(f) if f.name == "metadata.version"));

        let mut again = replayed(&records);
        again.offset = image.offset;
        assert_eq!(again, image);
    }

    #[test]
    fn a_new_leader_starts_an_epoch_and_every_change_increases_the_partition_epoch() {
        let image = sample();
        let partition = image.partition("orders", 0).unwrap();

        assert_eq!(partition.leader, -1);
        assert_eq!(partition.leader_epoch, 1);
        assert_eq!(partition.partition_epoch, 1);
        assert_eq!(partition.elr, vec![1]);
    }

    #[test]
    fn a_clone_is_not_affected_by_later_records() {
        let before = sample();
        let mut replay = Replay::new(before.clone());
        let removed = RemoveTopicRecord {
            topic_id: Uuid::from_u128(77),
        };

        replay.apply(&removed.into(), 100, 1).unwrap();

        assert!(before.topics.by_name("orders").is_some());
        assert!(replay.image().topics.by_name("orders").is_none());
        assert_eq!(
            replay.image().configs.iter().count(),
            1,
            "the configs of a topic are deleted with it"
        );
        let deleted = replay.take_delta().deleted_topics;
        assert!(deleted.contains_key(&Uuid::from_u128(77)));
    }

    #[test]
    fn a_transaction_is_all_or_nothing() {
        let topic = |name: &str, id| -> Record {
            TopicRecord {
                name: name.into(),
                topic_id: Uuid::from_u128(id),
            }
            .into()
        };
        let mut replay = Replay::new(Image::empty());
        let mut offset = 0;
        let mut apply = |replay: &mut Replay, record: Record| {
            offset += 1;
            replay.apply(&record, offset, 1)
        };

        apply(&mut replay, BeginTransactionRecord::default().into()).unwrap();
        apply(&mut replay, topic("a", 1)).unwrap();
        assert!(replay.in_transaction() && replay.image().topics.is_empty());
        apply(&mut replay, AbortTransactionRecord::default().into()).unwrap();
        assert!(replay.image().topics.is_empty() && replay.take_delta().is_empty());

        apply(&mut replay, BeginTransactionRecord::default().into()).unwrap();
        apply(&mut replay, topic("a", 1)).unwrap();
        apply(&mut replay, EndTransactionRecord {}.into()).unwrap();
        assert!(replay.image().topics.by_name("a").is_some());
        assert_eq!(replay.image().offset, 6);

        assert!(apply(&mut replay, EndTransactionRecord {}.into()).is_err());
    }
}
