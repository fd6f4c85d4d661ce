//! Tests of properties that hold for every assignment, regardless of members and previous assignments, and of a few
//! known results.

use proptest::prelude::*;

use super::*;

type Members = BTreeMap<Arc<str>, (Arc<str>, TaskSets)>;

/// Creates members from pairs of member id and process id.
fn members(all: &[(&str, &str)]) -> Members {
    let member = |(id, process): &(&str, &str)| ((*id).into(), ((*process).into(), TaskSets::default()));
    all.iter().map(member).collect()
}

/// Computes an assignment and stores it as the previous one for the next call.
fn assigned(members: &mut Members, subtopologies: &[SubtopologySpec<'_>], standbys: usize) -> Vec<String> {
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
    members.iter().map(|(id, (_, sets))| shown(id, sets)).collect()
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
    assert_eq!(assigned(&mut group, &parts, 0), ["a: 0_0 0_2 / ", "b: 0_1 / "]);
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

/// Assigns two stateful tasks to the members a, b and c, each in its own process. Returns the member that receives task 0.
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
    let owner = assignment.iter().find(|(_, sets)| sets.active.contains(&task(0)));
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
            // As in Apache Kafka, the quotas depend on which member reaches its limit first. A second assignment may
            // therefore still improve the balance.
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
    let copies = group.values().map(|(_, sets)| sets.standby.len()).sum::<usize>();
    assert_eq!(copies, tasks as usize * standbys.min(by_process.len() - 1));
}
