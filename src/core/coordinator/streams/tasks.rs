//! Tasks and their assignment to members. A task processes one partition of the inputs of a
//! subtopology.
//!
//! A *subtopology* is an independent part of a Kafka Streams application (KIP-1071). A member has a
//! task in one of three roles. An *active* task processes input. A *standby* task keeps a copy of
//! the state for a failover, and a *warm-up* task builds one before the active task moves. The last
//! two are called *passive*.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::records::{AssignedTasks, TaskIds};

/// Identifies a task. Tasks are ordered by subtopology id, then by partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskId {
    pub subtopology: Arc<str>,
    pub partition: i32,
}

impl Ord for TaskId {
    fn cmp(&self, other: &Self) -> Ordering {
        // The tasks of a subtopology usually share one allocation of its id. This avoids comparing
        // the id, which can have 32 KiB.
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

    /// Returns the tasks of all roles.
    pub fn all(&self) -> impl Iterator<Item = &TaskId> {
        self.active.iter().chain(&self.standby).chain(&self.warmup)
    }

    /// Returns whether both sets contain a common task in the same role.
    pub fn has_any(&self, other: &OwnedTasks) -> bool {
        other.active.keys().any(|task| self.active.contains(task))
            || !self.standby.is_disjoint(&other.standby)
            || !self.warmup.is_disjoint(&other.warmup)
    }

    /// Returns whether `owned` contains each of these tasks in the same role.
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

/// Converts lists of partitions by subtopology to tasks. A subtopology may appear more than once.
pub fn from_record(lists: Vec<TaskIds>) -> Tasks {
    let mut by_subtopology: BTreeMap<Arc<str>, BTreeSet<i32>> = BTreeMap::new();
    for ids in lists {
        by_subtopology
            .entry(ids.subtopology_id.into())
            .or_default()
            .extend(ids.partitions);
    }

    // In sorted order, only the first task of each subtopology needs a comparison of the ids.
    by_subtopology
        .into_iter()
        .flat_map(|(subtopology, partitions)| {
            partitions.into_iter().map(move |partition| TaskId {
                subtopology: subtopology.clone(),
                partition,
            })
        })
        .collect()
}

/// Converts tasks to one list of partitions per subtopology.
pub fn to_record(tasks: &Tasks) -> Vec<TaskIds> {
    let mut lists: Vec<TaskIds> = Vec::new();
    for task in tasks {
        // The tasks are sorted, so those of one subtopology are adjacent.
        match lists.last_mut() {
            Some(last) if *last.subtopology_id == *task.subtopology => {
                last.partitions.push(task.partition)
            }
            _ => lists.push(TaskIds {
                subtopology_id: task.subtopology.to_string(),
                partitions: vec![task.partition],
            }),
        }
    }
    lists
}

/// Restores active tasks from a record. Records of older releases contain no epoch per task; the
/// member epoch is used instead. The same applies to a list of epochs with the wrong length, which
/// cannot be matched to the tasks.
pub fn active_from_record(lists: Vec<AssignedTasks>, member_epoch: i32) -> BTreeMap<TaskId, i32> {
    let mut tasks = BTreeMap::new();
    for assigned in lists {
        let subtopology: Arc<str> = assigned.subtopology_id.into();
        let task_count = assigned.partitions.len();
        let epochs = match assigned.assignment_epochs {
            Some(epochs) if epochs.len() == task_count => epochs,
            _ => vec![member_epoch; task_count],
        };

        for (partition, epoch) in assigned.partitions.into_iter().zip(epochs) {
            let task = TaskId {
                subtopology: subtopology.clone(),
                partition,
            };
            tasks.insert(task, epoch);
        }
    }
    tasks
}

/// Converts active tasks to one list of partitions and assignment epochs per subtopology.
pub fn active_to_record(tasks: &BTreeMap<TaskId, i32>) -> Vec<AssignedTasks> {
    let task_ids: Tasks = tasks.keys().cloned().collect();

    // The lists keep the order of the map, so each list takes the next epochs.
    let mut epochs = tasks.values().copied();
    let mut lists = Vec::new();
    for ids in to_record(&task_ids) {
        let assignment_epochs = epochs.by_ref().take(ids.partitions.len()).collect();
        lists.push(AssignedTasks {
            subtopology_id: ids.subtopology_id,
            partitions: ids.partitions,
            assignment_epochs: Some(assignment_epochs),
        });
    }
    debug_assert_eq!(epochs.len(), 0, "each epoch belongs to one task");

    lists
}

/// Restores standby or warm-up tasks from a record.
pub fn passive_from_record(lists: Vec<AssignedTasks>) -> Tasks {
    let task_ids = |assigned: AssignedTasks| TaskIds {
        subtopology_id: assigned.subtopology_id,
        partitions: assigned.partitions,
    };
    from_record(lists.into_iter().map(task_ids).collect())
}

/// Converts standby or warm-up tasks for a record. They commit no offsets and therefore have no
/// assignment epochs.
pub fn passive_to_record(tasks: &Tasks) -> Vec<AssignedTasks> {
    let without_epochs = |ids: TaskIds| AssignedTasks {
        subtopology_id: ids.subtopology_id,
        partitions: ids.partitions,
        assignment_epochs: None,
    };
    to_record(tasks).into_iter().map(without_epochs).collect()
}
