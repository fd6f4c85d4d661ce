//! The "sticky" assignor of streams groups. Tasks stay with their member as long as the
//! distribution is fair. Otherwise, they move to a member with a standby or with local state, or to
//! the process with the lowest load.
//!
//! If several processes or members are equally suitable, Kafka selects the first in the iteration
//! order of its hash maps. Here, the one with the smallest id is selected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task_offsets::TaskOffsets;
use super::tasks::{TaskId, TaskSets, Tasks};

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
    pub tasks: i32,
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
        assignment.assign_active(tasks(subtopologies, false));
        if standby_replicas > 0 {
            assignment.assign_standbys(tasks(subtopologies, true), standby_replicas);
        }
    }
    let members = assignment.members.into_iter();
    members
        .map(|member| (member.id.clone(), member.assigned))
        .collect()
}

fn tasks(subtopologies: &[SubtopologySpec<'_>], only_stateful: bool) -> Vec<TaskId> {
    let chosen = subtopologies
        .iter()
        .filter(|one| one.is_stateful || !only_stateful);
    let tasks = chosen.flat_map(|one| {
        let subtopology: Arc<str> = one.id.into();
        (0..one.tasks).map(move |partition| TaskId {
            subtopology: subtopology.clone(),
            partition,
        })
    });
    tasks.collect()
}

/// Returns the members with a standby or with local state of each task. Members with a standby come
/// first. Both kinds are sorted by descending offset.
fn members_with_state<'a>(members: &'a [MemberSpec<'a>]) -> BTreeMap<&'a TaskId, Vec<MemberIndex>> {
    let mut candidates = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let standby = &member.current.standby;
        let reported = member.offsets.into_iter().flat_map(TaskOffsets::keys);
        for task in standby
            .iter()
            .chain(reported.filter(|task| !standby.contains(*task)))
        {
            let offset = member.offsets.and_then(|offsets| offsets.get(task));
            let rank = (standby.contains(task), offset.copied().unwrap_or_default());
            candidates.push((Reverse(rank), index, task));
        }
    }
    candidates.sort_by_key(|(rank, index, _)| (*rank, *index));
    let mut by_task: BTreeMap<&TaskId, Vec<MemberIndex>> = BTreeMap::new();
    for (_, index, task) in candidates {
        by_task.entry(task).or_default().push(index);
    }
    by_task
}

/// Index of a member in [`Assignment::members`].
type MemberIndex = usize;

struct Assignment<'a> {
    members: Vec<MemberLoad<'a>>,
    processes: Vec<ProcessLoad>,
    /// Load and index of each process.
    by_load: BTreeSet<(u128, usize)>,
    previous_active: BTreeMap<&'a TaskId, MemberIndex>,
    /// Members with a standby or with local state of each task, in the order of
    /// [`members_with_state`].
    with_state: BTreeMap<&'a TaskId, Vec<MemberIndex>>,
    active_quota: Quota,
    total_quota: Quota,
}

struct MemberLoad<'a> {
    id: &'a Arc<str>,
    /// Index in [`Assignment::processes`].
    process: usize,
    tasks: usize,
    assigned: TaskSets,
}

/// Members of one process, which share its resources.
struct ProcessLoad {
    members: Vec<MemberIndex>,
    tasks: BTreeSet<TaskId>,
    count: usize,
}

impl ProcessLoad {
    /// Returns the number of tasks per member, with 64 fractional bits.
    fn load(&self) -> u128 {
        ((self.count as u128) << 64) / self.members.len() as u128
    }
}

/// Maximum number of tasks per member so that all tasks can be assigned. When a member reaches it,
/// the quota is recomputed for the remaining members and tasks.
struct Quota {
    tasks: usize,
    members: usize,
    per_member: usize,
}

impl Quota {
    fn new(tasks: usize, members: usize) -> Self {
        let per_member = match members {
            0 => 0,
            _ => tasks.div_ceil(members),
        };
        Self {
            tasks,
            members,
            per_member,
        }
    }

    fn decrement(&mut self, by_member: usize) {
        if by_member == self.per_member {
            *self = Self::new(
                self.tasks.saturating_sub(by_member),
                self.members.saturating_sub(1),
            );
        }
    }
}

impl<'a> Assignment<'a> {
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
        let process_ids = Vec::from_iter(by_process.keys().copied());
        let members = specs.iter().map(|spec| MemberLoad {
            id: spec.id,
            process: process_ids
                .binary_search(&spec.process_id)
                .unwrap_or_default(),
            tasks: 0,
            assigned: TaskSets::default(),
        });
        let members: Vec<MemberLoad<'_>> = members.collect();
        let count = |one: &SubtopologySpec<'_>| usize::try_from(one.tasks).unwrap_or_default();
        let active: usize = subtopologies.iter().map(count).sum();
        let stateful: usize = subtopologies
            .iter()
            .filter(|one| one.is_stateful)
            .map(count)
            .sum();
        Self {
            active_quota: Quota::new(active, members.len()),
            total_quota: Quota::new(active + stateful * standby_replicas, members.len()),
            members,
            by_load: (0..by_process.len()).map(|index| (0, index)).collect(),
            processes: by_process
                .into_values()
                .map(|members| ProcessLoad {
                    members,
                    tasks: BTreeSet::new(),
                    count: 0,
                })
                .collect(),
            previous_active,
            with_state: members_with_state(specs),
        }
    }

    fn assign_active(&mut self, mut tasks: Vec<TaskId>) {
        // Sorted by partition, so a member receives the same partitions of all subtopologies.
        tasks.sort_by(|a, b| (a.partition, &a.subtopology).cmp(&(b.partition, &b.subtopology)));
        tasks.retain(|task| {
            let previous = self.previous_active.get(task).copied();
            !self.assign_to_previous_owner(previous, task)
        });
        tasks.retain(|task| {
            let previous = self.best_with_state(task);
            !self.assign_to_previous_owner(previous, task)
        });
        tasks.sort();
        for task in tasks {
            if let Some(member) = self.least_loaded(None) {
                self.assign(member, task, true);
            }
        }
    }

    /// Assigns an active task to its previous owner or to a member with its state, unless this
    /// exceeds the quota.
    fn assign_to_previous_owner(&mut self, member: Option<MemberIndex>, task: &TaskId) -> bool {
        let quota = self.active_quota.per_member;
        let has_capacity =
            |index: &MemberIndex| self.members.get(*index).is_some_and(|m| m.tasks < quota);
        match member.filter(has_capacity) {
            Some(member) => {
                self.assign(member, task.clone(), true);
                true
            }
            None => false,
        }
    }

    /// Assigns standby tasks. A process never has a task twice, because a standby next to the
    /// active task provides no redundancy.
    fn assign_standbys(&mut self, mut tasks: Vec<TaskId>, replicas: usize) {
        tasks.sort_by(|a, b| (b.partition, &b.subtopology).cmp(&(a.partition, &a.subtopology)));
        let mut left = Vec::new();
        for task in tasks {
            for replica in 0..replicas {
                let Some(member) = self.previous_owner(&task) else {
                    left.push((task, replicas - replica));
                    break;
                };
                self.assign(member, task.clone(), false);
            }
        }
        left.sort_by(|(a, _), (b, _)| b.cmp(a));
        for (task, replicas) in left {
            for _ in 0..replicas {
                let Some(member) = self.least_loaded(Some(&task)) else {
                    tracing::debug!(?task, "not enough processes for all standby tasks");
                    break;
                };
                self.assign(member, task.clone(), false);
            }
        }
    }

    /// Returns the member that previously had the task or has its state, if it can take a standby.
    fn previous_owner(&self, task: &TaskId) -> Option<MemberIndex> {
        let can_take = |member: &MemberIndex| {
            let capacity = self.total_quota.per_member;
            self.has_no_copy_of(*member, task)
                && self
                    .members
                    .get(*member)
                    .is_some_and(|m| m.tasks < capacity)
        };
        let active = self.previous_active.get(task).copied();
        active
            .filter(can_take)
            .or_else(|| self.best_with_state(task).filter(can_take))
    }

    /// Returns the highest-ranked member with state of the task, among the processes that do not
    /// have the task yet. A lower-ranked member is preferred only if both the member and its
    /// process have less load.
    fn best_with_state(&self, task: &TaskId) -> Option<MemberIndex> {
        let ranked = self.with_state.get(task)?.iter().copied();
        let free = ranked.filter(|member| self.has_no_copy_of(*member, task));
        let with_load = free.filter_map(|index| {
            let member = self.members.get(index)?;
            Some((self.processes.get(member.process)?, member.tasks, index))
        });
        let best = with_load.reduce(|best, next| {
            let ((best_process, best_tasks, _), (process, tasks, _)) = (best, next);
            if process.load() < best_process.load() && tasks < best_tasks {
                next
            } else {
                best
            }
        });
        best.map(|(_, _, index)| index)
    }

    fn has_no_copy_of(&self, member: MemberIndex, task: &TaskId) -> bool {
        let process = self
            .members
            .get(member)
            .and_then(|m| self.processes.get(m.process));
        process.is_some_and(|process| !process.tasks.contains(task))
    }

    /// Returns the least loaded member of the least loaded process. With `task`, only processes
    /// that do not have this task are considered.
    fn least_loaded(&self, task: Option<&TaskId>) -> Option<MemberIndex> {
        let mut processes = self
            .by_load
            .iter()
            .filter_map(|(_, index)| self.processes.get(*index));
        let process =
            processes.find(|process| task.is_none_or(|task| !process.tasks.contains(task)))?;
        let members = process.members.iter().copied();
        members.min_by_key(|index| self.members.get(*index).map(|member| member.tasks))
    }

    fn assign(&mut self, index: MemberIndex, task: TaskId, is_active: bool) {
        let Some(member) = self.members.get_mut(index) else {
            return;
        };
        member.tasks += 1;
        if let Some(process) = self.processes.get_mut(member.process) {
            self.by_load.remove(&(process.load(), member.process));
            process.count += 1;
            self.by_load.insert((process.load(), member.process));
            process.tasks.insert(task.clone());
        }
        let role: &mut Tasks = if is_active {
            &mut member.assigned.active
        } else {
            &mut member.assigned.standby
        };
        role.insert(task);
        if is_active {
            self.active_quota.decrement(member.tasks);
        }
        self.total_quota.decrement(member.tasks);
    }
}

#[cfg(test)]
mod tests {
    //! Tests of properties that hold for every assignment, regardless of members and previous
    //! assignments, and of a few known results.

    use proptest::prelude::*;

    use super::*;

    type Members = BTreeMap<Arc<str>, (Arc<str>, TaskSets)>;

    /// Creates members from pairs of member id and process id.
    fn members(all: &[(&str, &str)]) -> Members {
        let member =
            |(id, process): &(&str, &str)| ((*id).into(), ((*process).into(), TaskSets::default()));
        all.iter().map(member).collect()
    }

    /// Computes an assignment and stores it as the previous one for the next call.
    fn assigned(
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

    fn part(id: &str, tasks: i32, is_stateful: bool) -> SubtopologySpec<'_> {
        SubtopologySpec {
            id,
            tasks,
            is_stateful,
        }
    }

    #[test]
    fn tasks_keep_their_owners_across_membership_changes() {
        let parts = [part("0", 4, false), part("1", 4, true)];
        let mut group = members(&[("a", "p"), ("b", "q")]);
        assert_eq!(
            assigned(&mut group, &parts, 0),
            ["a: 0_0 0_2 1_0 1_2 / ", "b: 0_1 0_3 1_1 1_3 / "]
        );
        group.extend(members(&[("c", "r")]));
        assert_eq!(
            assigned(&mut group, &parts, 0),
            ["a: 0_0 0_2 1_0 / ", "b: 0_1 0_3 1_1 / ", "c: 1_2 1_3 / "]
        );
        group.remove("a");
        assert_eq!(
            assigned(&mut group, &parts, 0),
            ["b: 0_1 0_2 0_3 1_1 / ", "c: 0_0 1_0 1_2 1_3 / "]
        );
    }

    #[test]
    fn standby_tasks_become_active_when_their_owner_leaves() {
        let parts = [part("0", 3, true)];
        let mut group = members(&[("a", "p"), ("b", "q"), ("c", "r")]);
        let before = assigned(&mut group, &parts, 1);
        assert_eq!(before, ["a: 0_0 / 0_2", "b: 0_1 / 0_0", "c: 0_2 / 0_1"]);
        group.remove("c");
        assert_eq!(
            assigned(&mut group, &parts, 0),
            ["a: 0_0 0_2 / ", "b: 0_1 / "]
        );
    }

    #[test]
    fn a_process_with_more_members_gets_more() {
        let mut group = members(&[("a", "p"), ("b", "p"), ("c", "q")]);
        let shown = assigned(&mut group, &[part("0", 6, false)], 0);
        assert_eq!(
            shown
                .iter()
                .map(|line| line.matches('_').count())
                .collect::<Vec<_>>(),
            [2, 2, 2]
        );
    }

    /// Partitions of the standby tasks of a member, and its offsets by partition.
    type LocalState<'a> = (&'a [i32], &'a [(i32, i64)]);

    /// Assigns two stateful tasks to the members a, b and c, each in its own process. Returns the
    /// member that receives task 0.
    fn owner_of_first_task(states: [LocalState; 3]) -> String {
        let task = |partition: i32| TaskId {
            subtopology: "0".into(),
            partition,
        };
        let ids: [Arc<str>; 3] = ["a", "b", "c"].map(Into::into);
        let offsets: [TaskOffsets; 3] = states.map(|(_, offsets)| {
            offsets
                .iter()
                .map(|(partition, offset)| (task(*partition), *offset))
                .collect()
        });
        let specs = [0, 1, 2].map(|index| MemberSpec {
            id: &ids[index],
            process_id: &ids[index],
            current: TaskSets {
                standby: states[index].0.iter().copied().map(task).collect(),
                ..TaskSets::default()
            },
            offsets: Some(&offsets[index]),
        });
        let assignment = assign(&specs, &[part("0", 2, true)], 0);
        let owner = assignment
            .iter()
            .find(|(_, sets)| sets.active.contains(&task(0)));
        owner.unwrap().0.to_string()
    }

    #[test]
    fn standbys_rank_before_local_state_and_higher_offsets_before_lower() {
        assert_eq!(
            owner_of_first_task([(&[], &[]), (&[], &[(0, 5)]), (&[], &[])]),
            "b"
        );
        assert_eq!(
            owner_of_first_task([(&[], &[]), (&[], &[(0, 5)]), (&[], &[(0, 9)])]),
            "c"
        );
        assert_eq!(
            owner_of_first_task([(&[], &[]), (&[0], &[]), (&[], &[(0, 9)])]),
            "b"
        );
        assert_eq!(
            owner_of_first_task([(&[0], &[(0, 1)]), (&[0], &[(0, 5)]), (&[], &[(0, 9)])]),
            "b"
        );
    }

    #[test]
    fn every_member_gets_tasks() {
        assert!(assign(&[], &[part("0", 3, true)], 1).is_empty());
    }

    /// Generates several rounds, each with other members and their processes.
    fn rounds() -> impl Strategy<Value = Vec<Vec<(usize, usize)>>> {
        let member = (0usize..12, 0usize..5);
        prop::collection::vec(prop::collection::vec(member, 1..10), 1..5)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_task_is_somewhere_once(rounds in rounds(), tasks in 1i32..12, standbys in 0usize..3) {
            let parts = [part("0", tasks, true), part("1", tasks + 2, false)];
            let mut group = Members::new();
            for round in rounds {
                let now: BTreeMap<Arc<str>, Arc<str>> = round
                    .iter()
                    .map(|(id, process)| (format!("m{id}").into(), format!("p{process}").into()))
                    .collect();
                group.retain(|id, (process, _)| now.get(id) == Some(process));
                for (id, process) in now {
                    group.entry(id).or_insert((process, TaskSets::default()));
                }
                assigned(&mut group, &parts, standbys);
                check(&group, tasks, standbys);
                // As in Apache Kafka, the quotas depend on which member reaches its limit first. A
                // second assignment may therefore still improve the balance.
                assigned(&mut group, &parts, standbys);
                let again = group.clone();
                assigned(&mut group, &parts, standbys);
                let active = |group: &Members| group.values().map(|(_, sets)| sets.active.clone()).collect::<Vec<_>>();
                prop_assert_eq!(active(&group), active(&again), "nothing has changed, and tasks have moved");
            }
        }
    }

    fn check(group: &Members, tasks: i32, standbys: usize) {
        let active: Vec<&TaskId> = group.values().flat_map(|(_, sets)| &sets.active).collect();
        let distinct: BTreeSet<&TaskId> = active.iter().copied().collect();
        assert_eq!(
            (active.len(), distinct.len()),
            (tasks as usize * 2 + 2, tasks as usize * 2 + 2)
        );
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
        assert_eq!(copies, tasks as usize * standbys.min(by_process.len() - 1));
    }
}
