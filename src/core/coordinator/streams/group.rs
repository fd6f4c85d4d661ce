//! State and records that are specific to streams groups (KIP-1071): the topology and task owners.
//!
//! `ModernGroup` holds what consumer, share and streams groups have in common: the members, the
//! epochs and the target assignment.
//!
//! A *process* is one instance of the application, and each of its stream threads is a member. An
//! *active* task processes input. *Standby* and *warm-up* tasks, together called *replicas*, only
//! keep a copy of its state. An *endpoint* is the address at which a process answers interactive
//! queries.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::configure::Configured;
use super::member::{Member, StreamsMemberDetails, to_key_values};
use super::task_offsets::ReportedOffsets;
use super::tasks::{self, OwnedTasks, TaskId, TaskSets, Tasks};
use super::topology::{Topology, input_topics};
use crate::modern_group::{GroupState, GroupType, ModernGroup};
use crate::records::{
    GroupKey, MemberKey, Record, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue, TargetAssignmentMetadataValue,
};

/// Group type of Kafka Streams applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Streams;

pub type StreamsGroup = ModernGroup<Streams>;

/// Group state that only streams groups have.
#[derive(Debug, Default)]
pub struct StreamsGroupDetails {
    /// Topology epoch that was last validated against the topics; -1 if the validation failed.
    pub validated_topology_epoch: i32,
    /// Assignor configuration with which the last target assignment was computed.
    pub assignment_configs: BTreeMap<String, String>,
    /// `None` until the first member has joined.
    pub topology: Option<Arc<Topology>>,
    pub description_epochs: DescriptionEpochs,

    pub volatile: VolatileState,
    /// Reported task offsets by member id. They are not persisted.
    pub task_offsets: HashMap<Arc<str>, ReportedOffsets>,
    /// Derived from the current assignments of the members.
    owners: Owners,
}

/// Topology epochs for which a plugin of Apache Kafka has stored a topology description, or has
/// failed to (KIP-1331). Ottla has no such plugin, but preserves the values in case Apache Kafka
/// coordinates the group again. -1 stands for no epoch.
#[derive(Clone, Copy, Debug)]
pub struct DescriptionEpochs {
    pub stored: i32,
    pub failed: i32,
}

impl Default for DescriptionEpochs {
    fn default() -> Self {
        Self {
            stored: -1,
            failed: -1,
        }
    }
}

/// State that is not persisted, because it can be recomputed or may be lost.
#[derive(Clone, Debug, Default)]
pub struct VolatileState {
    /// The topology applied to the existing topics, as of the last heartbeat.
    pub configured: Option<Arc<Configured>>,
    /// Version of the topic metadata for which the metadata hash was last confirmed.
    pub checked_topics_version: Option<i64>,
    /// Incremented when the endpoint of a member changes, or the tasks of a member with an
    /// endpoint. A member that sends another epoch receives the endpoints of all members again.
    pub endpoint_epoch: i32,
    /// The member that requested a shutdown of the application; kept while the group has members.
    pub shutdown_requested_by: Option<Arc<str>>,
}

impl VolatileState {
    /// Stores a request to shut down the application. Only the first request is kept.
    pub fn request_shutdown(&mut self, member_id: &Arc<str>) {
        if self.shutdown_requested_by.is_none() {
            self.shutdown_requested_by = Some(member_id.clone());
        }
    }
}

/// The ids of the processes that have each standby or warm-up task. Contains no empty sets.
type ReplicaOwners = HashMap<TaskId, BTreeSet<Arc<str>>>;

/// Process of each active task, and the processes with standby or warm-up tasks. While a process
/// has an entry, conflicting assignments of the task are blocked.
#[derive(Debug, Default)]
struct Owners {
    active: HashMap<TaskId, Arc<str>>,
    standby: ReplicaOwners,
    warmup: ReplicaOwners,
}

impl GroupType for Streams {
    const NAME: &'static str = "streams";

    type GroupDetails = StreamsGroupDetails;
    type MemberDetails = StreamsMemberDetails;
    type Owned = OwnedTasks;
    type Target = TaskSets;

    fn target_record(key: MemberKey, target: &TaskSets) -> Record {
        let value = StreamsGroupTargetAssignmentMemberValue {
            active_tasks: tasks::to_record(&target.active),
            standby_tasks: tasks::to_record(&target.standby),
            warmup_tasks: tasks::to_record(&target.warmup),
        };
        Record::StreamsGroupTargetAssignmentMember(key, Some(value))
    }

    fn target_metadata_record(
        key: GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) -> Record {
        Record::StreamsGroupTargetAssignmentMetadata(key, value)
    }

    fn member_tombstones(key: MemberKey) -> [Record; 3] {
        [
            Record::StreamsGroupCurrentMemberAssignment(key.clone(), None),
            Record::StreamsGroupTargetAssignmentMember(key.clone(), None),
            Record::StreamsGroupMemberMetadata(key, None),
        ]
    }

    fn group_tombstones(group: &StreamsGroup) -> Vec<Record> {
        vec![
            Record::StreamsGroupMetadata(group.key(), None),
            Record::StreamsGroupTopology(group.key(), None),
        ]
    }

    /// A group with members is not ready until its topology matches the existing topics.
    fn state(group: &StreamsGroup) -> GroupState {
        let details = &group.details;
        let topology_epoch = details.topology.as_ref().map(|topology| topology.epoch);
        let is_validated = topology_epoch == Some(details.validated_topology_epoch);

        if !group.is_empty() && !is_validated {
            GroupState::NotReady
        } else {
            group.assignment_state()
        }
    }

    fn member_added(group: &mut StreamsGroupDetails, member: &Member) {
        group.owners.claim(member);
    }

    fn member_removed(group: &mut StreamsGroupDetails, member: &Member) {
        group.owners.release(member);
    }
}

impl StreamsGroup {
    /// Returns the topics that the application reads, or none if the group has no members.
    pub fn subscribed_names(&self) -> BTreeSet<&str> {
        match &self.details.topology {
            Some(topology) if !self.is_empty() => topology
                .subtopologies
                .values()
                .flat_map(input_topics)
                .collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns whether a process has the active task.
    pub fn is_active_anywhere(&self, task: &TaskId) -> bool {
        self.details.owners.active.contains_key(task)
    }

    pub fn is_active_at(&self, task: &TaskId, process: &str) -> bool {
        let owner = self.details.owners.active.get(task);
        owner.is_some_and(|owner| **owner == *process)
    }

    pub fn is_standby_at(&self, task: &TaskId, process: &str) -> bool {
        let processes = self.details.owners.standby.get(task);
        processes.is_some_and(|processes| processes.contains(process))
    }

    pub fn is_warmup_at(&self, task: &TaskId, process: &str) -> bool {
        let processes = self.details.owners.warmup.get(task);
        processes.is_some_and(|processes| processes.contains(process))
    }

    /// Returns the record of a new group epoch, with the inputs that the epoch is based on.
    pub fn epoch_record(
        &self,
        epoch: i32,
        metadata_hash: i64,
        validated_topology_epoch: i32,
        assignment_configs: &BTreeMap<String, String>,
    ) -> Record {
        let value = StreamsGroupMetadataValue {
            epoch,
            metadata_hash,
            validated_topology_epoch,
            last_assignment_configs: Some(to_key_values(assignment_configs)),
            stored_description_topology_epoch: self.details.description_epochs.stored,
            failed_description_topology_epoch: self.details.description_epochs.failed,
        };
        Record::StreamsGroupMetadata(self.key(), Some(value))
    }
}

impl Owners {
    /// Registers the member's process as an owner of its tasks, including those that it has not
    /// revoked yet.
    fn claim(&mut self, member: &Member) {
        let process = &member.details.process_id;
        for tasks in [&member.assigned, &member.pending_revocation] {
            for task in tasks.active.keys() {
                self.active.insert(task.clone(), process.clone());
            }
            add_replicas(&mut self.standby, &tasks.standby, process);
            add_replicas(&mut self.warmup, &tasks.warmup, process);
        }
    }

    /// Removes the tasks of a member from the owners. After compaction, the record of the new owner
    /// can precede the record in which the previous owner releases the task. The task then stays
    /// with the new owner.
    fn release(&mut self, member: &Member) {
        let process = &member.details.process_id;
        for tasks in [&member.assigned, &member.pending_revocation] {
            for task in tasks.active.keys() {
                if self.active.get(task) == Some(process) {
                    self.active.remove(task);
                }
            }
            remove_replicas(&mut self.standby, &tasks.standby, process);
            remove_replicas(&mut self.warmup, &tasks.warmup, process);
        }
    }
}

fn add_replicas(owners: &mut ReplicaOwners, tasks: &Tasks, process: &Arc<str>) {
    for task in tasks {
        let processes = owners.entry(task.clone()).or_default();
        processes.insert(process.clone());
    }
}

fn remove_replicas(owners: &mut ReplicaOwners, tasks: &Tasks, process: &str) {
    for task in tasks {
        let Some(processes) = owners.get_mut(task) else {
            continue;
        };

        processes.remove(process);
        if processes.is_empty() {
            owners.remove(task);
        }
    }
}
