//! The one function that says whether a replica can serve, and why not (decision 42).
//!
//! Elections, placement, reassignments and the maintenance lock derive their choices from it. `docs/operating/replica-states.md` has the
//! resulting table.

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::balancer::Directive;

use super::Controller;
use super::maintenance::is_in_maintenance;
use super::replica_reports::ReplicaReports;
use crate::image::Image;

/// Reason to prefer other replicas, although Apache Kafka's rules would accept this one. The variants are in ascending order of
/// severity, and `None` is less than all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    Decommissioning,
    /// The broker may stop at any time.
    Maintenance,
    /// Some offsets cannot be read until the repair ends.
    Damaged,
    /// The log directory of the replica rejects writes.
    DiskFull,
    /// A write to any log directory of the broker does not return. Metadata changes may be waiting behind it, so this affects all
    /// replicas of the broker.
    DiskHanging,
    /// The broker refuses connections (decision 13), or does not respond to a command.
    Suspected,
}

impl Impairment {
    /// Returns whether the replica fails some reads or writes now.
    pub fn is_fault(self) -> bool {
        self >= Self::Damaged
    }
}

/// Completes the sentence "broker 1 …".
impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Decommissioning => "is being decommissioned",
            Self::Maintenance => "is in maintenance",
            Self::Damaged => "has a damaged replica",
            Self::DiskFull => "has a full disk",
            Self::DiskHanging => "has a disk that hangs",
            Self::Suspected => "does not respond",
        })
    }
}

/// The controller's knowledge about replicas that is not in the metadata log.
#[derive(Debug)]
pub(super) struct ReplicaStates {
    pub reports: Arc<ReplicaReports>,
    suspected: Vec<i32>,
}

/// An existing replica: its partition, and the log directory that the metadata assigns it to.
pub(super) type Replica = (TopicIdPartition, Option<Uuid>);

impl Controller {
    pub(super) fn replica_states(&self) -> Arc<ReplicaStates> {
        let ids = self.sessions.keys().copied();
        Arc::new(ReplicaStates {
            reports: Arc::clone(&self.reports),
            suspected: ids.filter(|id| self.is_suspected(*id)).collect(),
        })
    }
}

impl ReplicaStates {
    /// Returns the most severe impairment of a replica on a broker. Without `replica`, returns that of a new one.
    pub fn impairment(&self, image: &Image, broker_id: i32, replica: Option<Replica>) -> Option<Impairment> {
        let directory = replica.and_then(|(_, directory)| directory);
        if self.suspected.contains(&broker_id) {
            Some(Impairment::Suspected)
        } else if self.reports.has_hanging_dir(broker_id) {
            Some(Impairment::DiskHanging)
        } else if self.is_full(image, broker_id, directory) {
            Some(Impairment::DiskFull)
        } else if replica.is_some_and(|(id, _)| self.reports.is_damaged(broker_id, id)) {
            Some(Impairment::Damaged)
        } else if is_in_maintenance(image, broker_id) {
            Some(Impairment::Maintenance)
        } else if image.configs.has_directive(&Directive::Drain(broker_id)) {
            Some(Impairment::Decommissioning)
        } else {
            None
        }
    }

    /// If the directory is not known yet, returns whether all directories that the broker could choose are full.
    fn is_full(&self, image: &Image, broker_id: i32, directory: Option<Uuid>) -> bool {
        let full = self.reports.full_dirs(broker_id);
        let Some(broker) = image.brokers.get(&broker_id).filter(|_| !full.is_empty()) else {
            return false;
        };
        if let Some(directory) = directory.filter(|id| broker.directories.contains(id)) {
            return full.contains(&directory);
        }
        let cordoned = broker.cordoned_directories.as_deref().unwrap_or_default();
        let mut directories = broker.directories.iter();
        directories.all(|id| full.contains(id) || cordoned.contains(id))
    }
}
