//! Randomly generated scripts. For any sequence of member requests and failed appends, the group
//! invariants hold, each request is answered exactly once, and a restart restores the committed
//! state.

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use proptest::prelude::*;
use proptest::sample::select;

use super::Stage;
use super::print;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::modern_group::GroupState;
use crate::streams::group::StreamsGroup;
use crate::streams::tasks::{TaskId, Tasks};

/// Longer than any session timeout, so inactive members have expired.
const LONG_WAIT_MS: i64 = 2_000_000;

/// Generates a script line for a classic group with the dynamic members a to d and the static
/// members i and j. The number before each alternative is its weight.
fn classic_line() -> impl Strategy<Value = String> {
    let member = select(vec!["a", "b", "c", "d"]);
    let protocols = select(vec!["range", "range,sticky", "sticky,range"]);
    let versions = select(vec![3, 9]);
    let static_join =
        (select(vec!["i", "j"]), any::<bool>()).prop_map(|(instance, has_restarted)| {
            // A member that has restarted no longer knows its member id.
            if has_restarted {
                format!("join {instance} member=- instance={instance}")
            } else {
                format!("join {instance} instance={instance}")
            }
        });

    prop_oneof![
        6 => (member.clone(), protocols, versions).prop_map(|(member, protocols, version)| {
            format!("join {member} protocols={protocols} v={version}")
        }),
        3 => static_join,
        6 => member.clone()
            .prop_map(|member| format!("sync {member} assign=a:1,b:2,c:3,d:4,i:5,j:6")),
        2 => select(vec!["i", "j"]).prop_map(|member| {
            format!("sync {member} instance={member} assign=a:1,b:2,c:3,d:4,i:5,j:6")
        }),
        3 => member.clone().prop_map(|member| format!("heartbeat {member}")),
        2 => member.clone().prop_map(|member| format!("leave {member}")),
        2 => (member, 0..100)
            .prop_map(|(member, offset)| format!("commit {member} offset={offset}")),
        1 => (0..100).prop_map(|offset| format!("commit offset={offset}")),
        5 => select(vec![0, 100, 3_000, 9_999, 30_000])
            .prop_map(|ms| format!("wait {ms}")),
        1 => Just("append fails".to_owned()),
        1 => Just("append holds".to_owned()),
        3 => Just("release".to_owned()),
        1 => Just("restart".to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(64, 256)))]

    #[test]
    fn a_classic_group_keeps_its_invariants(lines in prop::collection::vec(classic_line(), 1..60)) {
        let mut coordinator = ScriptedCoordinator::new();
        coordinator.run("config delay=100 max_size=5");

        for line in &lines {
            coordinator.run(line);
            for group in coordinator.shard().groups.values() {
                group.check();
            }
        }

        coordinator.run("release");
        coordinator.run(&format!("wait {LONG_WAIT_MS}"));
        prop_assert_eq!(coordinator.waiting(), Vec::<&str>::new());

        // A restart preserves the committed offsets.
        let offsets = coordinator.run("fetch");
        let state_before = print::state(coordinator.shard(), "g");
        coordinator.run("restart");
        prop_assert_eq!(coordinator.run("fetch"), offsets);

        // After a restart, members from the log have a new session. When it has expired, a group
        // that was empty must be empty again.
        coordinator.run(&format!("wait {LONG_WAIT_MS}"));
        let state_after = print::state(coordinator.shard(), "g");
        prop_assert_eq!(
            shows_empty_group(&state_after),
            shows_empty_group(&state_before),
            "{} and {}",
            state_after,
            state_before
        );
    }
}

/// Returns whether a line of `print::state` has an empty list of members.
fn shows_empty_group(state: &str) -> bool {
    state.contains("[]")
}

/// Generates a script line for a streams group, or a line `honest a` for `run_streams_line`.
fn streams_line() -> impl Strategy<Value = String> {
    let member_and_process = select(vec![("a", "p"), ("b", "p"), ("c", "q"), ("d", "r")]);
    let joins =
        member_and_process.prop_map(|(id, process)| format!("stream {id} process={process}"));
    let id = select(vec!["a", "b", "c", "d"]);
    // The static members s and t are two runs of one instance, in the process of a and b.
    let static_id = select(vec!["s", "t"]);

    prop_oneof![
        4 => joins,
        3 => static_id.clone().prop_map(|id| format!("stream {id} process=p instance=i")),
        4 => static_id.clone().prop_map(|id| format!("honest {id}")),
        3 => (static_id, select(vec![-1, -2, -2]))
            .prop_map(|(id, epoch)| format!("stream-beat {id} epoch={epoch} instance=i")),
        1 => (id.clone(), 0..5, 0..9)
            .prop_map(|(id, task, offset)| format!("stream-beat {id} offsets=0:{task}@{offset}")),
        9 => id.clone().prop_map(|id| format!("honest {id}")),
        2 => id.clone().prop_map(|id| format!("stream-beat {id}")),
        2 => id.prop_map(|id| format!("stream-beat {id} epoch=-1")),
        1 => select(vec![0, 1])
            .prop_map(|standbys| format!("config standbys={standbys}")),
        2 => select(vec!["topics t:3 c:3", "topics t:3", "topics t:5 c:5"])
            .prop_map(str::to_owned),
        2 => select(vec![100, 3_000, 30_000]).prop_map(|ms| format!("wait {ms}")),
        1 => Just("append fails".to_owned()),
        1 => Just("append holds".to_owned()),
        3 => Just("release".to_owned()),
        1 => Just("restart".to_owned()),
    ]
}

/// Executes a line. `honest a` becomes a heartbeat that reports the current assignment of `a`.
fn run_streams_line(coordinator: &mut ScriptedCoordinator, line: &str) {
    let Some(id) = line.strip_prefix("honest ") else {
        coordinator.run(line);
        return;
    };

    let group = coordinator.shard().streams.groups.get("g");
    let Some(member) = group.and_then(|group| group.member(id)) else {
        return;
    };

    let assigned = member.assigned.sets();
    let instance = match &member.instance_id {
        Some(id) => format!(" instance={id}"),
        None => String::new(),
    };
    let line = format!(
        "stream-beat {id} owns={} copies={}{instance}",
        task_list(&assigned.active),
        task_list(&assigned.standby)
    );

    coordinator.run(&line);
}

/// Formats tasks as a script argument: `0:0/1:1`, or `-` for none.
fn task_list(tasks: &Tasks) -> String {
    if tasks.is_empty() {
        return "-".to_owned();
    }

    let items: Vec<String> = tasks
        .iter()
        .map(|task| format!("{}:{}", task.subtopology, task.partition))
        .collect();
    items.join("/")
}

/// Checks that no task is active on two members or assigned twice within a process, and that no two
/// members have the same instance id.
fn check_tasks(group: &StreamsGroup) {
    let mut active = BTreeSet::new();
    let mut in_process = BTreeSet::new();
    let mut instances = BTreeSet::new();

    for member in group.members() {
        if let Some(instance_id) = &member.instance_id {
            let is_first = instances.insert(instance_id);
            assert!(is_first, "two members of one instance");
        }

        let assigned = member.assigned.sets();
        let revoked = member.pending_revocation.sets();
        for task in assigned.active.iter().chain(&revoked.active) {
            let is_first = active.insert(task.clone());
            assert!(is_first, "{task:?} is active twice");
        }

        // An active task that becomes a standby of the same member is both revoked and assigned.
        let is_demoted =
            |task: &&TaskId| revoked.active.contains(*task) && assigned.standby.contains(*task);
        let only_revoked = revoked.all().filter(|task| !is_demoted(task));
        for task in assigned.all().chain(only_revoked) {
            let process = &member.details.process_id;
            let is_first = in_process.insert((process, task.clone()));
            assert!(is_first, "{task:?} is twice at {process}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(64, 256)))]

    #[test]
    fn streams_tasks_are_assigned_once_and_the_group_becomes_stable(
        lines in prop::collection::vec(streams_line(), 1..60),
    ) {
        let mut coordinator = ScriptedCoordinator::new();
        coordinator.run("config streams_delay=0 streams_interval=0");
        coordinator.run("topics t:3 c:3");

        for line in &lines {
            run_streams_line(&mut coordinator, line);
            coordinator.shard().streams.groups.values().for_each(check_tasks);
        }

        coordinator.run("release");
        coordinator.run("topics t:5 c:5");
        coordinator.run("stream a process=p");
        // A static member that is away returns. If it is present, the join fails.
        coordinator.run("stream s process=p instance=i");

        // A task needs several heartbeats to move, so all members send a generous number of them.
        for _ in 0..12 {
            for id in ["a", "b", "c", "d", "s", "t"] {
                run_streams_line(&mut coordinator, &format!("honest {id}"));
            }
        }

        // Each of the 5 partitions of `t` must have an active task.
        let group = &coordinator.shard().streams.groups["g"];
        check_tasks(group);
        let active: usize = group.members().map(|member| member.assigned.active.len()).sum();
        prop_assert_eq!((group.state(), active), (GroupState::Stable, 5));
        prop_assert_eq!(coordinator.waiting(), Vec::<&str>::new());
    }
}
