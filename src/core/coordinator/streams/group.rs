//! Streams group: topology and task owners, in addition to what all modern groups have.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::configure::Configured;
use super::member::{Member, StreamsMemberDetails, pairs};
use super::task_offsets::ReportedOffsets;
use super::tasks::{self, OwnedTasks, TaskId, TaskSets};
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

#[derive(Debug, Default)]
pub struct StreamsGroupDetails {
    /// Topology epoch that was last validated against the topics; -1 if the validation failed.
    pub validated_topology_epoch: i32,
    /// Assignor configuration with which the last target assignment was computed.
    pub assignment_configs: BTreeMap<String, String>,
    pub topology: Option<Arc<Topology>>,
    pub description_epochs: DescriptionEpochs,
    pub memory: VolatileState,
    /// Reported task offsets by member id. They are not persisted.
    pub task_offsets: HashMap<Arc<str>, ReportedOffsets>,
    owners: Owners,
}

/// Topology epochs for which a plugin of Apache Kafka has stored a topology description, or has
/// failed to (KIP-1331). Ottla has no such plugin, but preserves the values in case Apache Kafka
/// coordinates the group again.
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
    pub configured: Option<Arc<Configured>>,
    /// Version of the topic metadata for which the metadata hash was last confirmed.
    pub hash_checked_at: Option<i64>,
    /// Incremented when the endpoint of a member changes, or the tasks of a member with an
    /// endpoint.
    pub endpoint_epoch: i32,
    /// The member that requested a shutdown of the application; kept while the group has members.
    pub shutdown_requested_by: Option<Arc<str>>,
}

/// Process of each active task, and the processes with standby or warm-up tasks. While a process
/// has an entry, conflicting assignments of the task are blocked.
#[derive(Debug, Default)]
struct Owners {
    active: HashMap<TaskId, Arc<str>>,
    standby: HashMap<TaskId, BTreeSet<Arc<str>>>,
    warmup: HashMap<TaskId, BTreeSet<Arc<str>>>,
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

    fn state(group: &StreamsGroup) -> GroupState {
        let topology_epoch = group
            .details
            .topology
            .as_ref()
            .map(|topology| topology.epoch);
        if !group.is_empty() && topology_epoch != Some(group.details.validated_topology_epoch) {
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
        let topology = self.details.topology.iter().filter(|_| !self.is_empty());
        let subtopologies = topology.flat_map(|topology| topology.subtopologies.values());
        subtopologies.flat_map(input_topics).collect()
    }

    /// Returns whether a process has the active task.
    pub fn is_active_anywhere(&self, task: &TaskId) -> bool {
        self.details.owners.active.contains_key(task)
    }

    pub fn is_active_at(&self, task: &TaskId, process: &str) -> bool {
        self.details
            .owners
            .active
            .get(task)
            .is_some_and(|owner| **owner == *process)
    }

    pub fn is_standby_at(&self, task: &TaskId, process: &str) -> bool {
        let processes = self.details.owners.standby.get(task);
        processes.is_some_and(|processes| processes.contains(process))
    }

    pub fn is_warmup_at(&self, task: &TaskId, process: &str) -> bool {
        let processes = self.details.owners.warmup.get(task);
        processes.is_some_and(|processes| processes.contains(process))
    }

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
            last_assignment_configs: Some(pairs(assignment_configs)),
            stored_description_topology_epoch: self.details.description_epochs.stored,
            failed_description_topology_epoch: self.details.description_epochs.failed,
        };
        Record::StreamsGroupMetadata(self.key(), Some(value))
    }
}

impl Owners {
    fn claim(&mut self, member: &Member) {
        let process = &member.details.process_id;
        for tasks in [&member.assigned, &member.pending_revocation] {
            for task in tasks.active.keys() {
                self.active.insert(task.clone(), process.clone());
            }
            self.passive(tasks, |processes| {
                processes.insert(process.clone());
            });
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
            self.passive(tasks, |processes| {
                processes.remove(process);
            });
        }
    }

    fn passive(&mut self, tasks: &OwnedTasks, change: impl Fn(&mut BTreeSet<Arc<str>>)) {
        for (tasks, owners) in [
            (&tasks.standby, &mut self.standby),
            (&tasks.warmup, &mut self.warmup),
        ] {
            for task in tasks {
                let processes = owners.entry(task.clone()).or_default();
                change(processes);
                if processes.is_empty() {
                    owners.remove(task);
                }
            }
        }
    }
}
