//! Tasks and their assignment to members. A task processes one partition of the inputs of a
//! subtopology.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::records::{AssignedTasks, TaskIds};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskId {
    pub subtopology: Arc<str>,
    pub partition: i32,
}

impl Ord for TaskId {
    fn cmp(&self, other: &Self) -> Ordering {
        // The tasks of a subtopology usually share its id, which can have 32 KiB.
        if Arc::ptr_eq(&self.subtopology, &other.subtopology) {
            return self.partition.cmp(&other.partition);
        }
        (&self.subtopology, self.partition).cmp(&(&other.subtopology, other.partition))
    }
}

impl PartialOrd for TaskId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

pub type Tasks = BTreeSet<TaskId>;

/// Tasks by role: active, standby and warm-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSets {
    pub active: Tasks,
    pub standby: Tasks,
    pub warmup: Tasks,
}

/// Tasks that a member owns. Active tasks have the epoch of their assignment, which is used to
/// detect outdated commits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedTasks {
    pub active: BTreeMap<TaskId, i32>,
    pub standby: Tasks,
    pub warmup: Tasks,
}

impl TaskSets {
    pub fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty() && self.warmup.is_empty()
    }

    pub fn all(&self) -> impl Iterator<Item = &TaskId> {
        self.active.iter().chain(&self.standby).chain(&self.warmup)
    }

    /// Returns whether both sets contain a common task in the same role.
    pub fn has_any(&self, other: &OwnedTasks) -> bool {
        other.active.keys().any(|task| self.active.contains(task))
            || !self.standby.is_disjoint(&other.standby)
            || !self.warmup.is_disjoint(&other.warmup)
    }

    pub fn is_part_of(&self, owned: &OwnedTasks) -> bool {
        self.active
            .iter()
            .all(|task| owned.active.contains_key(task))
            && self.standby.is_subset(&owned.standby)
            && self.warmup.is_subset(&owned.warmup)
    }
}

impl OwnedTasks {
    pub fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty() && self.warmup.is_empty()
    }

    /// Returns the tasks without their epochs.
    pub fn sets(&self) -> TaskSets {
        TaskSets {
            active: self.active.keys().cloned().collect(),
            standby: self.standby.clone(),
            warmup: self.warmup.clone(),
        }
    }
}

pub fn from_record(all: Vec<TaskIds>) -> Tasks {
    let mut by_subtopology: BTreeMap<Arc<str>, BTreeSet<i32>> = BTreeMap::new();
    for ids in all {
        by_subtopology
            .entry(ids.subtopology_id.into())
            .or_default()
            .extend(ids.partitions);
    }

    // In sorted order, only the first task of each subtopology needs a comparison of the ids.
    let tasks = by_subtopology
        .into_iter()
        .flat_map(|(subtopology, partitions)| {
            partitions.into_iter().map(move |partition| TaskId {
                subtopology: subtopology.clone(),
                partition,
            })
        });
    tasks.collect()
}

pub fn to_record(tasks: &Tasks) -> Vec<TaskIds> {
    let mut all: Vec<TaskIds> = Vec::new();
    for task in tasks {
        match all.last_mut() {
            Some(last) if *last.subtopology_id == *task.subtopology => {
                last.partitions.push(task.partition)
            }
            _ => all.push(TaskIds {
                subtopology_id: task.subtopology.to_string(),
                partitions: vec![task.partition],
            }),
        }
    }
    all
}

/// Restores active tasks from a record. Records of older releases contain no epoch per task; the
/// member epoch is used instead.
pub fn active_from_record(all: Vec<AssignedTasks>, member_epoch: i32) -> BTreeMap<TaskId, i32> {
    let mut tasks = BTreeMap::new();
    for assigned in all {
        let subtopology: Arc<str> = assigned.subtopology_id.into();
        let epochs = assigned
            .assignment_epochs
            .filter(|epochs| epochs.len() == assigned.partitions.len())
            .unwrap_or_else(|| vec![member_epoch; assigned.partitions.len()]);
        for (partition, epoch) in assigned.partitions.into_iter().zip(epochs) {
            let subtopology = subtopology.clone();
            tasks.insert(
                TaskId {
                    subtopology,
                    partition,
                },
                epoch,
            );
        }
    }
    tasks
}

pub fn active_to_record(tasks: &BTreeMap<TaskId, i32>) -> Vec<AssignedTasks> {
    let grouped = to_record(&tasks.keys().cloned().collect());
    let mut epochs = tasks.values().copied();
    let with_epochs = |ids: TaskIds| AssignedTasks {
        assignment_epochs: Some(epochs.by_ref().take(ids.partitions.len()).collect()),
        subtopology_id: ids.subtopology_id,
        partitions: ids.partitions,
    };
    grouped.into_iter().map(with_epochs).collect()
}

pub fn passive_from_record(all: Vec<AssignedTasks>) -> Tasks {
    let ids = |assigned: AssignedTasks| TaskIds {
        subtopology_id: assigned.subtopology_id,
        partitions: assigned.partitions,
    };
    from_record(all.into_iter().map(ids).collect())
}

pub fn passive_to_record(tasks: &Tasks) -> Vec<AssignedTasks> {
    let without_epochs = |ids: TaskIds| AssignedTasks {
        subtopology_id: ids.subtopology_id,
        partitions: ids.partitions,
        assignment_epochs: None,
    };
    to_record(tasks).into_iter().map(without_epochs).collect()
}
