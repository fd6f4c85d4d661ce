//! The "sticky" assignor of streams groups. Tasks stay with their member as long as the
//! distribution is fair. Otherwise, they move to a member with a standby or with local state, or to
//! the process with the lowest load.
//!
//! A *process* is one instance of the application, and each of its stream threads is a member. The
//! *load* of a process is its number of tasks per member. The *quota* is the number of tasks up to
//! which a member is given the tasks that it already runs or has state of.
//!
//! An *active* task processes input. A *standby* keeps a copy of the task's state in another
//! process. *Local state* is state on a member's disk, for which the member reports a *task
//! offset*: the higher the offset, the less of the changelog remains to be restored.
//!
//! If several processes or members are equally suitable, Kafka selects the first in the iteration
//! order of its hash maps. Here, the one with the smallest id is selected.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task_offsets::TaskOffsets;
use super::tasks::{TaskId, TaskSets};

/// Name of the assignor in `group.streams.assignors`.
pub const ASSIGNOR_NAME: &str = "sticky";

/// A member with its current tasks and its reported task offsets.
pub struct MemberSpec<'a> {
    pub id: &'a Arc<str>,
    pub process_id: &'a Arc<str>,
    /// The current assignment, which may differ from the previous target.
    pub current: TaskSets,
    pub offsets: Option<&'a TaskOffsets>,
}

/// A subtopology: its tasks, and whether they are stateful. Stateless tasks need no standbys.
pub struct SubtopologySpec<'a> {
    pub id: &'a str,
    pub task_count: i32,
    pub is_stateful: bool,
}

/// Computes the target assignment. The result contains every member, possibly without tasks.
pub fn assign(
    members: &[MemberSpec<'_>],
    subtopologies: &[SubtopologySpec<'_>],
    standby_replicas: usize,
) -> BTreeMap<Arc<str>, TaskSets> {
    let mut assignment = Assignment::new(members, subtopologies, standby_replicas);

    if !members.is_empty() {
        assignment.assign_active(tasks_of(subtopologies.iter()));

        if standby_replicas > 0 {
            let stateful = subtopologies.iter().filter(|spec| spec.is_stateful);
            assignment.assign_standbys(tasks_of(stateful), standby_replicas);
        }
    }

    assignment
        .members
        .into_iter()
        .map(|member| (member.id.clone(), member.assigned))
        .collect()
}

/// Returns all tasks of the given subtopologies.
fn tasks_of<'a>(subtopologies: impl Iterator<Item = &'a SubtopologySpec<'a>>) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    for spec in subtopologies {
        let subtopology: Arc<str> = spec.id.into();
        tasks.extend((0..spec.task_count).map(|partition| TaskId {
            subtopology: subtopology.clone(),
            partition,
        }));
    }
    tasks
}

/// Orders tasks by partition first. The order of [`TaskId`] itself is by subtopology first.
fn compare_by_partition(a: &TaskId, b: &TaskId) -> Ordering {
    (a.partition, &a.subtopology).cmp(&(b.partition, &b.subtopology))
}

/// Returns the number of tasks of the given subtopologies.
fn count_tasks<'a>(subtopologies: impl Iterator<Item = &'a SubtopologySpec<'a>>) -> usize {
    subtopologies
        .map(|spec| usize::try_from(spec.task_count).unwrap_or_default())
        .sum()
}

/// Suitability of a member that has state of a task. The field order defines the precedence, and
/// greater is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StateRank {
    has_standby: bool,
    /// The reported task offset; 0 if there is none.
    offset: i64,
}

/// Returns the members with a standby or with local state of each task. Members with a standby come
/// first. Both kinds are sorted by descending offset.
fn members_with_state<'a>(members: &'a [MemberSpec<'a>]) -> BTreeMap<&'a TaskId, Vec<MemberIndex>> {
    let mut candidates = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let standby = &member.current.standby;
        let local_only = member
            .offsets
            .into_iter()
            .flat_map(TaskOffsets::keys)
            .filter(|task| !standby.contains(*task));

        for task in standby.iter().chain(local_only) {
            let offset = member.offsets.and_then(|offsets| offsets.get(task));
            let rank = StateRank {
                has_standby: standby.contains(task),
                offset: offset.copied().unwrap_or_default(),
            };
            candidates.push((rank, index, task));
        }
    }
    candidates.sort_by_key(|&(rank, index, _)| (Reverse(rank), index));

    let mut by_task: BTreeMap<&TaskId, Vec<MemberIndex>> = BTreeMap::new();
    for (_, index, task) in candidates {
        by_task.entry(task).or_default().push(index);
    }
    by_task
}

/// Index of a member in [`Assignment::members`].
type MemberIndex = usize;
/// Index of a process in [`Assignment::processes`].
type ProcessIndex = usize;

#[derive(Clone, Copy)]
enum Role {
    Active,
    Standby,
}

/// A target assignment that is being computed.
struct Assignment<'a> {
    members: Vec<MemberLoad<'a>>,
    /// Sorted by process id.
    processes: Vec<ProcessLoad>,
    /// The [load](ProcessLoad::load) and index of each process, with the least loaded first.
    by_load: BTreeSet<(u128, ProcessIndex)>,

    /// The member that currently runs each active task.
    previous_active: BTreeMap<&'a TaskId, MemberIndex>,
    /// Members with a standby or with local state of each task, in the order of
    /// [`members_with_state`].
    with_state: BTreeMap<&'a TaskId, Vec<MemberIndex>>,

    active_quota: Quota,
    /// Quota for active and standby tasks together.
    total_quota: Quota,
}

/// A member and the tasks that it has received so far.
struct MemberLoad<'a> {
    id: &'a Arc<str>,
    process: ProcessIndex,
    task_count: usize,
    assigned: TaskSets,
}

/// Members of one process, which share its resources.
struct ProcessLoad {
    members: Vec<MemberIndex>,
    /// The active and standby tasks of all these members.
    tasks: BTreeSet<TaskId>,
    task_count: usize,
}

impl ProcessLoad {
    fn new(members: Vec<MemberIndex>) -> Self {
        debug_assert!(!members.is_empty(), "the load is divided by the members");
        Self {
            members,
            tasks: BTreeSet::new(),
            task_count: 0,
        }
    }

    /// Returns the number of tasks per member as a fixed-point number with 64 fractional bits.
    /// Unlike a float, it can be a key in `Assignment::by_load`.
    fn load(&self) -> u128 {
        ((self.task_count as u128) << 64) / self.members.len() as u128
    }
}

/// Maximum number of tasks per member so that all tasks can be assigned. When a member reaches it,
/// the quota is recomputed for the remaining members and tasks. For 7 tasks and 3 members, it
/// starts at 3. Once a member has 3 tasks, it drops to 2, so the result is 3, 2, 2 and not 3, 3, 1.
struct Quota {
    remaining_tasks: usize,
    remaining_members: usize,
    per_member: usize,
}

impl Quota {
    fn new(tasks: usize, members: usize) -> Self {
        let per_member = match members {
            0 => 0,
            _ => tasks.div_ceil(members),
        };
        Self {
            remaining_tasks: tasks,
            remaining_members: members,
            per_member,
        }
    }

    /// Called after a member has received a task, with its new number of tasks.
    fn update(&mut self, member_task_count: usize) {
        if member_task_count == self.per_member {
            let tasks = self.remaining_tasks.saturating_sub(member_task_count);
            let members = self.remaining_members.saturating_sub(1);
            *self = Self::new(tasks, members);
        }
    }
}

impl<'a> Assignment<'a> {
    /// Creates an assignment in which no member has a task yet.
    fn new(
        specs: &'a [MemberSpec<'a>],
        subtopologies: &[SubtopologySpec<'_>],
        standby_replicas: usize,
    ) -> Self {
        let mut by_process: BTreeMap<&Arc<str>, Vec<MemberIndex>> = BTreeMap::new();
        let mut previous_active = BTreeMap::new();
        for (index, member) in specs.iter().enumerate() {
            by_process.entry(member.process_id).or_default().push(index);
            previous_active.extend(member.current.active.iter().map(|task| (task, index)));
        }

        // The processes are numbered in the order of their ids, and start without load.
        let process_indexes: BTreeMap<&Arc<str>, ProcessIndex> =
            by_process.keys().copied().zip(0..).collect();
        let processes: Vec<ProcessLoad> = by_process.into_values().map(ProcessLoad::new).collect();
        let by_load = (0..processes.len()).map(|index| (0, index)).collect();

        let mut members = Vec::with_capacity(specs.len());
        for spec in specs {
            let process = process_indexes.get(&spec.process_id).copied();
            debug_assert!(process.is_some(), "each process has an index");
            members.push(MemberLoad {
                id: spec.id,
                process: process.unwrap_or_default(),
                task_count: 0,
                assigned: TaskSets::default(),
            });
        }

        let stateful = subtopologies.iter().filter(|spec| spec.is_stateful);
        let active_count = count_tasks(subtopologies.iter());
        let standby_count = count_tasks(stateful) * standby_replicas;

        Self {
            members,
            processes,
            by_load,
            previous_active,
            with_state: members_with_state(specs),
            active_quota: Quota::new(active_count, specs.len()),
            total_quota: Quota::new(active_count + standby_count, specs.len()),
        }
    }

    /// Assigns the active tasks in three passes. Each pass takes the tasks that the previous one
    /// has left.
    fn assign_active(&mut self, mut tasks: Vec<TaskId>) {
        // Sorted by partition, so a member receives the same partitions of all subtopologies.
        tasks.sort_by(compare_by_partition);

        // A task stays with the member that runs it.
        let without_owner = self.assign_sticky_active(tasks, Self::previous_owner);

        // Otherwise, it moves to a member that has its state and needs less time to restore it.
        let mut remaining = self.assign_sticky_active(without_owner, Self::best_with_state);

        // The remaining tasks even out the load.
        remaining.sort();
        for task in remaining {
            if let Some(member) = self.least_loaded(|_| true) {
                self.assign(member, task, Role::Active);
            }
        }
    }

    /// Assigns each active task to its preferred member, unless this exceeds the quota. Returns the
    /// tasks that are left.
    fn assign_sticky_active(
        &mut self,
        tasks: Vec<TaskId>,
        preferred_member: impl Fn(&Self, &TaskId) -> Option<MemberIndex>,
    ) -> Vec<TaskId> {
        let mut unassigned = Vec::new();
        for task in tasks {
            if let Some(member) = preferred_member(self, &task)
                && self.is_below_quota(member, &self.active_quota)
            {
                self.assign(member, task, Role::Active);
            } else {
                unassigned.push(task);
            }
        }
        unassigned
    }

    /// Returns the member that currently runs the active task.
    fn previous_owner(&self, task: &TaskId) -> Option<MemberIndex> {
        self.previous_active.get(task).copied()
    }

    /// Assigns standby tasks. A process never has a task twice, because a standby next to the
    /// active task provides no redundancy.
    fn assign_standbys(&mut self, mut tasks: Vec<TaskId>, replicas: usize) {
        // The passes mirror those of `assign_active`, and take the tasks in the opposite order.
        // Members that already have the state of a task come first.
        tasks.sort_by(|a, b| compare_by_partition(a, b).reverse());
        let mut unassigned = Vec::new();
        for task in tasks {
            for assigned_replicas in 0..replicas {
                let Some(member) = self.sticky_standby_member(&task) else {
                    unassigned.push((task, replicas - assigned_replicas));
                    break;
                };
                self.assign(member, task.clone(), Role::Standby);
            }
        }

        // The remaining replicas even out the load.
        unassigned.sort_by(|(a, _), (b, _)| a.cmp(b).reverse());
        for (task, missing_replicas) in unassigned {
            for _ in 0..missing_replicas {
                let lacks_task = |process: &ProcessLoad| !process.tasks.contains(&task);
                let Some(member) = self.least_loaded(lacks_task) else {
                    tracing::debug!(?task, "not enough processes for all standby tasks");
                    break;
                };
                self.assign(member, task.clone(), Role::Standby);
            }
        }
    }

    /// Returns the member that previously had the task or has its state, if it can take a standby.
    fn sticky_standby_member(&self, task: &TaskId) -> Option<MemberIndex> {
        let can_take = |member: &MemberIndex| {
            self.process_lacks(*member, task) && self.is_below_quota(*member, &self.total_quota)
        };

        if let Some(owner) = self.previous_owner(task)
            && can_take(&owner)
        {
            return Some(owner);
        }
        self.best_with_state(task).filter(can_take)
    }

    /// Returns the highest-ranked member with state of the task, among the processes that do not
    /// have the task yet. A lower-ranked member is preferred only if both the member and its
    /// process have less load.
    fn best_with_state(&self, task: &TaskId) -> Option<MemberIndex> {
        let ranked = self.with_state.get(task)?;
        let mut candidates = ranked
            .iter()
            .copied()
            .filter(|member| self.process_lacks(*member, task));

        let mut best = candidates.next()?;
        for candidate in candidates {
            if self.is_less_loaded(candidate, best) {
                best = candidate;
            }
        }
        Some(best)
    }

    /// Returns the least loaded member of the least loaded process that is eligible.
    fn least_loaded(&self, is_eligible: impl Fn(&ProcessLoad) -> bool) -> Option<MemberIndex> {
        let process = self
            .by_load
            .iter()
            .filter_map(|(_, index)| self.processes.get(*index))
            .find(|process| is_eligible(process))?;

        let task_count =
            |index: &MemberIndex| self.members.get(*index).map(|member| member.task_count);
        process.members.iter().copied().min_by_key(task_count)
    }

    /// Returns whether both the member and its process have less load than those of `other`.
    fn is_less_loaded(&self, index: MemberIndex, other: MemberIndex) -> bool {
        let Some((member, process)) = self.member_and_process(index) else {
            return false;
        };
        let Some((other_member, other_process)) = self.member_and_process(other) else {
            return false;
        };

        process.load() < other_process.load() && member.task_count < other_member.task_count
    }

    /// Returns whether the member's process does not have the task in any role.
    fn process_lacks(&self, index: MemberIndex, task: &TaskId) -> bool {
        self.member_and_process(index)
            .is_some_and(|(_, process)| !process.tasks.contains(task))
    }

    fn is_below_quota(&self, index: MemberIndex, quota: &Quota) -> bool {
        self.members
            .get(index)
            .is_some_and(|member| member.task_count < quota.per_member)
    }

    fn member_and_process(&self, index: MemberIndex) -> Option<(&MemberLoad<'a>, &ProcessLoad)> {
        let member = self.members.get(index)?;
        let process = self.processes.get(member.process)?;
        Some((member, process))
    }

    /// Adds a task to a member, and updates the loads and the quotas.
    fn assign(&mut self, index: MemberIndex, task: TaskId, role: Role) {
        let Some(member) = self.members.get_mut(index) else {
            return;
        };
        member.task_count += 1;

        // The load is part of the key in `by_load`, so the entry must be replaced.
        if let Some(process) = self.processes.get_mut(member.process) {
            self.by_load.remove(&(process.load(), member.process));
            process.task_count += 1;
            self.by_load.insert((process.load(), member.process));
            process.tasks.insert(task.clone());
        }
        debug_assert_eq!(self.by_load.len(), self.processes.len());

        match role {
            Role::Active => {
                member.assigned.active.insert(task);
                self.active_quota.update(member.task_count);
            }
            Role::Standby => {
                member.assigned.standby.insert(task);
            }
        }
        self.total_quota.update(member.task_count);
    }
}

#[cfg(test)]
mod tests {
    //! Tests of properties that hold for every assignment, regardless of members and previous
    //! assignments, and of a few known results.

    use proptest::prelude::*;

    use super::*;
    use crate::streams::tasks::Tasks;

    /// Process id and current tasks, by member id.
    type Members = BTreeMap<Arc<str>, (Arc<str>, TaskSets)>;

    /// Creates members from pairs of member id and process id.
    fn members(all: &[(&str, &str)]) -> Members {
        let member =
            |(id, process): &(&str, &str)| ((*id).into(), ((*process).into(), TaskSets::default()));
        all.iter().map(member).collect()
    }

    /// Computes an assignment and stores it as the previous one for the next call.
    fn reassign(
        members: &mut Members,
        subtopologies: &[SubtopologySpec<'_>],
        standbys: usize,
    ) -> Vec<String> {
        let specs: Vec<MemberSpec<'_>> = members
            .iter()
            .map(|(id, (process_id, previous))| MemberSpec {
                id,
                process_id,
                current: previous.clone(),
                offsets: None,
            })
            .collect();

        let assignment = assign(&specs, subtopologies, standbys);
        assert!(assignment.keys().eq(members.keys()));

        for (id, sets) in assignment {
            members.get_mut(&id).unwrap().1 = sets;
        }

        members
            .iter()
            .map(|(id, (_, sets))| shown(id, sets))
            .collect()
    }

    fn shown(id: &str, sets: &TaskSets) -> String {
        let tasks = |tasks: &Tasks| {
            let tasks: Vec<String> = tasks
                .iter()
                .map(|t| format!("{}_{}", t.subtopology, t.partition))
                .collect();
            tasks.join(" ")
        };
        format!("{id}: {} / {}", tasks(&sets.active), tasks(&sets.standby))
    }

    fn subtopology(id: &str, task_count: i32, is_stateful: bool) -> SubtopologySpec<'_> {
        SubtopologySpec {
            id,
            task_count,
            is_stateful,
        }
    }

    #[test]
    fn tasks_keep_their_owners_across_membership_changes() {
        let subtopologies = [subtopology("0", 4, false), subtopology("1", 4, true)];
        let mut group = members(&[("a", "p"), ("b", "q")]);
        assert_eq!(
            reassign(&mut group, &subtopologies, 0),
            ["a: 0_0 0_2 1_0 1_2 / ", "b: 0_1 0_3 1_1 1_3 / "]
        );

        group.extend(members(&[("c", "r")]));
        assert_eq!(
            reassign(&mut group, &subtopologies, 0),
            ["a: 0_0 0_2 1_0 / ", "b: 0_1 0_3 1_1 / ", "c: 1_2 1_3 / "]
        );

        group.remove("a");
        assert_eq!(
            reassign(&mut group, &subtopologies, 0),
            ["b: 0_1 0_2 0_3 1_1 / ", "c: 0_0 1_0 1_2 1_3 / "]
        );
    }

    #[test]
    fn standby_tasks_become_active_when_their_owner_leaves() {
        let subtopologies = [subtopology("0", 3, true)];
        let mut group = members(&[("a", "p"), ("b", "q"), ("c", "r")]);
        let before = reassign(&mut group, &subtopologies, 1);
        assert_eq!(before, ["a: 0_0 / 0_2", "b: 0_1 / 0_0", "c: 0_2 / 0_1"]);

        group.remove("c");
        assert_eq!(
            reassign(&mut group, &subtopologies, 0),
            ["a: 0_0 0_2 / ", "b: 0_1 / "]
        );
    }

    #[test]
    fn a_process_with_more_members_gets_more() {
        let mut group = members(&[("a", "p"), ("b", "p"), ("c", "q")]);
        let shown = reassign(&mut group, &[subtopology("0", 6, false)], 0);
        assert_eq!(
            shown
                .iter()
                .map(|line| line.matches('_').count())
                .collect::<Vec<_>>(),
            [2, 2, 2]
        );
    }

    /// What a member has of task 0.
    #[derive(Clone, Copy)]
    enum LocalState {
        Missing,
        Offset(i64),
        Standby,
        StandbyAtOffset(i64),
    }

    /// Assigns two stateful tasks to the members a, b and c, each in its own process. Returns the
    /// member that receives task 0.
    fn owner_of_first_task(states: [LocalState; 3]) -> String {
        let task = TaskId {
            subtopology: "0".into(),
            partition: 0,
        };
        let ids: [Arc<str>; 3] = ["a", "b", "c"].map(Into::into);
        let offsets = states.map(|state| match state {
            LocalState::Offset(offset) | LocalState::StandbyAtOffset(offset) => {
                TaskOffsets::from([(task.clone(), offset)])
            }
            LocalState::Missing | LocalState::Standby => TaskOffsets::new(),
        });
        let standbys = states.map(|state| match state {
            LocalState::Standby | LocalState::StandbyAtOffset(_) => Tasks::from([task.clone()]),
            LocalState::Missing | LocalState::Offset(_) => Tasks::new(),
        });
        let specs = [0, 1, 2].map(|index: usize| MemberSpec {
            id: &ids[index],
            process_id: &ids[index],
            current: TaskSets {
                standby: standbys[index].clone(),
                ..TaskSets::default()
            },
            offsets: Some(&offsets[index]),
        });

        let assignment = assign(&specs, &[subtopology("0", 2, true)], 0);
        let owner = assignment
            .iter()
            .find(|(_, sets)| sets.active.contains(&task));
        owner.unwrap().0.to_string()
    }

    #[test]
    fn standbys_rank_before_local_state_and_higher_offsets_before_lower() {
        use LocalState::{Missing, Offset, Standby, StandbyAtOffset};

        for (states, owner) in [
            ([Missing, Offset(5), Missing], "b"),
            ([Missing, Offset(5), Offset(9)], "c"),
            ([Missing, Standby, Offset(9)], "b"),
            ([StandbyAtOffset(1), StandbyAtOffset(5), Offset(9)], "b"),
        ] {
            assert_eq!(owner_of_first_task(states), owner);
        }
    }

    #[test]
    fn a_group_without_members_has_an_empty_assignment() {
        assert!(assign(&[], &[subtopology("0", 3, true)], 1).is_empty());
    }

    /// Generates several rounds, each with other members and their processes.
    fn rounds() -> impl Strategy<Value = Vec<Vec<(usize, usize)>>> {
        let member = (0usize..12, 0usize..5);
        prop::collection::vec(prop::collection::vec(member, 1..10), 1..5)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn every_task_is_somewhere_once(
            rounds in rounds(),
            tasks in 1i32..12,
            standbys in 0usize..3,
        ) {
            let subtopologies = [subtopology("0", tasks, true), subtopology("1", tasks + 2, false)];
            let mut group = Members::new();

            for round in rounds {
                let processes: BTreeMap<Arc<str>, Arc<str>> = round
                    .iter()
                    .map(|(id, process)| (format!("m{id}").into(), format!("p{process}").into()))
                    .collect();
                group.retain(|id, (process, _)| processes.get(id) == Some(process));
                for (id, process) in processes {
                    group.entry(id).or_insert((process, TaskSets::default()));
                }

                reassign(&mut group, &subtopologies, standbys);
                check(&group, &subtopologies, standbys);

                // As in Apache Kafka, the quotas depend on which member reaches its limit first. A
                // second assignment may therefore still improve the balance.
                reassign(&mut group, &subtopologies, standbys);
                let settled = active_tasks(&group);
                reassign(&mut group, &subtopologies, standbys);
                prop_assert_eq!(
                    active_tasks(&group),
                    settled,
                    "nothing has changed, and tasks have moved"
                );
            }
        }
    }

    fn active_tasks(group: &Members) -> Vec<Tasks> {
        group
            .values()
            .map(|(_, sets)| sets.active.clone())
            .collect()
    }

    /// Checks that each task is active once and has its standbys in other processes.
    fn check(group: &Members, subtopologies: &[SubtopologySpec<'_>], standbys: usize) {
        let task_count = count_tasks(subtopologies.iter());
        let stateful_count = count_tasks(subtopologies.iter().filter(|spec| spec.is_stateful));

        let active: Vec<&TaskId> = group.values().flat_map(|(_, sets)| &sets.active).collect();
        let distinct: BTreeSet<&TaskId> = active.iter().copied().collect();
        assert_eq!((active.len(), distinct.len()), (task_count, task_count));

        let mut by_process: BTreeMap<&Arc<str>, Vec<&TaskId>> = BTreeMap::new();
        for (process, sets) in group.values() {
            by_process.entry(process).or_default().extend(sets.all());
        }
        for (process, tasks) in &by_process {
            let distinct: BTreeSet<&&TaskId> = tasks.iter().collect();
            assert_eq!(distinct.len(), tasks.len(), "{process} has a task twice");
        }

        let copies = group
            .values()
            .map(|(_, sets)| sets.standby.len())
            .sum::<usize>();
        assert_eq!(copies, stateful_count * standbys.min(by_process.len() - 1));
    }
}
