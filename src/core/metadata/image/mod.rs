//! Immutable image of the cluster metadata, shared by all readers.
//!
//! The image consists of persistent maps, so that a clone is cheap and a change copies only the
//! modified parts. An `Arc<Image>` remains a consistent view of one offset for as long as it is
//! held. [`Image::apply`] applies records and collects the changes in a [`Delta`] for the other
//! modules.
//!
//! A *vendor setting* is a config of another distribution of Kafka. Ottla refuses metadata with one
//! that has stored data that Ottla cannot read, or that enforces a rule that Ottla would ignore.

pub mod acls;
pub mod cluster;
pub mod configs;
pub mod features;
pub mod quotas;
mod replica_index;
pub mod scram;
pub mod topics;

use std::sync::Arc;

use imbl::OrdMap;
use ottla_base::Uuid;
use ottla_config::vendors;

pub use acls::{Acl, AclFilter, Acls};
pub use cluster::{Broker, ControllerRegistration, Endpoint, FeatureRange, Voter};
pub use configs::{ConfigKind, ConfigResource, Configs};
pub use features::Features;
pub use quotas::{ClientQuotas, QuotaEntity};
pub use scram::{Scram, ScramCredential, ScramMechanism};
pub use topics::{Partition, Topic, Topics};

use crate::delta::Delta;
use crate::records::{DelegationTokenRecord, Record, ZkMigrationStateRecord};

/// Error for a record that cannot be applied. The log is inconsistent, and the node must not serve
/// metadata from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    #[error("{record} names broker {broker_id}, which is not registered")]
    UnknownBroker {
        record: &'static str,
        broker_id: i32,
    },
    #[error("UnregisterControllerRecord names controller {0}, which is not registered")]
    UnknownController(i32),
    #[error("{record} names topic {topic_id}, which does not exist")]
    UnknownTopic {
        record: &'static str,
        topic_id: Uuid,
    },
    #[error("{record} names partition {partition} of topic {topic}, which does not exist")]
    UnknownPartition {
        record: &'static str,
        topic: String,
        partition: i32,
    },
    #[error("topic {0} already exists")]
    DuplicateTopic(String),
    #[error(
        "the metadata is from Apache Kafka 3.2 or older. With a release from 3.3 to 3.9, upgrade \
         metadata.version to 3.3 or later, and wait for the next metadata snapshot"
    )]
    BeforeRelease33,
    #[error(
        "the migration from ZooKeeper is not finalized, and Ottla cannot copy changes to \
         ZooKeeper. Keep the controllers on Apache Kafka until it is finalized; brokers can \
         already run Ottla"
    )]
    MigrationInProgress,
    #[error(
        "the cluster's {name} is {level}, and this version of Ottla supports {}",
        supported_levels(name)
    )]
    UnsupportedFeature { name: String, level: i16 },
    #[error("the metadata has {key} for {resource}: {why}")]
    VendorSetting {
        resource: String,
        key: String,
        why: String,
    },
    #[error("unknown SCRAM mechanism {0}")]
    UnknownScramMechanism(i8),
    #[error("cannot begin a metadata transaction: another one is already open")]
    TransactionAlreadyOpen,
    #[error("cannot apply {0}: no metadata transaction is open")]
    NoOpenTransaction(&'static str),
}

fn supported_levels(feature: &str) -> String {
    match crate::features::find(feature) {
        Some(feature) => format!("{} to {}", feature.min, feature.max),
        None => "no level of it".to_owned(),
    }
}

/// All cluster metadata at one offset. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    /// Offset of the last applied record; -1 if there is none.
    pub offset: i64,
    /// Leader epoch of that record.
    pub epoch: i32,

    pub features: Features,
    pub brokers: OrdMap<i32, Arc<Broker>>,
    pub controllers: OrdMap<i32, Arc<ControllerRegistration>>,

    pub topics: Topics,
    pub configs: Configs,
    pub client_quotas: ClientQuotas,
    /// First producer id that is not allocated yet; `None` before the first block.
    pub next_producer_id: Option<i64>,
    /// State of a migration from ZooKeeper (KIP-866), as a code of `ZkMigrationStateRecord`; 0 if
    /// there was none.
    pub zk_migration_state: i8,

    pub acls: Acls,
    pub scram: Scram,
    pub delegation_tokens: OrdMap<String, Arc<DelegationTokenRecord>>,

    /// The voters of the quorum, if they are stored in the log (`kraft.version` 1). They come from
    /// control records.
    pub voters: Arc<Vec<Voter>>,
}

impl Image {
    /// Returns the image before the first record.
    pub fn empty() -> Self {
        Self {
            offset: -1,
            epoch: -1,
            ..Self::default()
        }
    }

    /// Returns whether several brokers are registered or have replicas. After an import from
    /// ZooKeeper, none is registered yet.
    pub fn has_several_brokers(&self) -> bool {
        self.brokers.len() > 1 || self.topics.broker_count() > 1
    }

    /// Fails if a controller of Ottla must not continue this log.
    pub fn check_for_controller(&self) -> Result<(), ImageError> {
        // Since release 3.3, a log starts with `metadata.version`. Brokers without any feature
        // level were therefore registered by an older release.
        if self.features.is_empty() && !self.brokers.is_empty() {
            return Err(ImageError::BeforeRelease33);
        }

        // During a migration, the controller must copy each change to ZooKeeper. Only Apache Kafka
        // 3 can migrate, so the state is ignored with a later metadata version.
        let is_migrating = matches!(
            self.zk_migration_state,
            ZkMigrationStateRecord::IN_PROGRESS | ZkMigrationStateRecord::AWAITING_BROKERS
        );
        if is_migrating && self.features.metadata_version().is_of_release_3() {
            return Err(ImageError::MigrationInProgress);
        }

        self.check_vendor_settings()
    }

    /// Fails if a topic or a broker has a setting of another distribution that holds data or
    /// enforces a rule.
    pub fn check_vendor_settings(&self) -> Result<(), ImageError> {
        for (name, values) in self.configs.of_kind(ConfigKind::Broker) {
            // The settings of a removed broker stay in the metadata, but have no effect. The empty
            // name, which is not a number, stands for the defaults of all brokers.
            if let Ok(id) = name.parse::<i32>()
                && !self.brokers.contains_key(&id)
            {
                continue;
            }

            let name = if name.is_empty() { "default" } else { name };
            check_vendor_values("broker", name, values)?;
        }

        for (topic, values) in self.configs.of_vendors() {
            check_vendor_values("topic", &topic.name, values)?;
        }
        Ok(())
    }

    /// Returns the state of a partition by topic name.
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&Arc<Partition>> {
        self.topics.by_name(topic)?.partitions.get(&partition)
    }

    /// Applies one record. Records of metadata transactions must be applied by
    /// [`crate::replay::Replay`].
    pub fn apply(
        &mut self,
        record: &Record,
        offset: i64,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        match record {
            Record::FeatureLevel(r) => self.features.apply(r, delta)?,

            Record::RegisterBroker(r) => self.register_broker(r, delta),
            Record::UnregisterBroker(r) => self.unregister_broker(r, delta)?,
            Record::FenceBroker(r) => {
                self.change_broker(r.id, record.name(), delta, |b| b.fenced = true)?
            }
            Record::UnfenceBroker(r) => {
                self.change_broker(r.id, record.name(), delta, |b| b.fenced = false)?
            }
            Record::BrokerRegistrationChange(r) => {
                self.change_broker(r.broker_id, record.name(), delta, |b| b.change(r))?;
            }
            Record::RegisterController(r) => {
                let controller = ControllerRegistration::from(r);
                self.controllers
                    .insert(r.controller_id, Arc::new(controller));
            }
            Record::UnregisterController(r) => {
                if self.controllers.remove(&r.controller_id).is_none() {
                    return Err(ImageError::UnknownController(r.controller_id));
                }
            }

            Record::Topic(r) => self.topics.create(r, delta)?,
            Record::RemoveTopic(r) => {
                let name = self.topics.remove(r, delta)?;
                self.configs.remove_topic(&name);
            }
            Record::Partition(r) => self.topics.put_partition(r, delta)?,
            Record::PartitionChange(r) => self.topics.change_partition(r, delta)?,
            Record::ClearElr(r) => self.topics.clear_elr(r, delta)?,

            Record::Config(r) => self.configs.apply(r, delta),
            Record::ClientQuota(r) => self.client_quotas.apply(r, delta),
            Record::ProducerIds(r) => self.next_producer_id = Some(r.next_producer_id),

            Record::AccessControlEntry(r) => {
                self.acls.insert(r.id, Arc::new(Acl::from(r)));
                delta.acls = true;
            }
            Record::RemoveAccessControlEntry(r) => {
                self.acls.remove(&r.id);
                delta.acls = true;
            }
            Record::UserScramCredential(r) => self.scram.put(r, delta)?,
            Record::RemoveUserScramCredential(r) => self.scram.remove(r, delta)?,
            Record::DelegationToken(r) => {
                self.delegation_tokens
                    .insert(r.token_id.clone(), Arc::new(r.clone()));
                delta.delegation_tokens = true;
            }
            Record::RemoveDelegationToken(r) => {
                self.delegation_tokens.remove(&r.token_id);
                delta.delegation_tokens = true;
            }

            Record::ZkMigrationState(r) => self.zk_migration_state = r.zk_migration_state,
            Record::NoOp(_) => {}

            // `Replay` handles the valid transaction markers, and passes on only those that are out
            // of place.
            Record::BeginTransaction(_) => return Err(ImageError::TransactionAlreadyOpen),
            Record::EndTransaction(_) | Record::AbortTransaction(_) => {
                return Err(ImageError::NoOpenTransaction(record.name()));
            }
        }

        self.offset = offset;
        Ok(())
    }
}

/// Fails if one of the configs of this resource is a vendor setting that Ottla cannot honor.
fn check_vendor_values(
    kind: &str,
    name: &str,
    values: &OrdMap<String, String>,
) -> Result<(), ImageError> {
    for (key, value) in values {
        if let Some(why) = vendors::refusal(key, value) {
            return Err(ImageError::VendorSetting {
                resource: format!("{kind}/{name}"),
                key: key.clone(),
                why,
            });
        }
    }
    Ok(())
}
