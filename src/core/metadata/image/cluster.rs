//! Nodes of the cluster: brokers and their states, controllers, and the voters of the quorum.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ottla_base::Uuid;
use ottla_base::ids::{DIRECTORY_LOST, DIRECTORY_MIGRATING, DIRECTORY_UNASSIGNED};

use super::{Image, ImageError};
use crate::delta::Delta;
use crate::features::MetadataVersion;
use crate::records::{
    BrokerRegistrationChangeRecord, EndPointRecord, FeatureRangeRecord, RegisterBrokerRecord,
    RegisterControllerRecord, UnregisterBrokerRecord,
};

/// A registered broker.
#[derive(Clone, Debug, PartialEq)]
pub struct Broker {
    pub id: i32,
    /// Offset of the first registration record of this process.
    pub epoch: i64,
    /// Random id for each start of the process.
    pub incarnation_id: Uuid,
    pub is_migrating_zk_broker: bool,
    pub endpoints: Vec<Endpoint>,
    pub features: Vec<FeatureRange>,
    pub rack: Option<String>,

    /// A fenced broker leads no partitions and is not included in metadata responses.
    pub fenced: bool,
    pub in_controlled_shutdown: bool,

    /// Ids of the online log directories, sorted.
    pub directories: Vec<Uuid>,
    /// Log directories that accept no new replicas; `None` until the broker has reported them.
    pub cordoned_directories: Option<Vec<Uuid>>,
}

pub type Endpoint = EndPointRecord;
pub type FeatureRange = FeatureRangeRecord;

/// A registered controller.
#[derive(Clone, Debug, PartialEq)]
pub struct ControllerRegistration {
    pub id: i32,
    pub incarnation_id: Uuid,
    pub zk_migration_ready: bool,
    pub endpoints: Vec<Endpoint>,
    pub features: Vec<FeatureRange>,
}

impl ControllerRegistration {
    pub fn feature_range(&self, feature: &str) -> RangeInclusive<i16> {
        feature_range(&self.features, feature)
    }
}

/// Returns the supported levels of a feature. A node that does not list the feature supports only
/// level 0.
fn feature_range(ranges: &[FeatureRange], feature: &str) -> RangeInclusive<i16> {
    match ranges.iter().find(|range| range.name == feature) {
        Some(range) => range.min_supported_version..=range.max_supported_version,
        None => 0..=0,
    }
}

/// A voter of the quorum, as in the control records of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: i32,
    pub directory_id: Uuid,
    /// Listener name, host and port.
    pub endpoints: Vec<(String, String, u16)>,
    /// Supported range of `kraft.version`.
    pub kraft_versions: (i16, i16),
}

impl Voter {
    /// Returns the address of the listener with this name.
    pub fn address(&self, listener: &str) -> Option<ottla_config::Address> {
        let (_, host, port) = self.endpoints.iter().find(|(name, ..)| name == listener)?;
        Some(ottla_config::Address {
            host: host.clone(),
            port: *port,
        })
    }
}

impl Broker {
    /// Returns whether the broker can lead partitions and be in an ISR.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints
            .iter()
            .find(|endpoint| endpoint.name == listener)
    }

    /// Returns whether a replica in this log directory is available. KIP-858 reserves three ids:
    /// LOST for a replica that is offline, and MIGRATING and UNASSIGNED for one whose directory is
    /// not known yet. These two count as online.
    pub fn has_online_directory(&self, directory: Uuid) -> bool {
        match directory {
            DIRECTORY_LOST => false,
            DIRECTORY_MIGRATING | DIRECTORY_UNASSIGNED => true,
            // Registrations have no log directories before `metadata.version` 3.7-IV2.
            directory => self.directories.is_empty() || self.directories.contains(&directory),
        }
    }

    /// Returns whether all log directories are cordoned (KIP-1066).
    pub fn is_cordoned(&self) -> bool {
        let cordoned = self.cordoned_directories.as_deref().unwrap_or_default();
        !self.directories.is_empty() && self.directories.iter().all(|id| cordoned.contains(id))
    }

    /// Returns the log directory for a new replica: the only one of the broker, UNASSIGNED if the
    /// broker has to choose among several, or MIGRATING if its registration lists none.
    pub fn directory_for_new_replica(&self) -> Uuid {
        match self.directories.as_slice() {
            [only] => *only,
            [] => DIRECTORY_MIGRATING,
            _ => DIRECTORY_UNASSIGNED,
        }
    }

    pub fn feature_range(&self, feature: &str) -> RangeInclusive<i16> {
        feature_range(&self.features, feature)
    }

    /// Applies the fields that the record sets.
    pub(super) fn change(&mut self, change: &BrokerRegistrationChangeRecord) {
        match change.fenced {
            BrokerRegistrationChangeRecord::FENCE => self.fenced = true,
            BrokerRegistrationChangeRecord::UNFENCE => self.fenced = false,
            _ => {}
        }
        if change.in_controlled_shutdown == BrokerRegistrationChangeRecord::BEGIN_SHUTDOWN {
            self.in_controlled_shutdown = true;
        }

        // An empty list means that the directories have not changed.
        if !change.log_dirs.is_empty() {
            self.directories = sorted(&change.log_dirs);
        }
        if let Some(cordoned) = &change.cordoned_log_dirs {
            self.cordoned_directories = Some(sorted(cordoned));
        }
    }

    pub fn to_record(&self, version: MetadataVersion) -> RegisterBrokerRecord {
        let cordoned_log_dirs = if version.has_cordoned_dirs() {
            self.cordoned_directories.clone()
        } else {
            None
        };

        RegisterBrokerRecord {
            broker_id: self.id,
            is_migrating_zk_broker: self.is_migrating_zk_broker,
            incarnation_id: self.incarnation_id,
            broker_epoch: self.epoch,
            end_points: self.endpoints.clone(),
            features: self.features.clone(),
            rack: self.rack.clone(),
            fenced: self.fenced,
            in_controlled_shutdown: self.in_controlled_shutdown,
            log_dirs: self.directories.clone(),
            cordoned_log_dirs,
        }
    }
}

impl From<&RegisterBrokerRecord> for Broker {
    fn from(record: &RegisterBrokerRecord) -> Self {
        Self {
            id: record.broker_id,
            epoch: record.broker_epoch,
            incarnation_id: record.incarnation_id,
            is_migrating_zk_broker: record.is_migrating_zk_broker,
            endpoints: record.end_points.clone(),
            features: by_name(&record.features),
            rack: record.rack.clone(),
            fenced: record.fenced,
            in_controlled_shutdown: record.in_controlled_shutdown,
            directories: sorted(&record.log_dirs),
            cordoned_directories: record.cordoned_log_dirs.as_deref().map(sorted),
        }
    }
}

impl ControllerRegistration {
    pub fn to_record(&self) -> RegisterControllerRecord {
        RegisterControllerRecord {
            controller_id: self.id,
            incarnation_id: self.incarnation_id,
            zk_migration_ready: self.zk_migration_ready,
            end_points: self.endpoints.clone(),
            features: self.features.clone(),
        }
    }
}

impl From<&RegisterControllerRecord> for ControllerRegistration {
    fn from(record: &RegisterControllerRecord) -> Self {
        Self {
            id: record.controller_id,
            incarnation_id: record.incarnation_id,
            zk_migration_ready: record.zk_migration_ready,
            endpoints: record.end_points.clone(),
            features: by_name(&record.features),
        }
    }
}

impl Image {
    /// Returns whether this is the current registration of its controller, regardless of the order
    /// of the features.
    pub fn has_registration(&self, record: &RegisterControllerRecord) -> bool {
        let current = self.controllers.get(&record.controller_id);
        current.is_some_and(|current| **current == ControllerRegistration::from(record))
    }

    /// Returns the broker if it is active.
    pub fn active_broker(&self, id: i32) -> Option<&Arc<Broker>> {
        self.brokers.get(&id).filter(|broker| broker.is_active())
    }

    pub(super) fn register_broker(&mut self, record: &RegisterBrokerRecord, delta: &mut Delta) {
        let broker = Arc::new(Broker::from(record));
        self.brokers.insert(record.broker_id, broker);
        delta.brokers.insert(record.broker_id);
    }

    pub(super) fn unregister_broker(
        &mut self,
        record: &UnregisterBrokerRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        let broker_id = record.broker_id;
        if self.brokers.remove(&broker_id).is_none() {
            return Err(ImageError::UnknownBroker {
                record: "UnregisterBrokerRecord",
                broker_id,
            });
        }

        delta.brokers.insert(broker_id);
        Ok(())
    }

    /// Modifies a registered broker. `record` is the name of the record type, for the error.
    pub(super) fn change_broker(
        &mut self,
        broker_id: i32,
        record: &'static str,
        delta: &mut Delta,
        change: impl FnOnce(&mut Broker),
    ) -> Result<(), ImageError> {
        let broker = self
            .brokers
            .get_mut(&broker_id)
            .ok_or(ImageError::UnknownBroker { record, broker_id })?;

        change(Arc::make_mut(broker));
        delta.brokers.insert(broker_id);
        Ok(())
    }
}

/// Sorts the features by name, because Kafka writes them in arbitrary order.
fn by_name(features: &[FeatureRange]) -> Vec<FeatureRange> {
    let mut features = features.to_vec();
    features.sort_by(|a, b| a.name.cmp(&b.name));
    features
}

fn sorted(ids: &[Uuid]) -> Vec<Uuid> {
    let mut ids = ids.to_vec();
    ids.sort();
    ids
}
